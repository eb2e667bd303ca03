"""Deferreds that both Twisted coroutines and asyncio tasks can await."""

import asyncio
import inspect
import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Coroutine, Generator
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakSet

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.threads import blockingCallFromThread
from twisted.python.failure import Failure
from twisted.python.threadable import isInIOThread

from twistedkv.client.transport.clock import SteadyReactor
from twistedkv.errors import Code, KVError

# The loops in which a client was created. A call may begin while such a loop is not running, as in
# run_until_complete(kv.put(…)).
HOME_LOOPS: Final[WeakSet[asyncio.AbstractEventLoop]] = WeakSet()
# These methods begin no new work, so a call from the wrong thread is forwarded instead of refused.
FOR_ANY_THREAD: Final = (".close", ".__aexit__", "Client.__aenter__", "Lease.when_lost")


class AwaitableDeferred[T](Deferred[T], Coroutine[Any, Any, T]):
    """The result of an ``async`` method: a Twisted Deferred that asyncio tasks can await too.

    It also has the methods of a coroutine, so ``asyncio.gather``, ``wait_for``, ``create_task`` and ``TaskGroup``
    accept it. To await it in asyncio, its reactor must run on the task's loop, which the client arranges by default.

    Attributes:
        call: the method that has returned it, for errors.
        is_early: no asyncio loop was running when that method was called.
        take_back: called with the result if the caller is cancelled before it gets it; None: the result is dropped.
        is_condition: programs test the result with ``if``, so a test of this object is an error.
        loops: the asyncio loops that may await an early call.
        forwarded_to: the asyncio loop or the reactor that makes the call, if the method was called in another thread.
    """

    call = ""
    is_early = False
    is_condition = False
    take_back: Callable[[T], object] | None = None
    loops: Container[object] = HOME_LOOPS
    forwarded_to: Any = None
    # anyio calls inspect.getcoroutinestate before it cancels a task. That reads the last name from Python 3.15 on.
    cr_running, cr_suspended, cr_state = False, True, inspect.CORO_SUSPENDED
    # The generator that an asyncio task drives when it runs this object as a coroutine.
    _steps: Generator[Any, Any, T] | None = None

    if not TYPE_CHECKING:  # Type checkers would accept every attribute if they saw this method.

        def __getattr__(self, name: str) -> object:
            forgotten = f"; did you forget to await {self.call}(…)?" if self.call and name[0] != "_" else ""
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{forgotten}")

    def __bool__(self) -> bool:
        if self.is_condition or self.forwarded_to is not None:
            raise TypeError(f"{self.call}(…) has no truth value; await it, or compare it with None")
        return True

    def __await__(self) -> Generator[Any, Any, T]:
        loop = running_loop()
        if loop is not None and self.forwarded_to not in (None, loop):
            # A Deferred is not thread-safe, so the loop that makes the call awaits it.
            if not isinstance(self.forwarded_to, asyncio.AbstractEventLoop):
                wait: Callable[..., Any] = blockingCallFromThread
                return cast(T, (yield from loop.run_in_executor(None, wait, self.forwarded_to, lambda: self)))
            waiting = asyncio.run_coroutine_threadsafe(asyncio.wait_for(self, None), self.forwarded_to)
            return (yield from asyncio.wrap_future(waiting))
        if loop is not None and is_pending(self):
            if self.is_early and loop not in self.loops and loop_without_reactor() is not None:
                self.addErrback(_ignore).cancel()  # The call waits for a reactor that will never run.
                raise RuntimeError(f"{self.call}(…) was called outside the event loop; call it in an `async def`")
            # Either an asyncio task or Twisted runs this code. A task waits for the future that is yielded here.
            # Twisted only waits for Deferreds, so it continues at once, and waits in the last line.
            try:
                yield self._as_future(loop)
            except asyncio.CancelledError:  # The task was cancelled.
                self._abandon()
                while self.paused:  # See waits_when_cancelled.
                    try:
                        yield self._as_future(loop)
                    except asyncio.CancelledError:
                        self.cancel()
                raise
        return (yield from super().__await__())

    def send(self, value: Any, /) -> Any:
        """Run until the next wait, as a coroutine does."""
        if self._steps is None:
            self._steps = self.__await__()
        return self._steps.send(value)

    def throw(self, error: Any, /, *details: Any) -> Any:
        """Raise an exception at the point where this object is waiting, as a coroutine does."""
        if self._steps is None:  # The task was cancelled before its first step, but the request has already begun.
            self._steps = self.__await__()
            self._abandon()
        return self._steps.throw(error, *details)

    def close(self) -> None:
        """Give up the call, as for a coroutine that will not be run."""
        self._abandon()

    def _abandon(self) -> None:
        self.addCallbacks(self.take_back or _ignore, _ignore)
        self.cancel()

    def _as_future(self, loop: asyncio.AbstractEventLoop) -> object:
        done: asyncio.Future[None] = loop.create_future()
        self.addBoth(_complete, done)
        return next(done.__await__())


def coroutine_function[**P, T](method: Callable[P, AwaitableDeferred[T]]) -> Callable[P, AwaitableDeferred[T]]:
    """Make ``iscoroutinefunction`` true for a plain method, and keep it from running in the wrong thread.

    The attribute ``_channel`` or ``channel`` of the method's object determines the right thread.
    """
    name = method.__qualname__

    @wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> AwaitableDeferred[T]:
        is_early, owner = running_loop() is None, args[0] if args else None
        if is_early and _is_called_by_asgiref():
            return cast("AwaitableDeferred[T]", call_async(partial(call, *args, **kwargs), in_task=False))
        channel: Any = getattr(owner, "channel", None) or getattr(owner, "_channel", None)
        reply: AwaitableDeferred[T]
        is_per_loop = hasattr(channel, "call_without_loop")
        if is_per_loop and is_early:
            reply = channel.call_without_loop(name, partial(method, *args, **kwargs))
        elif is_per_loop or not _uses_reactor_of_other_thread(channel):
            reply = method(*args, **kwargs)
        elif name.endswith(FOR_ANY_THREAD):
            reply = forward(partial(method, *args, **kwargs), None)
        else:
            raise wrong_thread_error(name)
        if isinstance(reply, Deferred):  # See ChannelPerLoop._call_in_other_loop.
            reply.call, reply.is_early = name, is_early
        return reply

    return inspect.markcoroutinefunction(call)


def returns_deferred[**P, T](method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, AwaitableDeferred[T]]:
    """Make an ``async`` method start when it is called, and return an :class:`AwaitableDeferred`."""

    @wraps(method)
    def start(*args: P.args, **kwargs: P.kwargs) -> AwaitableDeferred[T]:
        working = Deferred.fromCoroutine(method(*args, **kwargs))
        reply: AwaitableDeferred[T] = AwaitableDeferred(lambda _: working.cancel())
        working.addBoth(_pass_on, reply)
        return reply

    return coroutine_function(start)


def acquires[**P, T](
    release: Callable[[Any], Deferred[None]],
) -> Callable[[Callable[P, Coroutine[Any, Any, T]]], Callable[P, AwaitableDeferred[T]]]:
    """Like :func:`returns_deferred`, for a method that acquires something, and cleans up after itself if it fails.

    A task can be cancelled, and a thread interrupted, after the method has succeeded but before the result arrives.
    Then ``release`` is called with the method's object. It must use the channel's ``cleanup`` for its requests.
    """

    def decorate(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, AwaitableDeferred[T]]:
        begin = returns_deferred(method)

        @wraps(method)
        def start(*args: P.args, **kwargs: P.kwargs) -> AwaitableDeferred[T]:
            def take_back(_: T) -> None:
                release(args[0]).addErrback(_ignore)

            reply = begin(*args, **kwargs)
            reply.take_back = take_back
            return reply

        return coroutine_function(start)

    return decorate


enters_block: Final = acquires(lambda resource: resource.__aexit__())
"""The decorator of each ``__aenter__``."""


def waits_when_cancelled[**P, T](method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, AwaitableDeferred[T]]:
    """Like :func:`returns_deferred`, but a caller that cancels the method waits until it has cleaned up."""

    @wraps(method)
    def start(*args: P.args, **kwargs: P.kwargs) -> AwaitableDeferred[T]:
        reply: AwaitableDeferred[Any] = AwaitableDeferred()
        reply.addCallback(lambda _: Deferred.fromCoroutine(method(*args, **kwargs))).callback(None)
        return reply

    return coroutine_function(start)


class Iteration[T]:
    """An iterator for ``async for``, in asyncio or Twisted. Each step is an :class:`AwaitableDeferred`.

    Args:
        take_back: see :class:`AwaitableDeferred`.
        channel: the channel that the generator uses.
        ready: the values that the generator would yield next without waiting. They are taken without resuming it.
    """

    def __init__(
        self,
        generator: AsyncGenerator[T],
        take_back: Callable[[T], object] | None = None,
        channel: object = None,
        ready: deque[T] | None = None,
    ) -> None:
        self.ready = ready
        self._generator = generator
        self._channel = channel
        self._take_back = take_back

    def __aiter__(self) -> Iteration[T]:
        return self

    @coroutine_function
    def __anext__(self) -> AwaitableDeferred[T]:
        if self.ready:
            step: AwaitableDeferred[T] = AwaitableDeferred()
            step.callback(self.ready.popleft())
        else:
            step = self._step()
        step.take_back = self._take_back
        return step

    @returns_deferred
    async def _step(self) -> T:
        return await anext(self._generator)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """The asyncio loop that runs this code, or None."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def reactor_is_running() -> bool:
    """Whether any thread runs Twisted's reactor."""
    return getattr(sys.modules.get("twisted.internet.reactor"), "running", False)


def runs_in_reactor() -> bool:
    """Whether Twisted's reactor runs this code."""
    return reactor_is_running() and isInIOThread()


def loop_without_reactor() -> asyncio.AbstractEventLoop | None:
    """The asyncio loop that runs this code, unless this thread runs Twisted's reactor."""
    return None if runs_in_reactor() else running_loop()


def is_pending(reply: Deferred[Any]) -> bool:
    """Whether the result has not arrived yet."""
    return not reply.called or bool(reply.paused)


def forward[T](
    begin: Callable[[], AwaitableDeferred[T]], loop: asyncio.AbstractEventLoop | None
) -> AwaitableDeferred[T]:
    """Begin a call in another thread's loop, or with None, in the thread of Twisted's reactor."""

    def start(_: None) -> AwaitableDeferred[T]:
        work = begin()
        reply.take_back = work.take_back
        return work

    reply: AwaitableDeferred[Any] = AwaitableDeferred()
    reply.forwarded_to, reply.loops = loop or sys.modules["twisted.internet.reactor"], (loop,)
    reply.addCallback(start)
    call_soon = reply.forwarded_to.callFromThread if loop is None else loop.call_soon_threadsafe
    call_soon(reply.callback, None)
    return reply


def wrong_thread_error(call: str) -> RuntimeError:
    """The error for a call that its thread cannot make."""
    return RuntimeError(
        f"{call}(…) was called in a thread that does not run the client's event loop; "
        "call it in an `async def` or in the reactor's thread, or use BlockingClient"
    )


def runs_in_task() -> bool:
    """Whether an asyncio task runs this code."""
    return running_loop() is not None and asyncio.current_task() is not None


async def call_async[T](function: Callable[[], Awaitable[T]], in_task: bool) -> T:
    """Call and await a function of the program. If this is cancelled, cancel it, and wait until it has ended.

    Args:
        in_task: the function is written for asyncio, so it needs a task.
    """
    if not in_task:
        return await function()
    task = asyncio.ensure_future(function())
    is_first = True
    while not task.done():
        ended: Deferred[object] = Deferred()
        task.add_done_callback(ended.callback)
        try:
            await ended
        except CancelledError:
            # asyncio.run cancels all tasks, and a second cancellation would interrupt this one while it cleans up.
            # task.cancelling() alone is also true while a timeout in the function expires, after which it goes on.
            caller = asyncio.current_task(task.get_loop())
            if not (is_first and task.cancelling() and caller is not None and caller.cancelling()):
                task.cancel()
            is_first = False
    return task.result()


def is_cancellation(failure: Failure) -> bool:
    """Whether work has only ended because the program has cancelled it, or has closed its client."""
    error = failure.value
    is_closed = isinstance(error, KVError) and error.code == Code.CANCELLED
    return is_closed or isinstance(error, CancelledError | asyncio.CancelledError)


def _is_called_by_asgiref() -> bool:
    """Whether the caller's caller is ``async_to_sync``, which calls in its own thread, and then awaits in a loop."""
    caller = sys._getframe(1).f_back
    return caller is not None and caller.f_globals.get("__name__") == "asgiref.sync"


def _uses_reactor_of_other_thread(channel: object) -> bool:
    return reactor_is_running() and not isInIOThread() and isinstance(getattr(channel, "reactor", None), SteadyReactor)


def _pass_on[T](result: T | Failure, reply: AwaitableDeferred[T]) -> None:
    if isinstance(result, Failure) and isinstance(result.value, KVError):
        # The error is self-explanatory. A traceback through the library would hide where the program made the call.
        result.value.__cause__ = None
        result = Failure(result.value.with_traceback(None))
    if not reply.called:  # A cancelled asyncio task may still be cleaning up when the reply has already failed.
        reply.callback(result)
    elif reply.take_back is not None and not isinstance(result, Failure):
        reply.take_back(result)


def _ignore(_: object) -> None:
    pass


def _complete[T](result: T, done: asyncio.Future[None]) -> T:
    if not done.done():
        done.set_result(None)
    return result
