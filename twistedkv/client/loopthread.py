"""A thread with an event loop, for programs that have none."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from selectors import DefaultSelector
from threading import Event, RLock, Thread, current_thread
from typing import Any, ClassVar, TypeVar

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from twistedkv.client.asyncioreactor import LoopReactor
from twistedkv.client.awaitable import Iteration
from twistedkv.scheduling.durations import in_seconds

T = TypeVar("T")


class LoopThread:
    """Runs asynchronous work for the other threads of a process. All clients of the process share one.

    Attributes:
        reactor: to be used in this thread only.
    """

    # By the ID of the process, because uWSGI forks without calling Python's hooks.
    _of_process: ClassVar[dict[int, LoopThread]] = {}
    _starting: ClassVar[dict[int, RLock]] = {}  # reentrant: a signal handler may fork while its thread has the lock
    _paused: ClassVar[LoopThread | None] = None  # by the fork that is in progress
    _forked: ClassVar[Event] = Event()  # of the fork that is in progress

    def __init__(self) -> None:
        self._selector = DefaultSelector()
        self._loop = asyncio.SelectorEventLoop(self._selector)
        self._thread = Thread(target=self._loop.run_forever, name="twistedkv client", daemon=True)
        self._thread.start()

        async def make_reactor() -> LoopReactor:
            return LoopReactor()

        self.reactor = asyncio.run_coroutine_threadsafe(make_reactor(), self._loop).result()

    @classmethod
    def current(cls) -> LoopThread:
        """The thread of this process, which is started by the first call."""
        with cls._lock():
            pid = os.getpid()
            if pid not in cls._of_process:
                cls._of_process = {pid: cls()}  # without those of ancestors, whose IDs a child may get again
            return cls._of_process[pid]

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to the process that has forked this one. Then it does not run here."""
        return self is not LoopThread._of_process.get(os.getpid())

    def run(self, begin: Callable[[], Deferred[T]], timeout_s: float | timedelta | None = None) -> T:
        """Call ``begin`` in this thread, and wait for its result. Ctrl-C and the timeout cancel it.

        Raises:
            TimeoutError: it takes longer than ``timeout_s``.
            RuntimeError: the work belongs to the process that has forked this one.
        """
        if self.is_inherited:
            raise RuntimeError("this object was made before the process was forked; make another one in this process")
        timeout_s = None if timeout_s is None else in_seconds(timeout_s)
        result: Future[T] = Future()
        work: list[Deferred[T]] = []

        def start() -> None:
            work.append(maybeDeferred(begin))
            work[0].addCallbacks(result.set_result, lambda failure: result.set_exception(failure.value))

        def cancel() -> None:
            work[0].cancel()

        self._loop.call_soon_threadsafe(start)
        try:
            error = result.exception(timeout_s)
        except TimeoutError:
            self._loop.call_soon_threadsafe(cancel)
            error = result.exception()  # or it has just ended by itself
            if isinstance(error, CancelledError):
                raise TimeoutError(f"not done within {timeout_s:g} s") from None
        except BaseException:  # KeyboardInterrupt, or what another signal raises
            self._loop.call_soon_threadsafe(cancel)
            raise
        if error is not None:
            raise error
        return result.result()

    def iterate(self, steps: Iteration[T]) -> Iterator[T]:
        """Yield what ``steps`` yields in this thread."""
        with suppress(StopAsyncIteration):
            while True:
                yield self.run(steps.__anext__)

    @classmethod
    def _lock(cls) -> RLock:
        return cls._starting.setdefault(os.getpid(), RLock())

    @classmethod
    def _before_fork(cls) -> None:
        """Let the thread wait between two pieces of work.

        Otherwise it could hold a lock, such as that of a module which it imports. In the child, nothing releases it.
        """
        cls._lock().acquire()  # also waits until a thread that is being started is ready
        waiting, cls._forked = Event(), Event()

        def wait(forked: Event) -> None:
            waiting.set()
            forked.wait()

        running = cls._paused = cls._of_process.get(os.getpid())
        if running is not None and running._thread is not current_thread():
            running._loop.call_soon_threadsafe(wait, cls._forked)
            waiting.wait()

    @classmethod
    def _after_fork_in_parent(cls) -> None:
        cls._forked.set()
        cls._lock().release()

    @classmethod
    def _after_fork_in_child(cls) -> None:
        """In a new child process: let it have a thread of its own, and leave the parent's connections alone.

        The child inherits the sockets, and could send on them when Python deletes objects that use them. Therefore
        their descriptors, and that of epoll, which both processes would share, become /dev/null here.
        """
        inherited, cls._of_process, cls._starting = cls._paused, {}, {}
        if inherited is None:
            return
        null = os.open(os.devnull, os.O_RDWR)
        registered = [key.fd for key in inherited._selector.get_map().values()]
        for descriptor in (*registered, inherited._selector.fileno()):
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def run_blocking(work: Callable[[Any], Coroutine[Any, Any, T]]) -> T:
    """Call ``work`` with a reactor, and wait for its result. Any thread may do so."""
    shared = LoopThread.current()
    if shared._thread is not current_thread():
        return shared.run(lambda: Deferred.fromCoroutine(work(shared.reactor)))

    async def on_own_loop() -> T:  # the shared thread cannot wait for itself
        with closing(LoopReactor()) as reactor:
            return await Deferred.fromCoroutine(work(reactor)).asFuture(asyncio.get_running_loop())

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(asyncio.run, on_own_loop()).result()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(
        before=LoopThread._before_fork,
        after_in_parent=LoopThread._after_fork_in_parent,
        after_in_child=LoopThread._after_fork_in_child,
    )
