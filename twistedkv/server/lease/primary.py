"""The primary lessor, as etcd calls the leader's lessor: renews leases and returns their remaining TTL.

A request may first have to wait for one of five conditions. The leader must be sure that it still leads; see
:mod:`twistedkv.server.core.leaseclock`. An unknown lease may have been granted by an entry that is not applied yet, or
by a new leader. A follower may have acknowledged a revocation that is not committed here. A checkpoint of the remaining
TTL must be cleared. And an expired lease must be revoked before its owner is told that it does not exist.

Any other lease is renewed at once, however many entries wait in the apply queue, so that leases do not expire on a busy
leader. Its revocation may be among these entries, as in etcd 3.7 with the feature gate FastLeaseKeepAlive.

Source: etcd ``server/lease/lessor.go`` (Renew, Lookup), ``server/etcdserver/v3_server.go`` (LeaseRenew).
"""

from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.errors import KVError, LeaderChangedError, LeaseNotFoundError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.server.lease.timetolive import TimeToLive
from twistedkv.server.parts import RequestParts
from twistedkv.state.apply import Applier

_REVOCATION: Final = (
    b"\x4a"  # The tag of InternalRaftRequest.lease_revoke, with which the entry of a revocation begins.
)


class NotPrimaryError(Exception):
    """This member does not lead, so it does not know when leases expire."""

    def __str__(self) -> str:
        return "not a primary lessor"  # This is etcd's text (lessor.go), which is sent to other members.


class PrimaryLessor:
    """Handles lease requests while this member leads."""

    def __init__(self, node: RaftNode, applier: Applier, requests: RequestParts) -> None:
        self._node, self._raft_log, self._applier = node, node.log, applier
        self._leases, self._reads, self._apply_wait = requests.leases, requests.reads, requests.apply_wait
        self._asking = False  # Whether a quorum is being asked to confirm this leader.
        self._waiting = DeferredGroup[None]()  # Requests that check their condition again when they are fired.
        self._leases.changes.append(self._role_changed)
        self._revocations: dict[int, int] = {}  # The index of each revocation that was committed early, by lease.
        self._searched = 0  # The last entry that was searched for revocations.

    def _role_changed(self) -> None:
        self._revocations, self._searched = {}, 0
        self._waiting.fire(None)

    def tick(self) -> None:
        """Keep the leadership confirmed while there are leases, so that a request does not wait for the quorum."""
        self._leases.tick()
        if self._leases.leading and self._applier.lessor and self._leases.wants_confirmation:
            self._ask_quorum()

    def renew_at_once(self, lease_id: int) -> int | None:
        """Renew a lease if that needs no waiting; returns its TTL, or None if :meth:`renew` is needed."""
        is_ready = lease_id in self._applier.lessor and self._has_applied(self._revocation_index(lease_id))
        return self._leases.renew(lease_id) if is_ready else None

    def _revocation_index(self, lease_id: int) -> int:
        """The index of a revocation that a follower may have applied before this member, or 0."""
        log = self._raft_log
        first, last = max(self._searched, log.applied, log.compacted) + 1, min(self._node.early_commit, log.last_index)
        if first <= last:
            applied = self._applier.applied_index
            self._revocations = {lease: index for lease, index in self._revocations.items() if index > applied}
            for entry in log.slice(first, last):
                if entry.data.startswith(_REVOCATION):
                    self._revocations[InternalRaftRequest.FromString(entry.data).lease_revoke.ID] = entry.index
            self._searched = last
        return self._revocations.get(lease_id, 0)

    async def renew(self, lease_id: int) -> int:
        """Renew a lease; returns its TTL.

        Raises:
            LeaseNotFoundError: there is no such lease.
            NotPrimaryError: this member does not lead.
            KVError: the quorum does not respond.
        """
        await self.find(lease_id)
        while True:
            ttl_s = self._leases.renew(lease_id)
            if ttl_s is not None:
                return ttl_s
            if self.is_live(lease_id):
                await self._leases.clear_checkpoint(lease_id)
            else:
                await self._leases.when_revoked(lease_id)
            await self.until_certain()

    def time_to_live(self, lease_id: int) -> TimeToLive:
        """Like :meth:`look_up`, without waiting. Call it after :meth:`until_committed_applied`, for a settled lease."""
        granted_s = self._applier.lessor.get(lease_id).ttl_s
        ttl_s = int(self._leases.remaining_s(lease_id))  # The TTL is rounded towards zero, as in Go.
        return TimeToLive(lease_id, ttl_s, granted_s, [])

    def is_live(self, lease_id: int) -> bool:
        """Whether a lease exists and has not expired, as far as this member knows."""
        return lease_id in self._applier.lessor and self._leases.remaining_s(lease_id) > 0

    def is_settled(self, lease_id: int) -> bool:
        """Whether a lease is live, and no follower can have acknowledged its revocation."""
        return self.is_live(lease_id) and self._revocation_index(lease_id) <= self._applier.applied_index

    async def find(self, lease_id: int) -> None:
        """Wait until this member is sure that it leads, and that a lease exists. Raises the errors of :meth:`renew`."""
        is_known = lease_id in self._applier.lessor
        await (self._until_applied(self._revocation_index(lease_id)) if is_known else self.up_to_date())
        if lease_id not in self._applier.lessor:
            await self._rule_out_successor()
        if lease_id not in self._applier.lessor:
            raise LeaseNotFoundError

    async def look_up(self, lease_id: int) -> TimeToLive:
        """The remaining TTL of any lease, without its keys. Raises the errors of :meth:`renew`."""
        await self.up_to_date()
        if not self.is_live(lease_id):
            await self._rule_out_successor()
        return self.time_to_live(lease_id)

    async def _rule_out_successor(self) -> None:
        """Since the last confirmation, a new leader may have granted or renewed a lease that has ended here."""
        await self._reads.until_readable()
        await self.until_certain()

    async def until_certain(self) -> None:
        """Wait until this member is sure that it leads. Raises the same errors as :meth:`up_to_date`."""
        await self._until_applied(0)

    async def until_committed_applied(self) -> None:
        """Like :meth:`up_to_date`, without the round trip for entries that only a follower knows to be committed."""
        await self._until_applied(self._raft_log.durable_commit)

    async def up_to_date(self) -> None:
        """Wait until this member is sure that it leads, and has applied all that any member may have applied.

        Raises:
            NotPrimaryError: this member does not lead.
            KVError: the quorum does not respond.
        """
        await self._until_applied(self._node.visible_index)

    async def _until_applied(self, index: int) -> None:
        while not self._has_applied(index):
            if not self._leases.leading:
                raise NotPrimaryError
            change = self._waiting.add()  # This also fires when this member stops leading.
            if self._leases.is_certain:
                reached = partial(self._waiting.fire_one, change, None)
                self._apply_wait.when_applied(index, reached, partial(self._fail, change))
            else:
                self._ask_quorum()
            await change

    def _fail(self, change: Deferred[None], error: KVError) -> None:
        self._waiting.fire_one(change, Failure(error))

    def _has_applied(self, index: int) -> bool:
        """Whether this member is sure that it leads, and has applied the entry with this index."""
        leases = self._leases
        if not leases.leading or self._applier.applied_index < index:
            return False
        if leases.wants_confirmation:
            self._ask_quorum()  # This completes immediately if this member is the only voter.
        return leases.is_certain

    # --- waiting -------------------------------------------------------------------------------------

    def _ask_quorum(self) -> None:
        """Ask a quorum to confirm that this member leads, unless a request is in progress."""
        if self._asking:
            return
        self._asking = True
        asked_s, term = self._leases.now_s(), self._node.term

        def confirmed() -> None:
            self._asking = False
            if self._node.term == term:  # An answer in a later term would confirm another leader.
                self._leases.confirm(asked_s)
            self._waiting.fire(None)

        def refused(error: KVError) -> None:
            self._asking = False
            if isinstance(error, LeaderChangedError):
                self._waiting.fire(None)
            else:
                self._waiting.fire(Failure(error))

        self._reads.when_confirmed(confirmed, refused)  # Leases must not expire while a large entry is applied.
