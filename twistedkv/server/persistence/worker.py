"""The storage thread, which runs all blocking calls to the database.

Once it has started, no other thread may use the backend. Calls run one at a time, in the order of :meth:`run`.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import ParamSpec, TypeVar

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

P = ParamSpec("P")
T = TypeVar("T")


class WorkerStoppedError(Exception):
    """The storage thread was stopped."""


class StorageWorker:
    """Runs blocking calls one after another on its own thread, and returns their results as Deferreds.

    A queue and a thread are faster than a thread pool of size one: a call costs one ``put`` and one
    ``callFromThread``.

    Args:
        reactor: receives the results; :meth:`run` must be called on its thread.
        name: of the thread.
    """

    def __init__(self, reactor: IReactorFromThreads, name: str = "storage") -> None:
        self._name = name
        self._reactor = reactor
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: Thread | None = None

    def start(self) -> None:
        """Start the thread."""
        # A daemon thread, so that the process can exit if the reactor crashes; stop() joins it.
        self._thread = Thread(target=self._work, name=self._name, daemon=True)
        self._thread.start()

    def run(self, blocking: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Call ``blocking`` on the storage thread, after all earlier calls. The Deferred fires with its result or
        failure.

        Cancelling the Deferred prevents the call if it has not started, and otherwise discards its result.
        """
        if self._thread is None:
            return fail(WorkerStoppedError())
        deferred: Deferred[T] = Deferred()  # one that was cancelled ignores its result

        def work() -> None:
            if deferred.called:  # it was cancelled
                return
            try:
                value = blocking(*args, **kwargs)
            except BaseException:
                self._reactor.callFromThread(deferred.errback, Failure())
            else:
                self._reactor.callFromThread(deferred.callback, value)

        self._queue.put(work)
        return deferred

    def stop(self) -> Deferred[None]:
        """Accept no more calls. The Deferred fires when all earlier ones are done and the thread has ended."""
        thread, self._thread = self._thread, None
        if thread is None:
            return succeed(None)
        stopped: Deferred[None] = Deferred()

        def join() -> None:
            thread.join()  # returns immediately: this call was the thread's last
            stopped.callback(None)

        self._queue.put(lambda: self._reactor.callFromThread(join))
        self._queue.put(None)
        return stopped

    def _work(self) -> None:
        while (work := self._queue.get()) is not None:
            work()
