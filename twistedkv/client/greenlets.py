"""Locks and threads that work whichever modules gevent has patched, and also without gevent.

Everything is looked up when it is used, because a program can patch at any time.
"""

import socket
import sys
import threading
from _thread import LockType
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any


def gevent() -> Any:
    """The module ``gevent`` if it has patched anything, or else None."""
    return sys.modules["gevent"] if getattr(sys.modules.get("gevent.monkey"), "saved", None) else None


def threads_are_greenlets() -> bool:
    """Whether a new ``Thread`` would be a greenlet of gevent in the current native thread."""
    return gevent() is not None and gevent().monkey.is_module_patched("threading")


def has_hub() -> bool:
    """Whether this native thread has started an event loop of gevent, which must have been imported."""
    return gevent()._hub_local.get_hub_if_exists() is not None


def unpatched(module: str, name: str) -> Any:
    """An attribute of an imported module, as it is without gevent."""
    return gevent().monkey.get_original(module, name) if gevent() else getattr(sys.modules[module], name)


def getaddrinfo(*arguments: Any) -> Any:
    """Resolve a name in a ``Thread``. In a native one, gevent's function would leave an event loop behind."""
    return (socket.getaddrinfo if threads_are_greenlets() else unpatched("socket", "getaddrinfo"))(*arguments)


def held_native_lock() -> LockType:
    """An acquired lock. While a thread waits for it, none of that thread's greenlets runs."""
    lock: LockType = unpatched("_thread", "allocate_lock")()
    lock.acquire()
    return lock


def held_lock() -> tuple[LockType, Callable[[], object]]:
    """Return a lock that is already held, and a function that releases it from any thread.

    The caller waits by acquiring the lock. Under gevent, other greenlets run meanwhile.
    """
    if not _can_switch():
        lock = held_native_lock()
        return lock, lock.release
    lock = import_module("gevent.lock").Semaphore(0)
    loop, waiter = gevent().get_hub().loop, threading.get_native_id()
    return (
        lock,
        lambda: lock.release() if threading.get_native_id() == waiter else loop.run_callback_threadsafe(lock.release),
    )


class SerialExecutor:
    """Makes calls in another thread, one after the other.

    Under gevent, the thread ends whenever it is idle, because gevent's queues do not work between native threads.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._pool = ThreadPoolExecutor(1, name)
        self._calls: deque[Callable[[], object]] = deque()  # The first one is in progress.
        self._lock = unpatched("_thread", "allocate_lock")()

    def submit(self, function: Callable[..., object], *arguments: object) -> None:
        """Queue a call, and ignore its outcome. Raises RuntimeError if the program is ending."""
        if gevent() is None:
            self._pool.submit(function, *arguments)
            return
        with self._lock:
            was_idle = not self._calls
            self._calls.append(partial(function, *arguments))
        if was_idle:
            threading.Thread(target=self._work, name=self._name, daemon=False).start()

    def _work(self) -> None:
        while True:
            with suppress(BaseException):
                self._calls[0]()
            with self._lock:
                self._calls.popleft()
                if not self._calls:
                    return


def _can_switch() -> bool:
    if gevent() is None:
        return False
    if threads_are_greenlets():
        return True
    current = gevent().getcurrent()
    has_greenlets = current.parent is not None or threading.current_thread() is threading.main_thread()
    return has_greenlets and current is not gevent().get_hub()
