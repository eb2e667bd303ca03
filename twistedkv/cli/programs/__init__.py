"""Supervises the user's program for ``lock``, ``watch``, ``service register``, ``render`` and ``run``.

``program.py`` starts and stops a program, and ``family.py`` finds the processes that belong to it. ``inbox.py`` passes
signals on, ``reaping.py`` collects orphans, and ``companions.py`` has two small processes that see what tkv cannot.
"""

from twistedkv.cli.programs.inbox import SignalInbox, run_program, run_until
from twistedkv.cli.programs.options import signal_group_option
from twistedkv.cli.programs.program import KILL_AFTER_S, STOP_SIGNALS, Program, find_program
from twistedkv.cli.programs.reaping import reaping_orphans

__all__ = [
    "KILL_AFTER_S",
    "STOP_SIGNALS",
    "Program",
    "SignalInbox",
    "find_program",
    "reaping_orphans",
    "run_program",
    "run_until",
    "signal_group_option",
]
