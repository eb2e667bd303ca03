"""The leader's lease clock: renews leases, and proposes to revoke those that have expired.

A lease never expires early: only the leader revokes expired leases, and it uses a monotonic clock. A new leader does
not know of earlier renewals, so it restarts every lease with its full TTL plus an extension of one election timeout.

Thanks to that extension, a leader may renew leases without asking the others each time. If a quorum has confirmed that
this member led at time T, any later leader started after T and expires no lease before T + TTL + extension. So a
renewal is safe until T + extension. After that, for example because the process was suspended or is partitioned,
:attr:`LeaseClock.is_certain` is false, and a quorum must confirm the leader again. etcd 3.5 renews without confirmation
(etcd-io/etcd#20813, #20418).

The former leader may still renew leases after the new one has begun, so no renewal may shorten an extended deadline.
It also misses what the new one does. So a leader calls a lease expired or unknown only after a linearizable read, and a
renewal waits until the lease's checkpoint is cleared. It may still renew a revoked lease, and show its former keys: no
lease protects its holder from a revocation.

A leader cannot accept renewals while it does not run, or while the database with its WAL is unavailable. So the
deadlines are on a clock that omits such outages, and most of any pause of at least an election timeout. If that is 1 s,
a lease with 8 s left has 7.75 s left after a pause of 12 s. So it expires even if the leader does nothing but pause.

Work on all leases runs in slices. Until a new leader's pass has reached a lease, the lease's deadline is computed from
the time at which the leader began.

Source: etcd ``server/lease/lessor.go`` (Promote, Renew, runLoop) and ``server/etcdserver/server.go``, run.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import LeaseNotFoundError, StoppedError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.slices import Steps, in_slices, sort_in_slices
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.metrics.primitives import Histogram
from twistedkv.server.persistence.walownership import WALOwnership
from twistedkv.state.deadlines import LeaseDeadlines
from twistedkv.state.lease import Lessor, StoredLease

SCAN_S = 0.5  # etcd lessor.go, runLoop
MAX_REVOKED_PER_SCAN = 1_000  # etcd takes 500 (lessor.go, leaseRevokeRate / 2)
CHECKPOINT_S = 300.0  # etcd lessor.go, defaultLeaseCheckpointInterval
CHECKPOINTS_PER_REQUEST = 1_000  # etcd lessor.go, maxLeaseCheckpointBatchSize
PAUSE_TIMEOUTS = 0.25  # A pause of the leader counts as this many election timeouts.
_PROPOSAL_ITEMS = 4  # A proposal counts as this many items of a slice.

_log = Logger()


@dataclass(eq=False)
class LeaseClock:
    """Tracks when leases expire while this member leads.

    Args:
        lessor: the leases.
        now_s: a monotonic clock.
        extension_s: added to every lease's TTL when this member becomes leader.
        checkpoints: whether to replicate the remaining TTLs regularly, so that a new leader does not restart long
            leases with their full TTL.
        ownership: the ownership of this member's WAL; None if no other process can take the WAL over.
        is_wal_unavailable: whether the WAL's server has failed. That can be known before the ownership is in doubt.
    """

    lessor: Lessor
    propose: Callable[[InternalRaftRequest], Deferred[bytes]]
    reactor: IReactorTime
    now_s: Callable[[], float]
    extension_s: float
    ttls: Histogram
    checkpoints: bool
    halt: Callable[[Failure], None]
    slicer: Slicer
    ownership: WALOwnership | None
    is_wal_unavailable: Callable[[], bool]

    def __post_init__(self) -> None:
        self.leading = False
        # These are called when this member becomes or stops being the leader.
        self.changes: list[Callable[[], None]] = []
        self.renewed = 0  # The number of renewals since the start.
        self.expired = 0
        # Each period as leader has a new object, so that work for an earlier period ends.
        self._deadlines = LeaseDeadlines()
        self._restarted_s = 0.0  # When this member began to lead, plus the extension.
        self._ran_s: float | None = None  # When the clock was last read; None before the first tick.
        self._paused_s = 0.0  # How far the deadlines' clock is behind ``now_s``.
        self._confirmed_s: float | None = None  # When a quorum last confirmed this member as leader.
        self._waiting: dict[int, DeferredGroup[None]] = {}  # The waiting requests by lease ID; see when_revoked().
        self._checkpointing: set[int] = set()  # The leases in a checkpoint that is proposed, but not applied yet.
        self._refused = 0  # The number of revocations that have failed since the last check.
        self._refusal: BaseException | None = None
        self._scan = LoopingCall(self._check)
        self._checkpoint = LoopingCall(lambda: self._run(self._checkpoint_all()))
        self._scan.clock = self._checkpoint.clock = self.reactor
        self.lessor.subscribe(self._granted, self._revoked)

    def start(self) -> None:
        """Start checking for expired leases."""
        self._scan.start(SCAN_S, now=False).addErrback(self.halt)
        if self.checkpoints:
            self._checkpoint.start(CHECKPOINT_S, now=False).addErrback(self.halt)

    def stop(self) -> None:
        """Stop checking. Requests that wait for a revocation continue."""
        for loop in (self._scan, self._checkpoint):
            if loop.running:
                loop.stop()
        self.follow()

    def tick(self) -> None:
        """Note that this member runs. Must be called several times in each election timeout."""
        self._ran_s = self._running_s() + self._paused_s

    def lead(self) -> None:
        """Restart the TTLs of all leases, because this member leads and has applied all entries of earlier leaders."""
        self._drop_deadlines()
        self._restarted_s = self._running_s() + self.extension_s
        self.leading = True
        if self.lessor:
            self._run(self._restart_all(self._deadlines)).addErrback(self.halt)
        self._notify_of_change()

    def follow(self) -> None:
        """Forget all deadlines, because this member does not lead."""
        self.leading = False
        self._confirmed_s = None
        self._drop_deadlines()
        waiting, self._waiting = self._waiting, {}
        for requests in waiting.values():
            requests.fire(None)
        self._notify_of_change()

    def _notify_of_change(self) -> None:
        for notify in list(self.changes):
            notify()

    def _run(self, steps: Steps[None]) -> Deferred[Any]:
        """Run work that nobody waits for. It ends when the member stops."""
        return self.slicer.run(steps).addErrback(lambda failure: failure.trap(StoppedError))

    def _restart_all(self, deadlines: LeaseDeadlines) -> Steps[None]:
        for leases in in_slices(list(self.lessor), self.slicer.size.items):
            if deadlines is not self._deadlines:
                return
            self._restart(leases)
            yield

    def _restart(self, leases: Sequence[StoredLease]) -> None:
        """Give a deadline to those of ``leases`` that still exist and have none."""
        for lease in leases:
            if lease.id in self.lessor:
                self._deadlines.set(lease.id, self._end_s(lease))

    def _running_s(self) -> float:
        """The time on the deadlines' clock. A request may be the first to read it after a pause."""
        now_s = self.now_s()
        if self._ran_s is not None:
            idle_s, self._ran_s = now_s - self._ran_s, now_s
            if idle_s >= self.extension_s and self.leading and self.lessor:
                _log.warn("the leader has not run for {seconds:.1f} s; extending its leases", seconds=idle_s)
                self._paused_s += idle_s - PAUSE_TIMEOUTS * self.extension_s
            elif self.ownership is not None and (self.is_wal_unavailable() or not self.ownership.is_certain):
                self._paused_s += idle_s
        return now_s - self._paused_s

    def _drop_deadlines(self) -> None:
        def free(deadlines: LeaseDeadlines) -> Steps[None]:
            while deadlines:
                deadlines.forget_some(self.slicer.size.items)
                yield

        old, self._deadlines = self._deadlines, LeaseDeadlines()
        if len(old) > self.slicer.size.items:
            self._run(free(old)).addErrback(self.halt)

    def _end_s(self, lease: StoredLease) -> float:
        end_s = self._deadlines.end_s(lease.id)
        return self._restarted_s + lease.initial_s if end_s is None else end_s

    # --- confirmed leadership ----------------------------------------------------------------------------

    def confirm(self, led_s: float) -> None:
        """Record that a quorum has confirmed that this member led at ``led_s`` on the lease clock."""
        if self.leading and (self._confirmed_s is None or led_s > self._confirmed_s):
            self._confirmed_s = led_s

    @property
    def is_certain(self) -> bool:
        """Whether this member may renew leases, because no other leader could expire them too early."""
        if self.ownership is not None and not self.ownership.is_certain:
            return False
        return self.leading and self._confirmed_s is not None and self._age_s(self._confirmed_s) < self.extension_s

    @property
    def wants_confirmation(self) -> bool:
        """Whether to ask a quorum again now, so that later renewals need not wait."""
        return self._confirmed_s is None or self._age_s(self._confirmed_s) >= self.extension_s / 2

    def _age_s(self, since_s: float) -> float:
        return self.now_s() - since_s

    # --- called by the Lessor ----------------------------------------------------------------------------

    def _granted(self, lease: StoredLease) -> None:
        """Set the deadline of a new lease."""
        self.ttls.observe(lease.ttl_s)
        if self.leading:
            self._deadlines.set(lease.id, self._running_s() + lease.ttl_s)

    def _revoked(self, lease: StoredLease) -> None:
        """Remove the deadline, and continue the requests that wait for the revocation."""
        self._deadlines.forget(lease.id)
        if requests := self._waiting.pop(lease.id, None):
            requests.fire(None)

    # --- requests while this member leads ----------------------------------------------------------------

    def renew(self, lease_id: int) -> int | None:
        """Renew a lease.

        Returns:
            The TTL, or None if the lease has expired, or has a checkpoint with which a new leader would give it less
            than its TTL. See :meth:`when_revoked` and :meth:`clear_checkpoint`.

        Raises:
            LeaseNotFoundError: there is no such lease, or this member does not lead.
        """
        lease = self.lessor.get(lease_id)
        if not self.leading:
            raise LeaseNotFoundError
        now_s, end_s = self._running_s(), self._end_s(lease)
        if end_s <= now_s:
            return None
        self._deadlines.set(lease_id, max(end_s, now_s + lease.ttl_s))
        if lease.remaining_ttl_s or lease_id in self._checkpointing:
            return None
        self.renewed += 1
        return lease.ttl_s

    def clear_checkpoint(self, lease_id: int) -> Deferred[bytes]:
        """Propose that a new leader gives this lease its full TTL again. Fires when that is applied."""
        return self._propose_checkpoints([LeaseCheckpoint(ID=lease_id, remaining_TTL=0)])

    def when_revoked(self, lease_id: int) -> Deferred[None]:
        """Fires once an existing lease is revoked, or this member stops leading. May be cancelled."""
        return self._waiting.setdefault(lease_id, DeferredGroup()).add()

    def remaining_s(self, lease_id: int) -> float:
        """Time until an existing lease expires; 0 or less until an expired one is revoked."""
        return self._end_s(self.lessor.get(lease_id)) - self._running_s()

    def by_end(self) -> Steps[Iterator[int]]:
        """Sort the ids of the leases that exist at the first slice by expiry, or by TTL if this member does not lead.

        Read the result in slices.
        """
        ends = ((self._end_s(lease), lease.id) for lease in list(self.lessor))  # A follower has no deadlines.
        ordered = yield from sort_in_slices(ends, self.slicer.size.items, itemgetter(0))
        return map(itemgetter(1), ordered)

    # --- regular checks ------------------------------------------------------------------------------

    def _check(self) -> Deferred[Any] | None:
        if self._refused:
            _log.warn(
                "cannot revoke {count} expired leases, will retry: {error}", count=self._refused, error=self._refusal
            )
            self._refused = 0
        return self._run(self._revoke_ended()) if self._deadlines.is_due(self._running_s()) else None

    def _revoke_ended(self) -> Steps[None]:
        now_s = self._running_s()
        proposed = items = 0
        while proposed < MAX_REVOKED_PER_SCAN and self._deadlines.is_due(now_s):
            lease_id = self._deadlines.check_first(now_s)
            items += 1
            if lease_id is not None:
                revocation = self.propose(InternalRaftRequest(lease_revoke=LeaseRevokeRequest(ID=lease_id)))
                revocation.addCallbacks(self._count_expired, self._count_refused)
                proposed += 1
                items += _PROPOSAL_ITEMS
            if items >= self.slicer.size.items:
                items = 0
                yield

    def _count_expired(self, _: Any) -> None:
        self.expired += 1

    def _count_refused(self, failure: Failure) -> None:
        if not failure.check(LeaseNotFoundError):  # A lease that is not found was revoked by a client meanwhile.
            self._refused += 1
            self._refusal = failure.value

    def _checkpoint_all(self) -> Steps[None]:
        """Propose checkpoints for all leases, one request at a time, so that no turn has to apply them all."""
        deadlines = self._deadlines
        for leases in in_slices(list(self.lessor), min(self.slicer.size.items, CHECKPOINTS_PER_REQUEST)):
            if deadlines is not self._deadlines or not self.leading:
                return
            self._restart(leases)  # Otherwise the checkpoint would shorten a deadline that is computed later.
            remaining = ((lease.id, self.remaining_s(lease.id)) for lease in leases if lease.id in self.lessor)
            due = [
                LeaseCheckpoint(ID=lease_id, remaining_TTL=int(left_s))
                for lease_id, left_s in remaining
                if left_s > CHECKPOINT_S
            ]
            self._checkpointing = {checkpoint.ID for checkpoint in due}
            yield self._propose_checkpoints(due).addBoth(self._checkpoint_ended) if due else None

    def _propose_checkpoints(self, checkpoints: list[LeaseCheckpoint]) -> Deferred[bytes]:
        return self.propose(InternalRaftRequest(lease_checkpoint=LeaseCheckpointRequest(checkpoints=checkpoints)))

    def _checkpoint_ended(self, result: bytes | Failure) -> None:
        self._checkpointing = set()
        if isinstance(result, Failure):
            _log.warn("cannot checkpoint the remaining TTLs of leases: {error}", error=result.value)
