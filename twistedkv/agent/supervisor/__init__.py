"""Supervises the user's program for ``lock``, ``watch``, ``service register``, ``render`` and ``run``.

``program`` starts and stops a program, ``processtree`` finds its processes, and ``terminal`` handles job control.
``signals`` forwards signals, ``reaping`` reaps orphans, and ``sentinels`` has two shells that detect signals to the
process group and the death of tkv. ``readiness`` receives sd_notify messages, and ``restarts`` does rolling restarts.
"""

from twistedkv.agent.supervisor.program import KILL_AFTER_S, STOP_SIGNALS, Program, find_program, run_step
from twistedkv.agent.supervisor.reaping import reaping_orphans
from twistedkv.agent.supervisor.signals import SignalForwarder, run_program, run_until

__all__ = [
    "KILL_AFTER_S",
    "STOP_SIGNALS",
    "Program",
    "SignalForwarder",
    "find_program",
    "reaping_orphans",
    "run_program",
    "run_step",
    "run_until",
]
