"""Replacements for :class:`twistedkv.server.persistence.worker.StorageWorker` without a thread."""

from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorFromThreads
from zope.interface import implementer


class InlineWorker:
    """Runs functions immediately, before ``run`` returns."""

    def start(self) -> None:
        """Does nothing."""

    def run(self, blocking: Callable[..., Any], *args: Any, **kwargs: Any) -> Deferred[Any]:
        return maybeDeferred(blocking, *args, **kwargs)

    def stop(self) -> Deferred[None]:
        return succeed(None)


class SteppedWorker(InlineWorker):
    """Runs functions only when the test says so, like a slow thread."""

    def __init__(self) -> None:
        self.queue: deque[tuple[Callable[[], Any], Deferred[Any]]] = deque()

    def run(self, blocking: Callable[..., Any], *args: Any, **kwargs: Any) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.queue.append((lambda: blocking(*args, **kwargs), done))
        return done

    def step(self) -> None:
        """Run the oldest queued function and return its result to the caller of :meth:`run`."""
        blocking, done = self.queue.popleft()
        maybeDeferred(blocking).chainDeferred(done)

    def drain(self) -> None:
        """Run all queued functions, including those queued meanwhile."""
        while self.queue:
            self.step()


WAIT_S = 10


@implementer(IReactorFromThreads)
class SteppedReactor:
    """Collects calls from other threads until the test runs them, one at a time."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[..., object], tuple[Any, ...]]] = SimpleQueue()

    def callFromThread(self, call: Callable[..., object], *args: Any) -> None:
        """Queue a call from another thread."""
        self._calls.put((call, args))

    def turn(self) -> None:
        """Wait for the next call and run it."""
        call, args = self._calls.get(timeout=WAIT_S)
        call(*args)

    @property
    def idle(self) -> bool:
        """Whether no call is waiting."""
        return self._calls.empty()
