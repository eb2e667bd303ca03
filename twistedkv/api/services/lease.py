"""The Lease service. Grants and revocations go through the log; keepalives and TTL queries go to the leader.

Source: etcd ``server/etcdserver/api/v3rpc/lease.go`` and ``server/etcdserver/v3_server.go``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.api.access import Identify, when_permitted
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.encode import prefixed
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.scheduling.slices import Steps, at_once, drained
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.leaseclock import LeaseClock
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.readmemory import ReadMemory, ReadReservation
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.lease.forward import LeaseForward
from twistedkv.server.lease.keys import LeaseKeys
from twistedkv.server.lease.timetolive import TimeToLive
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.replies import ResponseHeaders, answer_when
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import Caller, header_of

# Tags of InternalRaftRequest's fields. See twistedkv.api.services.kv for why requests are decoded as part of the entry.
_GRANT, _REVOKE = b"\x42", b"\x4a"
_GRANT_COST = 64  # Source: etcd server/etcdserver/quota.go, leaseOverhead.

_LEASE_BYTES: Final = 150  # The memory for one lease while the list of leases is sorted and encoded.
_KEY_BYTES: Final = 50  # The memory for one listed key, without the copies of its name.
_KEY_COPIES: Final = 3  # A follower holds each key in the leader's answer, in decoded form, and in the response.
_SAMPLED_KEYS: Final = 32  # The average length of a lease's keys is estimated from this many.
_TINY_BYTES: Final = 16 << 10  # A list up to this size reserves no memory.


@dataclass(kw_only=True, eq=False)
class LeaseService:
    """Implements the Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases."""

    applier: Applier
    clock: LeaseClock
    forward: LeaseForward  # Renews leases on the leader.
    headers: ResponseHeaders
    identify: Identify
    keys: LeaseKeys
    memory: ReadMemory
    new_id: Callable[[], int]
    proposer: Proposer
    quota: DatabaseQuota
    reads: ReadIndexQueue
    slicer: Slicer

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [
            ServerMethod(LEASE_GRANT, self.grant),
            ServerMethod(LEASE_REVOKE, self.revoke),
            ServerMethod(LEASE_KEEP_ALIVE, self.keep_alive),
            ServerMethod(LEASE_TIME_TO_LIVE, self.time_to_live),
            ServerMethod(LEASE_LEASES, self.leases),
        ]

    def grant(self, call: Call) -> None:
        """Lease.LeaseGrant. The id is chosen before the request is proposed, so that all members use the same."""
        entry = InternalRaftRequest.FromString(prefixed(_GRANT, call.message))
        request = entry.lease_grant
        if not self.quota.admits(_GRANT_COST, call):
            return
        if not request.ID:
            request.ID = self.new_id()
        self.proposer.propose(entry.SerializeToString() + header_of(call.caller), call)

    def revoke(self, call: Call) -> None:
        """Lease.LeaseRevoke."""
        body = prefixed(_REVOKE, call.message)
        request = InternalRaftRequest.FromString(body).lease_revoke
        propose = partial(self.proposer.propose, body + header_of(call.caller), call)
        if self.has_many_to_check(call.caller, request.ID):
            checking = Deferred.fromCoroutine(self._check_revocation(call.caller, request.ID))
            call.on_cancel = checking.cancel
            answer_when(checking, call, lambda _: propose())
        else:
            when_permitted(self.reads, call, partial(self.applier.checks.lease, call.caller, request.ID), propose)

    def keep_alive(self, call: Call) -> None:
        """Lease.LeaseKeepAlive. Responses are sent in the order of the requests."""
        _KeepAlive(self, call)

    def time_to_live(self, call: Call) -> None:
        """Lease.LeaseTimeToLive."""
        request = pb.LeaseTimeToLiveRequest.FromString(call.message)
        call.key_ranges = ()  # The keys are not known yet, and are checked after they were read.
        self._reply(call, partial(self._keys_bytes, request), partial(self._time_to_live, call, request))

    def leases(self, call: Call) -> None:
        """Lease.LeaseLeases."""
        self._reply(call, lambda: len(self.applier.lessor) * _LEASE_BYTES, partial(self._leases, call))

    def has_many_to_check(self, caller: Caller, lease_id: int) -> bool:
        """Whether the permission to change a lease needs :meth:`check_many`, because it has more keys than a slice."""
        try:
            return len(self.applier.checks.keys_to_check(caller, lease_id, write=True)) > self.slicer.size.items
        except KVError:  # The ordinary check refuses this caller at once.
            return False

    async def check_many(self, caller: Caller, lease_id: int) -> None:
        """Raise a KVError unless the caller may write all keys of a lease."""
        keys = await self.keys.copy(lease_id)
        await self.slicer.run(self._check_each(drained(keys), partial(self.applier.auth.check_write, caller)))

    async def _check_revocation(self, caller: Caller, lease_id: int) -> None:
        """Check the permission to revoke a lease like :func:`when_permitted`, but in slices."""
        try:
            await self.check_many(caller, lease_id)
        except KVError:  # This member may not have applied the grant of the permission yet.
            await self.reads.until_readable()
            await self.check_many(caller, lease_id)

    def _reply(
        self, call: Call, estimate: Callable[[], int], work: Callable[[], Coroutine[Any, Any, list[bytes]]]
    ) -> None:
        """Reply with the parts that ``work`` returns. Unless ``estimate`` is tiny, first wait for that much memory."""

        async def answer() -> None:
            call.reply_parts(await work())

        def answer_in_turn(_: ReadReservation) -> Steps[None]:
            yield Deferred.fromCoroutine(answer())

        if estimate() <= _TINY_BYTES:
            outcome = Deferred.fromCoroutine(answer())
        else:
            outcome = self.slicer.run(self.memory.run(call, estimate, answer_in_turn), call.client)
        if not call.done:
            call.on_cancel = outcome.cancel
        answer_when(outcome, call, lambda _: None)

    def _keys_bytes(self, request: pb.LeaseTimeToLiveRequest) -> int:
        """Estimate the memory for the keys of a response, from the keys that this member knows for the lease."""
        lessor = self.applier.lessor
        if not request.keys or request.ID not in lessor:
            return 0
        keys = lessor.get(request.ID).keys
        lengths = [len(key) for key in islice(keys, _SAMPLED_KEYS)]
        return len(keys) * (_KEY_BYTES + _KEY_COPIES * sum(lengths) // max(len(lengths), 1))

    async def _time_to_live(self, call: Call, request: pb.LeaseTimeToLiveRequest) -> list[bytes]:
        """Build the response to LeaseTimeToLive.

        For a lease that does not exist, the TTL is -1. Listing the keys needs READ permission on all of them.
        """
        try:
            found = await self.forward.time_to_live(request.ID, request.keys)
        except LeaseNotFoundError:
            found = TimeToLive(request.ID, -1, 0, [])
        encoding = found.encode(self.headers.now(), self.slicer.size)
        if not found.keys:
            return at_once(encoding)
        # The keys are the leader's. Without this wait, a member that is behind would check them against permissions
        # that were revoked before they were written, or would not know that authentication is enabled.
        await self.reads.until_readable()
        auth = self.applier.auth
        if not auth.is_admin(call.caller):
            await self.slicer.run(self._check_each(found.keys, partial(auth.check_read, call.caller)), call.client)
        return await self.slicer.run(encoding, call.client)

    async def _leases(self, call: Call) -> list[bytes]:
        """List the leases in this member's state, which needs READ permission on all their keys.

        On the leader, the leases are sorted by expiry.
        """
        return await self.slicer.run(self._list(call.caller), call.client)

    def _list(self, caller: Caller) -> Steps[list[bytes]]:
        parts = [self.headers.now()]
        ordered = yield from self.clock.by_end()
        while leases := list(islice(ordered, self.slicer.size.items)):
            if not self.applier.auth.is_admin(caller):
                yield from self._check_leases(caller, leases)
            parts.append(pb.LeaseLeasesResponse(leases=[{"ID": lease_id} for lease_id in leases]).SerializeToString())
            yield
        return parts

    def _check_leases(self, caller: Caller, lease_ids: list[int]) -> Steps[None]:
        checked = 0
        for lease_id in lease_ids:
            count = len(self.applier.checks.keys_to_check(caller, lease_id, write=False))
            if count > self.slicer.size.items:
                keys = yield Deferred.fromCoroutine(self.keys.copy(lease_id))
                yield from self._check_each(drained(keys), partial(self.applier.auth.check_read, caller))
            elif count:
                self.applier.checks.lease_keys(caller, [lease_id])
            checked += count
            if checked >= self.slicer.size.items:
                checked = 0
                yield

    def _check_each(self, keys: Iterable[bytes], check: Callable[[bytes], None]) -> Steps[None]:
        for count, key in enumerate(keys, 1):
            check(key)
            if not count % self.slicer.size.items:
                yield


class _KeepAlive:
    """One keepalive stream.

    Requests are handled one at a time. A request may have to wait for the leader, or for the revocation of an expired
    lease, and then delays those after it. Clients expect responses in order, and renewing the later leases ahead of
    time would make their responses promise more time than is left.
    """

    def __init__(self, service: LeaseService, call: Call) -> None:
        self._service = service
        self._call = call
        # Leases to renew, in order, each with the caller if its permission is still to be checked.
        self._held: deque[tuple[int, Caller | None]] = deque()
        self._header = b""  # The header of the next response.
        # The pending renewal of the first lease in _held, if it has to wait.
        self._renewal: Deferred[int] | None = None
        self._answering = False
        self._paused = False
        self._half_closed = False
        call.on_message = self._received
        call.on_half_close = self._half_close
        call.on_writable = self._answer
        call.on_cancel = self._cancelled

    def _received(self, message: bytes) -> None:
        lease_id = pb.LeaseKeepAliveRequest.FromString(message).ID
        service, unchecked = self._service, None
        if service.applier.auth.enabled:
            caller = service.identify(self._call)
            if service.has_many_to_check(caller, lease_id):
                unchecked = caller
            else:
                service.applier.checks.lease(caller, lease_id)
        self._held.append((lease_id, unchecked))
        self._answer()

    def _half_close(self) -> None:
        self._half_closed = True
        self._answer()

    def _cancelled(self) -> None:
        self._held.clear()
        if self._renewal is not None:
            self._renewal.cancel()

    def _answer(self) -> None:
        """Handle queued requests until one has to wait. Then pause or resume the stream of requests as needed."""
        if self._answering:
            return
        self._answering = True
        call, held = self._call, self._held
        while held and self._renewal is None and not call.done:
            # Taken before the renewal, so that the header has no revision that the renewal does not cover.
            self._header = self._service.headers.now()
            self._renew(*held[0])
        self._answering = False
        if call.done:
            return
        must_wait = bool(held) or not call.writable
        if self._half_closed and not held:
            call.finish()
        elif must_wait != self._paused:
            self._paused = must_wait
            (call.pause if must_wait else call.resume)()

    def _renew(self, lease_id: int, unchecked: Caller | None) -> None:
        """Renew a lease and respond, or start waiting for the renewal."""
        forward = self._service.forward
        if unchecked is not None:
            checking = Deferred.fromCoroutine(self._service.check_many(unchecked, lease_id))
            self._wait_for(checking.addCallback(lambda _: forward.renew(lease_id)))
            return
        try:
            ttl_s = forward.renew_at_once(lease_id)
        except LeaseNotFoundError:
            ttl_s = 0
        if ttl_s is None:
            self._wait_for(forward.renew(lease_id))
        else:
            self._send(ttl_s)

    def _wait_for(self, renewal: Deferred[int]) -> None:
        self._renewal = renewal
        answer_when(renewal.addErrback(_gone), self._call, self._renewed)

    def _renewed(self, ttl_s: int) -> None:
        self._renewal = None
        self._send(ttl_s)
        self._answer()

    def _send(self, ttl_s: int) -> None:
        if not self._call.done:
            lease_id, _ = self._held.popleft()
            self._call.send(self._header + pb.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s).SerializeToString())


def _gone(failure: Failure) -> int:
    failure.trap(LeaseNotFoundError)
    return 0
