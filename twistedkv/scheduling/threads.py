"""Calls functions in daemon threads. A call that hangs in the reactor's pool would keep the program from ending."""

import errno
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure


def in_thread[T](reactor: IReactorFromThreads, function: Callable[[], T]) -> Deferred[T]:
    """Call ``function`` in a new thread. Raises OSError with EAGAIN if the system allows no more threads."""
    outcome: Deferred[T] = Deferred()  # The Deferred ignores the result once it is cancelled.

    def run() -> None:
        result: Any
        try:
            result = function()
        except BaseException:
            result = Failure()
        with suppress(RuntimeError):  # The event loop was closed.
            reactor.callFromThread(outcome.callback, result)

    try:
        Thread(target=run, name="twistedkv-client", daemon=True).start()
    except RuntimeError as error:
        raise OSError(errno.EAGAIN, str(error)) from error
    return outcome
