"""A leader: replication, commitment, heartbeats, leadership transfer, and reads.

The rules are those of the Raft thesis; where it leaves a choice, those of etcd's raft.go.
"""

from collections.abc import Sequence

from twistedkv.raft import confchange
from twistedkv.raft.confchange import ConfChangeError
from twistedkv.raft.leading.deferral import QuorumSelector
from twistedkv.raft.leading.handoff import LeaderHandoff
from twistedkv.raft.leading.readindex import MAX_READS, ReadIndex, ReadRequest
from twistedkv.raft.log import payload_bytes
from twistedkv.raft.messages import (
    Entry,
    EntryType,
    Message,
    MessageType,
    ProposalDropped,
    ReadState,
)
from twistedkv.raft.progress import Progress, ProgressState
from twistedkv.raft.quorum import VoteResult, joint_committed, joint_vote
from twistedkv.raft.state import RaftState


class Leader:
    """The behaviour and volatile state of a leader during one term (Raft, figure 2)."""

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self._log = state.log
        self._id = state.config.id
        config = state.config
        self._max_size_bytes = config.max_size_per_message_bytes
        self.uncommitted_bytes = 0  # The payload of this leader's entries that are not applied yet.
        state.early_commit = 0
        self._reads = ReadIndex()
        self._held_reads: list[tuple[int, ReadRequest]] = []  # Confirmed reads whose index is not committed yet.
        self._read_quorum = QuorumSelector(config.busy_rounds)
        self._write_quorum = QuorumSelector(config.busy_rounds)
        # Whether the last round of reads has skipped some voters and may still be unconfirmed.
        self._has_unasked_voters = False
        self._deferred: set[int] = set()  # The members for which an append was held back.
        self._handoff = LeaderHandoff(state, self._append_probe)
        self._heartbeat_elapsed = self._election_elapsed = 0  # Both are counted in ticks.
        self.transferee = 0  # The member that leadership is being transferred to, or 0.
        # The log may have a membership change up to this index. Until it is applied, no other change may be appended.
        self.pending_conf_index = state.log.last_index
        last = state.log.last_index
        for member in state.progress:
            state.progress[member] = Progress(last + 1, config.max_inflight, config.max_inflight_bytes)
        own = state.progress[self._id]
        own.match = state.log.stable
        own.recent_active = True
        own.become_replicate()

    # --- proposals ---------------------------------------------------------------------------------

    def propose(self, datas: Sequence[bytes]) -> None:
        """Append entries of this term, and send them to all members.

        Raises:
            ProposalDropped: this node was removed or is transferring leadership, or too much is not applied.
        """
        term, first = self._check_proposals(), self._log.last_index + 1
        self._append([Entry(term, index, data) for index, data in enumerate(datas, first)])

    def propose_entries(self, proposals: Sequence[Entry]) -> None:
        """Like :meth:`propose`, for entries that may be membership changes. Their terms and indexes are ignored.

        A change that is not allowed now becomes an empty entry, so that the indexes of the others stay the same (etcd
        raft.go, stepLeader).
        """
        term, first = self._check_proposals(), self._log.last_index + 1
        pending = self.pending_conf_index
        entries = list[Entry]()
        for index, proposal in enumerate(proposals, first):
            entry = Entry(term, index, proposal.data, proposal.type)
            if entry.type is not EntryType.NORMAL:
                if self._may_change(entry, pending):
                    pending = index
                else:
                    entry = Entry(term, index, b"")
            entries.append(entry)
        self._append(entries)
        self.pending_conf_index = pending

    def _check_proposals(self) -> int:
        """Check that proposals are accepted. Returns the term for new entries."""
        if self.transferee or self._id not in self._state.progress:
            raise ProposalDropped("removed from the cluster, or transferring leadership")
        return self._state.term

    def _append(self, entries: Sequence[Entry]) -> None:
        size, ahead = payload_bytes(entries), self.uncommitted_bytes
        # Entries without payload are always accepted: a new leader's first entry, and the end of a joint configuration.
        if size and ahead and ahead + size > self._state.config.max_uncommitted_bytes:
            raise ProposalDropped("too many uncommitted entries")
        if size and self._state.is_full:
            raise ProposalDropped("too many entries are not applied")
        self.uncommitted_bytes = ahead + size
        self._log.append(entries)
        self._write_quorum.begin_round()
        self.broadcast_append()

    def _append_probe(self) -> int:
        index = self._log.last_index + 1
        self._append([Entry(self._state.term, index, b"")])
        return index

    def reduce_uncommitted(self, committed: Sequence[Entry]) -> None:
        """Stop counting entries that the driver has taken against the limit on uncommitted bytes.

        This makes room for new proposals (etcd raft.go, reduceUncommittedSize).
        """
        if committed[-1].index == self._log.last_index:
            self.uncommitted_bytes = 0  # This is the usual case if there is no other member.
            return
        term = self._state.term
        self.uncommitted_bytes -= payload_bytes([entry for entry in committed if entry.term == term])

    @property
    def change_is_pending(self) -> bool:
        """Whether the log may have a membership change that is not applied yet."""
        return self.pending_conf_index > self._log.applied

    def _may_change(self, entry: Entry, pending_conf_index: int) -> bool:
        """Whether the membership change in ``entry`` will be valid when the entry is applied."""
        try:
            change = confchange.as_v2(confchange.decode(entry))
        except ValueError:
            return False  # An entry that cannot be decoded would stop every member.
        configuration = self._state.configuration
        if pending_conf_index > self._log.applied or bool(change.changes) == configuration.is_joint:
            return False
        try:
            configuration.changed(change)
        except ConfChangeError:
            return False  # An invalid change would stop every member, too.
        return True

    # --- replication -------------------------------------------------------------------------------

    def broadcast_append(self) -> None:
        """Send all members their missing entries, or just the commit index."""
        log = self._log
        for member, progress in self._state.progress.items():
            has_news = progress.next <= log.last_index or progress.sent_commit < log.committed
            if has_news and member != self._id and not self._maybe_defer(member, progress):
                self.maybe_send_append(member)

    def _may_commit_early(self, member: int, progress: Progress) -> bool:
        """Whether this node's durable entries are committed as soon as ``member`` has synced them, and it may be told.

        DESIGN.md has the proof. A member without clients is not told, because all reads must wait for those entries.
        """
        log, state = self._log, self._state
        return (
            log.committed < log.stable
            and progress.has_clients
            and progress.state is ProgressState.REPLICATE
            and not progress.is_stuck
            and member in state.quorum_partners
            and log.term(log.stable) == state.term
            and not self.change_is_pending
            and state.takes_early_commits(member)
        )

    def _maybe_defer(self, member: int, progress: Progress) -> bool:
        """Leave a member's next append to :meth:`send_deferred` if no client waits for it. Returns True if deferred."""
        selector = self._write_quorum
        if progress.has_clients or not selector.is_busy or progress.state is not ProgressState.REPLICATE:
            return False
        if progress.next <= self._log.last_index and not selector.spares(member):
            return False  # The quorum needs this member.
        if self.change_is_pending:
            return False  # A member that is being removed would not learn of its removal.
        last_sent = progress.next - 1
        if self._log.last_index - last_sent > self._state.config.max_deferred_entries:
            return False  # The log could be compacted before the deferred entries are sent.
        if self._log.bytes_after(last_sent) > self._max_size_bytes:
            return False  # The deferred entries already fill a message.
        self._deferred.add(member)
        return True

    def _send_missing(self, member: int, progress: Progress) -> None:
        """Send a member the commit index if it lacks that, and as many entries as its window allows."""
        if progress.sent_commit < min(self._log.committed, progress.next - 1):
            self.maybe_send_append(member)
        while progress.next <= self._log.last_index and self.maybe_send_append(member, send_if_empty=False):
            pass

    def maybe_send_append(self, member: int, *, send_if_empty: bool = True) -> bool:
        """Send a member its next entries, or a snapshot if they are compacted. Returns whether anything was sent."""
        log, progress = self._log, self._state.progress[member]
        if progress.is_paused:
            return False
        previous = progress.next - 1
        if previous < log.compacted:
            return self._maybe_send_snapshot(member, progress)
        entries: list[Entry] = []
        if previous < log.last_index and not progress.is_throttled:
            entries = log.slice(previous + 1, log.last_index, self._max_size_bytes)
        if not entries and not send_if_empty:
            return False
        if entries and not self._state.can_take(member, entries):
            # If there is no snapshot yet, wait for the member's next heartbeat response.
            progress.is_paused_by_probe = True
            return self._maybe_send_snapshot(member, progress)
        state, last, commit = self._state, previous + len(entries), log.committed
        if last >= log.stable and self._may_commit_early(member, progress):
            commit = state.early_commit = log.stable
        log_term = log.term(previous)
        state.send(
            Message(MessageType.APPEND, member, log_term=log_term, index=previous, entries=entries, commit=commit)
        )
        progress.sent_entries(last, payload_bytes(entries) if entries else 0)
        progress.sent_commit = max(progress.sent_commit, commit)
        return True

    def _maybe_send_snapshot(self, member: int, progress: Progress) -> bool:
        if not progress.recent_active or not progress.is_working:
            return False  # Do not send megabytes to a member that does not respond, or cannot install them.
        snapshot = self._state.take_snapshot(member)
        if snapshot is None:
            return False
        progress.become_snapshot(snapshot.meta.index)
        self._state.send(Message(MessageType.SNAPSHOT, member, snapshot=snapshot))
        return True

    def maybe_commit(self) -> bool:
        """Raise the commit index to what a quorum has stored, if that is an entry of this term (Raft §5.4.2)."""
        log, configuration, progress = self._log, self._state.configuration, self._state.progress
        if log.committed == log.last_index:
            return False  # This is the common case: a quorum was reached without this response.
        index = joint_committed(configuration.voters, configuration.outgoing, lambda voter: progress[voter].match)
        if index <= log.committed or log.term(index) != self._state.term:
            return False
        log.commit_to(index)
        self._reads.resume()
        held, self._held_reads = self._held_reads, []
        for read_index, request in held:
            self._complete(read_index, [request])
        if self._write_quorum.is_busy:
            self._write_quorum.reached([voter for voter in configuration.all_voters if progress[voter].match >= index])
        return True

    def commit_alone(self) -> None:
        """Commit all entries if there is no other member, and :attr:`RaftConfig.commits_alone` is set."""
        log, state = self._log, self._state
        if log.committed < log.last_index and state.config.commits_alone and state.progress.keys() == {self._id}:
            log.commit_alone()
            self._reads.resume()

    def count_own_entries(self) -> None:
        """Count this node's own durable entries towards the quorum, and tell the members that can complete it."""
        own, stable = self._state.progress.get(self._id), self._log.stable
        if own is None or not own.maybe_update(stable):
            return
        if self.maybe_commit():
            self.broadcast_append()
        for member, progress in self._state.progress.items():
            if progress.sent_commit < stable and self._may_commit_early(member, progress):
                self.maybe_send_append(member)

    # --- messages ----------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a message of this term, or a forwarded one. The node has dropped responses of unknown senders."""
        kind = message.type
        if kind is MessageType.APPEND_RESPONSE:
            progress = self._state.progress[message.sender]
            progress.recent_active = True
            if message.reject:
                self._on_append_rejected(message, progress)
            else:
                self._on_append_accepted(message, progress)
            return
        match kind:
            case MessageType.PROPOSE | MessageType.BOUND_PROPOSE:
                self.propose_entries(message.entries)
            case MessageType.READ_INDEX:
                self._on_read_request(message)
            case MessageType.HEARTBEAT_RESPONSE:
                self._on_heartbeat_response(message, self._state.progress[message.sender])
            case MessageType.TRANSFER_LEADER:
                self.transfer(message.sender)
            case _:
                pass  # Late votes and messages for followers are ignored.

    def _on_append_accepted(self, message: Message, progress: Progress) -> None:
        sender, index = message.sender, message.index
        if index > self._log.last_index:
            return  # This leader never sent that entry.
        state = progress.state
        is_probe_answered = state is ProgressState.PROBE and progress.match == index
        if not progress.maybe_update(index) and not is_probe_answered:
            return
        if state is ProgressState.REPLICATE:
            progress.free_inflight(index)
        elif state is ProgressState.PROBE or progress.match >= self._log.compacted:
            progress.become_replicate()  # The member's log is long enough now, with or without the snapshot.
        if self.maybe_commit():
            self.broadcast_append()
        if not self._maybe_defer(sender, progress):
            self._send_missing(sender, progress)
        if sender == self.transferee and progress.match == self._log.last_index:
            self._send_timeout_now(sender)

    def _on_append_rejected(self, message: Message, progress: Progress) -> None:
        hint = message.reject_hint
        if message.log_term > 0:
            # The follower has this term at its hint. The first entry of ours that can match is the last one up to the
            # hint with at most that term (Raft §5.3, last paragraph).
            hint, _ = self._log.conflict_hint(hint, message.log_term)
        if progress.maybe_decrease(message.index, hint):
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            self.maybe_send_append(message.sender)

    def _on_heartbeat_response(self, message: Message, progress: Progress) -> None:
        progress.recent_active = True
        progress.is_full = message.reject
        progress.is_stuck = message.reject_hint != 0
        progress.has_clients = message.index == 0
        progress.is_paused_by_probe = False
        if progress.match < self._log.last_index or progress.state is ProgressState.PROBE:
            self.maybe_send_append(message.sender)
        elif progress.has_clients and message.sender in self._deferred:
            self._send_missing(message.sender, progress)
        self._confirm_reads(message.sender, message.context)

    def report_unreachable(self, member: int) -> None:
        """Report that a message to ``member`` was lost. It gets only one append at a time until it responds."""
        progress = self._state.progress.get(member)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def report_snapshot(self, member: int, *, failed: bool) -> None:
        """Report whether a snapshot was delivered. The member's next response shows what it needs."""
        progress = self._state.progress.get(member)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if failed:
            progress.pending_snapshot = 0
        progress.become_probe()
        progress.is_paused_by_probe = True
        progress.has_unacknowledged = not failed

    # --- time --------------------------------------------------------------------------------------

    def heartbeat(self) -> None:
        """Send each other member a heartbeat, with the commit index as far as its log matches (Raft §5.2)."""
        for member, progress in self._state.progress.items():
            if member != self._id:
                self._send_heartbeat(member, progress)

    def _send_heartbeat(self, member: int, progress: Progress) -> None:
        # Commit no more than the member is known to have, because the rest of its log may differ.
        commit = min(progress.match, self._log.committed)
        self._state.send(Message(MessageType.HEARTBEAT, member, commit=commit, context=self._reads.context))
        progress.sent_commit = max(progress.sent_commit, commit)

    @property
    def has_deferred(self) -> bool:
        """Whether :meth:`send_deferred` may have work."""
        return self._has_unasked_voters or bool(self._deferred)

    def send_deferred(self) -> None:
        """Send the appends that were held back, and ask all voters if a read has waited since the last call."""
        deferred, self._deferred = self._deferred, set()
        for member, progress in self._state.progress.items():
            if member in deferred:
                self._send_missing(member, progress)
        if self._reads.check_late() and self._has_unasked_voters:
            self._read_quorum.ask_all()
            self._ask_voters()
        elif not self._reads.context:
            self._has_unasked_voters = False

    def tick(self) -> bool:
        """Advance the time by one tick. Returns False if this node must step down, because no quorum responds."""
        config = self._state.config
        self._heartbeat_elapsed += 1
        self._election_elapsed += 1
        if self._election_elapsed >= config.election_ticks:
            self._election_elapsed = 0
            self.transferee = 0  # The transfer timed out (Raft thesis §3.10).
            if config.check_quorum and not self._has_active_quorum():
                return False
        if self._heartbeat_elapsed >= config.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self.heartbeat()
            self._read_quorum.end_interval()
            self._write_quorum.end_interval()
        if not self.transferee:
            successor = self._handoff.tick()
            if successor:
                self.transfer(successor)
        return True

    def _has_active_quorum(self) -> bool:
        """Whether a quorum has responded since the last call (Raft thesis §6.2)."""
        configuration = self._state.configuration
        active = {m: m == self._id or p.recent_active for m, p in self._state.progress.items()}
        for member, progress in self._state.progress.items():
            progress.recent_active = member == self._id
        return joint_vote(configuration.voters, configuration.outgoing, active) is VoteResult.WON

    # --- leadership transfer (Raft thesis §3.10) ---------------------------------------------------

    def transfer(self, target: int) -> None:
        """Transfer leadership to ``target``. No proposals are accepted until that succeeds or times out."""
        progress = self._state.progress.get(target)
        is_voter = target in self._state.configuration.all_voters
        if progress is None or not is_voter or target == self.transferee:
            return
        if target == self._id:
            self.transferee = 0  # This cancels any other transfer (etcd raft.go, stepLeader).
            return
        if progress.is_stuck:
            return  # The target would refuse, and proposals would wait in vain.
        self.transferee = target
        self._election_elapsed = 0  # The transfer must complete within an election timeout.
        if progress.match == self._log.last_index:
            self._send_timeout_now(target)
        else:
            self.maybe_send_append(target)

    def _send_timeout_now(self, target: int) -> None:
        self._state.send(Message(MessageType.TIMEOUT_NOW, target))

    # --- reads -------------------------------------------------------------------------------------

    def read(self, request: ReadRequest) -> None:
        """Complete a read when this node is known to lead, and its commit index to be current."""
        self._reads.add(request, postpone=not self._has_committed_in_term())

    def _has_committed_in_term(self) -> bool:
        """Whether the commit index is known to cover all that earlier leaders have committed (Raft thesis §6.4)."""
        return self._log.term(self._log.committed) == self._state.term

    def _on_read_request(self, message: Message) -> None:
        """Count a request of this term like a heartbeat response, but only for itself. DESIGN.md explains why."""
        request = ReadRequest(message.sender, message.entries[0].data)
        state = self._state
        if message.term == state.term and message.sender in state.quorum_partners and self._has_committed_in_term():
            self._complete(state.visible_index, [request])
        else:
            self.read(request)

    def serve_reads(self) -> None:
        """Complete all waiting reads, or start a round of heartbeats for them."""
        if not self._reads.waiting:
            return
        configuration = self._state.configuration
        if configuration.voters == {self._id} and not configuration.outgoing:
            self._complete(self._state.visible_index, self._reads.take_waiting())
        else:
            self._reads.begin(self._state.visible_index, self._id)
            self._read_quorum.begin_round()
            self._ask_voters()

    def _ask_voters(self) -> None:
        """Ask the voters to confirm the last round of reads. Learners are skipped: their responses do not count."""
        self._has_unasked_voters = False
        learners = self._state.configuration.learners
        for member, progress in self._state.progress.items():
            if member == self._id or member in learners:
                continue
            if self._read_quorum.spares(member):
                self._has_unasked_voters = True
            else:
                self._send_heartbeat(member, progress)

    def _confirm_reads(self, sender: int, context: bytes) -> None:
        voters, outgoing = self._state.configuration.voters, self._state.configuration.outgoing
        for confirmed in self._reads.acknowledge(sender, context, voters, outgoing):
            self._read_quorum.reached(confirmed.acknowledged)
            self._complete(confirmed.index, confirmed.requests)

    @property
    def has_waiting_reads(self) -> bool:
        """Whether :meth:`serve_reads` has work."""
        return bool(self._reads.waiting)

    @property
    def pending_reads(self) -> int:
        """The number of requests for a read index that have no answer yet."""
        return self._reads.count + len(self._held_reads)

    def _complete(self, index: int, requests: Sequence[ReadRequest]) -> None:
        for request in requests:
            sender, context = request
            if sender in (0, self._id):
                self._state.answer_read(ReadState(index, context))
            elif index > self._log.committed and not self._state.takes_early_commits(sender):
                # The next leader's log may be shorter, and this member would wait for the index until it has grown.
                if len(self._held_reads) < MAX_READS:
                    self._held_reads.append((index, request))
            else:
                entries = (Entry(0, 0, context),)
                self._state.send(Message(MessageType.READ_INDEX_RESPONSE, sender, index=index, entries=entries))

    # --- configuration -----------------------------------------------------------------------------

    def configuration_changed(self) -> None:
        """Adapt to a new configuration: a quorum may be smaller now, and new members need the log."""
        if self.maybe_commit():
            self.broadcast_append()
        else:
            for member in self._state.progress:
                if member != self._id:
                    self.maybe_send_append(member, send_if_empty=False)
        if self.transferee and self.transferee not in self._state.configuration.all_voters:
            self.transferee = 0
        self._confirm_reads(self._id, self._reads.context)  # This node may be the only one left.
