"""Runs a probe, on a reactor or by blocking.

A probe is a generator that uses non-blocking descriptors, and yields what it waits for. It may be resumed too early,
and then waits again. When its time is over, :class:`NoAnswerError` is raised inside it. It returns the output of a
check that passes, and otherwise raises an error. It is no Twisted protocol, because ``Check.run`` has no reactor.
"""

from __future__ import annotations

import select
from collections.abc import Generator
from contextlib import closing
from time import monotonic
from typing import NamedTuple, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReadWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.client.discovery.checks.outcomes import NoAnswerError
from twistedkv.client.discovery.checks.timing import LONGEST_S, Deadline
from twistedkv.scheduling.reactor import Reactor

T = TypeVar("T")


class Wait(NamedTuple):
    """Until a descriptor can be read, or written."""

    descriptor: int
    to_write: bool = False


Steps = Generator[Wait, None, T]


def run_blocking(steps: Steps[str], timeout_s: float) -> str:
    """Run a probe in this thread."""
    end_s = monotonic() + min(timeout_s, LONGEST_S)
    with closing(steps):
        try:
            wait = next(steps)
            while True:
                poller = select.poll()
                poller.register(wait.descriptor, select.POLLOUT if wait.to_write else select.POLLIN)
                left_s = end_s - monotonic()
                is_ready = left_s > 0 and poller.poll(left_s * 1000)
                wait = next(steps) if is_ready else steps.throw(NoAnswerError(timeout_s))
        except StopIteration as end:
            return str(end.value)


def run_on_reactor(reactor: Reactor, steps: Steps[str], timeout_s: float) -> Deferred[str]:
    """Run a probe without blocking. Cancelling it closes its descriptors."""
    running = _Running(reactor, steps, timeout_s)
    running.resume()
    return running.outcome


@implementer(IReadWriteDescriptor)
class _Running:
    def __init__(self, reactor: Reactor, steps: Steps[str], timeout_s: float) -> None:
        self._reactor = reactor
        self._steps = steps
        self._timeout_s = timeout_s
        self._wait: Wait | None = None
        self._deadline: Deadline | None = None  # a probe that never waits needs none
        self.outcome: Deferred[str] = Deferred(lambda _: self._close())

    def resume(self, error: Exception | None = None) -> None:
        if self.outcome.called:
            return
        self._stop_waiting()  # first, because the probe may close the descriptor
        result: str | Failure
        try:
            self._wait_for(next(self._steps) if error is None else self._steps.throw(error))
        except StopIteration as end:
            result = end.value
        except Exception as failure:
            result = Failure(failure.with_traceback(None))
        else:
            return
        self._close()
        self.outcome.callback(result)

    def _wait_for(self, wait: Wait) -> None:
        self._wait = wait
        if wait.to_write:
            self._reactor.addWriter(self)
        else:
            self._reactor.addReader(self)
        if self._deadline is None:
            self._deadline = Deadline(self._reactor, self._timeout_s, self._expire)

    def _stop_waiting(self) -> None:
        if self._wait is None:
            return
        if self._wait.to_write:
            self._reactor.removeWriter(self)
        else:
            self._reactor.removeReader(self)
        self._wait = None

    def _expire(self) -> None:
        self._deadline = None
        self.resume(NoAnswerError(self._timeout_s))

    def _close(self) -> None:
        self._stop_waiting()
        self._steps.close()
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def fileno(self) -> int:
        return -1 if self._wait is None else self._wait.descriptor

    def doRead(self) -> None:
        self.resume()

    def doWrite(self) -> None:
        self.resume()

    def connectionLost(self, reason: Failure) -> None:
        self.resume()  # the probe finds out from its descriptor what has happened

    def logPrefix(self) -> str:
        return "check"
