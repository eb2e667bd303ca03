"""A Twisted reactor for programs that run on asyncio, and the choice between it and the program's own."""

from __future__ import annotations

import asyncio
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from functools import partial
from threading import Thread
from typing import Any, Final, cast

from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.logger import ILogObserver, LogEvent, STDLibLogObserver, globalLogPublisher
from zope.interface import provider

from twistedkv.client.awaitable import HOME_LOOPS, loop_without_reactor, returns_deferred, running_loop
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.clock import steady_seconds
from twistedkv.scheduling.reactor import Reactor

_NEEDS_SELECTOR: Final = (
    "Client cannot run on ProactorEventLoop, the default event loop on Windows. Start the program with "
    "asyncio.run(main(), loop_factory=asyncio.SelectorEventLoop). On Python 3.11, call "
    "asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy()) before asyncio.run(main()). "
    "For uvicorn, pass --loop=asyncio:SelectorEventLoop. BlockingClient works with any loop."
)

_to_logging = STDLibLogObserver("twistedkv.client")


@provider(ILogObserver)
def _log_client(event: LogEvent) -> None:
    """Forward the client's log events to :mod:`logging`, because a program without a reactor has no Twisted log."""
    if event.get("log_namespace", "").startswith("twistedkv.client."):
        _to_logging(event)


class LoopReactor(AsyncioSelectorReactor):
    """A reactor on the current asyncio loop, from its creation until :meth:`close`. It never stops that loop.

    Raises:
        RuntimeError: the loop is a ``ProactorEventLoop``, which cannot wait for a socket to become readable.
    """

    # Do not register with twisted.python.threadable, because the process may have another main reactor.
    _registerAsIOThread = False
    seconds = staticmethod(steady_seconds)

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        loop = loop or asyncio.get_running_loop()
        if isinstance(loop, BaseProactorEventLoop):
            raise RuntimeError(_NEEDS_SELECTOR)
        super().__init__(loop)
        globalLogPublisher.addObserver(_log_client)
        # Otherwise a thread that has resolved a host name keeps a program from ending, unless it closes its client.
        self.getThreadPool().threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]
        self.startRunning(installSignalHandlers=False)

    def crash(self) -> None:
        super(AsyncioSelectorReactor, self).crash()  # The inherited method would stop the loop.

    def close(self) -> None:
        """Stop the reactor's threads and close its connections. A second call does nothing."""
        if self.running:
            self.fireSystemEvent("shutdown")
            self.removeReader(self.waker)
            self.waker.connectionLost(None)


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
        self._closers: dict[asyncio.AbstractEventLoop, AsyncGenerator[None, None]] = {}
        self._settings: dict[str, object] = {}  # The attributes that the program has set. They apply to every channel.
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

    def _current(self) -> Channel:
        loop = loop_without_reactor()
        if loop is None and running_loop() is None and self._home is not None and not self._home.is_closed():
            loop = self._home
        if loop not in self._channels:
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


async def _close_with_loop(channel: Channel) -> AsyncGenerator[None, None]:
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
