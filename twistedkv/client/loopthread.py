"""A thread with an event loop, for programs that have none."""

from __future__ import annotations

import asyncio
import atexit
import os
import selectors
import sys
import threading  # Its names are looked up when they are used, because gevent may replace them after this import.
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from math import inf
from time import monotonic
from typing import Any, ClassVar, Final, Generic, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from twistedkv.client.asyncioreactor import LoopReactor
from twistedkv.client.awaitable import AwaitableDeferred, Iteration, running_loop
from twistedkv.scheduling.cleanup import FINISH_TIMEOUT_S, CleanupQueue
from twistedkv.scheduling.deferreds import all_of
from twistedkv.scheduling.durations import in_seconds

T = TypeVar("T")

# On Windows, Ctrl-C does not interrupt the wait for a lock, so a long wait consists of short ones.
_LONGEST_WAIT_S: Final = 0.2 if sys.platform == "win32" else 3600.0


class _Call(Generic[T]):
    """Work in the loop's thread, for which another thread waits.

    It uses a plain lock. A signal handler that raises an exception could leave the lock inside a ``Future`` or an
    ``Event`` acquired, which would block the loop for ever.
    """

    result: T | Failure

    def __init__(self, begin: Callable[[], Deferred[T]]) -> None:
        self._begin = begin
        self._work: Deferred[Any] | None = None
        self._unfinished = threading.Lock()
        self._unfinished.acquire()

    def wait(self, timeout_s: float = inf) -> bool:
        """Wait in the caller's thread, and return whether the result has arrived."""
        until_s = monotonic() + timeout_s
        while not self._unfinished.acquire(timeout=min(max(0.0, until_s - monotonic()), _LONGEST_WAIT_S)):
            if monotonic() >= until_s:
                return False
        return True

    def start(self) -> None:
        self._work = maybeDeferred(self._begin).addBoth(self._finish)

    def cancel(self) -> None:
        if self._work is not None:
            self._work.cancel()

    def abandon(self) -> None:
        """Cancel the work, or release what it has acquired, because the caller will not receive the result."""
        if isinstance(self._work, AwaitableDeferred):
            self._work.addCallback(lambda _: self.result)
            self._work.close()
        else:
            self.cancel()

    def _finish(self, result: T | Failure) -> None:
        self.result = result
        self._unfinished.release()


class LoopThread:
    """Runs asynchronous work for the other threads of a process. All clients of the process share one.

    Attributes:
        reactor: to be used in this thread only.
    """

    # The key is the ID of the process, because uWSGI forks without calling Python's hooks.
    _of_process: ClassVar[dict[int, LoopThread]] = {}
    _starting: ClassVar[dict[int, threading.RLock]] = {}  # A signal handler may fork while its thread has the lock.
    _paused: ClassVar[LoopThread | None] = None  # The thread that the fork in progress has paused.
    _forked: ClassVar[threading.Event] = threading.Event()  # This is set when the fork in progress has completed.

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._loop = asyncio.SelectorEventLoop(self._selector)
        creator = threading.get_native_id()
        self._thread = threading.Thread(target=self._serve, args=(creator,), name="twistedkv client", daemon=True)
        self._thread.start()
        self.reactor = self._call(lambda: succeed(LoopReactor(self._loop)), inf)

    @classmethod
    def current(cls) -> LoopThread:
        """The thread of this process, which is started by the first call."""
        pid = os.getpid()
        if pid not in cls._of_process:  # The loop must not wait for the lock, because a fork holds it and waits, too.
            with cls._lock():
                if pid not in cls._of_process:
                    # Drop the threads of ancestor processes, whose IDs a child may get again.
                    cls._of_process = {pid: cls()}
        return cls._of_process[pid]

    @property
    def is_inherited(self) -> bool:
        """Whether this thread belongs to the parent of a forked process. If so, it does not run in this process."""
        return self is not LoopThread._of_process.get(os.getpid())

    def run(self, begin: Callable[[], Deferred[T]], timeout_s: float | timedelta | None = None) -> T:
        """Call ``begin`` in this thread, and wait for its result.

        The timeout cancels the work. So does an exception in the caller's thread, such as that of Ctrl-C or another
        signal; if the work has already acquired something, that is released.

        Raises:
            TimeoutError: it takes longer than ``timeout_s``.
            RuntimeError: the work belongs to the process that has forked this one.
        """
        if self.is_inherited:
            raise RuntimeError("this object was made before the process was forked; make another one in this process")
        return self._call(begin, inf if timeout_s is None else in_seconds(timeout_s))

    def start(self, begin: Callable[[], Deferred[T]]) -> _Call[T]:
        """Call ``begin`` in this thread, but do not wait for its result."""
        call = _Call(begin)
        self._loop.call_soon_threadsafe(call.start)
        return call

    def iterate(self, steps: Iteration[T]) -> Iterator[T]:
        """Yield what ``steps`` yields in this thread."""
        with suppress(StopAsyncIteration):
            while True:
                yield self.run(steps.__anext__)

    def _call(self, begin: Callable[[], Deferred[T]], timeout_s: float) -> T:
        call = _Call(begin)
        try:
            self._loop.call_soon_threadsafe(call.start)
            is_late = not call.wait(timeout_s)
            if is_late:
                self._loop.call_soon_threadsafe(call.cancel)
                call.wait()  # The work may have ended by itself in the meantime.
            if not isinstance(call.result, Failure):
                return call.result
        except BaseException:
            self._loop.call_soon_threadsafe(call.abandon)
            raise
        error = cast(BaseException, call.result.value)
        if is_late and isinstance(error, CancelledError):
            raise TimeoutError(f"not done within {timeout_s:g} s")
        raise error

    def _serve(self, creator: int) -> None:
        if threading.get_native_id() != creator:
            self._loop.run_forever()
            return
        while True:  # This thread is a greenlet, as with gevent, so signal handlers can run in it.
            try:
                self._hide_loop()
                self._loop.run_forever()
            except (KeyboardInterrupt, SystemExit, Exception) as error:
                if "gevent" not in sys.modules:
                    raise
                # This raises it in the main greenlet, which needs the loop to leave its `with` blocks.
                sys.modules["gevent"].get_hub().handle_system_error(type(error), error)

    def _hide_loop(self) -> None:
        """Keep the loop from becoming asyncio's running loop, which is a setting that all greenlets share.

        Django would refuse the queries of the other greenlets, and they could not call ``asyncio.run``.
        The setting is restored when the loop first polls its sockets, before any other greenlet can run.
        """
        selector: Any = self._selector
        other_loop, hooks = running_loop(), sys.get_asyncgen_hooks()

        def restore(timeout_s: float | None) -> Any:
            del selector.select
            asyncio._set_running_loop(other_loop)
            sys.set_asyncgen_hooks(*hooks)
            return selector.select(timeout_s)

        selector.select = restore
        asyncio._set_running_loop(None)

    @classmethod
    def _at_exit(cls) -> None:
        """Let the releases that are in progress finish, for example after Ctrl-C."""
        running = cls._of_process.get(os.getpid())
        if running is None:
            return

        async def finish() -> None:
            queues = [queue for queue in CleanupQueue.busy.copy() if queue.clock is running.reactor]
            await all_of([Deferred.fromCoroutine(queue.finish()) for queue in queues])

        running.start(lambda: Deferred.fromCoroutine(finish())).wait(FINISH_TIMEOUT_S)

    @classmethod
    def _lock(cls) -> threading.RLock:
        return cls._starting.setdefault(os.getpid(), threading.RLock())

    @classmethod
    def _before_fork(cls) -> None:
        """Pause the loop's thread between two pieces of work.

        Otherwise it could hold a lock, such as that of a module which it imports. In the child, nothing releases it.
        """
        cls._lock().acquire()  # This also waits until a thread that is being started is ready.
        waiting, cls._forked = threading.Event(), threading.Event()

        def wait(forked: threading.Event) -> None:
            waiting.set()
            forked.wait()

        running = cls._paused = cls._of_process.get(os.getpid())
        if running is not None and running._thread is not threading.current_thread():
            running._loop.call_soon_threadsafe(wait, cls._forked)
            waiting.wait()

    @classmethod
    def _after_fork_in_parent(cls) -> None:
        cls._forked.set()
        cls._lock().release()

    @classmethod
    def _after_fork_in_child(cls) -> None:
        """Prepare a new child process to start a thread of its own, and to leave the parent's connections alone.

        The child inherits the sockets, and could send on them when Python deletes objects that use them. Therefore
        their descriptors, and that of epoll, which both processes would share, become /dev/null here.
        """
        inherited, cls._of_process, cls._starting = cls._paused, {}, {}
        if inherited is None:
            return
        null = os.open(os.devnull, os.O_RDWR)
        descriptors = [key.fd for key in inherited._selector.get_map().values()]
        # The selector of gevent has no descriptor.
        if sys.platform == "linux" and hasattr(inherited._selector, "fileno"):
            descriptors.append(inherited._selector.fileno())
        for descriptor in descriptors:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def run_blocking(work: Callable[[Any], Coroutine[Any, Any, T]]) -> T:
    """Call ``work`` with a reactor, and wait for its result. Any thread may do so."""
    shared = LoopThread.current()
    if shared._thread is not threading.current_thread():
        return shared.run(lambda: Deferred.fromCoroutine(work(shared.reactor)))

    async def on_own_loop() -> T:  # The shared thread cannot wait for itself.
        with closing(LoopReactor()) as reactor:
            return await Deferred.fromCoroutine(work(reactor)).asFuture(asyncio.get_running_loop())

    def run() -> T:
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # It is not the default on Windows.
            return runner.run(on_own_loop())

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(run).result()


atexit.register(LoopThread._at_exit)
if hasattr(os, "register_at_fork"):  # Windows has no fork.
    os.register_at_fork(
        before=LoopThread._before_fork,
        after_in_parent=LoopThread._after_fork_in_parent,
        after_in_child=LoopThread._after_fork_in_child,
    )
