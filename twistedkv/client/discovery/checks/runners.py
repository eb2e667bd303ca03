"""Runs a check once on a reactor, within the limits that all checks of that reactor share."""

from __future__ import annotations

import asyncio
import errno
import ssl
from collections.abc import Callable
from inspect import isawaitable, iscoroutinefunction
from typing import Final, Protocol
from weakref import WeakValueDictionary

from twisted.internet.defer import Deferred, DeferredSemaphore

from twistedkv.client.awaitable import call_async
from twistedkv.client.discovery.checks.commandprobe import CommandProbe
from twistedkv.client.discovery.checks.healthcheck import Check, new_probe
from twistedkv.client.discovery.checks.names import HostName
from twistedkv.client.discovery.checks.outcomes import CannotCheckError, Excerpt, FailedError, NoAnswerError
from twistedkv.client.discovery.checks.steps import run_on_reactor
from twistedkv.client.discovery.checks.tcpprobe import TcpProbe
from twistedkv.client.discovery.checks.threads import in_thread
from twistedkv.client.discovery.checks.timing import Batches, ConcurrencyLimiter, within
from twistedkv.scheduling.reactor import Reactor

MAX_COMMANDS: Final = 8  # at a time, and as many again of those that are slow; see _NEW_COMMAND_S
MAX_LOOKUPS: Final = 8
MAX_NEW_CONNECTIONS: Final = 64
MAX_NEW_PER_SERVER: Final = 4  # below the backlog of Python's own servers, which is 5

_NEW_S: Final = 0.04  # for so long, a connection without an answer counts as new
_NEW_TCP_S: Final = 0.02  # a TCP check never learns when the server has taken its connection out of the backlog
_NEW_COMMAND_S: Final = 2.0  # then a command no longer counts, or a few with long time limits would stop all others
_SLOW_S: Final = 0.5
_OWN_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN)


class Runner(Protocol):
    """Runs one check, and never twice at a time."""

    async def run(self) -> str:
        """The output, if the check passes.

        Raises:
            CannotCheckError: there is no verdict.
            OSError: the check fails.
        """


class Shared:
    """What the checks of a reactor share. Each part exists as long as a check uses it."""

    def __init__(self, reactor: Reactor) -> None:
        self.reactor = reactor
        self.batches = Batches(reactor)
        self.connections = ConcurrencyLimiter(reactor, MAX_NEW_CONNECTIONS, _NEW_S)
        self._lookups = DeferredSemaphore(MAX_LOOKUPS)
        self._names: WeakValueDictionary[str, HostName] = WeakValueDictionary()
        self._lanes: WeakValueDictionary[object, _Lanes] = WeakValueDictionary()

    @staticmethod
    def of(reactor: Reactor) -> Shared:
        """The one of this reactor."""
        return _SHARED.get(id(reactor)) or _SHARED.setdefault(id(reactor), Shared(reactor))

    def runner(self, check: Check, in_task: bool) -> Runner:
        """A new runner. ``in_task``: an ``async`` function is written for asyncio."""
        probe = new_probe(check)
        if isinstance(probe, CommandProbe):
            lanes = self._lanes.setdefault("commands", _Lanes(self.reactor, MAX_COMMANDS, _NEW_COMMAND_S))
            return _CommandRunner(self.reactor, probe, check.timeout_s, lanes)
        if isinstance(probe, TcpProbe):
            kind, host = probe.target.kind, probe.target.host
            hold_s = _NEW_TCP_S if kind == "tcp" else _NEW_S
            lanes = _Lanes(self.reactor, MAX_NEW_PER_SERVER, hold_s)
            lanes = self._lanes.setdefault((kind, host, probe.target.port), lanes)
            name = self._names.setdefault(host, HostName(self.reactor, host, self._lookups))
            return _NetworkRunner(self, probe, check.timeout_s, lanes, name)
        return _FunctionRunner(self.reactor, probe, check.timeout_s, in_task)


_SHARED: Final[WeakValueDictionary[int, Shared]] = WeakValueDictionary()  # by the ID of the reactor, which it keeps


class _Lanes:
    """Checks that were slow the last time wait at a gate of their own, so that they do not delay the others."""

    def __init__(self, reactor: Reactor, places: int, hold_s: float) -> None:
        self._quick = ConcurrencyLimiter(reactor, places, hold_s)
        self._slow = ConcurrencyLimiter(reactor, places, hold_s)

    def gate(self, last_s: float, timeout_s: float) -> ConcurrencyLimiter:
        return self._slow if last_s >= min(_SLOW_S, timeout_s / 2) else self._quick


class _NetworkRunner:
    def __init__(self, shared: Shared, probe: TcpProbe, timeout_s: float, lanes: _Lanes, name: HostName) -> None:
        self._reactor = shared.reactor
        self._connections = shared.connections
        self._probe = probe
        self._timeout_s = timeout_s
        self._lanes = lanes
        self._name = name
        self._last_s = 0.0  # how long the last run took

    async def run(self) -> str:
        try:
            return await self._run()
        except OSError as error:
            self._name.doubt()
            _raise_if_own(error)
            raise

    async def _run(self) -> str:
        addresses = await self._name.addresses(self._timeout_s)
        server = self._lanes.gate(self._last_s, self._timeout_s)
        await self._connections.enter(self)
        await server.enter(self)
        started_s = self._reactor.seconds()
        try:
            return await run_on_reactor(self._reactor, self._probe.steps(addresses), self._timeout_s)
        finally:
            self._last_s = self._reactor.seconds() - started_s
            self._connections.leave(self)
            if self._probe.target.kind != "tcp":
                server.leave(self)


class _CommandRunner:
    def __init__(self, reactor: Reactor, probe: CommandProbe, timeout_s: float, lanes: _Lanes) -> None:
        self._reactor = reactor
        self._probe = probe
        self._timeout_s = timeout_s
        self._lanes = lanes
        self._last_s = 0.0  # how long the last run took

    async def run(self) -> str:
        if self._probe.is_running:
            raise NoAnswerError(self._timeout_s)
        gate = self._lanes.gate(self._last_s, self._timeout_s)
        await gate.enter(self)
        started_s = self._reactor.seconds()
        try:
            return await run_on_reactor(self._reactor, self._probe.steps(), self._timeout_s)
        except OSError as error:
            _raise_if_own(error)
            raise
        finally:
            self._last_s = self._reactor.seconds() - started_s
            gate.leave(self)


class _FunctionRunner:
    def __init__(self, reactor: Reactor, function: Callable[[], object], timeout_s: float, in_task: bool) -> None:
        self._reactor = reactor
        self._function = function
        self._timeout_s = timeout_s
        self._in_task = in_task
        self._is_in_thread = False  # possibly after its time limit
        self._is_awaited = False  # likewise, because a function can catch its cancellation

    async def run(self) -> str:
        if self._is_in_thread or self._is_awaited:
            raise NoAnswerError(self._timeout_s)
        await within(self._reactor, self._timeout_s, Deferred.fromCoroutine(self._call()))
        return ""

    async def _call(self) -> None:
        thread = None if iscoroutinefunction(self._function) else self._start_thread()
        self._is_awaited = True
        try:
            result = self._function() if thread is None else await thread
            if isawaitable(result):
                awaitable = result
                result = await call_async(lambda: awaitable, self._in_task)
            if result is not None and not result:
                raise FailedError(f"it has returned {result!r}")
        except SystemExit as error:  # it would end the checks, and leave the last verdict for ever
            raise FailedError(Excerpt().of(f"it has called sys.exit({error.code!r})")) from None
        except (Exception, asyncio.CancelledError) as error:  # whatever the program's function raises
            raise FailedError(Excerpt().of(str(error) or type(error).__name__)) from None
        finally:
            self._is_awaited = False

    def _start_thread(self) -> Deferred[object]:
        def call() -> object:
            try:
                return self._function()
            finally:
                self._is_in_thread = False

        self._is_in_thread = True
        try:
            return in_thread(self._reactor, call)
        except CannotCheckError:
            self._is_in_thread = False
            raise


def _raise_if_own(error: OSError) -> None:
    if error.errno in _OWN_ERRORS and not isinstance(error, ssl.SSLError):  # which has numbers of its own
        raise CannotCheckError(error.strerror) from error
