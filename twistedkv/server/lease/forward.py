"""Forwards lease renewals and TTL queries to the leader's peer port, because only the leader tracks lease expiry.

They do not go through the log. Failed requests are retried, also with a new leader, until the request timeout; renewing
twice does no harm. The number of concurrent requests is limited, so that a few persistent connections suffice. A slow
request, typically for an expired lease that is about to be revoked, does not count towards the smaller limit, so it
does not delay requests for other leases.

Source: etcd ``server/etcdserver/v3_server.go`` (LeaseRenew, LeaseTimeToLive, waitLeader) and
``server/lease/leasehttp/http.go``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import LeaseNotFoundError, NoLeaderError, RequestTimeoutError, StoppedError
from twistedkv.pb.lease_pb2 import LeaseInternalRequest
from twistedkv.pb.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest,
)
from twistedkv.protocols.peer.identity import LEASES_INTERNAL_PATH, LEASES_PATH
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.lease.primary import NotPrimaryError, PrimaryLessor
from twistedkv.server.lease.timetolive import TimeToLive, decode_internal
from twistedkv.server.member import Member

PROTOBUF: Final = "application/protobuf"
NOT_FOUND: Final = b"lease not found"  # etcd lessor.go, ErrLeaseNotFound

RETRY_S: Final = 0.05  # The pause between attempts (etcd v3_server.go, LeaseRenew).
# The limit on concurrent requests, not counting slow ones. It equals the number of kept connections (KEPT_ASKERS).
MAX_FAST: Final = 4
SLOW_S: Final = 0.1
# The limit on concurrent requests, including slow ones. It is less than MAX_ASKING, which also covers other requests.
MAX_ALL: Final = 48

T = TypeVar("T")

_log = Logger()


class LeaseForward:
    """Renews leases and queries their TTL on any member, by forwarding to the leader if necessary."""

    def __init__(self, member: Member, primary: PrimaryLessor) -> None:
        self._me, self._peers = member.cluster.member_id, member.cluster.peers
        self._node, self._until_leader = member.wal.node, member.until_leader
        self._lifecycle, self._clock = member.lifecycle, member.reactor
        self._timeout_s = member.requests.timeout_s
        self._primary = primary
        self._slicer = member.host.slicer
        self._limit = RequestLimit(member.reactor)
        self.renew_at_once = primary.renew_at_once

    def renew(self, lease_id: int) -> Deferred[int]:
        """Renew a lease at the leader; fires with its TTL. Cancelling stops further attempts.

        Fails with :class:`LeaseNotFoundError`. It may also fail with :class:`NoLeaderError`,
        :class:`RequestTimeoutError` or :class:`StoppedError`; then the lease may or may not have been renewed.
        """
        body = LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        return self._at_primary(
            lambda: self._primary.renew(lease_id), LEASES_PATH, body, partial(_renewed, lease_id=lease_id)
        )

    def time_to_live(self, lease_id: int, keys: bool) -> Deferred[TimeToLive]:
        """The remaining TTL of a lease. Fails as :meth:`renew` does.

        Args:
            keys: whether to include the attached keys.
        """
        request = LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        body = LeaseInternalRequest(LeaseTimeToLiveRequest=request).SerializeToString()
        return self._at_primary(
            lambda: self._primary.time_to_live(lease_id, keys),
            LEASES_INTERNAL_PATH,
            body,
            partial(_described, lease_id=lease_id, slicer=self._slicer),
        )

    def _at_primary(
        self, here: Callable[[], Coroutine[Any, Any, T]], path: str, body: bytes, read: Callable[[bytes], Awaitable[T]]
    ) -> Deferred[T]:
        """Get the result from the current leader; retry if it fails or changes, until the request timeout.

        Args:
            here: gets the result if this member leads.
            read: decodes the response if another member leads; raises ValueError if it is invalid.
        """

        def too_late(_: Any, timeout_s: float) -> Failure:
            return Failure(RequestTimeoutError() if self._node.leader else NoLeaderError())

        attempts = Deferred.fromCoroutine(self._attempts(here, path, body, read))
        return attempts.addTimeout(self._timeout_s, self._clock, too_late)

    async def _attempts(
        self, here: Callable[[], Coroutine[Any, Any, T]], path: str, body: bytes, read: Callable[[bytes], Awaitable[T]]
    ) -> T:
        while not self._lifecycle.stopped:
            leader = self._node.leader
            if not leader:
                await self._until_leader(bool)
            elif leader == self._me:
                with suppress(NotPrimaryError):  # This member may have just been elected, and not be ready yet.
                    return await here()
            else:
                reply = await self._limit.ask(partial(self._ask, leader, path, body))
                if reply is not None:
                    try:
                        return await _content(reply, read)
                    except ValueError as error:
                        _log.debug("lease request to leader {leader:x} failed: {error}", leader=leader, error=error)
            if self._node.leader == leader and not self._lifecycle.stopped:
                await deferLater(self._clock, RETRY_S)
        raise StoppedError

    def _ask(self, leader: int, path: str, body: bytes) -> Deferred[PeerReply | None]:
        """Send a request to the leader. Fires with None if there is no response, or if the leader changes first."""
        asked = self._peers.ask(leader, "POST", path, body, (("Content-Type", PROTOBUF),), self._timeout_s)
        changed = self._until_leader(lambda now: now != leader)
        changed.addCallbacks(lambda _: asked.cancel(), lambda _: None)

        def ended(reply: PeerReply | Failure) -> PeerReply | Failure | None:
            changed.cancel()
            if not isinstance(reply, Failure) or (reply.check(CancelledError) and self._node.leader == leader):
                return reply
            _log.debug("no response from {leader:x}: {reason}", leader=leader, reason=reply.getErrorMessage())
            return None

        return asked.addBoth(ended)


class RequestLimit:
    """Limits the number of concurrent requests, and queues the others."""

    def __init__(self, reactor: IReactorTime) -> None:
        self._reactor = reactor
        self._fast = 0
        self._all = 0
        self._waiting: deque[Deferred[None]] = deque()
        self._admitting = False

    async def ask(self, question: Callable[[], Deferred[T]]) -> T:
        """Send a request as soon as the limits allow it, in order; returns its response."""
        if not self._has_room:
            turn: Deferred[None] = Deferred(self._waiting.remove)
            self._waiting.append(turn)
            await turn
        else:
            self._enter()
        slow = self._reactor.callLater(SLOW_S, self._make_room)
        try:
            return await question()
        finally:
            self._all -= 1
            if slow.active():
                slow.cancel()
                self._make_room()
            else:
                self._admit()

    @property
    def _has_room(self) -> bool:
        return self._fast < MAX_FAST and self._all < MAX_ALL

    def _enter(self) -> None:
        self._fast += 1
        self._all += 1

    def _make_room(self) -> None:
        """Let the next requests start, because a request has become slow or has ended."""
        self._fast -= 1
        self._admit()

    def _admit(self) -> None:
        if self._admitting:
            return  # A request that has ended immediately has re-entered this method.
        self._admitting = True
        while self._waiting and self._has_room:
            self._enter()
            self._waiting.popleft().callback(None)
        self._admitting = False


async def _content(reply: PeerReply, read: Callable[[bytes], Awaitable[T]]) -> T:
    """Decode a response.

    Raises:
        LeaseNotFoundError: the leader does not know the lease.
        ValueError: the response is invalid.
    """
    if reply.status == 404 and reply.body.strip() == NOT_FOUND:  # A 404 for an unknown path has a different body.
        raise LeaseNotFoundError
    if reply.status != 200:
        raise ValueError(f"status {reply.status} {reply.text}")
    try:
        return await read(reply.body)
    except DecodeError as error:
        raise ValueError("not a lease response") from error


async def _renewed(body: bytes, lease_id: int) -> int:
    response = LeaseKeepAliveResponse.FromString(body)
    if lease_id != response.ID:
        raise ValueError("the response is for another lease")
    return response.TTL


async def _described(body: bytes, lease_id: int, slicer: Slicer) -> TimeToLive:
    response = await slicer.run(decode_internal(body, slicer.size))
    if lease_id != response.ID:
        raise ValueError("the response is for another lease")
    return response
