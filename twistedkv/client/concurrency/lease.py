"""Leases that are kept alive. Source: etcd ``client/v3/lease.go``."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from math import inf
from typing import Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import (
    AwaitableDeferred,
    acquires,
    coroutine_function,
    enters_block,
    is_cancellation,
    returns_deferred,
)
from twistedkv.client.kv.grants import grant_lease, revoke_lease
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.retry import is_transient, keeping_error_of_block
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import Code, KVError, LeaseNotFoundError, RPCError
from twistedkv.pb.methods import LEASE_KEEP_ALIVE
from twistedkv.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
)
from twistedkv.scheduling.backoff import Backoff

_RENEWALS_PER_TTL: Final = 3  # Renewing this often leaves time for another attempt on another server.
_PAUSE_S: Final = 0.1  # The first pause between attempts, without jitter.
_BATCHING_S: Final = 0.05  # A follower may delay a renewal for this long, to forward it together with others.
_WAKE_S: Final = 1.0  # A lost lease is reported within this time after a suspended machine resumes.

_log = Logger()


async def keep_alive(channel: Channel, lease_id: int) -> AsyncGenerator[LeaseKeepAliveResponse]:
    """Renew a lease three times within its TTL, and yield the responses.

    Ends when the lease has expired or was revoked; the last response then has TTL 0. It is the server's, or made here
    if no server has answered for a whole TTL, because then the lease may have expired. The lease is only renewed while
    the caller iterates, so do not pause for long between responses.

    Raises:
        ConnectError: no server could be reached at the start.
        KVError: a server refuses to renew the lease, although it exists.
    """
    renewal = _Renewal(channel, lease_id)
    try:
        while True:
            response = await renewal.next_response()
            yield response
            if response.TTL <= 0:
                return
    finally:
        renewal.drop_stream()


async def renew_once(channel: Channel, lease_id: int) -> bool:
    """Renew a lease, and return False if a server says that it has ended. Raises like :func:`keep_alive`."""
    async with aclosing(keep_alive(channel, lease_id)) as responses:
        return (await anext(responses)).TTL > 0


class Lease:
    """An auto-renewing lease. ``async with`` grants it, and revokes it at the end of the block.

    Changing the system clock affects neither leases nor timeouts. Time during which the machine is suspended does count
    against them.

    Attributes:
        id: the ID of the lease; 0 until it is granted.
        ttl_s: how long the lease remains if this program crashes. The server may grant a longer TTL than requested.
    """

    _max_renewal_interval_s = inf

    def __init__(self, channel: Channel, ttl_s: int) -> None:
        self._channel = channel
        self._renewal: _Renewal | None = None
        self._keeping: Deferred[None] | None = None
        self._waiting: list[AwaitableDeferred[bool]] = []
        self.id = 0
        self.ttl_s = ttl_s

    def __repr__(self) -> str:
        state = "alive" if self.is_alive else "ended" if self.id else "not granted"
        return f"<lease {self.id:x} of {self.ttl_s} s: {state}>"

    @property
    def is_alive(self) -> bool:
        """Whether the lease is granted, and neither revoked nor expired, even if this program was suspended."""
        return self._keeping is not None and self._renewal is not None and not self._renewal.may_have_expired

    @acquires(lambda lease: lease.revoke())
    async def grant(self) -> None:
        """Create the lease, and start renewing it. Does nothing if it is already alive."""
        if self.is_alive:  # Otherwise the first lease would be renewed for ever, and its keys never be deleted.
            return
        granted, asked_s = await grant_lease(self._channel, LeaseGrantRequest(TTL=self.ttl_s))
        self.id, self.ttl_s = granted.ID, granted.TTL
        self._channel.lease_keys[self.id] = set()
        self._renewal = _Renewal(self._channel, self.id, self._max_renewal_interval_s)
        self._renewal.renewed(asked_s, self.ttl_s)
        self._keeping = Deferred.fromCoroutine(self._keep(self._renewal))
        self._keeping.addErrback(self._failed).addBoth(self._lost)

    @returns_deferred
    async def revoke(self) -> None:
        """Revoke the lease, and delete its keys. Does nothing if it is already expired or revoked."""
        if self._keeping is not None:
            self._keeping.cancel()
            await revoke_lease(self._channel, self.id)

    @coroutine_function
    def when_lost(self) -> AwaitableDeferred[bool]:
        """Wait until the lease has ended, or may have, because no server was reachable for its TTL. Returns True."""
        waiting: AwaitableDeferred[bool] = AwaitableDeferred(lambda _: self._waiting.remove(waiting))
        if self.is_alive:
            self._waiting.append(waiting)
        else:
            waiting.callback(True)
        return waiting

    @enters_block
    async def __aenter__(self) -> Lease:
        await self.grant()
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        with keeping_error_of_block(exception):
            await self.revoke()

    async def _keep(self, renewal: _Renewal) -> None:
        # This does not use the generator keep_alive: asyncio would report it as an error if the program ended without
        # revoking the lease. A sleeping event loop does not count the time during which the machine is suspended, so
        # this timer wakes the loop, which then runs the timers that are due.
        waking = LoopingCall(lambda: None)
        waking.clock = self._channel.reactor
        waking.start(_WAKE_S)
        try:
            while (await renewal.next_response()).TTL > 0:
                pass
            _log.warn("lost lease {id:x}: it was revoked, or could not be renewed in time", id=self.id)
        finally:
            waking.stop()
            renewal.drop_stream()

    def _failed(self, failure: Failure) -> None:
        if not is_cancellation(failure):
            _log.warn("stopped renewing lease {id:x}: {error}", id=self.id, error=failure.value)

    def _lost(self, _: None) -> None:
        self._keeping = None
        self._channel.lease_keys.pop(self.id, None)
        self._channel.local_locks.discard(self.id, LeaseNotFoundError)
        waiters, self._waiting = self._waiting, []
        for waiting in waiters:
            waiting.callback(True)


class _Renewal:
    """The stream that renews a lease."""

    def __init__(self, channel: Channel, lease_id: int, max_interval_s: float = inf) -> None:
        self._channel = channel
        self._max_interval_s = max_interval_s
        self._clock = channel.reactor
        self._id = lease_id
        self._stream: StreamingCall[LeaseKeepAliveRequest, LeaseKeepAliveResponse] | None = None
        self._attempt_s = channel.timeout_s  # How long to wait for a response before another attempt.
        # When the lease expires unless it is renewed; None before the first response.
        self._expires_s: float | None = None
        self._renew_s = 0.0  # When the next renewal is due.

    @property
    def may_have_expired(self) -> bool:
        """Whether the last renewal was longer ago than the lease's TTL."""
        return self._expires_s is not None and bool(self._clock.seconds() >= self._expires_s)

    async def next_response(self) -> LeaseKeepAliveResponse:
        """Renew the lease when that is due. See :func:`keep_alive`."""
        clock = self._clock
        if self._renew_s > clock.seconds():
            await deferLater(clock, self._renew_s - clock.seconds())
        return await self._renew()

    def renewed(self, asked_s: float, ttl_s: int) -> None:
        """Record that the server has granted or renewed the lease, after it was asked at ``asked_s``."""
        self._attempt_s = min(ttl_s / _RENEWALS_PER_TTL, self._max_interval_s)
        self._expires_s = asked_s + ttl_s
        self._renew_s = asked_s + self._attempt_s

    async def _renew(self) -> LeaseKeepAliveResponse:
        """Ask for a renewal until a server answers, or until the lease may have expired."""
        clock, backoff = self._clock, Backoff(_PAUSE_S, self._attempt_s / 2, self._channel.random)
        until_s = clock.seconds() + self._channel.timeout_s if self._expires_s is None else self._expires_s
        while True:
            asked_s = clock.seconds()
            try:
                response = await self._ask(min(self._attempt_s, max(0.0, until_s - asked_s)))
            except KVError as error:
                self.drop_stream()
                unreachable = self._expires_s is None and isinstance(error, ConnectError)
                if not self._channel.refused(error) and (unreachable or not is_transient(error)):
                    raise
                if clock.seconds() + _PAUSE_S >= until_s:
                    if self._expires_s is None:
                        raise
                    await deferLater(clock, max(0.0, until_s - clock.seconds()))
                    return LeaseKeepAliveResponse(ID=self._id)
                # The pauses grow, to spare a cluster in trouble, and shrink again before the lease expires.
                await deferLater(clock, min(backoff.failed(), max(_PAUSE_S, (until_s - clock.seconds()) / 2)))
            else:
                self.renewed(asked_s, response.TTL)
                return response

    def drop_stream(self) -> None:
        """End the stream; the next renewal opens a new one."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()

    async def _ask(self, timeout_s: float) -> LeaseKeepAliveResponse:
        try:
            return await Deferred.fromCoroutine(self._exchange()).addTimeout(timeout_s, self._clock)
        except TimeoutError:
            if self._stream is not None:
                self._stream.abandon()
            raise RPCError(Code.UNAVAILABLE, f"no answer to the renewal of lease {self._id:x}") from None
        except StopAsyncIteration:
            raise RPCError(Code.UNAVAILABLE, "the server ended the stream") from None

    async def _exchange(self) -> LeaseKeepAliveResponse:
        if self._stream is None or self._stream.is_draining:
            self.drop_stream()
            self._stream = await self._channel.stream(LEASE_KEEP_ALIVE, require_leader=True)
        self._stream.send(LeaseKeepAliveRequest(ID=self._id))
        return await self._channel.latency.timed(self._stream.__anext__(), self._clock.seconds(), _BATCHING_S)
