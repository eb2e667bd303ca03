"""Runs a check once on a reactor, within the limits that all checks of that reactor share."""

import asyncio
import errno
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakValueDictionary

from twisted.internet.defer import Deferred, DeferredSemaphore

from twistedkv.client.awaitable import call_async
from twistedkv.client.discovery.checks.commandprobe import CommandProbe
from twistedkv.client.discovery.checks.healthcheck import Check, new_probe, verdict_of
from twistedkv.client.discovery.checks.outcomes import (
    CannotCheckError,
    FailedError,
    NoAnswerError,
    OutputSanitizer,
    lookup_error,
)
from twistedkv.client.discovery.checks.timing import CheckScheduler, ConcurrencyLimiter, within
from twistedkv.client.discovery.hostcache import Addresses, CachedHost, look_up_in_thread
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.threads import in_thread

if TYPE_CHECKING:
    from twistedkv.client.discovery.checks.tcpprobe import TcpProbe

# At most this many commands run at a time, plus as many that were slow last time. See also _NEW_COMMAND_S.
MAX_COMMANDS: Final = 8
MAX_LOOKUPS: Final = 8
MAX_NEW_CONNECTIONS: Final = 64
MAX_NEW_PER_SERVER: Final = 4  # This is below the listen backlog of Python's own servers, which is 5.

_NEW_S: Final = 0.04  # A connection without an answer counts as new for this long.
# The connection of a TCP check counts as new for this long. Such a check gets no answer, so it never learns when the
# server has taken the connection out of the backlog.
_NEW_TCP_S: Final = 0.02
# After this time, a command no longer counts against MAX_COMMANDS. Otherwise a few commands with long timeouts would
# block all others.
_NEW_COMMAND_S: Final = 2.0
_SLOW_S: Final = 0.5
_OWN_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN)


class CheckRunner(Protocol):
    """Runs one check, and never twice at a time."""

    async def run(self) -> str:
        """Run the check once, and return its output if it passes.

        Raises:
            CannotCheckError: the check has no result.
            OSError: the check fails.
        """


class SharedCheckState:
    """The scheduler, limiters and host cache that a reactor's checks share. Each exists while a check uses it."""

    def __init__(self, reactor: Reactor) -> None:
        self.reactor = reactor
        self.scheduler = CheckScheduler(reactor)
        self.connections = ConcurrencyLimiter(reactor, MAX_NEW_CONNECTIONS, _NEW_S)
        self._lookups = DeferredSemaphore(MAX_LOOKUPS)
        self._hosts: WeakValueDictionary[str, CachedHost] = WeakValueDictionary()
        self._limiters: WeakValueDictionary[object, _LimiterPair] = WeakValueDictionary()

    @staticmethod
    def of(reactor: Reactor) -> SharedCheckState:
        """Return the reactor's shared check state."""
        return _SHARED.get(id(reactor)) or _SHARED.setdefault(id(reactor), SharedCheckState(reactor))

    def runner(self, check: Check, in_task: bool) -> CheckRunner:
        """Return a new runner. ``in_task`` says whether an ``async`` function is written for asyncio."""
        probe = new_probe(check)
        if isinstance(probe, CommandProbe):
            limiters = self._limiters.setdefault("commands", _LimiterPair(self.reactor, MAX_COMMANDS, _NEW_COMMAND_S))
            return _CommandRunner(self.reactor, probe, check.timeout_s, limiters)
        if callable(probe):
            return _FunctionRunner(self.reactor, probe, check.timeout_s, in_task)
        kind, name = probe.target.kind, probe.target.host
        limiters = _LimiterPair(self.reactor, MAX_NEW_PER_SERVER, _NEW_TCP_S if kind == "tcp" else _NEW_S)
        limiters = self._limiters.setdefault((kind, name, probe.target.port), limiters)
        host = CachedHost(self.reactor, name, partial(look_up_in_thread, self.reactor), self._lookups)
        return _NetworkRunner(self, probe, check.timeout_s, limiters, self._hosts.setdefault(name, host))


# The key is the ID of the reactor, which the value keeps alive.
_SHARED: Final[WeakValueDictionary[int, SharedCheckState]] = WeakValueDictionary()


class _LimiterPair:
    """Two limiters, so that checks that were slow the last time do not delay the others."""

    def __init__(self, reactor: Reactor, slots: int, hold_s: float) -> None:
        self._quick = ConcurrencyLimiter(reactor, slots, hold_s)
        self._slow = ConcurrencyLimiter(reactor, slots, hold_s)

    def limiter(self, last_s: float, timeout_s: float) -> ConcurrencyLimiter:
        return self._slow if last_s >= min(_SLOW_S, timeout_s / 2) else self._quick


class _NetworkRunner:
    def __init__(
        self, shared: SharedCheckState, probe: TcpProbe, timeout_s: float, limiters: _LimiterPair, host: CachedHost
    ) -> None:
        self._reactor = shared.reactor
        self._connections = shared.connections
        self._probe = probe
        self._timeout_s = timeout_s
        self._limiters = limiters
        self._host = host
        self._literal: Addresses = ()  # The address of the host, if it is given as an IP address.
        with suppress(ValueError):
            self._literal = [ip_address(host.name)]
        self._last_s = 0.0  # How long the last run took.

    async def run(self) -> str:
        try:
            return await self._run()
        except OSError as error:
            self._host.expire()  # The host may have a new address.
            _raise_if_own(error)
            raise

    async def _run(self) -> str:
        addresses = self._literal or await resolve(self._reactor, self._host, self._timeout_s)
        server = self._limiters.limiter(self._last_s, self._timeout_s)
        await self._connections.enter(self)
        await server.enter(self)
        started_s = self._reactor.seconds()
        try:
            return await self._probe.run(self._reactor, addresses, self._timeout_s)
        finally:
            self._last_s = self._reactor.seconds() - started_s
            self._connections.leave(self)
            if self._probe.target.kind != "tcp":
                server.leave(self)


class _CommandRunner:
    def __init__(self, reactor: Reactor, probe: CommandProbe, timeout_s: float, limiters: _LimiterPair) -> None:
        self._reactor = reactor
        self._probe = probe
        self._timeout_s = timeout_s
        self._limiters = limiters
        self._last_s = 0.0  # How long the last run took.

    async def run(self) -> str:
        if self._probe.is_running:
            raise NoAnswerError(self._timeout_s)
        limiter = self._limiters.limiter(self._last_s, self._timeout_s)
        await limiter.enter(self)
        started_s = self._reactor.seconds()
        try:
            return await self._probe.run(self._reactor, self._timeout_s)
        except OSError as error:
            _raise_if_own(error)
            raise
        finally:
            self._last_s = self._reactor.seconds() - started_s
            limiter.leave(self)


class _FunctionRunner:
    def __init__(self, reactor: Reactor, function: Callable[[], object], timeout_s: float, in_task: bool) -> None:
        self._reactor = reactor
        self._function = function
        self._timeout_s = timeout_s
        self._in_task = in_task
        self._is_in_thread = False  # Whether the function is running in a thread, possibly past its timeout.
        # Whether the function is being awaited, possibly past its timeout, because it can catch its cancellation.
        self._is_awaited = False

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
            verdict = verdict_of(result)
            if not verdict:
                raise FailedError(f"it has returned {verdict!r}")
        except SystemExit as error:  # SystemExit would end the checks, and the last result would remain for ever.
            raise FailedError(OutputSanitizer().of(f"it has called sys.exit({error.code!r})")) from None
        except (Exception, asyncio.CancelledError) as error:  # The program's function may raise anything.
            raise FailedError(OutputSanitizer().of(str(error) or type(error).__name__)) from None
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
        except OSError as error:
            self._is_in_thread = False
            raise CannotCheckError(error.strerror) from error


async def resolve(reactor: Reactor, host: CachedHost, timeout_s: float) -> Addresses:
    """Return the addresses for a check; the last known ones if the resolver fails or hangs. Raises OSError if none."""
    if host.error is not None:
        host.expire()
    if host.needs_refresh:
        host.refresh()
    if host.is_looking_up:
        try:
            await within(reactor, timeout_s / 4 if host.addresses else timeout_s, host.waiting.add())
        except NoAnswerError as error:
            if not host.addresses:
                raise FailedError(f"cannot resolve {host.name}: {error}") from None
    if host.error is not None and not host.addresses:
        raise lookup_error(host.name, host.error)
    return host.addresses


def _raise_if_own(error: OSError) -> None:
    if error.errno in _OWN_ERRORS and not isinstance(error, ssl.SSLError):  # SSLError has error numbers of its own.
        raise CannotCheckError(error.strerror) from error
