"""The stream of Lease.LeaseKeepAlive.

Go's client renews all its leases on one stream, so the renewals of a stream wait for the leader at the same time. The
responses are sent in the order of the requests, as clients expect, and so one may have to wait for an earlier one. That
time is subtracted from its TTL.

For example, a client asks for the leases A and B, which have a TTL of 10 s. B is renewed at once. A has expired, and
its response waits 0.6 s for the revocation. By then B has 9.4 s left, so its response says 9.

Go's client also repeats each unanswered request every 500 ms. If each repetition was forwarded, a queue that is longer
than that would keep growing until the leases expire. So the stream reads far ahead, and a request for a lease whose
renewal has no result yet shares that renewal.

Source: etcd ``server/etcdserver/api/v3rpc/lease.go``, which renews the leases of a stream one after the other.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from twistedkv.protocols.rpc import Call
from twistedkv.server.lease.forward import LeaseForward
from twistedkv.server.lease.timetolive import ttl_after
from twistedkv.server.replies import ResponseHeaders

# The limit on requests without a response, which take up to 300 bytes each. Beyond it, streams are paused.
MAX_UNANSWERED: Final = 50_000
# The limit on renewals that wait for the leader. At a round-trip time of 100 ms, it allows 20,000 a second. A leader
# that takes no batches needs about two seconds for them, which is how long they can delay other clients.
MAX_FORWARDED: Final = 2048
# A renewal is not urgent if the stream's previous one was for the same lease, at least this long ago, and at least half
# of the TTL is left. Clients renew like that in the background, after a third of the TTL.
PERIODIC_S: Final = 1.0


@dataclass(slots=True)
class SharedLimit:
    """A limit for all streams of a member. A stream with less than an equal share may exceed it, so none starves."""

    limit: int
    _total: int = 0
    _streams: int = 0  # The number of streams that use any of it.

    def is_reached(self, own: int) -> bool:
        """Whether a stream that uses this much must wait."""
        return self._total >= self.limit and own * self._streams >= self.limit

    def record(self, before: int, now: int) -> None:
        """Record that the use of one stream has changed."""
        self._total += now - before
        self._streams += bool(now) - bool(before)


@dataclass(slots=True, eq=False)
class _LeaseRenewal:
    """The renewal of a lease, for one or more requests."""

    lease_id: int
    header: bytes  # This is taken before the renewal, so that it has no revision that the renewal does not cover.
    ttl_s: int | None = None  # This is None until there is a result, and 0 if the lease does not exist.
    renewed_s: float = 0.0
    error: BaseException | None = None

    def is_outdated(self, now_s: float) -> bool:
        """Whether the lease must be renewed again, because a TTL of 0 would tell the client that it has expired."""
        return self.ttl_s is not None and self.ttl_s > 0 and ttl_after(self.ttl_s, now_s - self.renewed_s) == 0


@dataclass(kw_only=True, eq=False)
class KeepAliveStream:
    """One keepalive stream. An error ends it after the responses to all earlier requests.

    Args:
        check: checks the permission to renew a lease. It raises a KVError, or returns a Deferred if it takes long.
        unanswered, forwarded: the member's limits of :data:`MAX_UNANSWERED` and :data:`MAX_FORWARDED`.
        now_s: a monotonic clock.
    """

    call: Call
    check: Callable[[int], Deferred[None] | None]
    forward: LeaseForward
    headers: ResponseHeaders
    unanswered: SharedLimit
    forwarded: SharedLimit
    now_s: Callable[[], float]

    def __post_init__(self) -> None:
        self._requests: deque[_LeaseRenewal] = deque()  # The renewal for each request without a response, in order.
        self._by_lease: dict[int, _LeaseRenewal] = {}  # The renewals that further requests may share.
        self._queued: deque[_LeaseRenewal] = deque()  # The renewals that are not forwarded yet.
        self._forwarding: dict[_LeaseRenewal, Deferred[int]] = {}
        # A long permission check. No requests are read meanwhile, because each check needs a copy of the lease's keys.
        self._checking: Deferred[None] | None = None
        self._previous: _LeaseRenewal | None = None  # The last renewal that was forwarded and has a result.
        self._is_updating = False
        self._is_paused = False
        self._is_half_closed = False

    def start(self) -> None:
        """Begin to handle the call's requests."""
        call = self.call
        call.on_message = self._received
        call.on_half_close = self._half_closed
        call.on_writable = self._update
        call.on_cancel = self._discard_all

    # --- requests ------------------------------------------------------------------------------------

    def _received(self, message: bytes) -> None:
        try:
            lease_id = LeaseKeepAliveRequest.FromString(message).ID
            self._checking = self.check(lease_id)
        except (DecodeError, KVError) as error:
            self._refuse(error)
        else:
            if self._checking is None:
                self._accept(lease_id)
            else:
                self._checking.addBoth(self._checked, lease_id)
        self._update()

    def _checked(self, result: Failure | None, lease_id: int) -> None:
        self._checking = None
        if self.call.done:
            return
        if result is None:
            self._accept(lease_id)
        else:
            self._refuse(result.value)
        self._update()

    def _refuse(self, error: BaseException | None) -> None:
        self._append(_LeaseRenewal(0, b"", ttl_s=0, error=error))

    def _accept(self, lease_id: int) -> None:
        renewal = self._by_lease.get(lease_id)
        if renewal is None:
            header = self.headers.now()
            if not self._requests and (ttl_s := self.forward.renew_at_once(lease_id)) is not None:
                self._send(header, lease_id, ttl_s)
                return
            renewal = self._by_lease[lease_id] = _LeaseRenewal(lease_id, header)
            self._queued.append(renewal)
        self._append(renewal)

    def _append(self, renewal: _LeaseRenewal) -> None:
        self.unanswered.record(len(self._requests), len(self._requests) + 1)
        self._requests.append(renewal)

    def _half_closed(self) -> None:
        self._is_half_closed = True
        self._update()

    # --- renewals ------------------------------------------------------------------------------------

    def _forward_first(self) -> None:
        renewal = self._queued.popleft()
        self.forwarded.record(len(self._forwarding), len(self._forwarding) + 1)
        is_urgent = not self._is_periodic(renewal.lease_id)
        self._forwarding[renewal] = renewing = self.forward.renew(renewal.lease_id, is_urgent=is_urgent)
        renewing.addBoth(self._renewed, renewal)

    def _is_periodic(self, lease_id: int) -> bool:
        previous = self._previous
        if previous is None or previous.lease_id != lease_id:
            return False
        return PERIODIC_S <= self.now_s() - previous.renewed_s <= (previous.ttl_s or 0) / 2

    def _renewed(self, result: int | Failure, renewal: _LeaseRenewal) -> None:
        self.forwarded.record(len(self._forwarding), len(self._forwarding) - 1)
        del self._forwarding[renewal]
        if self._by_lease.get(renewal.lease_id) is renewal:
            del self._by_lease[renewal.lease_id]
        if isinstance(result, Failure):
            renewal.ttl_s, renewal.error = 0, None if result.check(LeaseNotFoundError) else result.value
        else:
            renewal.ttl_s, renewal.renewed_s = result, self.now_s()
            self._previous = renewal
        self._update()

    def _renew_outdated(self, now_s: float) -> None:
        """Queue all outdated renewals again, before the others. Together they take only one round trip."""
        for renewal in reversed(self._requests):
            if renewal.is_outdated(now_s):
                renewal.ttl_s = None
                self._queued.appendleft(renewal)

    # --- responses -----------------------------------------------------------------------------------

    def _update(self) -> None:
        """Send the next responses and forward the next renewals. Then end, pause or resume the stream as needed."""
        if self._is_updating:
            return
        call, requests = self.call, self._requests
        self._is_updating = True
        while not call.done:
            if requests and requests[0].ttl_s is not None:
                self._respond(requests[0], requests[0].ttl_s)
            elif self._queued and not self.forwarded.is_reached(len(self._forwarding)):
                self._forward_first()
            else:
                break
        if call.done:
            self._discard_all()
            return
        self._is_updating = False
        has_failed = bool(requests) and requests[-1].error is not None
        is_full = not call.writable or self.unanswered.is_reached(len(requests))
        must_pause = has_failed or is_full or self._checking is not None
        if self._is_half_closed and not requests and self._checking is None:
            call.finish()
        elif must_pause != self._is_paused:
            self._is_paused = must_pause
            (call.pause if must_pause else call.resume)()

    def _respond(self, first: _LeaseRenewal, ttl_s: int) -> None:
        now_s = self.now_s()
        if first.error is not None:
            self.call.fail(first.error)
        elif first.is_outdated(now_s):
            self._renew_outdated(now_s)
        else:
            self.unanswered.record(len(self._requests), len(self._requests) - 1)
            self._requests.popleft()
            self._send(first.header, first.lease_id, ttl_after(ttl_s, now_s - first.renewed_s))

    def _send(self, header: bytes, lease_id: int, ttl_s: int) -> None:
        self.call.send(header + LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s).SerializeToString())

    def _discard_all(self) -> None:
        """Cancel all work, because the call has ended."""
        self._is_updating = True  # This stays set, so that the cancellations cause no further work.
        self.unanswered.record(len(self._requests), 0)
        self._requests.clear()
        for renewing in list(self._forwarding.values()):
            renewing.cancel()
        if self._checking is not None:
            self._checking.cancel()
