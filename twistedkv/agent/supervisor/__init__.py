"""Supervises the user's program for ``lock``, ``watch``, ``service register``, ``render`` and ``run``.

``program.py`` starts and stops a program, and ``processtree.py`` finds the processes that belong to it. ``signals.py`` passes
signals on, ``reaping.py`` collects orphans, and ``companions.py`` has two small processes that see what tkv cannot.
"""

from twistedkv.agent.supervisor.program import KILL_AFTER_S, STOP_SIGNALS, Program, find_program
from twistedkv.agent.supervisor.reaping import reaping_orphans
from twistedkv.agent.supervisor.signals import SignalInbox, run_program, run_until
from twistedkv.cli.services.options import signal_group_option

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
