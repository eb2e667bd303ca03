"""Calls to a cluster: connects to its servers when needed, and uses another one when a server fails."""

from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from functools import partial
from math import inf
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from google.protobuf.message import Message
from twisted.internet.defer import CancelledError, TimeoutError
from twisted.internet.task import deferLater

from twistedkv.client.methods import API_VERSION
from twistedkv.client.transport.autosync import AutoSync, KnownMembers
from twistedkv.client.transport.clock import steady
from twistedkv.client.transport.connection import GrpcClient, SecuringContext
from twistedkv.client.transport.endpoints import CertificateRevokedError, ConnectError, Endpoint, SettingNames
from twistedkv.client.transport.latency import CALL_BYTES, TIMED_METHODS, LatencyMonitor
from twistedkv.client.transport.links import MAX_RACE_S, LinkSelector, ServerLink
from twistedkv.client.transport.pacing import RetryPacer
from twistedkv.client.transport.refusals import RefusalCache, with_denied_keys
from twistedkv.client.transport.renewal import CertificateRenewer
from twistedkv.client.transport.retry import SERVER_FAILED, WRONG_SERVER, has_done_nothing
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import (
    NO_REPLY,
    NO_RESPONSE,
    AuthFailedError,
    AuthNotEnabledError,
    Code,
    InvalidAuthTokenError,
    KVError,
    OldAuthRevisionError,
    PermissionDeniedError,
    RateLimitedError,
    RPCError,
    UserEmptyError,
    error_of,
)
from twistedkv.pb import methods
from twistedkv.pb.methods import AUTHENTICATE, MEMBER_LIST, Method
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, MemberListRequest, RangeRequest
from twistedkv.protocols.grpc.client import DEFAULT_LIMITS, MessageLimits, Metadata
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ReloadingContext
from twistedkv.scheduling.backoff import Backoff
from twistedkv.scheduling.cleanup import CleanupQueue
from twistedkv.scheduling.namedlocks import NamedLocks

if TYPE_CHECKING:
    from OpenSSL import SSL

    from twistedkv.scheduling.reactor import Reactor

TIMEOUT_S: Final = 5.0
CONNECT_TIMEOUT_S: Final = 2.0
PING_INTERVAL_S: Final = 10.0  # This is the minimum in grpc-go, which raises etcdctl's 2 s to it.
PING_TIMEOUT_S: Final = 6.0


# The pause after the first round in which all endpoints have failed. It doubles with each round.
_FIRST_PAUSE_S: Final = 0.025
_LONGEST_PAUSE_S: Final = 1.0
# A rate-limited call waits for at most this share of its timeout. A later attempt might time out, which would leave its
# outcome uncertain.
_WAITING_SHARE: Final = 0.8
_NEW_TOKEN_WAIT_S: Final = 1.0  # A call that has a doubted token waits at most this long for a new one.
# After these errors, the client logs in again, and gets a new token or learns that it needs none. Source: etcd
# client/v3/retry_interceptor.go
_TOKEN_ERRORS: Final = (InvalidAuthTokenError, OldAuthRevisionError, UserEmptyError)
_HAS_LEADER: Final = ("hasleader", "true")
# These methods concern the member that receives the call.
_MEMBER_METHODS: Final = frozenset(
    {methods.STATUS, methods.DEFRAGMENT, methods.SNAPSHOT, methods.HASH, methods.HASH_KV}
    | {methods.MOVE_LEADER, methods.INSPECT, methods.REHEARSE}
)


FindCertificates = Callable[[Sequence[Endpoint]], tuple[Sequence[Endpoint], TLSConfig] | None]


class Channel:
    """Makes calls to a cluster.

    It uses one server until that fails, and then the first one that responds. A call that the server may have carried
    out is repeated only if that is harmless. A call that was refused without any effect, for example by a learner, goes
    to the next server. One that was refused for its user's rate waits, and is repeated. Use it in the reactor's thread.
    It also leaves a server that is much slower than another one, except for calls about one member, such as its status.

    Args:
        endpoints: addresses of the cluster's servers.
        tls: certificates; without a trusted CA those of the system are trusted.
        context: secures the connections instead of ``tls``.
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
        members: the member list for auto-sync, which the channel keeps current and uses for failover; None for no
            auto-sync.
        random: the source of the jitter between attempts; by default the system's, which differs after a fork.
        limits: the maximum sizes of requests and responses.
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
        random: Random | None = None,
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> None:
        if not endpoints:
            raise ValueError("at least one endpoint is needed")
        self.endpoints = tuple(endpoints)
        self.reactor = reactor = steady(reactor)
        self.random = random or SystemRandom()
        self.timeout_s = timeout_s
        self.connect_timeout_s = connect_timeout_s
        self.wait_for_ready = wait_for_ready
        self.pings_s = (ping_interval_s, ping_timeout_s)
        self.context = context or ClientContext(tls or TLSConfig(), reactor, verify=verify)
        self.http_context = self._new_http_context(tls or TLSConfig(), verify)
        self.setting_names = setting_names
        self._advice = advice
        self.limits = limits
        self._verify = verify
        self._find_certificates = find_certificates
        self.write_batch = WriteBatch(reactor)
        self.refusals = RefusalCache(reactor)
        self.cleanup = CleanupQueue(reactor)
        # Each lease that this channel renews, with its keys in the queues of locks and elections.
        self.lease_keys: dict[int, set[bytes]] = {}
        self.local_locks = NamedLocks()  # They order the callers of Lock.acquire that would use the same key.
        self._pacer = RetryPacer(reactor, self.random)
        self._login = (user, password) if user else None
        # None means that the channel must log in first. "" means that authentication is disabled.
        self._token = token or None
        self._token_source: GrpcClient | None = None  # The connection of the last login.
        self._is_token_doubted = False  # Whether the next call begins a login; see _doubt_token().
        self._has_local_timeout = False  # Whether a call that needs no quorum has caused that doubt.
        self._members = members
        # This is an attribute, so that the channels from only() share it.
        self.expected_cluster: Callable[[Endpoint], int] = self._expected_cluster
        self._selector = LinkSelector(self, self.known_endpoints)
        self.latency = LatencyMonitor(self, self._selector)
        self._closed = False
        self._files = tls or TLSConfig()
        self.renewer = CertificateRenewer(self, self._files, reactor)
        self.auto_sync = AutoSync(None if members is None else self._sync_endpoints, reactor)

    @property
    def is_closed(self) -> bool:
        """Whether :meth:`close` has ended all calls."""
        return self._closed

    @property
    def known_endpoints(self) -> Sequence[Endpoint]:
        """The given ``endpoints``, and those that auto-sync has found, in the order of preference."""
        return self.endpoints if self._members is None else self._members.endpoints(self.endpoints)

    @property
    def selected_endpoints(self) -> Sequence[Endpoint]:
        """The targets of an operation on each server: the given ``endpoints``, except those of removed members."""
        return self.endpoints if self._members is None else self._members.without_removed(self.endpoints)

    @property
    def needs_login(self) -> bool:
        """Whether the next call must first exchange the password for a token."""
        return self._login is not None and self._token is None

    @property
    def login_fields(self) -> dict[str, str]:
        """The header fields that identify the user in an HTTP request; empty without a password or a token."""
        if self._login is not None:
            return {"Authorization": f"Basic {b64encode(':'.join(self._login).encode()).decode()}"}
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def only(self, endpoint: Endpoint, wait_for_ready: bool = True) -> Channel:
        """A channel to one server with the same certificates and user. Close it separately, or use ``async with``."""
        single = copy(self)
        single.wait_for_ready = wait_for_ready
        single.endpoints = (endpoint,)
        single._selector = LinkSelector(single, [endpoint])
        single.latency = LatencyMonitor(single, single._selector)
        single._members, single.auto_sync = None, AutoSync(None, self.reactor)
        single.cleanup = CleanupQueue(self.reactor)
        single._pacer = RetryPacer(self.reactor, self.random)
        # This channel must renew the certificate too, because a nightly backup uses no other channel.
        single.renewer = CertificateRenewer(single, self._files, self.reactor)
        return single

    async def unary[Q: Message, R: Message](
        self,
        method: Method[Q, R],
        request: Q,
        timeout_s: float | None = None,
        *,
        max_wait_s: float = inf,
        on_send: Callable[[], None] | None = None,
        require_leader: bool = False,
    ) -> R:
        """Make a call and return the response.

        Args:
            timeout_s: the timeout for all attempts together; None for the channel's default, ``inf`` for no limit.
            max_wait_s: how long to wait for the user's rate limit, if that should be less than the timeout allows.
            on_send: called before each attempt.
            require_leader: let a server without a leader refuse the call at once, so that the next one is tried.

        Raises:
            ConnectError: no server could be reached.
            KVError: the server's refusal, as the class in :mod:`twistedkv.errors` that has its text.
        """
        timeout_s = self.timeout_s if timeout_s is None else timeout_s
        began_s, latency = self.reactor.seconds(), self.latency
        if began_s < latency.settled_s and isinstance(request, RangeRequest):
            request = copy(request)
            request.serializable = False  # Otherwise, leaving a slow server could take the reader back in time.
        message = request.SerializeToString()
        until_s = began_s + timeout_s

        async def ask(client: GrpcClient, metadata: Metadata) -> bytes:
            left_s = until_s - self.reactor.seconds()
            if left_s <= 0:  # Connecting or logging in has taken too long.
                raise RPCError(Code.DEADLINE_EXCEEDED, f"{NO_REPLY} {timeout_s:g} s")
            if on_send is not None:
                on_send()
            if require_leader:
                metadata = (*metadata, _HAS_LEADER)
            reply = await client.unary(method.path, message, left_s if left_s < inf else None, metadata, self.limits)
            latency.traffic_bytes += CALL_BYTES + len(message) + len(reply)
            return reply

        refusals = 0
        while True:
            try:
                call = self._try_all(ask, method, until_s, request)
                return method.decode(await (latency.timed(call, began_s) if method in TIMED_METHODS else call))
            except PermissionDeniedError as error:
                raise with_denied_keys(error, request) from None
            except RateLimitedError as error:
                if not await self._pacer.wait(error, refusals, began_s + min(_WAITING_SHARE * timeout_s, max_wait_s)):
                    raise
            refusals += 1

    async def stream[Q: Message, R: Message](
        self, method: Method[Q, R], require_leader: bool = False
    ) -> StreamingCall[Q, R]:
        """Start a streaming call on a server that can be reached.

        Args:
            require_leader: let the server end the stream when it has no leader.

        Raises:
            ConnectError: no server could be reached.
        """

        async def begin(client: GrpcClient, metadata: Metadata) -> StreamingCall[Q, R]:
            more = (_HAS_LEADER,) if require_leader else ()
            return StreamingCall(
                method,
                client,
                (*metadata, *more),
                error_of=partial(self._stream_error, method, client),
                avoid_server=partial(self._abandon, method, client),
                limits=self.limits,
            )

        return await self._try_all(begin, method, self.reactor.seconds() + self.timeout_s)

    def reconnect(self) -> None:
        """Make the next calls on new connections, with the files as they are now.

        Calls and downloads in progress are completed. Then other streams fail with UNAVAILABLE, so that watches and
        leases open new ones.
        """
        for link in self._selector.links:
            link.retire()

    async def close(self) -> None:
        """Close all connections. Calls in progress and later ones fail with CANCELLED."""
        await self.cleanup.finish()
        await self.latency.stop()
        await self.auto_sync.stop()
        await self.renewer.stop()
        self._closed = True
        self._pacer.release_all()
        for link in self._selector.links:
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
        """Get the member list, and fail over to its members from now on."""
        assert self._members is not None
        response = await self.unary(MEMBER_LIST, MemberListRequest())
        self._members.update(self.endpoints, response)
        await self._selector.update(self.known_endpoints)

    def _stream_error[Q: Message, R: Message](
        self, method: Method[Q, R], client: GrpcClient, code: int, text: str
    ) -> KVError:
        """Return the error for a failed stream, after taking account of it for the next calls."""
        if self._closed:
            return _closed_error()
        if isinstance(client.lost_reason, CertificateRevokedError):
            return client.lost_reason
        error = error_of(Code(code), text)
        self.refused(error)
        selector = self._selector_for(method)
        if (error.code == Code.UNAVAILABLE or has_done_nothing(error)) and selector.current.client is client:
            selector.use_next(selector.current)
        return error

    def _abandon[Q: Message, R: Message](self, method: Method[Q, R], client: GrpcClient) -> None:
        """Handle a stream on this connection that has got no answer in time."""
        self._doubt_token(client)
        for link in self._selector.links:
            if link.client is client:
                self._selector_for(method).timed_out(link)

    def _doubt_token(self, client: GrpcClient, is_local: bool = False) -> None:
        """Try one login after a timeout, unless the token is from this connection.

        A server delays a call until it has applied the Raft index in the token, and a restore resets that index. But a
        login needs a quorum, so the token stays in use until there is a new one.
        """
        if self._login is not None and self._token and client is not self._token_source:
            self._is_token_doubted, self._has_local_timeout = True, is_local

    def _selector_for[Q: Message, R: Message](self, method: Method[Q, R]) -> LinkSelector:
        return self._selector.for_member_calls if method in _MEMBER_METHODS else self._selector

    async def _try_all[T, Q: Message, R: Message](
        self,
        ask: Callable[[GrpcClient, Metadata], Awaitable[T]],
        method: Method[Q, R],
        until_s: float,
        request: Q | None = None,
    ) -> T:
        """Call ``ask`` with a connection, on one server after the other, until it succeeds or time is up."""
        selector = self._selector_for(method)
        search = _Search(self, selector, until_s, self._advice)
        renewed = False
        while True:
            link = selector.current
            client = link.ready_client
            if client is None or link in search.tried or self._closed:
                link, client = await search.next_server()
            try:
                if self.needs_login:
                    await self._await_login(link, client, until_s)
                elif self._is_token_doubted:
                    await self._try_login(link, client, until_s, _is_local(method, request))
                return await ask(client, (API_VERSION, ("token", self._token)) if self._token else (API_VERSION,))
            except KVError as error:
                known = error_of(error.code, error.text) if isinstance(error, RPCError) else error
            if self._closed:
                raise _closed_error()
            if self.refused(known) and not renewed:
                renewed = True
                continue
            if known.code == Code.DEADLINE_EXCEEDED:
                self._doubt_token(client, _is_local(method, request))
                selector.timed_out(link)
                raise search.timeout_error(link, known)
            nothing_done = has_done_nothing(known)
            if known.code in SERVER_FAILED or nothing_done:
                selector.use_next(link)
            repeatable = method.repeatable or request is None  # A stream has not sent a request yet.
            if not (nothing_done or (known.code == Code.UNAVAILABLE and repeatable)):
                raise known
            search.failed(link, known)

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
        for link in self._selector.links:
            link.endpoint = secured.get(link.endpoint, link.endpoint)
        return True

    @property
    def verifies(self) -> bool:
        """Whether the servers' certificates are checked."""
        return self._verify

    def _new_http_context(self, tls: TLSConfig, verify: bool) -> ReloadingContext[SSL.Context]:
        """The TLS context for HTTP/1.1 requests, such as those for metrics. The first request loads it."""

        def load() -> SSL.Context:
            from twistedkv.client.transport.openssl import openssl_context  # This module is slow to import.

            return openssl_context(tls, verify)

        return ReloadingContext(tls, self.reactor, load)

    async def _try_login(self, link: ServerLink, client: GrpcClient, until_s: float, is_local: bool) -> None:
        """Wait briefly for a new token. A call that needs no quorum does not wait, unless such a call has timed out."""
        now_s = self.reactor.seconds()
        wait_s = 0 if is_local and not self._has_local_timeout else min(_NEW_TOKEN_WAIT_S, (until_s - now_s) / 2)
        try:
            await self._await_login(link, client, now_s + wait_s)
        except KVError:
            if self._token is None:
                raise

    async def _await_login(self, link: ServerLink, client: GrpcClient, until_s: float) -> None:
        """Wait for a token. The login continues without this call, because it may take longer than any call waits."""
        waiting = link.login.join(partial(self._log_in, client))
        left_s = max(0.0, until_s - self.reactor.seconds())
        try:
            await (waiting.addTimeout(left_s, self.reactor) if left_s < inf else waiting)
        except TimeoutError:
            raise RPCError(Code.DEADLINE_EXCEEDED, f"{NO_REPLY} {round(left_s, 1):g} s to the login") from None
        except CancelledError:
            client.doubt()
            raise

    async def _log_in(self, client: GrpcClient) -> None:
        assert self._login is not None
        name, password = self._login
        request = AuthenticateRequest(name=name, password=password).SerializeToString()
        timeout_s = max(self.timeout_s, TIMEOUT_S)
        try:
            reply = await client.unary(
                AUTHENTICATE.path, request, timeout_s if timeout_s < inf else None, (API_VERSION,)
            )
        except RPCError as error:
            known = error_of(error.code, error.text)
            if isinstance(known, AuthFailedError):  # The user is gone, or has another password, so the token is void.
                self._token = None
            if not isinstance(known, AuthNotEnabledError):
                raise
            self._token = ""  # Authentication is disabled, so no token is needed.
        else:
            self._token = AUTHENTICATE.response.FromString(reply).token
            self._token_source = client
        finally:
            self._is_token_doubted = False


class _Search:
    """The search of one call for a server. It tries all servers in rounds.

    Attributes:
        tried: the servers that have failed in this round.
    """

    def __init__(self, channel: Channel, selector: LinkSelector, until_s: float, advice: str) -> None:
        self._channel = channel
        self._selector = selector
        self._until_s = until_s
        self._connect_until_s = min(until_s, channel.reactor.seconds() + channel.connect_timeout_s)
        self._advice = advice
        self._backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, channel.random)
        self._errors: dict[ServerLink, KVError] = {}  # The latest error of each server.
        self.tried: set[ServerLink] = set()

    async def next_server(self) -> tuple[ServerLink, GrpcClient]:
        """Find a server that responds. Raises the errors of all servers if time is up, or waiting would not help."""
        clock = self._channel.reactor
        while not self._channel.is_closed:
            left_s = max(0.0, self._until_s - clock.seconds())
            found = await self._selector.race(self.tried, self.failed, left_s)
            if found is not None:
                return found
            if self._channel.is_closed:
                break
            # A standby refuses calls while it takes over from a server that cannot be reached any more.
            recovering = not all(isinstance(error, ConnectError) for error in self._errors.values())
            limit_s = self._until_s if recovering else self._connect_until_s
            if self.tried.issuperset(self._selector.links):
                pause_s = self._backoff.failed()
                if all(map(self._is_lasting, self._errors.values())) or clock.seconds() + pause_s >= limit_s:
                    raise self._error()
                self.tried.clear()
                await deferLater(clock, pause_s)
            elif left_s <= MAX_RACE_S:
                raise self._error()
            elif self._channel.wait_for_ready and clock.seconds() < limit_s:
                self.tried.clear()
        raise _closed_error()

    def failed(self, link: ServerLink, error: KVError) -> None:
        """Record that a server cannot carry out the call."""
        if isinstance(error, CertificateRevokedError):
            raise error
        self.tried.add(link)
        self._errors[link] = error

    def timeout_error(self, link: ServerLink, error: KVError) -> KVError:
        """The error for a call that ``link`` has not answered. With several servers, it names those that were tried."""
        if len(self._selector.links) == 1:
            return error
        others = [_with_address(other, earlier) for other, earlier in self._errors.items() if other is not link]
        return RPCError(error.code, "; ".join((f"{error.text} ({link.endpoint})", *others)))

    def _error(self) -> KVError:
        """Return one error for all servers. If they all failed with the same error, that error is returned."""
        errors = {
            link: self._errors.get(link) or ConnectError(link.endpoint, NO_RESPONSE) for link in self._selector.links
        }
        unreachable = [error for error in errors.values() if isinstance(error, ConnectError)]
        if len(unreachable) == len(errors):
            joined = ConnectError.joined(unreachable)
            if self._advice and not joined.permanent:
                joined.text = f"{joined.text}; {self._advice}"  # type: ignore[misc]
                joined.args = (joined.text,)
            return joined
        if len({error.text for error in errors.values()}) == 1:
            return next(iter(errors.values()))
        return RPCError(Code.UNAVAILABLE, "; ".join(_with_address(link, error) for link, error in errors.items()))

    def _is_lasting(self, error: KVError) -> bool:
        """Whether the same server would soon give the same error again."""
        if isinstance(error, ConnectError):
            return error.permanent or not self._channel.wait_for_ready
        return isinstance(error, WRONG_SERVER)


def _is_local[Q: Message, R: Message](method: Method[Q, R], request: Q | None) -> bool:
    """Whether a member answers the call without a quorum."""
    if isinstance(request, MemberListRequest):
        return not request.linearizable
    return method in _MEMBER_METHODS or (isinstance(request, RangeRequest) and request.serializable)


def _closed_error() -> KVError:
    return RPCError(Code.CANCELLED, "the connection to the cluster was closed")


def _with_address(link: ServerLink, error: KVError) -> str:
    return error.text if isinstance(error, ConnectError) else f"{link.endpoint}: {error.text}"
