"""Threads that do not keep the program from ending, as those of the reactor's pool would."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.client.discovery.checks.outcomes import CannotCheckError
from twistedkv.scheduling.reactor import Reactor

T = TypeVar("T")


def start_thread(function: Callable[[], None]) -> Thread:
    """Raises :class:`CannotCheckError` if the system allows no more threads."""
    thread = Thread(target=function, name="twistedkv-client", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise CannotCheckError(str(error)) from error
    return thread


def in_thread(reactor: Reactor, function: Callable[[], T]) -> Deferred[T]:
    """Call ``function`` in a new thread."""
    outcome: Deferred[T] = Deferred()  # ignores the result once it is cancelled

    def run() -> None:
        result: Any
        try:
            result = function()
        except BaseException:
            result = Failure()
        with suppress(RuntimeError):  # the event loop was closed
            reactor.callFromThread(outcome.callback, result)

    start_thread(run)
    return outcome
