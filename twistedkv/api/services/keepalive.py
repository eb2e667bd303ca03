"""The stream of Lease.LeaseKeepAlive.

Go's client renews all its leases on one stream, so the renewals of a stream wait for the leader at the same time. The
responses are sent in the order of the requests, as clients expect, and so one may have to wait for an earlier one. That
time is subtracted from its TTL.

For example, a client asks for the leases A and B, which have a TTL of 10 s. B is renewed at once. A has expired, and
its response waits 0.6 s for the revocation. By then B has 9.4 s left, so its response says 9.

Source: etcd ``server/etcdserver/api/v3rpc/lease.go``, which renews the leases of a stream one after the other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import ceil
from typing import Any, Final

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from twistedkv.protocols.rpc import Call
from twistedkv.server.lease.forward import LeaseForward
from twistedkv.server.replies import ResponseHeaders

# Streams are paused while this many requests have no response. At a round-trip time of 100 ms, that allows 20,000
# renewals a second, and a leader that takes no batches answers them all well within the request timeout.
MAX_UNANSWERED: Final = 2048
# A wait up to this long is not subtracted, just as the time on the network is not. Otherwise the TTL would lose a whole
# second whenever two answers on different connections arrive in reverse order.
_JITTER_S: Final = 0.05


@dataclass(slots=True)
class KeepAliveBacklog:
    """The requests without a response on all streams of a member."""

    requests: int = 0
    streams: int = 0  # The number of streams that have any.

    def is_full_for(self, own_requests: int) -> bool:
        """Whether a stream must pause. One with less than an equal share need not, so no stream can starve another."""
        return own_requests > 0 and self.requests >= MAX_UNANSWERED and own_requests * self.streams >= MAX_UNANSWERED


@dataclass(slots=True, eq=False)
class _Request:
    """A request without a response."""

    lease_id: int
    header: bytes  # This is taken before the renewal, so that it has no revision that the renewal does not cover.
    waiting: Deferred[Any] | None = None  # The check or the renewal in progress; None when the result is known.
    error: BaseException | None = None
    ttl_s: int = 0  # This is 0 if the lease does not exist.
    renewed_s: float = 0.0

    def left_s(self, now_s: float) -> int:
        """The TTL that the response may promise now, rounded down."""
        return self.ttl_s and self.ttl_s - ceil(now_s - self.renewed_s - _JITTER_S)

    def is_outdated(self, now_s: float) -> bool:
        """Whether the lease must be renewed again, because a TTL of 0 would tell the client that it has expired."""
        return self.waiting is None and self.ttl_s > 0 and self.left_s(now_s) <= 0


class KeepAliveStream:
    """One keepalive stream. An error ends it after the responses to all earlier requests.

    Args:
        check: checks the permission to renew a lease. It raises a KVError, or returns a Deferred if it takes long.
        now_s: a monotonic clock.
    """

    def __init__(
        self,
        call: Call,
        *,
        check: Callable[[int], Deferred[None] | None],
        forward: LeaseForward,
        headers: ResponseHeaders,
        backlog: KeepAliveBacklog,
        now_s: Callable[[], float],
    ) -> None:
        self._call = call
        self._check = check
        self._forward = forward
        self._headers = headers
        self._backlog = backlog
        self._now_s = now_s
        self._requests: deque[_Request] = deque()
        # No requests are read after an invalid one, nor during a long check, which needs a copy of the lease's keys.
        self._is_blocked = False
        self._is_responding = False
        self._is_paused = False
        self._is_half_closed = False

    def start(self) -> None:
        """Begin to handle the call's requests."""
        call = self._call
        call.on_message = self._received
        call.on_half_close = self._half_closed
        call.on_writable = self._respond
        call.on_cancel = self._discard_all

    def _received(self, message: bytes) -> None:
        header = self._headers.now()
        try:
            lease_id = LeaseKeepAliveRequest.FromString(message).ID
            checking = self._check(lease_id)
        except (DecodeError, KVError) as error:
            if not self._requests:
                raise
            self._is_blocked = True
            self._add(_Request(0, header, error=error))
        else:
            if checking is not None:
                self._is_blocked = True
                request = self._add(_Request(lease_id, header, waiting=checking))
                checking.addCallbacks(lambda _: self._checked(request), lambda error: self._renewed(error, request))
            elif self._requests or not self._renew_at_once(lease_id, header):
                self._renew(self._add(_Request(lease_id, header)))
        self._respond()

    def _half_closed(self) -> None:
        self._is_half_closed = True
        self._respond()

    # --- renewing ------------------------------------------------------------------------------------

    def _renew_at_once(self, lease_id: int, header: bytes) -> bool:
        """Renew a lease and respond if this member can do that without waiting. Returns whether it has."""
        try:
            ttl_s = self._forward.renew_at_once(lease_id)
        except LeaseNotFoundError:
            ttl_s = 0
        if ttl_s is not None:
            self._send(header, lease_id, ttl_s)
        return ttl_s is not None

    def _checked(self, request: _Request) -> None:
        self._is_blocked = False
        self._renew(request)
        self._respond()

    def _renew(self, request: _Request) -> None:
        request.waiting = self._forward.renew(request.lease_id)
        request.waiting.addBoth(self._renewed, request)

    def _renewed(self, result: int | Failure, request: _Request) -> None:
        request.waiting, request.ttl_s = None, 0
        if not isinstance(result, Failure):
            request.ttl_s, request.renewed_s = result, self._now_s()
        elif not result.check(LeaseNotFoundError):
            request.error = result.value
        self._respond()

    # --- responding ----------------------------------------------------------------------------------

    def _respond(self) -> None:
        """Send the responses that are next in order. Then end, pause or resume the stream as needed."""
        if self._is_responding:
            return
        call, requests = self._call, self._requests
        self._is_responding = True
        while requests and requests[0].waiting is None and not call.done:
            self._respond_to_first()
        if call.done:
            self._discard_all()
            return
        self._is_responding = False
        must_pause = self._is_blocked or not call.writable or self._backlog.is_full_for(len(requests))
        if self._is_half_closed and not requests:
            call.finish()
        elif must_pause != self._is_paused:
            self._is_paused = must_pause
            (call.pause if must_pause else call.resume)()

    def _respond_to_first(self) -> None:
        first, now_s = self._requests[0], self._now_s()
        if first.error is not None:
            self._call.fail(first.error)
        elif first.is_outdated(now_s):
            for request in self._requests:  # Renewing them together takes only one round trip.
                if request.is_outdated(now_s):
                    self._renew(request)
        else:
            self._remove_first()
            self._send(first.header, first.lease_id, first.left_s(now_s))

    def _send(self, header: bytes, lease_id: int, ttl_s: int) -> None:
        self._call.send(header + LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s).SerializeToString())

    # --- the queue -----------------------------------------------------------------------------------

    def _add(self, request: _Request) -> _Request:
        self._backlog.requests += 1
        self._backlog.streams += not self._requests
        self._requests.append(request)
        return request

    def _remove_first(self) -> _Request:
        request = self._requests.popleft()
        self._backlog.requests -= 1
        self._backlog.streams -= not self._requests
        return request

    def _discard_all(self) -> None:
        """Cancel all renewals, because the call has ended."""
        self._is_responding = True  # This stays set, so that the cancellations cause no responses.
        while self._requests:
            waiting = self._remove_first().waiting
            if waiting is not None:
                waiting.cancel()
