"""Handles a member's events: clock ticks, changes of the leader or the members, and applied entries."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedkv.config.options import Config
from twistedkv.errors import RemovedError, StoppedError
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeRemoveNode
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.messages import Role, SoftState
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import StuckReason
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.leaseclock import LeaseClock
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.proposals import ProposalQueue
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.versions.reported import OtherVersions
from twistedkv.server.waiters import ApplyWait
from twistedkv.server.watch.hub import WatchHub
from twistedkv.state.apply import Applier, LoadedState

_REMOVED_DELAY_S: Final = 1.0  # The time to send the removal to the other members (etcd server.go, stopWithDelay).
_PEERS_WAIT_S: Final = 5.0  # The time for peers to connect after the start (etcd rafthttp/peer.go, ConnReadTimeout).
_PEERS_CHECK_S: Final = 0.05  # The interval of the check for connected peers (etcd server.go, adjustTicks).


@dataclass(kw_only=True, eq=False)
class MemberEvents:
    """Receives events from the drive loop and the apply queue, and notifies the parts that depend on them."""

    node: RaftNode
    applier: Applier
    wal_writer: WALWriter
    wal_compactor: WALCompactor
    peers: PeerTransport
    other_versions: OtherVersions
    proposals: ProposalQueue
    reads: ReadIndexQueue
    apply_wait: ApplyWait
    hub: WatchHub
    leases: LeaseClock
    metrics: Metrics
    write_batch: WriteBatch
    clock: IReactorTime
    slicer: Slicer
    config: Config
    lifecycle: Lifecycle

    def __post_init__(self) -> None:
        # Called after each change of leader, role or members, and when this member or its WAL stops or resumes work.
        self.leader_changes: list[Callable[[], None]] = []
        self._batch_observers: list[Callable[[], None]] = []
        self._tick_observers: list[Callable[[], None]] = []
        self._condition = (False, StuckReason.NO, False)  # See tick().
        self._is_emptying = False
        self._ticked_s = self.clock.seconds()

    def start(self) -> None:
        """Make a sole voter the leader at once, and shorten the first election timeout of other members."""
        self._campaign_if_sole_voter()
        if self.config.initial_election_tick_advance and not self._is_sole_voter:
            self._shorten_first_election(self.clock.seconds() + _PEERS_WAIT_S)

    def stop(self) -> None:
        """Fail all waiting proposals and reads."""
        self.reads.set_alone(False)
        error = StoppedError()
        with self.write_batch:
            self.proposals.fail_all(error)
            self.reads.fail_all(error)

    def observe_leader(self, observer: Callable[[], None]) -> Callable[[], None]:
        """Call ``observer`` after each change of leader, role or members. Returns a function that unsubscribes it."""
        self.leader_changes.append(observer)
        return partial(self.leader_changes.remove, observer)

    def observe_batches(self, observer: Callable[[], None]) -> Callable[[], None]:
        """Call ``observer`` after each applied batch, while the log has it. Returns a function that unsubscribes it."""
        self._batch_observers.append(observer)
        return partial(self._batch_observers.remove, observer)

    def observe_ticks(self, observer: Callable[[], None]) -> None:
        """Call ``observer`` once per heartbeat interval, until the member stops."""
        self._tick_observers.append(observer)

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self.node.term

    @property
    def _is_leader(self) -> bool:
        return self.node.role is Role.LEADER

    @property
    def _is_sole_voter(self) -> bool:
        return self.node.configuration.all_voters == {self.node.config.id}

    def _is_current(self) -> bool:
        return self.node.commit <= self.applier.applied_index

    # --- time passes ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Expire old requests, and report if this member or its WAL has stopped or resumed work."""
        now_s = self.clock.seconds()
        if self._is_leader and now_s - self._ticked_s > 2 * self.config.heartbeat_interval_ms / 1000:
            self.metrics.heartbeat_failures += len(self.node.progress) - 1  # etcd raft.go, isHeartbeatMsg
        self._ticked_s = now_s
        self.other_versions.note()
        if self.applier.store.trash and not self._is_emptying:
            self.slicer.run(self._empty_trash()).addErrback(self.lifecycle.halt)
        with self.write_batch:
            self.proposals.expire()
            self.reads.expire()
            self.apply_wait.expire()
            for observe in self._tick_observers:
                observe()
        # A failover that ends without a leader changes neither the leader nor the role.
        condition = (self.wal_writer.unavailable, self.node.stuck, self.node.is_failing_over)
        if condition != self._condition:
            self._condition = condition
            self._notify_of_change()

    def _empty_trash(self) -> Steps[None]:
        trash, self._is_emptying = self.applier.store.trash, True
        while trash:
            trash.pop()
            yield
        self._is_emptying = False

    def _shorten_first_election(self, until_s: float) -> None:
        """Shorten the first election timeout to two ticks once several other members are connected.

        If there is a leader among them, its heartbeat arrives within that time. Source: etcd ``server.go``,
        adjustTicks.
        """
        node, peers = self.node, self.peers
        active = sum(peers.active_since(member_id) is not None for member_id in self.applier.membership.members)
        if active > 1 and not node.leader:
            for _ in range(node.config.election_ticks - 2):
                node.tick()
        elif not node.leader and self.clock.seconds() < until_s:
            self.lifecycle.later(_PEERS_CHECK_S, self._shorten_first_election, until_s)

    def _campaign_if_sole_voter(self) -> None:
        if self.node.role is Role.FOLLOWER and not self.node.leader and self._is_sole_voter:
            self.node.campaign()

    # --- Raft has decided ----------------------------------------------------------------------------

    def members_committed(self) -> None:
        """A membership change is committed, so the set of voters may be different."""
        self.reads.set_alone(False)

    def role_changed(self, state: SoftState) -> None:
        """The leader or this member's role has changed."""
        self.reads.set_alone(False)
        if state.leader:
            self.reads.repeat_uncommitted(self.node.commit)
        if self.leases.leading and state.role is not Role.LEADER:
            self.leases.follow()
        self.metrics.leader_changes += state.leader != 0
        self._notify_of_change()

    def restored(self, loaded: LoadedState) -> None:
        """Replace the state in memory with that of an installed snapshot."""
        with self.write_batch:
            self.applier.restore(loaded)
            self.other_versions.restored()
            self.hub.restored()
            self.wal_compactor.restored()
            self.proposals.restored(self.applier.applied_term)
            self.node.report_applied(self.applier.applied_index)
            self._notify_of_change()
        for steps in (self.applier.v2.hub.deliver_postponed(), loaded.v2.discard(self.slicer.size)):
            self.slicer.run(steps).addErrback(lambda failure: failure.trap(StoppedError)).addErrback(
                self.lifecycle.halt
            )

    def _notify_of_change(self) -> None:
        for notify in list(self.leader_changes):
            notify()

    # --- the state has changed --------------------------------------------------------------------------

    def entry_applied(self, size_bytes: int) -> None:
        """An entry of this size was applied."""
        self.wal_compactor.applied(size_bytes)

    def term_began(self, term: int) -> None:
        """The first entry of a leader's term was applied, and so were all entries committed by earlier leaders.

        So the leases are complete, and requests that were lost with earlier leaders can be repeated or failed.
        """
        if self._is_leader and term == self.node.term:
            self.leases.lead()
        self.proposals.term_began(term)

    def member_changed(self, change: ConfChange) -> None:
        """A membership change was applied."""
        if change.type == ConfChangeRemoveNode and change.node_id == self.node.config.id:
            self.lifecycle.later(_REMOVED_DELAY_S, self.lifecycle.halt, Failure(RemovedError()))
        self._notify_of_change()

    def batch_applied(self, *, complete: bool) -> None:
        """Notify watchers and readers after a batch.

        Args:
            complete: whether all committed entries are applied.
        """
        if self.hub.subscriptions.feeds:
            self.hub.dispatch()
        applier, node, reads = self.applier, self.node, self.reads
        index = applier.store.index
        if index.resident_bytes > index.limit_bytes:
            index.evict()
        if complete and not reads.is_alone and len(node.configuration.voters) <= 1:
            self._campaign_if_sole_voter()
            if self._is_leader and self._is_sole_voter and applier.applied_term == node.term:
                reads.set_alone(True, self._is_current if node.configuration.learners else None)
        applied = applier.applied_index
        node.report_applied(applied)
        if self.apply_wait:
            self.apply_wait.applied(applied)
        if reads.waiting:
            if reads.at_once:
                reads.serve_all()
            else:
                reads.applied(applied)
        for observe in self._batch_observers:
            observe()
        self.wal_compactor.check(applied, applier.describe)
