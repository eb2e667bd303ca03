"""The storage thread, which runs all blocking calls to the database.

Once it has started, no other thread may use the backend. Calls run one at a time, in the order of :meth:`run`.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import RLock, Thread
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure


class WorkerStoppedError(Exception):
    """The storage thread was stopped."""


class StorageWorker:
    """Runs blocking calls one after another on its own thread, and returns their results as Deferreds.

    A queue and a thread are faster than a thread pool of size one: a call costs at most one ``put`` and one
    ``callFromThread``.

    Args:
        reactor: receives the results; :meth:`run` must be called on its thread.
        name: the name of the thread.
    """

    def __init__(self, reactor: IReactorFromThreads, name: str) -> None:
        self._name = name
        self._reactor = reactor
        self._queue: OrderedDict[Deferred[Any], Callable[[], Any]] = OrderedDict()  # The calls that have not started.
        # This guards the queue. It is reentrant, because a finalizer may ask for a call while the lock is held.
        self._lock = RLock()
        # None wakes the thread. A function also ends it, and is then called on the reactor's thread.
        self._signals: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: Thread | None = None

    def start(self) -> None:
        """Start the thread."""
        # A daemon thread, so that the process can exit if the reactor crashes; stop() joins it.
        self._thread = Thread(target=self._work, name=self._name, daemon=True)
        self._thread.start()

    def run[**P, T](self, blocking: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Call ``blocking`` on the storage thread, after all earlier calls.

        The Deferred fires with its result or failure.

        Cancelling the Deferred removes the call if it has not started, and otherwise discards its result.
        """
        if self._thread is None:
            return fail(WorkerStoppedError())
        deferred: Deferred[T] = Deferred(self._remove)
        with self._lock:
            self._queue[deferred] = partial(blocking, *args, **kwargs)
        if self._signals.empty():  # One signal is enough for all calls, and more would pile up while a call hangs.
            self._signals.put(None)
        return deferred

    def stop(self) -> Deferred[None]:
        """Accept no more calls. The Deferred fires when all earlier ones are done and the thread has ended."""
        thread, self._thread = self._thread, None
        if thread is None:
            return succeed(None)
        stopped: Deferred[None] = Deferred()
        self._signals.put(partial(_join, thread, stopped))
        return stopped

    def _remove(self, cancelled: Deferred[Any]) -> None:
        """Free a call and its arguments now, because the thread may hang for a long time."""
        with self._lock:
            self._queue.pop(cancelled, None)

    # --- on the storage thread -----------------------------------------------------------------------

    def _work(self) -> None:
        on_ended = None
        while on_ended is None:
            on_ended = self._signals.get()
            while self._run_next():
                pass
        self._reactor.callFromThread(on_ended)

    def _run_next(self) -> bool:
        """Run the oldest call. Returns False if there is none."""
        with self._lock:
            if not self._queue:
                return False
            deferred, call = self._queue.popitem(last=False)
        try:
            result = call()
        except BaseException:
            self._reactor.callFromThread(_deliver, deferred, Failure())
        else:
            self._reactor.callFromThread(_deliver, deferred, result)
        return True


def _deliver[T](deferred: Deferred[T], result: T | Failure) -> None:
    if deferred.called:  # The Deferred was cancelled while the call was running.
        return
    if isinstance(result, Failure):
        deferred.errback(result)
    else:
        deferred.callback(result)


def _join(thread: Thread, stopped: Deferred[None]) -> None:
    thread.join()  # This returns immediately, because requesting this call was the thread's last action.
    stopped.callback(None)
