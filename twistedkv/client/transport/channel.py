"""Calls to a cluster: connects to its servers when needed, and uses another one when a server fails."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.methods import API_VERSION
from twistedkv.client.transport.autosync import AutoSync, KnownMembers
from twistedkv.client.transport.cleanup import CleanupQueue
from twistedkv.client.transport.clock import steady
from twistedkv.client.transport.connection import GrpcClient, SecuringContext, connect
from twistedkv.client.transport.endpoints import CertificateRevokedError, ConnectError, Endpoint, SettingNames
from twistedkv.client.transport.pacing import RetryPacer
from twistedkv.client.transport.refusals import RefusalCache
from twistedkv.client.transport.renewal import CertificateRenewer
from twistedkv.client.transport.retry import SERVER_FAILED, WRONG_SERVER, has_done_nothing
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import (
    AuthNotEnabledError,
    Code,
    InvalidAuthTokenError,
    KVError,
    OldAuthRevisionError,
    RateLimitedError,
    RPCError,
    UserEmptyError,
    error_of,
)
from twistedkv.pb.methods import AUTHENTICATE, MEMBER_LIST, Method, Q, R
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, MemberListRequest
from twistedkv.protocols.grpc.client import Metadata
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ReloadingContext
from twistedkv.scheduling.backoff import Backoff

if TYPE_CHECKING:
    from OpenSSL import SSL

    from twistedkv.scheduling.reactor import Reactor

TIMEOUT_S: Final = 5.0
CONNECT_TIMEOUT_S: Final = 2.0
PING_INTERVAL_S: Final = 10.0  # the minimum of grpc-go, which raises etcdctl's 2 s to it
PING_TIMEOUT_S: Final = 6.0


_FIRST_PAUSE_S: Final = 0.025  # after a round of all endpoints; doubled each time
_LONGEST_PAUSE_S: Final = 1.0
# Of its timeout, for which a call waits for its user's rate. A later attempt might end without a certain outcome.
_WAITING_SHARE: Final = 0.8
# The server has a newer token for us, or none. Source: etcd client/v3/retry_interceptor.go
_TOKEN_ERRORS: Final = (InvalidAuthTokenError, OldAuthRevisionError, UserEmptyError)

_log = Logger()

T = TypeVar("T")

FindCertificates = Callable[[Sequence[Endpoint]], tuple[Sequence[Endpoint], TLSConfig] | None]


class Channel:
    """Makes calls to a cluster.

    It uses one server until that fails. A call that the server may have carried out is repeated only if that is
    harmless. A call that was refused without any effect, for example by a learner, goes to the next server. One
    that was refused for its user's rate waits, and is repeated. Use it in the reactor's thread.

    Args:
        endpoints: addresses of the cluster's servers.
        tls: certificates; without a trusted CA those of the system are trusted.
        context: what secures the connections instead.
        verify: whether to check the server's certificate.
        user, password: get a token with them, and a new one when it has expired.
        token: identifies the user instead of a password.
        timeout_s: default for calls.
        connect_timeout_s: how long to try to connect before a call fails.
        wait_for_ready: whether to keep trying to connect for that long, because a server may be restarting.
        ping_interval_s: time without data during a call before the server is pinged.
        ping_timeout_s: time for its answer before the connection counts as lost.
        find_certificates: called once, when a server accepts a connection: a server that was just starting may have
            made its certificates only now. Gets the endpoints. Returns them with the certificates, or None.
        setting_names: what errors call ``tls``; by default the arguments of :class:`~twistedkv.client.client.Client`.
        advice: added to the error if no server can be reached.
        members: turns auto-sync on: the channel keeps them current, and fails over to them.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        reactor: Reactor,
        tls: TLSConfig | None = None,
        verify: bool = True,
        user: str = "",
        password: str = "",
        token: str = "",
        timeout_s: float = TIMEOUT_S,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        wait_for_ready: bool = True,
        ping_interval_s: float = PING_INTERVAL_S,
        ping_timeout_s: float = PING_TIMEOUT_S,
        find_certificates: FindCertificates | None = None,
        setting_names: SettingNames | None = None,
        context: SecuringContext | None = None,
        advice: str = "",
        members: KnownMembers | None = None,
    ) -> None:
        if not endpoints:
            raise ValueError("at least one endpoint is needed")
        self.endpoints = tuple(endpoints)
        self.reactor = reactor = steady(reactor)
        self.timeout_s = timeout_s
        self.connect_timeout_s = connect_timeout_s
        self.wait_for_ready = wait_for_ready
        self.pings_s = (ping_interval_s, ping_timeout_s)
        self.context = context or ClientContext(tls or TLSConfig(), reactor, verify=verify)
        self.http_context = self._new_http_context(tls or TLSConfig(), verify)
        self.setting_names = setting_names
        self._advice = advice
        self._verify = verify
        self._find_certificates = find_certificates
        self.write_batch = WriteBatch(reactor)
        self.refusals = RefusalCache(reactor)
        self.cleanup = CleanupQueue(reactor)
        self._pacer = RetryPacer(reactor)
        self._login = (user, password) if user else None
        self._token = token or None  # None: to be asked for; "": authentication is disabled
        self._members = members
        self.expected_cluster = self._expected_cluster  # the channels from only() share it
        self._links = [_ServerLink(self, endpoint) for endpoint in self.known_endpoints]
        self._current = 0  # index of the link in use
        self._closed = False
        self._files = tls or TLSConfig()
        self.renewal = CertificateRenewer(self, self._files, reactor)
        self.auto_sync = AutoSync(None if members is None else self._sync_endpoints, reactor)

    @property
    def known_endpoints(self) -> Sequence[Endpoint]:
        """The given ``endpoints``, and those that auto-sync has found, in the order of preference."""
        return self.endpoints if self._members is None else self._members.endpoints(self.endpoints)

    @property
    def selected_endpoints(self) -> Sequence[Endpoint]:
        """For an operation on each server: the given ``endpoints``, unless auto-sync has seen their removal."""
        return self.endpoints if self._members is None else self._members.without_removed(self.endpoints)

    def only(self, endpoint: Endpoint, wait_for_ready: bool = True) -> Channel:
        """A channel to one server with the same certificates and user. Close it separately, or use ``async with``."""
        single = copy(self)
        single.wait_for_ready = wait_for_ready
        single.endpoints = (endpoint,)
        single._links = [_ServerLink(single, endpoint)]
        single._current = 0
        single._members, single.auto_sync = None, AutoSync(None, self.reactor)
        single.cleanup = CleanupQueue(self.reactor)
        single._pacer = RetryPacer(self.reactor)
        single.renewal = CertificateRenewer(single, self._files, self.reactor)  # a nightly backup uses no other channel
        return single

    async def unary(
        self,
        method: Method[Q, R],
        request: Q,
        timeout_s: float | None = None,
        *,
        max_wait_s: float = inf,
        on_send: Callable[[], None] | None = None,
    ) -> R:
        """Make a call and return the response.

        Args:
            timeout_s: for everything together; None: the channel's default; ``inf``: no limit.
            max_wait_s: for the user's rate, if that is to be less than the timeout allows.
            on_send: called before each attempt.

        Raises:
            ConnectError: no server could be reached.
            KVError: the server's refusal, as the class in :mod:`twistedkv.errors` that has its text.
        """
        timeout_s = self.timeout_s if timeout_s is None else timeout_s
        message = request.SerializeToString()
        began_s = self.reactor.seconds()
        until_s = began_s + timeout_s

        async def ask(client: GrpcClient, metadata: Metadata) -> bytes:
            left_s = until_s - self.reactor.seconds()
            if left_s <= 0:  # connecting or logging in has taken too long
                raise RPCError(Code.DEADLINE_EXCEEDED, f"no reply within {timeout_s:g} s")
            if on_send is not None:
                on_send()
            return await client.unary(method.path, message, left_s if left_s < inf else None, metadata)

        refusals = 0
        while True:
            try:
                return method.decode(await self._try_all(ask, method.repeatable, until_s))
            except RateLimitedError as error:
                if not await self._pacer.wait(error, refusals, began_s + min(_WAITING_SHARE * timeout_s, max_wait_s)):
                    raise
            refusals += 1

    async def stream(self, method: Method[Q, R], require_leader: bool = False) -> StreamingCall[Q, R]:
        """Start a streaming call on a server that can be reached.

        Args:
            require_leader: let the server end the stream when it has no leader.

        Raises:
            ConnectError: no server could be reached.
        """

        async def begin(client: GrpcClient, metadata: Metadata) -> StreamingCall[Q, R]:
            more = (("hasleader", "true"),) if require_leader else ()
            return StreamingCall(
                method,
                client,
                (*metadata, *more),
                error_of=partial(self._stream_error, client),
                avoid_server=partial(self._abandon, client),
            )

        return await self._try_all(begin, True, self.reactor.seconds() + self.timeout_s)

    def reconnect(self) -> None:
        """Make the next calls on new connections, with the files as they are now.

        Calls and downloads in progress are completed. Then other streams fail with UNAVAILABLE, so that watches and
        leases open new ones.
        """
        if isinstance(self.context, ClientContext):
            self.context.refresh()
        for link in self._links:
            link.retire()

    async def close(self) -> None:
        """Close all connections. Calls in progress and later ones fail with CANCELLED."""
        await self.cleanup.finish()
        await self.auto_sync.stop()
        await self.renewal.stop()
        self._closed = True
        self._pacer.release_all()
        for link in self._links:
            await link.close()

    async def __aenter__(self) -> Channel:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def refused(self, error: KVError) -> bool:
        """Forget the token if ``error`` says that it is not valid any more. Returns whether to try again."""
        if self._login is None or not isinstance(error, _TOKEN_ERRORS):
            return False
        self._token = None
        return True

    def _expected_cluster(self, endpoint: Endpoint) -> int:
        return 0 if self._members is None else self._members.expected_cluster(self.endpoints, endpoint)

    async def _sync_endpoints(self) -> None:
        """Get the member list. The server in use stays in use, even if it is no longer listed."""
        assert self._members is not None
        response = await self.unary(MEMBER_LIST, MemberListRequest())
        self._members.update(self.endpoints, response)
        before, current = self._links, self._links[self._current]
        links = {link.endpoint: link for link in (*before, current)}
        wanted = dict.fromkeys((*self.known_endpoints, current.endpoint))
        self._links = [links.get(endpoint) or _ServerLink(self, endpoint) for endpoint in wanted]
        self._current = self._links.index(current)
        for link in before:
            if link not in self._links:
                await link.close()

    def _stream_error(self, client: GrpcClient, code: int, text: str) -> KVError:
        """Return the error for a failed stream, after taking account of it for the next calls."""
        if self._closed:
            return _closed_error()
        if isinstance(client.lost_reason, CertificateRevokedError):
            return client.lost_reason
        error = error_of(Code(code), text)
        self.refused(error)
        if error.code == Code.UNAVAILABLE or has_done_nothing(error):
            self._avoid(client)
        return error

    def _abandon(self, client: GrpcClient) -> None:
        """Handle a stream on this connection that has got no answer in time."""
        self._avoid(client)
        for link in self._links:
            if link.client is client:
                link.retire_if_silent()

    def _avoid(self, client: GrpcClient) -> None:
        """Make the next calls on another server, if ``client`` is the connection in use."""
        if self._links[self._current].client is client:
            self._use_next(self._links[self._current])

    def _use_next(self, link: _ServerLink) -> None:
        if self._links[self._current] is link:  # otherwise another call has done that
            self._current = (self._current + 1) % len(self._links)

    async def _try_all(
        self, ask: Callable[[GrpcClient, Metadata], Awaitable[T]], repeatable: bool, until_s: float
    ) -> T:
        """Call ``ask`` with a connection, on one server after the other, until it succeeds or time is up."""
        connect_until_s = min(until_s, self.reactor.seconds() + self.connect_timeout_s)
        backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        renewed = False
        errors: list[KVError] = []  # of this round
        while True:
            if self._closed:
                raise _closed_error()
            link = self._links[self._current]
            try:
                client = await link.connected()
                return await ask(client, await self._metadata(client))
            except KVError as error:
                known = _closed_error() if self._closed else link.explain(error)
            if self.refused(known) and not renewed:
                renewed = True
                continue
            nothing_done = has_done_nothing(known)
            if known.code in SERVER_FAILED or nothing_done:
                self._use_next(link)
            if known.code == Code.DEADLINE_EXCEEDED:
                link.retire_if_silent()
            harmless = repeatable or isinstance(known, ConnectError)
            if not (nothing_done or (known.code == Code.UNAVAILABLE and harmless)):
                raise known
            errors.append(known)
            if len(errors) < len(self._links):
                continue
            hopeless = all(self._is_lasting(error) for error in errors)
            # A standby refuses calls while it takes over from a server that cannot be reached any more.
            recovering = not all(isinstance(error, ConnectError) for error in errors)
            limit_s = until_s if recovering else connect_until_s
            pause_s = backoff.failed()
            if hopeless or self.reactor.seconds() + pause_s >= limit_s:
                raise _summary(errors, self._advice)
            errors.clear()
            await deferLater(self.reactor, pause_s)

    def use_new_certificates(self) -> bool:
        """Look for certificates that did not exist before, and use them from now on. Returns whether there are any.

        Call this when a server accepts connections: it has made its certificates by then.
        """
        find, self._find_certificates = self._find_certificates, None
        found = find(self.endpoints) if find is not None else None
        if found is None:
            return False
        secured = dict(zip(self.endpoints, found[0], strict=True))
        self.endpoints = tuple(found[0])
        self.context = ClientContext(found[1], self.reactor, verify=self._verify)
        self.http_context = self._new_http_context(found[1], self._verify)
        for link in self._links:
            link.endpoint = secured.get(link.endpoint, link.endpoint)
        return True

    def _new_http_context(self, tls: TLSConfig, verify: bool) -> ReloadingContext[SSL.Context]:
        """The TLS context for HTTP/1.1 requests, such as those for metrics. The first request loads it."""

        def load() -> SSL.Context:
            from twistedkv.client.transport.openssl import openssl_context  # slow to import

            return openssl_context(tls, verify)

        return ReloadingContext(tls, self.reactor, load)

    def _is_lasting(self, error: KVError) -> bool:
        """Whether the same server would soon give the same error again."""
        if isinstance(error, ConnectError):
            return error.permanent or not self.wait_for_ready
        return isinstance(error, WRONG_SERVER)

    async def _metadata(self, client: GrpcClient) -> Metadata:
        if self._login is not None and self._token is None:
            name, password = self._login
            request = AuthenticateRequest(name=name, password=password).SerializeToString()
            try:
                reply = await client.unary(AUTHENTICATE.path, request, self.timeout_s, (API_VERSION,))
            except RPCError as error:
                if not isinstance(error_of(error.code, error.text), AuthNotEnabledError):
                    raise
                self._token = ""  # no user needs a token
            else:
                self._token = AUTHENTICATE.response.FromString(reply).token
        return (API_VERSION, ("token", self._token)) if self._token else (API_VERSION,)


class _ServerLink:
    """The connection to one server, made when it is first needed and again after it was lost."""

    def __init__(self, channel: Channel, endpoint: Endpoint) -> None:
        self._channel = channel
        self.endpoint = endpoint
        self.client: GrpcClient | None = None
        self._attempt: Deferred[None] | None = None
        self._waiting: list[Deferred[GrpcClient]] = []
        self._retired: list[GrpcClient] = []

    def connected(self) -> Deferred[GrpcClient]:
        """Fires with a connection; fails with :class:`ConnectError`. Calls at the same time share one attempt."""
        waiting: Deferred[GrpcClient] = Deferred(self._waiting.remove)
        if self.client is not None and self.client.accepts_calls:
            waiting.callback(self.client)
            return waiting
        self._waiting.append(waiting)
        if self._attempt is None or self._attempt.called:
            self._attempt = Deferred.fromCoroutine(self._connect())
        return waiting

    def explain(self, error: KVError) -> KVError:
        """The class for a server's refusal; a :class:`ConnectError` if the connection ended before it had answered."""
        client = self.client
        if error.code == Code.UNAVAILABLE and client is not None and client.is_lost and not client.has_answered:
            return ConnectError.of(self.endpoint, client.lost_reason, self._channel.setting_names)
        return error_of(error.code, error.text) if isinstance(error, RPCError) else error

    async def close(self) -> None:
        if self._attempt is not None:
            self._attempt.cancel()
        clients, self.client, self._retired = (*self._retired, self.client), None, []
        for client in clients:
            if client is not None:
                await client.close()

    def retire(self) -> None:
        """Use the connection for no more calls."""
        client, self.client = self.client, None
        self._retired = [old for old in (*self._retired, client) if old is not None and not old.is_lost]
        if client is not None:
            client.close_when_answered()

    def retire_if_silent(self) -> None:
        """After a call without an answer, give up a connection on which nothing else has arrived either.

        TCP doubles its pauses while packets are lost, so a new connection works sooner when the network is back.
        """
        if self.client is not None and self.client.is_silent:
            self.retire()

    async def _connect(self) -> None:
        result: GrpcClient | Failure
        channel = self._channel
        try:
            result = self.client = await self._checked(await self._dial())
            result.keep_alive(*channel.pings_s)
            channel.renewal.start()
            channel.auto_sync.start()
            _log.debug("connected to {endpoint}", endpoint=self.endpoint)
        except Exception as error:
            result = Failure(ConnectError.of(self.endpoint, error, channel.setting_names))
            _log.debug("cannot connect to {error}", error=result.value)
        waiting_calls, self._waiting = self._waiting, []
        self._attempt = None  # a call that begins in a callback below would otherwise wait for this attempt for ever
        for waiting in waiting_calls:
            waiting.callback(result)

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
                return client  # it requires a login, which another cluster would refuse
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
            client.abort()  # it was made without them
        return await self._dial_once()

    def _dial_once(self) -> Deferred[GrpcClient]:
        channel = self._channel
        return connect(channel.reactor, self.endpoint, channel.context, channel.write_batch, channel.connect_timeout_s)


def _closed_error() -> KVError:
    return RPCError(Code.CANCELLED, "the connection to the cluster was closed")


def _summary(errors: Sequence[KVError], advice: str) -> KVError:
    """One error for all endpoints: their own text if they agree."""
    unreachable = [error for error in errors if isinstance(error, ConnectError)]
    if len(unreachable) == len(errors):
        joined = ConnectError.joined(unreachable)
        if advice and not joined.permanent:
            joined.text = f"{joined.text}; {advice}"  # type: ignore[misc]
            joined.args = (joined.text,)
        return joined
    texts = list(dict.fromkeys(error.text for error in errors))
    return errors[-1] if len(texts) == 1 else RPCError(Code.UNAVAILABLE, "; ".join(texts))
