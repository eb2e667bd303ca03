"""The drive loop: takes batches from the Raft node, writes them to the WAL, sends messages and applies entries.

New proposals and messages that arrive during a disk write form the next batch, so there is group commit without a
timer. The rest continues during the write: proposals are sent (Raft thesis §10.2.1), entries of earlier batches are
applied, and heartbeats and reads are answered. Responses to a leader or a candidate are only sent after the write.

If another process may have taken over the WAL, the loop does nothing at all, as if this process was suspended.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.messages import Entry, EntryType, ReadState, Ready, Snapshot, SoftState
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.applyqueue import ApplyQueue
from twistedkv.server.core.clients import ClientActivity
from twistedkv.server.core.events import MemberEvents
from twistedkv.server.core.installer import SnapshotInstaller
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.proposals import ProposalQueue
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.replication import Replicator
from twistedkv.server.core.watchdog import Watchdog
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.storage.backend import BackendError

DEFER_MS: Final = 5  # For this long, a busy leader holds back the messages that no client waits for.

_log = Logger()


@dataclass(kw_only=True, eq=False)
class RaftDriver:
    """Drives one Raft node."""

    node: RaftNode
    writer: WALWriter
    replication: Replicator
    proposals: ProposalQueue
    reads: ReadIndexQueue
    apply_queue: ApplyQueue
    installer: SnapshotInstaller
    events: MemberEvents
    watchdog: Watchdog
    clients: ClientActivity
    write_batch: WriteBatch
    clock: IReactorTime
    lifecycle: Lifecycle

    def __post_init__(self) -> None:
        self._incoming = self.installer.incoming
        self._ownership = self.writer.ownership
        self._forwarded = self.replication.forwarded
        # If this is true, the apply queue gets the next batch even if it has nothing to apply.
        self._is_upkeep_due = True
        self._is_deferring = False  # Whether _send_deferred() is scheduled.
        self._ticker = LoopingCall(self.tick)
        self._ticker.clock = self.clock

    @property
    def _busy(self) -> bool:
        """Whether the next batch has to wait for a disk write or the installation of a snapshot."""
        return self.writer.busy or self.installer.busy

    def start(self, tick_s: float) -> None:
        """Start the Raft clock, with one tick every ``tick_s`` seconds."""
        self._ticker.start(tick_s, now=False).addErrback(self.lifecycle.halt)

    def stop(self) -> None:
        """Stop the Raft clock. The loop itself ends because of :attr:`Lifecycle.stopped`."""
        if self._ticker.running:
            self._ticker.stop()
        self.watchdog.stop()

    def tick(self) -> None:
        """Advance the Raft clock by one tick."""
        self.watchdog.tick()
        self.events.tick()
        self.clients.tick()
        self._is_upkeep_due = True
        if self._ownership is not None and not self._ownership.is_certain:
            self._ownership.confirm()
            return
        self.node.tick()
        self.watchdog.log_transfer()
        has_requests = self.reads.waiting or self.proposals.has_pending or self._forwarded.held
        if has_requests or self.node.has_ready() or self._busy:
            self.lifecycle.drive_now()

    # --- the loop ----------------------------------------------------------------------------------

    def run(self) -> None:
        """Process batches until there are no more, or until the next one has to wait for the disk."""
        if self._ownership is not None and not self._ownership.is_certain:
            return  # The next confirmation or tick continues the loop.
        try:
            # Only a leader needs to hear of this member's clients.
            if not self.node.has_clients and self.node.leader != self.node.config.id:
                self.clients.check()
            with self.write_batch:
                if self._busy:
                    self._run_while_busy()
                else:
                    self._run()
        except Exception:
            self.lifecycle.halt(Failure())

    def _run(self) -> None:
        node = self.node
        while not (self.writer.busy or self.installer.busy or self.lifecycle.stopped):
            if self.reads.waiting:
                self._continue_reads()
            if self._forwarded.held:
                self._forwarded.pass_on()
            if self.proposals.has_pending:
                # This comes before ready(), so that one message has both the entries and the commit index.
                self.proposals.propose_pending()
                if node.leader != node.config.id:  # A follower only forwards them, which needs no batch.
                    messages, read_states = node.take_unsynced()
                    self.replication.send(messages)
                    self._answer_reads(read_states)
            if not node.has_ready():
                break
            ready = node.ready()
            if ready.soft_state is not None:
                self._on_soft_state(ready.soft_state)
            if ready.messages:
                self.replication.send(ready.messages)
            if ready.read_states:
                self._answer_reads(ready.read_states)
            if ready.snapshot is not None:
                Deferred.fromCoroutine(self._install(ready, ready.snapshot)).addErrback(self.lifecycle.halt)
            elif ready.must_sync:
                self._write(ready)
            else:
                if ready.hard_state is not None:
                    self.writer.note(ready.hard_state)
                self._handle(ready)
        self._schedule_deferred()

    def _schedule_deferred(self) -> None:
        if not self._is_deferring and self.node.has_deferred and not self.lifecycle.stopped:
            self._is_deferring = True
            self.lifecycle.later(DEFER_MS / 1000, self._send_deferred)

    def _send_deferred(self) -> None:
        self._is_deferring = False
        try:
            self.node.send_deferred()
        except Exception:
            self.lifecycle.halt(Failure())
        else:
            self.run()

    def _write(self, ready: Ready) -> None:
        """Write a batch to the WAL."""
        if self.node.log.applied < self.node.log.stable:  # This test saves a sole member a call for every batch.
            self._apply_durable()
        self.write_batch.flush()  # Send the answers so far without waiting for the disk.
        if self.writer.append(ready, self._durable):
            self._handle(ready)

    def _apply_durable(self) -> None:
        """Apply the committed entries that are in our own WAL. With others, a crash could leave the database ahead."""
        if entries := self.node.take_durable():
            self.apply_queue.add(entries)

    def _note_members(self, committed: Sequence[Entry]) -> None:
        """Report membership changes to Raft. This must happen before ``advance()`` and before they are applied."""
        for entry in committed:
            if entry.type is not EntryType.NORMAL:
                self.events.members_committed()
                self.replication.members_committed(entry)

    def _durable(self, ready: Ready) -> None:
        """Continue after a disk write."""
        if self.lifecycle.stopped:
            return
        with self.write_batch:
            self._handle(ready)
            self._run()

    def _run_while_busy(self) -> None:
        """Do the work that need not wait for the disk."""
        soft_state = self.node.take_soft_state()
        if soft_state is not None:
            self._on_soft_state(soft_state)  # Otherwise a leader that was replaced would go on renewing leases.
        if self.reads.waiting:
            self._continue_reads()
        if self._forwarded.held:
            self._forwarded.pass_on()
        # A stuck member could not answer these writes, and none could be repeated after a snapshot that is installed.
        if self.proposals.has_pending and not (self.watchdog.is_stuck or self.installer.busy):
            self.proposals.propose_pending()
        messages, read_states = self.node.take_unsynced()
        if messages:
            self.replication.send(messages)
        self._apply_durable()
        self._answer_reads(read_states)
        self._schedule_deferred()

    def _answer_reads(self, read_states: Sequence[ReadState]) -> None:
        """Serve reads that the quorum has confirmed, as soon as the state has reached their index."""
        for state in read_states:
            self.reads.round_confirmed(state.context, state.index)
        if read_states:
            self.reads.applied(self.apply_queue.applier.applied_index)

    def _continue_reads(self) -> None:
        if self.node.leader and (context := self.reads.begin_round()) is not None:
            self.node.read_index(context, with_term=self.replication.leader_has_fast_reads())

    def _handle(self, ready: Ready) -> None:
        """Finish a batch that is on disk: send its responses and apply its committed entries."""
        if ready.responses:
            self.replication.send(ready.responses)
        committed = ready.committed
        if committed:
            self._note_members(committed)
        self.node.advance(ready)
        if self._incoming.waiting:
            taken = self.node.log.snapshot
            self._incoming.drop_but(0 if taken is None else taken.meta.index)
        # After each batch, the apply queue also looks after the cache, the database and the WAL. Doing that for each
        # heartbeat of a read would take a fifth of the read's time.
        if committed or (self._is_upkeep_due and not ready.entries):
            self._is_upkeep_due = False
            self.apply_queue.add(committed)

    def _on_soft_state(self, state: SoftState) -> None:
        if state.leader:
            self.reads.leader_changed()
            self.proposals.leader_began()
            _log.info("member {leader:x} is the leader of term {term}", leader=state.leader, term=self.node.term)
        self.events.role_changed(state)
        self._is_upkeep_due = True

    async def _install(self, ready: Ready, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot. No batches are processed until this is done."""
        try:
            await self.installer.install(ready, snapshot, self.events.restored)
        except BackendError, KVError:
            if self.lifecycle.stopped:
                return
            raise
        if self.lifecycle.stopped:
            return
        with self.write_batch:
            self.replication.restored()
            self._is_upkeep_due = True  # Reads may wait for the new state.
            self._handle(ready)
            self._run()
