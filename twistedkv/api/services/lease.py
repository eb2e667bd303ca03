"""The Lease service. Grants and revocations go through the log; keepalives and TTL queries go to the leader.

Source: etcd ``server/etcdserver/api/v3rpc/lease.go`` and ``server/etcdserver/v3_server.go``.
"""

from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import batched, islice
from typing import Any, Final

from twisted.internet.defer import Deferred

from twistedkv.api.access import Identify, when_permitted
from twistedkv.api.services.keepalive import MAX_FORWARDED, MAX_UNANSWERED, KeepAliveStream, SharedLimit
from twistedkv.errors import KVError, LeaseNotFoundError, PermissionDeniedError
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
_KEY_BYTES: Final = 50  # The memory for one listed key, without the copy of its name in the response.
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

    def __post_init__(self) -> None:
        self._unanswered, self._forwarded = SharedLimit(MAX_UNANSWERED), SharedLimit(MAX_FORWARDED)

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
        if self._has_many_to_check(call.caller, request.ID):
            checking = Deferred.fromCoroutine(self._check_revocation(call.caller, request.ID))
            call.on_cancel = checking.cancel
            answer_when(checking, call, lambda _: propose())
        else:
            when_permitted(self.reads, call, partial(self.applier.checks.lease, call.caller, request.ID), propose)

    def keep_alive(self, call: Call) -> None:
        """Lease.LeaseKeepAlive. Responses are sent in the order of the requests."""
        KeepAliveStream(
            call=call,
            check=partial(self._check_renewal, call),
            forward=self.forward,
            headers=self.headers,
            unanswered=self._unanswered,
            forwarded=self._forwarded,
            now_s=self.clock.now_s,
        ).start()

    def time_to_live(self, call: Call) -> None:
        """Lease.LeaseTimeToLive."""
        request = pb.LeaseTimeToLiveRequest.FromString(call.message)
        call.key_ranges = ()  # The keys are not known yet, and are checked after they were read.
        self._reply(call, partial(self._keys_bytes, request), partial(self._time_to_live, call, request))

    def leases(self, call: Call) -> None:
        """Lease.LeaseLeases."""
        self._reply(call, lambda: len(self.applier.lessor) * _LEASE_BYTES, partial(self._leases, call))

    def _check_renewal(self, call: Call, lease_id: int) -> Deferred[None] | None:
        """Raise a KVError unless the caller may renew a lease. If that takes time, return a Deferred."""
        try:
            return self._check_renewal_now(call, lease_id)
        except PermissionDeniedError:
            if not self.reads.is_behind_follower():
                raise
            # The follower may have deleted the key that the caller may not write.
            return self.reads.catch_up().addCallback(lambda _: self._check_renewal_now(call, lease_id))

    def _check_renewal_now(self, call: Call, lease_id: int) -> Deferred[None] | None:
        if self.applier.auth.enabled:
            caller = self.identify(call)
            if self._has_many_to_check(caller, lease_id):
                return Deferred.fromCoroutine(self._check_many(caller, lease_id))
            self.applier.checks.lease(caller, lease_id)
        return None

    def _has_many_to_check(self, caller: Caller, lease_id: int) -> bool:
        """Whether the permission to change a lease needs :meth:`_check_many`, because it has more keys than a slice."""
        try:
            return len(self.applier.checks.keys_to_check(caller, lease_id, write=True)) > self.slicer.size.items
        except KVError:  # The ordinary check refuses this caller at once.
            return False

    async def _check_many(self, caller: Caller, lease_id: int) -> None:
        """Raise a KVError unless the caller may write all keys of a lease."""
        keys = await self.keys.copy(lease_id)
        await self.slicer.run(self._check_each(drained(keys), partial(self.applier.auth.check_write, caller)))

    async def _check_revocation(self, caller: Caller, lease_id: int) -> None:
        """Check the permission to revoke a lease like :func:`when_permitted`, but in slices."""
        try:
            await self._check_many(caller, lease_id)
        except KVError:  # This member may not have applied the grant of the permission yet.
            await self.reads.until_readable()
            await self._check_many(caller, lease_id)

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
        """Estimate the memory for the keys of a response, from the keys that this member knows for the lease.

        Raises:
            ResponseTooLargeError: these keys do not fit in the memory limit.
        """
        lessor = self.applier.lessor
        if not request.keys or request.ID not in lessor:
            return 0
        keys = lessor.get(request.ID).keys
        lengths = [len(key) for key in islice(keys, _SAMPLED_KEYS)]
        size_bytes = len(keys) * (_KEY_BYTES + sum(lengths) // max(len(lengths), 1))
        if size_bytes > self.memory.limit.max_read_bytes:
            self.memory.check(sum(map(len, keys)))
        return size_bytes

    async def _time_to_live(self, call: Call, request: pb.LeaseTimeToLiveRequest) -> list[bytes]:
        """Build the response to LeaseTimeToLive.

        For a lease that does not exist, the TTL is -1. Listing the keys needs READ permission on all of them.
        """
        try:
            # A member that is behind would list outdated keys, and check them against outdated permissions.
            found = await self.forward.time_to_live(request.ID, catch_up=request.keys)
            if request.keys:
                found = found._replace(keys=await self.keys.copy_existing(request.ID))
        except LeaseNotFoundError:
            found = TimeToLive(request.ID, -1, 0, [])
        encoding = found.encode(self.headers.now(), self.slicer.size)
        if not found.keys:
            return at_once(encoding)
        auth = self.applier.auth
        if not auth.is_admin(call.caller):
            await self.slicer.run(self._check_each(found.keys, partial(auth.check_read, call.caller)), call.client)
        return await self.slicer.run(encoding, call.client)

    async def _leases(self, call: Call) -> list[bytes]:
        """List the leases in this member's state, which needs READ permission on all their keys.

        On the leader, the leases are sorted by expiry.
        """
        await self.reads.catch_up_as_leader()
        return await self.slicer.run(self._list(call.caller), call.client)

    def _list(self, caller: Caller) -> Steps[list[bytes]]:
        parts = [self.headers.now()]
        ordered = yield from self.clock.by_end()
        for leases in batched(ordered, self.slicer.size.items):
            if not self.applier.auth.is_admin(caller):
                yield from self._check_leases(caller, leases)
            parts.append(pb.LeaseLeasesResponse(leases=[{"ID": lease_id} for lease_id in leases]).SerializeToString())
            yield
        return parts

    def _check_leases(self, caller: Caller, lease_ids: tuple[int, ...]) -> Steps[None]:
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
