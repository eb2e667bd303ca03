"""A Twisted reactor for programs that run on asyncio, and the choice between it and the program's own.

``BlockingClient`` has one loop for the process: in a thread (``loopthread.py``), or in a greenlet if gevent has patched
threads (``greenlets.py``). A call of ``Client`` runs in the loop of the first case that applies:

1. In asgiref's ``async_to_sync``: the loop that awaits it (``awaitable.py``).
2. In the reactor's thread: the reactor. In a running asyncio loop: that loop.
3. If the client was created in a loop that is still open: that loop, now or when it next runs.
4. In the main thread or the client's creator, before any loop runs: the reactor, with an error if it does not start.
5. For ``close`` and the end of a block: the only loop that has used the client, or of several, the one that awaits it.
6. For a new request: none. It raises a ``RuntimeError`` that names ``BlockingClient``.

A client with ``reactor=`` always uses that reactor, and the last two cases apply to its other threads.
"""

import asyncio
import logging
import sys
import threading
import time
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Any, Final, cast
from weakref import finalize

from twisted.internet._resolver import GAIResolver
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.logger import ILogObserver, LogEvent, STDLibLogObserver, globalLogBeginner, globalLogPublisher
from twisted.python.failure import Failure
from zope.interface import provider

from twistedkv.client.awaitable import (
    FOR_ANY_THREAD,
    HOME_LOOPS,
    AwaitableDeferred,
    call_async,
    forward,
    is_pending,
    loop_without_reactor,
    reactor_is_running,
    returns_deferred,
    running_loop,
    runs_in_reactor,
    wrong_thread_error,
)
from twistedkv.client.greenlets import getaddrinfo
from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.clock import steady_seconds
from twistedkv.scheduling.reactor import Reactor

_NEEDS_SELECTOR: Final = (
    "Client cannot run on ProactorEventLoop, the default event loop on Windows. Start the program with "
    "asyncio.run(main(), loop_factory=asyncio.SelectorEventLoop). "
    "For uvicorn, pass --loop=asyncio:SelectorEventLoop. BlockingClient works with any loop."
)

_to_logging = STDLibLogObserver("twistedkv.client")


@provider(ILogObserver)
def _log_client(event: LogEvent) -> None:
    has_twisted_log = runs_in_reactor() and getattr(globalLogBeginner, "_temporaryObserver", None) is None
    if not has_twisted_log and event.get("log_namespace", "").startswith("twistedkv.client."):
        _to_logging(event)


def forward_log_events() -> None:
    """Send the client's log events to :mod:`logging`, unless it runs in a reactor whose log has been started."""
    globalLogPublisher.addObserver(_log_client)


class _ThreadPerCall:
    """Replaces the resolver's thread pool, whose queue fails in native threads if gevent has patched ``queue``."""

    def callInThreadWithCallback(self, on_result: Callable[..., None], function: Any, *arguments: object) -> None:
        def run() -> None:
            try:
                outcome = True, function(*arguments)
            except Exception:
                outcome = False, Failure()
            with suppress(RuntimeError):  # The event loop was closed.
                on_result(*outcome)

        threading.Thread(target=run, name="twistedkv resolver", daemon=True).start()


class LoopReactor(AsyncioSelectorReactor):
    """A reactor on the current asyncio loop, from its creation until :meth:`close`. It never stops that loop.

    Raises:
        RuntimeError: the loop is a ``ProactorEventLoop``, which cannot wait for a socket to become readable.
    """

    # Do not register with twisted.python.threadable, because the process may have another main reactor.
    _registerAsIOThread = False
    seconds = staticmethod(steady_seconds)
    _thread_timer: threading.Timer | None = None

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        loop = loop or asyncio.get_running_loop()
        if isinstance(loop, BaseProactorEventLoop):
            raise RuntimeError(_NEEDS_SELECTOR)
        super().__init__(loop)
        forward_log_events()
        self.installNameResolver(GAIResolver(self, lambda: cast(Any, _ThreadPerCall()), cast(Any, getaddrinfo)))
        self.startRunning(installSignalHandlers=False)

    def callLater(self, delay: float, callable: Any, *args: object, **kwargs: object) -> Any:
        # The inherited method replaces the loop's timer for each request, even if it is set for an earlier call.
        if 0 < (self.timeout() or 0) < delay:
            return super(AsyncioSelectorReactor, self).callLater(delay, callable, *args, **kwargs)
        if self._may_be_frozen():
            self._scheduledAt = None  # This time is of the loop's clock. Without it, _reschedule() is always called.
        return super().callLater(delay, callable, *args, **kwargs)

    def _may_be_frozen(self) -> bool:
        """Whether a test has replaced the loop's clock, as freezegun does. The loop's timers may then never fire."""
        return not isinstance(time.monotonic, BuiltinFunctionType) and self._asyncioEventloop.time is not steady_seconds

    def _reschedule(self) -> None:
        super()._reschedule()
        if self._thread_timer is not None:
            self._thread_timer.cancel()
            self._thread_timer = None
        if self._may_be_frozen() and self.running and (delay_s := self.timeout()) is not None:
            self._thread_timer = threading.Timer(min(delay_s, threading.TIMEOUT_MAX), self._wake)
            self._thread_timer.daemon = True
            self._thread_timer.start()

    def _wake(self) -> None:
        with suppress(RuntimeError):  # The event loop was closed.
            self._asyncioEventloop.call_soon_threadsafe(self._onTimer)

    def crash(self) -> None:
        super(AsyncioSelectorReactor, self).crash()  # The inherited method would stop the loop.

    def close(self) -> None:
        """Close the reactor's connections. A second call does nothing."""
        if self.running:
            self.fireSystemEvent("shutdown")
            self.removeReader(self.waker)
            self.waker.connectionLost(None)
            if self._thread_timer is not None:
                self._thread_timer.cancel()


class ChannelPerLoop:
    """Acts as the :class:`Channel` of the event loop that uses it: an asyncio loop, or else Twisted's reactor.

    A client that is made when a module is imported cannot know its loop yet, and tests start one loop after the other.
    A client that is made in a loop also uses that loop while none is running, until the loop is closed.

    Args:
        open_channel: makes a channel for a reactor.
    """

    def __init__(self, open_channel: Callable[[Reactor], Channel]) -> None:
        self._open_channel = open_channel
        self._channels: dict[asyncio.AbstractEventLoop | None, Channel] = {}
        # A loop keeps only weak references to its generators, so these references keep them alive.
        self._closers: dict[asyncio.AbstractEventLoop, AsyncGenerator[None]] = {}
        self._settings: dict[str, object] = {}  # The attributes that the program has set. They apply to every channel.
        self._loop_count = 0  # Includes the loops that have ended.
        self._creator = threading.get_ident()
        self._early: AwaitableDeferred[Any] | None = None  # The last call that _expect_loop has watched.
        self._home = loop_without_reactor()
        if self._home is not None:
            HOME_LOOPS.add(self._home)
            self._current()  # A channel can only be opened while its loop runs.

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Tools that inspect a module's variables must not install a reactor.
            raise AttributeError(name)
        return getattr(self._current(), name)

    def __setattr__(self, name: str, value: object) -> None:
        if name.startswith("_"):
            super().__setattr__(name, value)
            return
        self._settings[name] = value
        for channel in list(self._channels.values()):
            setattr(channel, name, value)

    async def close(self) -> None:
        """Close the channel of the current loop."""
        await _close(self._current())

    def call_without_loop[T](self, name: str, begin: Callable[[], AwaitableDeferred[T]]) -> AwaitableDeferred[T]:
        """Begin the call of a method, for a thread that is not running an asyncio loop.

        Raises:
            RuntimeError: the client has no loop of its own, and this thread is not going to run the reactor.
        """
        if runs_in_reactor():
            return begin()
        loop = self._loop()
        if loop is not None and loop.is_running():
            return forward(begin, loop)
        if loop is None and not self._may_start_reactor():
            if name.endswith(FOR_ANY_THREAD):
                return self._call_in_other_loop(begin)
            raise wrong_thread_error(name)
        reply = begin()
        reply.loops = (loop,)
        if is_pending(reply) and (self._early is None or not is_pending(self._early)):
            self._early = reply
            _expect_loop(reply, self.reactor.callWhenRunning if loop is None else loop.call_soon_threadsafe)
        return reply

    def _call_in_other_loop[T](self, begin: Callable[[], AwaitableDeferred[T]]) -> AwaitableDeferred[T]:
        """Forward a call to the only loop that has used the client. Of several, the one that awaits it is meant."""
        running = [loop for loop in list(self._channels) if (loop.is_running() if loop else reactor_is_running())]
        if not running:
            return begin()
        if self._loop_count == 1:
            return forward(begin, running[0])
        return cast("AwaitableDeferred[T]", call_async(begin, in_task=False))

    def _may_start_reactor(self) -> bool:
        if reactor_is_running() or any(loop.is_running() for loop in list(self._closers)):
            return False
        is_prepared = threading.get_ident() == self._creator and "twisted.internet.reactor" in sys.modules
        return is_prepared or threading.current_thread() is threading.main_thread()

    def _loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop for the calls of this thread, or None for Twisted's reactor."""
        if runs_in_reactor():
            return None
        return running_loop() or (None if self._home is None or self._home.is_closed() else self._home)

    def _current(self) -> Channel:
        loop = self._loop()
        if loop not in self._channels:
            self._loop_count += 1
            channel = self._channels[loop] = self._open(loop)
            for name, value in self._settings.items():
                setattr(channel, name, value)
        return self._channels[loop]

    def _open(self, loop: asyncio.AbstractEventLoop | None) -> Channel:
        if loop is None:
            from twisted.internet import reactor  # noqa: TID251 - the program has chosen it

            return self._open_channel(cast(Reactor, reactor))
        for earlier in list(self._closers):
            if earlier.is_closed():
                self._closers.pop(earlier, None)
                self._channels.pop(earlier, None)
        channel = self._open_channel(cast(Reactor, LoopReactor()))
        closer = self._closers[loop] = _close_with_loop(channel)
        with suppress(StopIteration):
            closer.asend(None).send(None)  # This runs the generator up to its `yield`.
        return channel


def _expect_loop[T](reply: AwaitableDeferred[T], when_running: Callable[[Callable[[], object]], object]) -> None:
    """Log an error unless the loop of a call starts soon, and before the program ends.

    The call itself cannot raise an error, because Twisted programs make calls before they run the reactor.
    """

    def log() -> None:
        if is_pending(reply):
            error = RuntimeError("no event loop is running; await the call in an `async def`, or use BlockingClient")
            logging.getLogger("twistedkv.client").error("%s(…) has not been sent", reply.call, exc_info=error)

    log_once = finalize(reply, log)  # Python also calls this at exit.
    timer = threading.Timer(TIMEOUT_S, log_once)
    timer.daemon = True
    timer.start()
    when_running(log_once.detach)
    when_running(timer.cancel)


async def _close_with_loop(channel: Channel) -> AsyncGenerator[None]:
    """Close the channel when the loop ends.

    A generator is the only hook for that: ``asyncio.run`` closes all generators after its tasks have ended.
    """
    try:
        yield
    finally:
        await _close(channel)


@returns_deferred
async def _close(channel: Channel) -> None:
    await channel.close()
    if isinstance(channel.reactor, LoopReactor):
        channel.reactor.close()
