"""Imports that are safe although another thread may fork.

A child process that is forked during an import inherits the module's lock, and waits for it for ever.
"""

import logging  # noqa: F401 - see below
import os
import threading

_lock = threading.RLock()  # A signal handler may fork while its thread has the lock.


def delaying_forks() -> threading.RLock:
    """Return a context manager for imports in functions. A fork by another thread waits until the block ends."""
    return _lock


def _renew_lock() -> None:
    global _lock
    _lock = threading.RLock()


# Before a fork, hooks run in reverse order. That of `logging` is registered earlier, because an import may need its
# lock. That of `loopthread` is registered later, because it waits for a thread that may need our lock.
if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(
        before=lambda: delaying_forks().acquire(),
        after_in_parent=lambda: delaying_forks().release(),
        after_in_child=_renew_lock,
    )
