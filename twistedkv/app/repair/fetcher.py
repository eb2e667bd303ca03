"""Gets the state from the other members, for a member that has lost its database and whose log is too short."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.app.platform import Platform
from twistedkv.app.repair.advice import has_other_voters, other_learners
from twistedkv.app.repair.replacement import ReceivedEntries, ReceivedSnapshot, ReplacementData
from twistedkv.config.options import Config
from twistedkv.errors import RemovedError
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft import learnersnapshot
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import Message, Ready, Snapshot, SnapshotMeta
from twistedkv.raft.recovery import RecoveringNode
from twistedkv.scheduling.deferreds import DeferredGroup, first_of
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.snapshot.load import check_snapshot_file
from twistedkv.server.snapshot.receiver import IncomingSnapshot, IncomingSnapshots
from twistedkv.storage.wal.base import DurableWAL
from twistedkv.storage.wal.format import RecoveredLog

_log = Logger()


@dataclass(kw_only=True, eq=False)
class StateFetcher:
    """Stands in for a member to fetch its data; a :class:`~twistedkv.protocols.peer.receiver.PeerReceiver`.

    It drives a :class:`~twistedkv.raft.recovery.RecoveringNode` on the member's WAL, and does not touch the database.

    Args:
        recovered: the contents of ``wal``. They are final when :meth:`stop` has returned.
        is_encrypted: whether a received snapshot must be encrypted on disk.
    """

    config: Config
    platform: Platform
    server_tls: ServerContext | None
    client_tls: ClientContext | None
    worker: StorageWorker
    wal_worker: StorageWorker
    wal: DurableWAL
    recovered: RecoveredLog
    is_encrypted: bool

    def __post_init__(self) -> None:
        recovered = self.recovered
        identity = Metadata.FromString(recovered.metadata)
        self._peers = self.platform.peers(
            self.config,
            member_id=identity.NodeID,
            cluster_id=identity.ClusterID,
            server_tls=self.server_tls,
            client_tls=self.client_tls,
            receiver=self,
            observer=None,
            accepts_any_member=True,  # The list of members was in the database.
        )
        commit = recovered.hard_state.commit
        if commit > recovered.last_index:
            # An earlier release has crashed during an installation. The index is that of a snapshot which only the
            # database had, and says nothing about the entries in the log.
            commit = recovered.snapshot.index
        self._node = RecoveringNode(
            self.platform.raft_config(self.config, identity.NodeID),
            RaftLog(recovered.entries, recovered.snapshot.index, recovered.snapshot.term),
            recovered.hard_state._replace(commit=commit),
            recovered.snapshot.conf_state,
            is_connected=self._is_connected,
        )
        self._search = learnersnapshot.LearnerSearch(self._node, other_learners(recovered), self._is_connected)
        self._is_only_voter = not has_other_voters(recovered)
        self._incoming = IncomingSnapshots(
            self.config.data_dir, self.worker, check_snapshot_file, Metrics(), self.is_encrypted
        )
        self._ticks = LoopingCall(self._tick)
        self._ticks.clock = self.platform.reactor
        self._driving: Deferred[None] = succeed(None)
        self._is_driving = False
        self._is_stopped = False
        self._outcome: ReplacementData | Failure | None = None
        self._waiting = DeferredGroup[None]()

    @property
    def has_leader(self) -> bool:
        """Whether a member with the data is in contact."""
        return self._node.has_leader

    @property
    def promises(self) -> int:
        """How often a learner has said that it is sending the data."""
        return self._search.promises

    def start(self) -> None:
        """Open the peer port."""
        self._incoming.start()
        self._ticks.start(self.config.heartbeat_interval_ms / 1000, now=False)
        self._peers.listen([str(url) for url in self.config.listen_peer_urls], self.config.shares_peer_port)

    async def wait(self, timeout_s: float) -> ReplacementData | None:
        """The data, as soon as all of it is here; None after the timeout.

        Raises:
            RemovedError: this member is no longer in the cluster.
            WALError: a vote cannot be written.
        """
        if self._outcome is None:
            await first_of(self._waiting.add(), deferLater(self.platform.reactor, timeout_s))
        outcome = self._outcome
        if isinstance(outcome, Failure):
            outcome.raiseException()
        return outcome

    async def stop(self) -> None:
        """Close the peer port, and wait for the last write to the WAL. A received snapshot stays on disk."""
        self._is_stopped = True
        if self._ticks.running:
            self._ticks.stop()
        await self._peers.stop()
        await self._driving

    def delete_snapshot(self) -> None:
        """Delete a received snapshot, to free its disk space."""
        if isinstance(self._outcome, ReceivedSnapshot):
            self._incoming.delete(self._outcome.path)

    # --- see PeerReceiver ------------------------------------------------------------------------------

    def received_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self.received(message)

    def received(self, message: Message) -> None:
        if self._is_stopped or self._outcome is not None:
            return  # An answer would make the leader send the data again.
        if message.snapshot is not None:
            self._take_snapshot(message, message.snapshot)
            return
        if self._search.takes(message):
            return
        self._node.step(message)
        self._wake()
        if self._node.is_complete:
            self._finish(ReceivedEntries(self._node.beginning))

    def snapshot_begin(self, message: Message, crc32c: int | None) -> IncomingSnapshot:
        return self._incoming.begin(message, crc32c, self.received)

    def removed(self) -> None:
        self._finish(Failure(RemovedError()))

    def is_removed(self, member_id: int) -> bool:
        return False

    def histories(self) -> str:
        return ""  # They were in the database.

    def admit(self, member_id: int, histories: str) -> None:
        """Accept every member."""

    def unreachable(self, member_id: int) -> None:
        self._node.report_unreachable(member_id)

    def refused(self, member_id: int) -> None:
        """Do nothing: a member under repair forgets its leader only after the election timeout."""

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        """Do nothing: a fetcher sends no snapshots."""

    def members_json(self) -> bytes:
        return b"[]"

    def version_json(self) -> bytes:
        return b"{}"  # The cluster keeps its version while the version of a member is unknown.

    # --- the Raft loop ---------------------------------------------------------------------------------

    def _is_connected(self, member_id: int) -> bool:
        return self._peers.active_since(member_id) is not None

    def _take_snapshot(self, message: Message, snapshot: Snapshot) -> None:
        path = self._incoming.take(snapshot.meta.index)
        if path is None:
            return
        if self._accepts(message, snapshot.meta):
            self._finish(ReceivedSnapshot(path, snapshot))
        else:
            self._incoming.delete(path)

    def _accepts(self, message: Message, state: SnapshotMeta) -> bool:
        if not learnersnapshot.is_state(message):
            return self._node.accepts_snapshot(state.index)
        if self._search.accepts(message.sender, state):
            return True
        _log.warn(
            "healing: refusing the data of {member:x}, because this member's log has no entry {index} of term {term}",
            member=message.sender,
            index=state.index,
            term=state.term,
        )
        return False

    def _finish(self, outcome: ReplacementData | Failure) -> None:
        if self._outcome is None or isinstance(outcome, Failure):
            self._outcome = outcome

    def _tick(self) -> None:
        if self._outcome is not None:
            # The waiter is woken only at the next tick, because it closes the port, and the leader has yet to get the
            # answer to its snapshot.
            self._waiting.fire(None)
            return
        self._node.tick()
        if self._is_only_voter or self._node.is_leaderless:
            self._search.tick()
        self._wake()

    def _wake(self) -> None:
        if not self._is_driving:
            self._is_driving = True
            self._driving = Deferred.fromCoroutine(self._drive()).addErrback(self._finish)

    async def _drive(self) -> None:
        while self._node.has_ready() and not self._is_stopped:
            ready = self._node.ready()
            if ready.must_sync:
                await self.wal_worker.run(self.wal.append, ready.hard_state, ready.entries)
                self._note_written(ready)
            if self.wal.is_owned:  # Otherwise a standby may have voted in a later term. The senders ask again.
                self._peers.send([*ready.messages, *ready.responses])
            self._node.advance(ready)
        self._is_driving = False

    def _note_written(self, ready: Ready) -> None:
        recovered = self.recovered
        entries = recovered.entries
        if ready.entries:
            kept = ready.entries[0].index - recovered.snapshot.index - 1
            entries = [*entries[:kept], *ready.entries]
        self.recovered = replace(recovered, hard_state=ready.hard_state or recovered.hard_state, entries=entries)
