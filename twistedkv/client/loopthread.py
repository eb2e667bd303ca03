"""A thread with an event loop, for programs that have none."""

import _thread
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
from functools import partial
from importlib import import_module
from math import inf
from typing import Any, ClassVar, Final, cast

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.asyncioreactor import LoopReactor
from twistedkv.client.awaitable import AwaitableDeferred, Iteration, running_loop
from twistedkv.client.greenlets import gevent, has_hub, held_lock, held_native_lock, threads_are_greenlets, unpatched
from twistedkv.client.transport.clock import steady_seconds
from twistedkv.scheduling.cleanup import FINISH_TIMEOUT_S, CleanupQueue
from twistedkv.scheduling.deferreds import all_of
from twistedkv.scheduling.durations import in_seconds

# On Windows, Ctrl-C does not interrupt the wait for a lock, so a long wait consists of short ones.
_LONGEST_WAIT_S: Final = 0.2 if sys.platform == "win32" else 3600.0
_PAUSE_TIMEOUT_S: Final = 5.0  # A fork waits at most this long for the loop, which may have ended or be forking, too.

_log = Logger()


class _Call[T]:
    """Work in the loop's thread, for which another thread waits.

    It uses a plain lock. A signal handler that raises an exception could leave the lock inside a ``Future`` or an
    ``Event`` acquired, which would block the loop for ever.

    Args:
        pending: the calls without a result, which this call joins.
    """

    result: T | Failure

    def __init__(self, begin: Callable[[], Deferred[T]], pending: dict[_Call[Any], bool]) -> None:
        self._begin = begin
        self._work: Deferred[Any] | None = None
        self._unfinished, self._wake = held_lock()
        self._pending = pending
        pending[self] = True

    def wait(self, timeout_s: float = inf) -> bool:
        """Wait in the caller's thread, and return whether the result has arrived."""
        until_s = steady_seconds() + timeout_s
        while not self._unfinished.acquire(timeout=min(max(0.0, until_s - steady_seconds()), _LONGEST_WAIT_S)):
            if steady_seconds() >= until_s:
                return False
        return True

    def start(self) -> None:
        self._work = maybeDeferred(self._begin).addBoth(self.finish)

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

    def finish(self, result: T | Failure) -> None:
        if self._pending.pop(self, False):  # Two threads can report at once that the loop has ended.
            self.result = result
            self._wake()


class LoopThread:
    """Runs asynchronous work for the other threads of a process. All clients of the process share one.

    If the thread ends, its calls fail, and :meth:`current` starts another one.

    Attributes:
        reactor: to be used in this thread only.
    """

    # The key is the ID of the process, because uWSGI forks without calling Python's hooks.
    _of_process: ClassVar[dict[int, LoopThread]] = {}
    _starting: ClassVar[dict[int, threading.RLock]] = {}  # A signal handler may fork while its thread has the lock.
    _paused: ClassVar[LoopThread | None] = None  # The thread that the fork in progress has paused.
    _forked: ClassVar[list[_thread.LockType]] = []  # A lock for each fork in progress, held until it has completed.
    _stopped: ClassVar[list[threading.Event]] = []  # These keep inherited greenlets from being finalized.

    def __init__(self) -> None:
        """Start the thread. No other greenlet may run meanwhile, because the caller's lock does not exclude them."""
        self._pending: dict[_Call[Any], bool] = {}
        self._error: BaseException | None = None  # Why the thread has ended.
        self._is_exiting = False
        self._pid, self._creator = os.getpid(), threading.get_native_id()
        self._thread: threading.Thread | None = None
        ready = held_native_lock()
        if not threads_are_greenlets():
            threading.Thread(target=self._serve, args=(ready,), name="twistedkv client", daemon=True).start()
        elif gevent().get_hub().main_hub:
            self._open()
            gevent().spawn(self._serve, None)
            return
        else:  # A greenlet in a worker of gevent's thread pool would not run while that worker is idle.
            unpatched("_thread", "start_new_thread")(self._serve, (ready,))
        ready.acquire()
        if self._error is not None:
            raise self._error

    @classmethod
    def current(cls) -> LoopThread:
        """The thread of this process, which is started by the first call."""
        running = cls._running()
        if running is None:  # The loop must not wait for the lock, because a fork holds it and waits, too.
            with cls._lock():
                running = cls._running() or cls()
                # Drop the threads of ancestor processes, whose IDs a child may get again.
                cls._of_process = {os.getpid(): running}
        return running

    @property
    def is_inherited(self) -> bool:
        """Whether this thread does not run here: it belongs to the parent of a forked process, or it has ended."""
        return self is not self._running()

    def run[T](self, begin: Callable[[], Deferred[T]], timeout_s: float | timedelta | None = None) -> T:
        """Call ``begin`` in this thread, and wait for its result.

        The timeout cancels the work. So does an exception in the caller's thread, such as that of Ctrl-C or another
        signal; if the work has already acquired something, that is released.

        Raises:
            TimeoutError: it takes longer than ``timeout_s``.
            RuntimeError: the work belongs to the process that has forked this one, or the thread has ended.
        """
        if self.is_inherited and self._error is None:
            raise RuntimeError("this object was made before the process was forked; make another one in this process")
        return self._call(begin, inf if timeout_s is None else in_seconds(timeout_s))

    def start[T](self, begin: Callable[[], Deferred[T]]) -> _Call[T]:
        """Call ``begin`` in this thread, but do not wait for its result."""
        call = _Call(begin, self._pending)
        self._submit(call)
        return call

    def iterate[T](self, steps: Iteration[T]) -> Iterator[T]:
        """Yield what ``steps`` yields in this thread."""
        with suppress(StopAsyncIteration):
            while True:
                # The first step always runs in this thread, after an interrupted step has given its value back.
                yield self.run(steps.__anext__)
                while steps.ready and not self.is_inherited:  # Changing threads costs far more than a value.
                    yield steps.ready.popleft()

    def _call[T](self, begin: Callable[[], Deferred[T]], timeout_s: float) -> T:
        call = _Call(begin, self._pending)
        try:
            self._submit(call)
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

    def _submit[T](self, call: _Call[T]) -> None:
        if self._error is None:
            self._loop.call_soon_threadsafe(call.start)
        else:
            self._fail(call)

    def _fail[T](self, call: _Call[T]) -> None:
        call.finish(Failure(RuntimeError(f"the client's thread has ended with {self._error!r}")))

    def _open(self) -> None:
        """Create the loop in the native thread that will run it, because gevent ties selectors to their thread."""
        self._native_id = threading.get_native_id()
        self._is_greenlet = self._native_id == self._creator
        self._selector: Any = selectors.DefaultSelector()
        self._selector.select = partial(self._select, self._selector.select)  # type: ignore[method-assign]
        self._loop = asyncio.SelectorEventLoop(self._selector)
        self._loop.time = steady_seconds  # type: ignore[method-assign]  # A test may freeze time.monotonic().
        self.reactor = LoopReactor(self._loop)

    def _select[T](self, select: Callable[[float | None], T], timeout_s: float | None) -> T:
        """Wait for the loop's sockets, and let the other greenlets of this native thread run."""
        if "gevent" not in sys.modules and not self._is_greenlet:
            return select(timeout_s)
        # A native thread uses gevent only if it has greenlets. Starting a hub during patch_all() can deadlock, and
        # Python can crash at its exit if such a thread is switching greenlets.
        may_switch = threads_are_greenlets() and (self._is_greenlet or (has_hub() and not self._is_exiting))
        if may_switch and hasattr(self._selector, "fileno"):  # The selector is not that of gevent.
            import_module("gevent.select").select([self._selector], [], [], timeout_s)
            self._stop_in_child()
            return select(0)
        events = select(timeout_s)
        self._stop_in_child()
        return events

    def _stop_in_child(self) -> None:
        """Wait for ever after a fork. A greenlet survives it, and would go on renewing the parent's leases."""
        if self._is_greenlet and self._pid != os.getpid():
            never = threading.Event()
            self._stopped.append(never)
            never.wait()

    def _serve(self, ready: _thread.LockType | None) -> None:
        """Run the loop. With ``ready``, first create the loop, and release that lock."""
        try:
            self._thread = threading.current_thread()
            if ready is not None:
                self._open()
                ready.release()
                ready = None
            self._run_loop()
        except BaseException as error:
            self._error = error
            if ready is not None:
                ready.release()
                return
            for call in self._pending.copy():
                self._fail(call)
            _log.failure("the client's thread has ended, so its leases, locks and watches are lost")

    def _run_loop(self) -> None:
        if not self._is_greenlet:
            self._loop.run_forever()
            raise RuntimeError("the event loop was stopped")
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
        selector, select = self._selector, self._selector.select
        other_loop, hooks = running_loop(), sys.get_asyncgen_hooks()

        def restore(timeout_s: float | None) -> Any:
            selector.select = select
            asyncio._set_running_loop(other_loop)
            sys.set_asyncgen_hooks(*hooks)
            return select(timeout_s)

        selector.select = restore
        asyncio._set_running_loop(None)

    @classmethod
    def _at_exit(cls) -> None:
        """Let the releases that are in progress finish, for example after Ctrl-C."""
        running = cls._running()
        if running is None:
            return

        async def finish() -> None:
            queues = [queue for queue in CleanupQueue.busy.copy() if queue.clock is running.reactor]
            await all_of([Deferred.fromCoroutine(queue.finish()) for queue in queues])

        running._is_exiting = True
        running.start(lambda: Deferred.fromCoroutine(finish())).wait(FINISH_TIMEOUT_S)

    @classmethod
    def _running(cls) -> LoopThread | None:
        thread = cls._of_process.get(os.getpid())
        return thread if thread is not None and thread._error is None else None

    @classmethod
    def _lock(cls) -> threading.RLock:
        return cls._starting.setdefault(os.getpid(), unpatched("_thread", "RLock")() if gevent() else threading.RLock())

    @classmethod
    def _before_fork(cls) -> None:
        """Pause the loop's thread between two pieces of work.

        Otherwise it could hold a lock, such as that of a module which it imports. In the child, nothing releases it.
        No other greenlet may run here, because gevent's own hook has recorded which one is forking.
        """
        cls._lock().acquire()  # This also waits until a thread that is being started is ready.
        paused, forked = held_native_lock(), held_native_lock()
        cls._forked.append(forked)

        def pause() -> None:
            paused.release()
            forked.acquire()

        running = cls._paused = cls._running()
        if running is not None and not running._is_greenlet and running._native_id != threading.get_native_id():
            running._loop.call_soon_threadsafe(pause)
            paused.acquire(timeout=_PAUSE_TIMEOUT_S)

    @classmethod
    def _after_fork_in_parent(cls) -> None:
        cls._forked.pop().release()
        cls._lock().release()

    @classmethod
    def _after_fork_in_child(cls) -> None:
        """Prepare a new child process to start a thread of its own, and to leave the parent's connections alone.

        The child inherits the sockets, and could send on them when Python deletes objects that use them. Therefore
        their descriptors, and that of epoll, which both processes would share, become /dev/null here.
        """
        inherited, cls._of_process, cls._starting, cls._forked = cls._paused, {}, {}, []
        if inherited is None:
            return
        null = os.open(os.devnull, os.O_RDWR)
        descriptors = [key.fd for key in inherited._selector.get_map().values()]
        if not hasattr(inherited._selector, "fileno"):  # The selector of gevent has no descriptor.
            for descriptor in descriptors:  # Otherwise gevent would use a whole core, as /dev/null is always ready.
                inherited._selector.unregister(descriptor)
        elif sys.platform == "linux":
            descriptors.append(inherited._selector.fileno())
        for descriptor in descriptors:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def run_blocking[T](work: Callable[[Any], Coroutine[Any, Any, T]]) -> T:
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
