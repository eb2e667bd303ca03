"""The connections of a channel to its servers, and the search for a server that responds.

A call is only sent on a connection whose server has responded. So a dead server costs a short delay, and does not
leave the outcome of a write in doubt. Attempts to connect outlast the call that started them, so later calls benefit
from them however short the timeout is.
"""

import ssl
from collections.abc import Callable, Coroutine, Sequence
from copy import copy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred, DeferredQueue, TimeoutError, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.methods import API_VERSION
from twistedkv.client.transport.autosync import AutoSync
from twistedkv.client.transport.connection import GrpcClient, SecuringContext, connect
from twistedkv.client.transport.endpoints import ConnectError, Endpoint, SettingNames
from twistedkv.client.transport.renewal import CertificateRenewer
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.errors import NO_RESPONSE, Code, RPCError
from twistedkv.pb.methods import MEMBER_LIST
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext
from twistedkv.scheduling.deferreds import DeferredGroup

if TYPE_CHECKING:
    from twistedkv.scheduling.reactor import Reactor

# A server that does not respond delays the next attempt on the failed servers by at most this long.
MAX_RACE_S: Final = 0.5

# For this long only the preferred server is tried, and then all others too. Source: RFC 8305 §5
_HEAD_START_S: Final = 0.25
_HEAD_START_SHARE: Final = 0.25  # The head start is at most this share of the time that the call has left.
# The head start after a sign of trouble. It is short because the caller may have a shorter timeout of its own.
_SHORT_HEAD_START_S: Final = 0.025
# The head start of a server that is known to be slow, for calls about that member. Its connection was closed.
_LONG_HEAD_START_S: Final = 5.0

_log = Logger()


class LinkOwner(Protocol):
    """The interface that a :class:`ServerLink` needs of its channel."""

    reactor: Reactor
    context: ClientContext | SecuringContext
    write_batch: WriteBatch
    timeout_s: float
    connect_timeout_s: float
    pings_s: tuple[float, float]
    setting_names: SettingNames | None
    expected_cluster: Callable[[Endpoint], int]
    renewer: CertificateRenewer
    auto_sync: AutoSync

    @property
    def is_closed(self) -> bool:
        """Whether no more connections may be made."""

    def use_new_certificates(self) -> bool:
        """Start to use certificates that did not exist before. Returns whether there are any."""


class SharedAttempt[T]:
    """Work that concurrent calls wait for together. It continues if they give up."""

    def __init__(self) -> None:
        self._running: Deferred[None] | None = None
        self._waiting: DeferredGroup[T] | None = None  # This is None while there is no attempt.

    def join(self, work: Callable[[], Coroutine[Any, Any, T]]) -> Deferred[T]:
        """Fires with the result of the attempt in progress. If there is none, ``work`` is started."""
        if self._waiting is not None:
            return self._waiting.add()
        group = self._waiting = DeferredGroup()
        waiting = group.add()

        def finish(result: T | Failure) -> None:
            self._waiting = None  # Reset this first, because a callback may need a new attempt.
            group.fire(result)

        self._running = Deferred.fromCoroutine(work()).addBoth(finish)
        return waiting

    def cancel(self) -> None:
        """Cancel the attempt in progress, if there is one."""
        if self._running is not None:
            self._running.cancel()


class ServerLink:
    """The connection to one server, made when it is first needed and again after it was lost.

    Attributes:
        login: the request for a token on this connection.
    """

    def __init__(self, channel: LinkOwner, endpoint: Endpoint) -> None:
        self._channel = channel
        self.endpoint = endpoint
        self.client: GrpcClient | None = None
        self.login = SharedAttempt[None]()
        self._attempt = SharedAttempt[GrpcClient]()
        self._retired: list[GrpcClient] = []
        self._is_closed = False

    @property
    def ready_client(self) -> GrpcClient | None:
        """The connection, if a call can be sent on it right now."""
        client = self.client
        return client if client is not None and client.accepts_calls and not client.is_doubted else None

    def connected(self) -> Deferred[GrpcClient]:
        """Fires with a connection on which the server responds; fails with :class:`ConnectError`."""
        if self._is_closed or self._channel.is_closed:
            return fail(ConnectError(self.endpoint, "the connection was closed"))
        client = self.ready_client
        return self._attempt.join(self._connect) if client is None else succeed(client)

    def doubt(self) -> None:
        """Check that the server still responds before the next call is sent to it."""
        if self.client is not None:
            self.client.doubt()

    async def close(self) -> None:
        """Close the connections for good."""
        self._is_closed = True
        self._attempt.cancel()
        clients, self.client, self._retired = (*self._retired, self.client), None, []
        for client in clients:
            if client is not None:
                await client.close()

    def retire(self) -> None:
        """Use the connection for no more calls."""
        client, self.client = self.client, None
        self._retired = [old for old in (*self._retired, client) if old is not None and not old.is_lost]
        for old in self._retired:
            old.is_draining = False
        if client is not None:
            client.close_when_answered()

    def drain(self) -> None:
        """Like :meth:`retire`, but streams continue until they end or move by themselves."""
        client, self.client = self.client, None
        if client is not None:
            self._retired = [old for old in (*self._retired, client) if not old.is_lost]
            client.drain()

    def retire_if_silent(self) -> None:
        """After a call without an answer, give up a connection on which nothing else has arrived either.

        TCP doubles its pauses while packets are lost, so a new connection works sooner when the network is back.
        """
        if self.client is not None and self.client.is_silent:
            self.retire()

    async def _connect(self) -> GrpcClient:
        channel = self._channel
        try:
            client = self.client
            if client is not None and client.accepts_calls:
                if await self._responds(client, channel.connect_timeout_s) and client is self.client:
                    return client
                self.retire()
            client = self.client = await self._checked(await self._greeted(await self._dial()))
        except Exception as error:
            explained = ConnectError.of(self.endpoint, error, channel.setting_names)
            _log.debug("cannot connect to {error}", error=explained)
            raise explained from None
        self.login = SharedAttempt()
        client.keep_alive(*channel.pings_s)
        channel.renewer.start()
        channel.auto_sync.start()
        _log.debug("connected to {endpoint}", endpoint=self.endpoint)
        return client

    async def _responds(self, client: GrpcClient, timeout_s: float) -> bool:
        """Whether the server shows in time that it accepts calls on a connection."""
        try:
            await client.probe().addTimeout(timeout_s, self._channel.reactor)
        except TimeoutError:
            return False
        return client.accepts_calls

    async def _greeted(self, client: GrpcClient) -> GrpcClient:
        """Wait for the server's first frame, because the kernel also accepts connections for a process that hangs."""
        channel = self._channel
        # The timeout is generous, because the server may just be busy.
        timeout_s = max(channel.connect_timeout_s, min(channel.timeout_s, sum(channel.pings_s)))
        try:
            if await self._responds(client, timeout_s):
                return client
        except CancelledError:
            client.abort()
            raise
        if client.lost_reason is not None:
            raise ConnectError.of(self.endpoint, client.lost_reason, channel.setting_names)
        client.abort()
        problem = f"the server is shutting down{client.goaway_suffix}" if client.has_answered else NO_RESPONSE
        raise ConnectError(self.endpoint, problem)

    async def _checked(self, client: GrpcClient) -> GrpcClient:
        """Refuse a learned endpoint that now belongs to another cluster. Such a server is not sent a password."""
        expected = self._channel.expected_cluster(self.endpoint)
        if not expected:
            return client
        try:
            reply = await client.unary(MEMBER_LIST.path, b"", self._channel.connect_timeout_s, (API_VERSION,))
            if MEMBER_LIST.decode(reply).header.cluster_id != expected:
                raise ConnectError(self.endpoint, "this former member now belongs to another cluster", permanent=True)
        except BaseException as error:
            if isinstance(error, RPCError) and error.code not in (*SERVER_FAILED, Code.CANCELLED):
                return client  # The server requires a login, which another cluster would refuse.
            reason = client.lost_reason if client.is_lost else None
            client.abort()
            if reason is not None:
                raise ConnectError.of(self.endpoint, reason, self._channel.setting_names) from None
            if isinstance(error, RPCError):
                raise ConnectError(self.endpoint, error.text) from None
            raise
        return client

    async def _dial(self) -> GrpcClient:
        try:
            client = await self._dial_once()
        except ssl.SSLError:
            if not self._channel.use_new_certificates():
                raise
        else:
            if not self._channel.use_new_certificates():
                return client
            client.abort()  # This connection was made without the new certificates.
        return await self._dial_once()

    def _dial_once(self) -> Deferred[GrpcClient]:
        channel = self._channel
        return connect(channel.reactor, self.endpoint, channel.context, channel.write_batch, channel.connect_timeout_s)


@dataclass(frozen=True, slots=True)
class _Outcome:
    """The end of an attempt to connect. Not a tuple: ``anext(…, default)`` fails if an awaited Deferred yields one."""

    link: ServerLink
    result: GrpcClient | Failure


class LinkSelector:
    """Chooses the server for a channel's calls.

    Attributes:
        links: one for each server, in the order of preference.
        current: the link in use.
        for_member_calls: chooses for calls about one member. It is this object until :meth:`leave_for` is called.
    """

    def __init__(self, channel: LinkOwner, endpoints: Sequence[Endpoint]) -> None:
        self._channel = channel
        self.links = [ServerLink(channel, endpoint) for endpoint in endpoints]
        self.current = self.links[0]
        self.for_member_calls = self
        self._slow: ServerLink | None = None  # The server that the other calls have left.
        self._is_urgent = False  # Whether a server has failed to respond, and no other one has been found since.

    async def update(self, endpoints: Sequence[Endpoint]) -> None:
        """Use these servers from now on. A server in use stays in use, even if it is not among them."""
        before, other = self.links, self.for_member_calls
        links = {link.endpoint: link for link in (*before, self.current)}
        wanted = dict.fromkeys((*endpoints, self.current.endpoint, other.current.endpoint))
        self.links = other.links = [links.get(endpoint) or ServerLink(self._channel, endpoint) for endpoint in wanted]
        for link in before:
            if link not in self.links:
                await link.close()

    def leave_for(self, faster: ServerLink) -> None:
        """Use a faster server. Calls about one member keep their server, because another one has another answer."""
        if self.for_member_calls is self:
            self.for_member_calls = copy(self)
            self.for_member_calls._slow = self.current
        self.current = faster

    def use_next(self, link: ServerLink) -> None:
        """Prefer the next server, unless another call has already moved on from ``link``."""
        if self.current is link and len(self.links) > 1:
            self.current = self.links[(self.links.index(link) + 1) % len(self.links)]
            self.current.doubt()  # Its connection may have been idle for long.

    def timed_out(self, link: ServerLink) -> None:
        """Move on from a server that has not answered a call in time."""
        self._is_urgent = True
        link.doubt()
        link.retire_if_silent()
        if link.client is not None:  # If the server is dead, this ends its streams, which then resume elsewhere.
            link.connected().addErrback(lambda _: None)
        self.use_next(link)

    async def race(
        self, tried: set[ServerLink], on_error: Callable[[ServerLink, ConnectError], None], left_s: float
    ) -> tuple[ServerLink, GrpcClient] | None:
        """Select the first server that responds. Returns None if all have failed, or after :data:`MAX_RACE_S`.

        The race takes longer if the preferred server has a long head start.

        Args:
            tried: the servers to leave out.
            on_error: called for each server that cannot be reached. It may raise an error to end the race.
            left_s: the time that the call has left; the race does not take longer.
        """
        at, clock = self.links.index(self.current), self._channel.reactor
        queued = [link for link in (*self.links[at:], *self.links[:at]) if link not in tried]
        if not queued:
            return None
        outcomes: DeferredQueue[_Outcome | None] = DeferredQueue()
        waiting: list[Deferred[None]] = []

        def start_next() -> None:
            link = queued.pop(0)
            if link is not self.current:
                link.doubt()
            waiting.append(link.connected().addBoth(lambda result: outcomes.put(_Outcome(link, result))))

        def start_all() -> None:
            while queued:
                start_next()

        head_start_s = min(self._head_start_s(queued[0]), _HEAD_START_SHARE * left_s)
        timeout_s = min(left_s, max(MAX_RACE_S, head_start_s + _HEAD_START_S))
        timers = (clock.callLater(head_start_s, start_all), clock.callLater(timeout_s, outcomes.put, None))
        try:
            for _ in range(len(queued)):
                if queued:
                    start_next()
                outcome = await outcomes.get()
                if outcome is None:
                    self._is_urgent = True
                    break
                link, result = outcome.link, outcome.result
                if not isinstance(result, Failure):
                    self._is_urgent = False
                    if link in self.links:  # Auto-sync may have removed the link meanwhile.
                        self.current = link
                    return link, result
                self.use_next(link)
                assert isinstance(result.value, ConnectError)
                on_error(link, result.value)
        except CancelledError:
            self._is_urgent = True
            start_all()  # Start the remaining attempts for the next call, which may be cancelled just as soon.
            raise
        finally:
            queued.clear()
            for timer in timers:
                if timer.active():
                    timer.cancel()
            for attempt in waiting:
                attempt.cancel()
        return None

    def _head_start_s(self, link: ServerLink) -> float:
        is_doubted = link.client is not None and link.client.is_doubted
        if self._is_urgent or is_doubted:
            return _SHORT_HEAD_START_S
        return _LONG_HEAD_START_S if link is self._slow else _HEAD_START_S
