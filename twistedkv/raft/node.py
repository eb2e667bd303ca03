"""The Raft state machine of one member: roles, terms and votes.

A node has no clock, disk or network. Its driver passes in time (:meth:`RaftNode.tick`), messages
(:meth:`RaftNode.step`) and requests. Then it takes a :class:`~twistedkv.raft.messages.Ready`, does the work listed
there, and confirms it with :meth:`RaftNode.advance`. The rules are those of the Raft thesis; where it leaves a choice,
those of etcd's raft.go, so that both can be members of one cluster. Each role has its own module:
:mod:`twistedkv.raft.leading.leader`, :mod:`twistedkv.raft.candidate` and :mod:`twistedkv.raft.follower`.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Final

from twistedkv.errors import InvariantError
from twistedkv.pb import raft_pb2
from twistedkv.raft import confchange
from twistedkv.raft.candidate import RESPONSE_TO, TRANSFER, Candidate
from twistedkv.raft.confchange import ConfChange
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.follower import Follower
from twistedkv.raft.invariants import check_invariants
from twistedkv.raft.leading.leader import Leader
from twistedkv.raft.leading.readindex import ReadRequest
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import (
    FORWARDED,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    ProposalDropped,
    ReadState,
    Ready,
    Role,
    SoftState,
)
from twistedkv.raft.quorum import VoteResult
from twistedkv.raft.state import NO_MEMBER, RaftState, StuckReason
from twistedkv.raft.validation import is_valid

_LAST_TERM: Final = (1 << 64) - 1  # The wire format cannot hold a higher term.
# A member that cannot apply entries leaves campaigning to the others for this many election timeouts.
_DEFERENCE_TIMEOUTS: Final = 5

_VOTES = frozenset(RESPONSE_TO)
_FROM_LEADER = frozenset({MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT})
# A leader sends these messages again until there is a response.
_REPEATED = frozenset({MessageType.APPEND, MessageType.HEARTBEAT})
_RESPONSES = frozenset(RESPONSE_TO.values()) | {
    MessageType.APPEND_RESPONSE,
    MessageType.HEARTBEAT_RESPONSE,
    MessageType.READ_INDEX_RESPONSE,
}


def _any_changes(entries: Sequence[Entry]) -> bool:
    return any(entry.type is not EntryType.NORMAL for entry in entries)


class RaftNode(RaftState):
    """A member's Raft state machine, created from what it had stored durably."""

    def __init__(
        self, config: RaftConfig, log: RaftLog, hard_state: HardState, conf_state: ConfState, applied: int
    ) -> None:
        super().__init__(config, log, hard_state, conf_state, applied)
        self.role = Role.FOLLOWER
        # Whether the term began while a leader was known, so probably by a leadership transfer.
        self.term_is_planned = False
        self._as_follower = Follower(self)
        self._as_candidate: Candidate | None = None  # This is set only while this node is a candidate or pre-candidate.
        self._as_leader: Leader | None = None  # This is set only while this node is the leader.
        self._election_elapsed = 0  # The ticks since the last message from a leader, or the last vote for a candidate.
        self._election_timeout = 0
        self._leaderless_ticks = 0  # The ticks since a leader was last known, or since this node last campaigned.
        self._failover_ticks = 0  # The ticks that are left of the election timeout after report_refused().
        self._taken: Ready | None = None  # The last Ready, until advance().
        self._delayed_snapshot: Message | None = None  # A snapshot message that must wait for advance().
        # The hard state as last reported to the driver.
        self._hard_state = HardState(self.term, self.vote, log.committed)
        self._soft_state = SoftState(self.leader, self.role)
        self._become_follower(self.term, NO_MEMBER)

    # --- state -------------------------------------------------------------------------------------

    @property
    def commit(self) -> int:
        """The highest index known to be committed."""
        return self.log.committed

    @property
    def applied(self) -> int:
        """The highest index that the driver has confirmed with :meth:`advance`, or got from :meth:`take_durable`."""
        return self.log.applied

    @property
    def transferee(self) -> int:
        """The member that leadership is being transferred to, or 0."""
        return self._as_leader.transferee if self._as_leader else NO_MEMBER

    @property
    def pending_reads(self) -> int:
        """The number of requests for a read index that this node has to answer as the leader."""
        return self._as_leader.pending_reads if self._as_leader else 0

    @property
    def has_deferred(self) -> bool:
        """Whether the driver should call :meth:`send_deferred` in a few milliseconds."""
        return self._as_leader is not None and self._as_leader.has_deferred

    @property
    def change_is_pending(self) -> bool:
        """Whether the log may have a membership change that is not applied yet. If so, a new one would be ignored."""
        if self._as_leader is not None:
            return self._as_leader.change_is_pending
        log = self.log
        first = max(log.applied, log.compacted) + 1
        return first <= log.last_index and _any_changes(log.slice(first, log.last_index))

    @property
    def is_failing_over(self) -> bool:
        """Whether this node has forgotten its leader within the last election timeout, and knows no other yet."""
        return self._failover_ticks > 0 and self.leader == NO_MEMBER

    @property
    def _early_pre_candidate(self) -> Candidate | None:
        """This node's pre-vote during a failover, which voters ignore until they have forgotten the leader, too."""
        return self._as_candidate if self.role is Role.PRE_CANDIDATE and self.is_failing_over else None

    @property
    def _is_promotable(self) -> bool:
        return self.config.id in self.configuration.all_voters and self.log.snapshot is None

    # --- requests ----------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the time by one tick."""
        self._failover_ticks = max(self._failover_ticks - 1, 0)
        if self._as_leader is not None:
            if not self._as_leader.tick():
                self._become_follower(self.term, NO_MEMBER)
            return
        self._election_elapsed += 1
        self._leaderless_ticks = self._leaderless_ticks + 1 if self.leader == NO_MEMBER else 0
        if self._election_elapsed < self._election_timeout:
            if (candidate := self._early_pre_candidate) is not None:
                candidate.request_votes()
            return
        if self._is_promotable and not self._defers_to_others():
            self._election_elapsed = self._leaderless_ticks = 0
            self.campaign()
        elif self._is_promotable or self.config.forgets_leader:
            self.leader = NO_MEMBER

    def _defers_to_others(self) -> bool:
        """Whether this node starts no election although its timeout has passed, because it is stuck."""
        if self.stuck is StuckReason.APPLYING:
            # It does not wait forever: the others may be stuck, too, or may lack entries that only this node has. The
            # election timer cannot measure the wait, because each of their new terms resets it.
            return self._leaderless_ticks < _DEFERENCE_TIMEOUTS * self.config.election_ticks
        # A node that cannot write could not store its own vote, and its higher term would depose the leader when the
        # disk recovers.
        return self.stuck is StuckReason.WRITING

    def campaign(self, *, transfer: bool = False) -> None:
        """Start an election, unless this node leads, cannot lead, or has yet to apply a committed membership change.

        Args:
            transfer: whether the leader has asked for the election (Raft thesis §3.10).
        """
        if self.role is Role.LEADER or not self._is_promotable or self.term == _LAST_TERM:
            return
        if _any_changes(self.log.to_apply()):
            return  # The current configuration is known to be outdated (etcd raft.go, hup).
        if self.config.pre_vote and not transfer:
            self._become_pre_candidate()
        else:
            self._become_candidate(transfer=transfer)

    def propose(self, datas: Sequence[bytes], *, bound: bool = False) -> None:
        """Append entries to the cluster's log. They may still be lost; proposing them again may append them twice.

        Args:
            bound: whether they may only become entries of the current term, as a leader's own always do. A leader that
                does not know ``BOUND_PROPOSE`` ignores them.

        Raises:
            ProposalDropped: the entries cannot be accepted now. None was appended.
        """
        if self._as_leader is not None:
            self._as_leader.propose(datas)
        else:
            self._as_follower.propose([Entry(0, 0, data) for data in datas], bound=bound)

    def propose_conf_change(self, change: ConfChange) -> None:
        """Like :meth:`propose`, for a membership change. When the entry is committed, call :meth:`apply_conf_change`.

        The leader replaces the change with an empty entry if an earlier one is not applied yet, or if it is invalid.
        """
        entry = confchange.encode(change)
        if self._as_leader is not None:
            self._as_leader.propose_entries([entry])
        else:
            self._as_follower.propose([entry])

    def read_index(self, context: bytes, *, with_term: bool = False) -> None:
        """Request a read index: a state that has applied it may serve a linearizable read.

        The result is in :attr:`Ready.read_states` with the same ``context``. There is none if the leader or a message
        is lost: repeat the request after a timeout or a change of leader.

        Args:
            with_term: whether a follower sends its term, which can save the leader a round of heartbeats. etcd makes no
                use of it, and drops such a request in a later term instead of passing it on (etcd raft.go, Step).

        Raises:
            ProposalDropped: there is no leader.
        """
        if self._as_leader is not None:
            self._as_leader.read(ReadRequest(self.config.id, context))
        else:
            self._as_follower.read(context, with_term=with_term)

    def transfer_leader(self, target: int) -> None:
        """Ask the leader to transfer leadership to ``target``.

        If the transfer succeeds, :attr:`leader` changes within an election timeout.

        Raises:
            ProposalDropped: there is no leader.
        """
        if self._as_leader is not None:
            self._as_leader.transfer(target)
        else:
            self._as_follower.transfer(target)

    def send_deferred(self) -> None:
        """Send the messages that a busy leader has held back, see :mod:`twistedkv.raft.leading.deferral`."""
        if self._as_leader is not None:
            self._as_leader.send_deferred()

    def report_clients(self, has_clients: bool) -> None:
        """Report whether this member has clients. If it has, the leader holds back no entries or commit indexes."""
        is_first = has_clients and not self.has_clients
        self.has_clients = has_clients
        if is_first and self.leader not in (NO_MEMBER, self.config.id):
            self._as_follower.send_status()  # The clients must not wait for the next heartbeat.

    def report_unreachable(self, member: int) -> None:
        """Report that a message to ``member`` was lost."""
        if self._as_leader is not None:
            self._as_leader.report_unreachable(member)

    def report_refused(self, member: int) -> None:
        """Report that ``member`` has closed its connections and refuses new ones, so its process has probably ended.

        If it is the leader, this node forgets it and begins a pre-vote. That succeeds only if a quorum has done so.
        """
        if member != self.leader or self.role is not Role.FOLLOWER:
            return
        if not (self.config.pre_vote and self.config.check_quorum):
            return  # Without these two options, one broken link would depose the leader.
        self.leader = NO_MEMBER
        self._failover_ticks = self.config.election_ticks
        if self.stuck is StuckReason.NO:
            self.campaign()

    def report_snapshot(self, member: int, *, failed: bool) -> None:
        """Report whether the snapshot for ``member`` was delivered."""
        if self._as_leader is not None:
            self._as_leader.report_snapshot(member, failed=failed)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed membership change. Call this for each one in a Ready, in order, before :meth:`advance`.

        If the driver rejects a change by its own rules, it must apply it with ``node_id`` 0 on every member.

        Raises:
            ConfChangeError: the change is invalid; nothing was changed.
        """
        self.set_configuration(self.configuration.changed(confchange.as_v2(change)))
        is_voter = self.config.id in self.configuration.all_voters
        if self._as_candidate is not None and not is_voter:
            self._become_follower(self.term, NO_MEMBER)  # A member without a vote cannot be elected.
        elif self._as_leader is not None and is_voter:
            self._as_leader.configuration_changed()
        # A leader without a vote leads until it is stopped (Raft §6). Others may not know of its removal yet: if it
        # stepped down, the remaining one of two voters would wait forever for its vote.
        self._maybe_leave_joint()
        return self.configuration.state

    # --- the driver's loop -------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether :meth:`ready` has work for the driver. False between :meth:`ready` and :meth:`advance`."""
        log, outbox = self.log, self.outbox
        return self._taken is None and bool(
            log.stable < log.last_index
            or log.applied < log.committed
            or outbox.messages
            or outbox.read_states
            or outbox.responses
            or outbox.own_votes
            or log.snapshot is not None
            or (self._as_leader is not None and self._as_leader.has_waiting_reads)
            or self._hard_state != (self.term, self.vote, log.committed)
            or self._soft_state != (self.leader, self.role)
        )

    def ready(self) -> Ready:
        """Return the work for the driver, to be done in this order:

        1. Make ``snapshot``, ``hard_state`` and ``entries`` durable together. ``messages`` may be sent in the meantime.
        2. Send ``responses``.
        3. Apply ``snapshot`` or ``committed``.
        4. Serve each of ``read_states`` when its index is applied.
        5. Call :meth:`advance`.

        Raises:
            InvariantError: the node's state is inconsistent, see :mod:`twistedkv.raft.invariants`.
        """
        if self._taken is not None:
            raise InvariantError("ready() was called twice without advance()")
        log = self.log
        if self._as_leader is not None:
            self._as_leader.serve_reads()
            self._as_leader.commit_alone()
        check_invariants(self, self._hard_state)
        hard_state = None
        must_sync = log.stable < log.last_index
        if self._hard_state != (self.term, self.vote, log.committed):
            hard_state = HardState(self.term, self.vote, log.committed)
            must_sync = must_sync or hard_state[:2] != self._hard_state[:2]
            self._hard_state = hard_state
        soft_state = self.take_soft_state()
        entries, committed = log.to_persist(), log.to_apply()
        messages, responses, read_states = self.outbox.take()
        self._taken = Ready(
            soft_state, hard_state, entries, log.snapshot, committed, messages, responses, read_states, must_sync
        )
        return self._taken

    def take_soft_state(self) -> SoftState | None:
        """Return leader and role if they have changed since they were last returned, here or in a Ready.

        Call it with :meth:`take_unsynced`, or a leader whose disk hangs would not learn that it was replaced.
        """
        if self._soft_state == (self.leader, self.role):
            return None
        self._soft_state = SoftState(self.leader, self.role)
        return self._soft_state

    def take_unsynced(self) -> tuple[Sequence[Message], Sequence[ReadState]]:
        """Return new messages to send and reads to serve that need not wait for the disk.

        Call it at any time. Between :meth:`ready` and :meth:`advance`, it keeps a slow disk from delaying heartbeats
        and reads. A read index does not depend on the write in progress; as always, serve a read when its index is
        applied.
        """
        if self._as_leader is not None:
            self._as_leader.serve_reads()
        return self.outbox.take_unsynced()

    def take_durable(self) -> Sequence[Entry]:
        """Return the committed entries that this node has written, and count them as applied.

        Call it like :meth:`take_unsynced`, so that they need not wait for the write of later entries. They are removed
        from the current Ready. A membership change, and all entries after it, are left to a Ready.
        """
        log = self.log
        last = min(log.committed, log.stable)
        if log.applied >= last or log.snapshot is not None:
            return ()
        entries = list(takewhile(lambda entry: entry.type is EntryType.NORMAL, log.slice(log.applied + 1, last)))
        if self._taken is not None:
            del self._taken.committed[: len(entries)]
        if entries:
            self._applied(entries)
        return entries

    def advance(self, ready: Ready) -> None:
        """Confirm that all of ``ready`` is durable, and that its committed entries were applied or queued in order.

        Only then do this node's own entries and votes count towards a quorum. Later proposals are in the next Ready.
        """
        if ready is not self._taken:
            raise InvariantError("advance() needs the last Ready")
        self._taken = None
        log = self.log
        if ready.entries:
            log.stable_to(ready.entries)
        if ready.snapshot is not None:
            log.snapshot = None
            log.applied_to(ready.snapshot.meta.index)
        if self._as_leader is not None:
            self._as_leader.count_own_entries()
        if self.outbox.taken_votes:
            self._count_own_votes()
        if ready.committed:
            self._applied(ready.committed)
        if self._delayed_snapshot is not None:
            message, self._delayed_snapshot = self._delayed_snapshot, None
            self.step(message)

    def _applied(self, entries: Sequence[Entry]) -> None:
        self.log.applied_to(entries[-1].index)
        if self._as_leader is not None and self._as_leader.uncommitted_bytes:
            self._as_leader.reduce_uncommitted(entries)
        self._maybe_leave_joint()

    # --- messages ----------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a message from a peer. The results are in the next :meth:`ready`.

        Ignores messages that no member can have sent, see :mod:`twistedkv.raft.validation`.

        Raises:
            InvariantError: the leader considers entries committed that this node had acknowledged and then lost.
        """
        kind, sender = message.type, message.sender
        if not is_valid(message) or (sender == self.config.id and kind is not MessageType.TRANSFER_LEADER):
            # The message is forged. A node sends itself no messages, but in a TRANSFER_LEADER message, the field
            # `sender` names the member that is to become the leader, which may be this node.
            return
        if kind in _RESPONSES and sender not in self.progress:
            # The response is from a removed member, which must not make anyone step down (etcd raft/node.go, run).
            return
        if message.term == self.term or kind in FORWARDED:
            pass
        elif message.term > self.term:
            if kind in _VOTES and self._has_lease() and message.context != TRANSFER:
                return  # Raft thesis §4.2.3: there is an active leader; the candidate may be a removed member
            if kind is MessageType.PRE_VOTE or (kind is MessageType.PRE_VOTE_RESPONSE and not message.reject):
                pass  # Raft thesis §9.6: no term changes before an election can be won
            else:
                self._become_follower(message.term, message.sender if kind in _FROM_LEADER else NO_MEMBER)
        else:
            self._respond_to_stale(message)
            return
        if kind in _VOTES:
            self._on_vote_request(message)
        elif self._as_leader is not None:
            try:  # noqa: SIM105 - suppress() would take three calls for every message
                self._as_leader.step(message)
            except ProposalDropped:
                pass  # The proposer is a peer, which has a timeout.
        elif kind in _FROM_LEADER:
            self._on_leader_message(message)
        elif self._as_candidate is not None:
            self._count_vote(self._as_candidate, message)
        elif kind is not MessageType.TIMEOUT_NOW:
            self._as_follower.step(message)
        elif self.leader in (sender, NO_MEMBER) and self.stuck is StuckReason.NO:
            self.campaign(transfer=True)

    def _has_lease(self) -> bool:
        return (
            self.config.check_quorum
            and self.leader != NO_MEMBER
            and self._election_elapsed < self.config.election_ticks
        )

    def _respond_to_stale(self, message: Message) -> None:
        """Ignore a message from an old term (Raft §5.1), but answer if the sender would otherwise wait forever."""
        if message.type in _REPEATED and (self.config.check_quorum or self.config.pre_vote):
            # This node has a higher term, after failed elections. It ignores the leader's appends, and others ignore
            # its vote requests. This answer makes the leader step down, which resolves that (etcd raft.go, Step).
            self.send(Message(MessageType.APPEND_RESPONSE, message.sender))
        elif message.type is MessageType.PRE_VOTE:
            self.send(Message(MessageType.PRE_VOTE_RESPONSE, message.sender, reject=True))

    def _on_vote_request(self, message: Message) -> None:
        pre = message.type is MessageType.PRE_VOTE
        if pre and message.term > self.term and (candidate := self._early_pre_candidate) is not None:
            # All voters have begun at about the same time. If they granted each other's pre-votes, they would split the
            # vote.
            if candidate.outranks(message):
                candidate.request_votes()  # The sender may have ignored the last request, but would grant it now.
                return
            self._become_follower(self.term, NO_MEMBER)
        response = RESPONSE_TO[message.type]
        free = (
            self.vote == message.sender  # Raft §5.2: one vote per term
            or (self.vote == NO_MEMBER and self.leader == NO_MEMBER)
            or (pre and message.term > self.term)
        )
        if free and self.log.is_up_to_date(message.index, message.log_term):  # Raft §5.4.1
            # A pre-vote is for a future term, and the answer must carry the same one.
            self.send(Message(response, message.sender, term=message.term))
            if not pre:
                self._election_elapsed = 0
                self.vote = message.sender
        else:
            self.send(Message(response, message.sender, reject=True))

    def _on_leader_message(self, message: Message) -> None:
        if self._as_candidate is not None:
            self._become_follower(self.term, message.sender)  # Raft §5.2: another candidate has won this term
        elif self.leader != message.sender:
            if self.leader != NO_MEMBER:
                return  # Raft §5.2: there is only one leader per term, so the sender does not lead
            self.leader = message.sender
        self._election_elapsed = 0
        if self._taken is not None and message.type is MessageType.SNAPSHOT:
            self._delayed_snapshot = message  # The driver may still be applying older membership changes.
        else:
            self._as_follower.step(message)

    def _count_own_votes(self) -> None:
        votes, self.outbox.taken_votes = self.outbox.taken_votes, []
        for vote in votes:
            if self._as_candidate is not None:
                self._count_vote(self._as_candidate, vote)

    def _count_vote(self, candidate: Candidate, message: Message) -> None:
        match candidate.count(message):
            case VoteResult.WON if candidate.pre:
                self._become_candidate()
            case VoteResult.WON:
                self._become_leader()
            case VoteResult.LOST:
                self._become_follower(self.term, NO_MEMBER)

    # --- roles -------------------------------------------------------------------------------------

    def _reset(self, term: int) -> None:
        if term != self.term:
            follows = self.leader not in (NO_MEMBER, self.config.id)
            self.term_is_planned = follows and self._election_elapsed < self.config.election_ticks
            self.term = term
            self.vote = NO_MEMBER
        self.leader = NO_MEMBER
        self._as_leader = self._as_candidate = None
        self._election_elapsed = 0
        # Raft §5.2: random, so that not all followers start an election at the same time.
        ticks = self.config.election_ticks
        self._election_timeout = ticks + self.config.random.randrange(ticks)

    def _become_follower(self, term: int, leader: int) -> None:
        self._reset(term)
        self.role = Role.FOLLOWER
        self.leader = leader

    def _become_leader(self) -> None:
        self._reset(self.term)
        self.role = Role.LEADER
        self.leader = self.config.id
        self._as_leader = Leader(self)
        self._as_leader.propose([b""])  # Raft §5.4.2, §8: an entry of this term commits all earlier ones

    def _become_pre_candidate(self) -> None:
        """Ask whether an election could be won, without changing term or vote (Raft thesis §9.6)."""
        self.leader = NO_MEMBER
        self.role = Role.PRE_CANDIDATE
        self._as_candidate = Candidate(self, pre=True)
        self._as_candidate.request_votes()

    def _become_candidate(self, *, transfer: bool = False) -> None:
        self._reset(self.term + 1)
        self.vote = self.config.id
        self.role = Role.CANDIDATE
        self._as_candidate = Candidate(self, pre=False)
        self._as_candidate.request_votes(transfer=transfer)

    def _maybe_leave_joint(self) -> None:
        """Propose leaving a joint configuration with auto_leave, once the change that started it is applied."""
        leader, configuration = self._as_leader, self.configuration
        if leader is not None and configuration.auto_leave and self.log.applied >= leader.pending_conf_index:
            # The proposal is dropped during a leadership transfer, and repeated after the next applied entry.
            with suppress(ProposalDropped):
                leader.propose_entries([confchange.encode(raft_pb2.ConfChangeV2())])
