"""Raft for a member that has its log and its vote, but has lost the state before the beginning of its log.

Terms and votes are those of :class:`~twistedkv.raft.node.RaftNode`, by the member's real log. So no entry that the
member has acknowledged can be lost, however many members are in this situation at once. It applies nothing.

To get the state, it tells the leader that it has no entries. Claiming less than the truth is safe. Every leader, also
one of etcd, then sends a snapshot, or the log from its first entry. If such members are the majority, that is not
always enough, because the others need them to elect a leader and to commit: see :class:`RecoveryMode`.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from twistedkv.raft.candidate import RESPONSE_TO
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, Message, MessageType, Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import NO_MEMBER
from twistedkv.raft.validation import is_valid
from twistedkv.scheduling.transitions import Transitions

# A leader never resends entries that a member has acknowledged to it; it forgets them only in a new term. After this
# many heartbeats from such a leader, it is asked to transfer leadership. By then, all members have connected.
TRANSFER_AFTER_HEARTBEATS: Final = 5
NEW_TERM_AFTER_HEARTBEATS: Final = 30  # If it still leads after this many heartbeats, it is made to step down.

# Within this many election timeouts, the others would have elected a leader if they could.
LEADERLESS_TIMEOUTS: Final = 3
LENDING_TIMEOUTS: Final = 10  # An attempt to lend the log ends after this many election timeouts.

_FROM_LEADER: Final = frozenset({MessageType.APPEND, MessageType.HEARTBEAT})
_RESPONSES: Final = frozenset({*RESPONSE_TO.values(), MessageType.APPEND_RESPONSE, MessageType.HEARTBEAT_RESPONSE})


class RecoveryMode(Enum):
    """How a member that has lost its state takes part in its cluster."""

    # The member claims to have no entries, and never campaigns.
    ASKING = "asking"
    # The leader's state ends before this member's log begins, because the leader does not know yet that the entries in
    # between are committed. The member stores and acknowledges entries like any follower, until the leader commits one.
    FOLLOWING = "following"
    # A candidate may have the state, but cannot get this member's vote, because it lacks the last entries. The member
    # campaigns itself, sends the candidate those entries, and hands over to it. It accepts no requests meanwhile.
    LENDING = "lending"


_TRANSITIONS: Final = {
    RecoveryMode.ASKING: Transitions(RecoveryMode.FOLLOWING, RecoveryMode.LENDING),
    RecoveryMode.FOLLOWING: Transitions(RecoveryMode.ASKING, RecoveryMode.LENDING),
    RecoveryMode.LENDING: Transitions(RecoveryMode.ASKING),
}


class RecoveringNode(RaftNode):
    """The Raft node of a member that has lost its state. Its driver ignores committed entries and takes snapshots.

    Args:
        conf_state: the configuration at the beginning of ``log``.
        is_connected: whether a member can be reached at the moment.

    Attributes:
        beginning: the entries before the member's own log, as far as a leader has sent them.
    """

    def __init__(
        self,
        config: RaftConfig,
        log: RaftLog,
        hard_state: HardState,
        conf_state: ConfState,
        is_connected: Callable[[int], bool],
    ) -> None:
        # A node without a configuration votes, but does not campaign.
        super().__init__(config, log, hard_state, ConfState(), applied=log.compacted)
        self.mode = RecoveryMode.ASKING
        self.beginning: list[Entry] = []
        self._first_configuration = Configuration.of(conf_state)
        self._is_connected = is_connected
        self._ticks = 0
        self._leader_heard_at: int | None = None  # The tick at which a leader was last heard.
        self._stuck_term = 0
        # The number of heartbeats in ``_stuck_term`` from a leader that relies on entries which this member lacks.
        self._stuck_heartbeats = 0
        self._last_counted_at: int | None = None  # The tick at which the last of these heartbeats was counted.
        self._borrower = NO_MEMBER  # The member that the log is lent to; only in the mode LENDING.
        self._lending_ends_at = 0  # The tick at which the attempt to lend the log ends.

    @property
    def is_complete(self) -> bool:
        """Whether :attr:`beginning` reaches the member's own log."""
        return len(self.beginning) == self.log.compacted

    @property
    def has_leader(self) -> bool:
        """Whether another member has led recently."""
        return self._leader_heard_at is not None and not self.is_leaderless

    @property
    def is_leaderless(self) -> bool:
        """Whether the others have had the time to elect a leader, and none was heard."""
        silent_ticks = self._ticks - (self._leader_heard_at or 0)
        return silent_ticks >= LEADERLESS_TIMEOUTS * self.config.election_ticks

    def accepts_snapshot(self, index: int) -> bool:
        """Whether the member's log continues the received snapshot at ``index``.

        If not, the member follows the leader, so that the leader can commit more entries and send a later snapshot.
        """
        if index >= self.log.compacted:
            return True
        if self.mode is RecoveryMode.ASKING:
            self._become(RecoveryMode.FOLLOWING)
        return False

    def tick(self) -> None:
        """Advance the time by one tick."""
        self._ticks += 1
        if self.mode is RecoveryMode.LENDING and self._ticks >= self._lending_ends_at:
            self._stop_lending()
        super().tick()
        if self.role is Role.LEADER:
            self.transfer_leader(self._borrower)  # The transfer takes effect when the borrower has all entries.

    def step(self, message: Message) -> None:
        """Process a message from a peer. Snapshots, requests of clients and offers of leadership are ignored."""
        if not is_valid(message):
            return
        if message.type in _FROM_LEADER:
            self._step_from_leader(message)
        elif message.type in RESPONSE_TO:
            super().step(message)
            self._maybe_lend(message)
        elif message.type in _RESPONSES:
            super().step(message)

    def _become(self, mode: RecoveryMode) -> None:
        self.mode = _TRANSITIONS[self.mode][mode]

    # --- asking and following ----------------------------------------------------------------------

    def _step_from_leader(self, message: Message) -> None:
        if message.term < self.term:
            super().step(message)  # The answer makes the sender step down.
            return
        self._leader_heard_at = self._ticks
        if self.mode is RecoveryMode.LENDING:
            self._stop_lending()
        is_known = (message.term, message.sender) == (self.term, self.leader)
        if self.mode is RecoveryMode.FOLLOWING:
            super().step(message)
            if self.log.term(self.log.committed) == self.term:
                self._become(RecoveryMode.ASKING)
        elif message.type is MessageType.HEARTBEAT:
            self._acknowledge_leader(message, message.context)
            if message.commit > len(self.beginning):  # A leader commits no more than it knows a member to have.
                self._seek_new_term(message.sender)
        elif is_known:
            self._take_beginning(message)
        else:
            self._acknowledge_leader(message, b"")  # The answer makes the leader repeat the append.

    def _acknowledge_leader(self, message: Message, context: bytes) -> None:
        """Treat a message like a heartbeat that commits nothing."""
        super().step(Message(MessageType.HEARTBEAT, message.to, message.sender, message.term, context=context))

    def _take_beginning(self, append: Message) -> None:
        count = len(self.beginning)
        response = Message(MessageType.APPEND_RESPONSE, append.sender, index=append.index)
        if append.index > count:
            response.reject = True
            response.reject_hint = count
        else:
            # The entries before the member's log are committed, so every leader has the same ones (Raft §5.4).
            self.beginning += [entry for entry in append.entries if count < entry.index <= self.log.compacted]
            response.index = len(self.beginning)
        self.send(response)

    def _seek_new_term(self, leader: int) -> None:
        if self._last_counted_at == self._ticks:
            # Count one heartbeat per tick. Reads cause heartbeats, too, which would use up the leader's time for the
            # transfer in a moment.
            return
        self._last_counted_at = self._ticks
        if self._stuck_term != self.term:
            self._stuck_term = self.term
            self._stuck_heartbeats = 0
        self._stuck_heartbeats += 1
        if self._stuck_heartbeats >= NEW_TERM_AFTER_HEARTBEATS:
            self._become_follower(self.term + 1, NO_MEMBER)
        elif self._stuck_heartbeats == TRANSFER_AFTER_HEARTBEATS:
            others = sorted(self._first_configuration.voters - {self.config.id, leader})
            successor = next(filter(self._is_connected, others), NO_MEMBER)
            if successor != NO_MEMBER:
                self.send(Message(MessageType.TRANSFER_LEADER, leader, sender=successor))

    # --- lending -----------------------------------------------------------------------------------

    def _maybe_lend(self, request: Message) -> None:
        """Begin to lend the log if the sender of a vote request lacks entries, and all of them are in this log."""
        if self.mode is RecoveryMode.LENDING or not self.is_leaderless:
            return
        is_behind = not self.log.is_up_to_date(request.index, request.log_term)
        if is_behind and request.index >= self.log.compacted and self._knows_configuration():
            self._become(RecoveryMode.LENDING)
            self._borrower = request.sender
            self._lending_ends_at = self._ticks + LENDING_TIMEOUTS * self.config.election_ticks
            self.set_configuration(self._first_configuration)

    def _knows_configuration(self) -> bool:
        """Whether the configuration at the beginning of the log is still the current one.

        Counting votes by an outdated configuration would be unsafe.

        Only the state tells whether a membership change in the log was accepted.
        """
        entries = self.log.slice(self.log.compacted + 1, self.log.last_index)
        is_unchanged = all(entry.type is EntryType.NORMAL for entry in entries)
        return is_unchanged and not self._first_configuration.is_joint

    def _stop_lending(self) -> None:
        self._become(RecoveryMode.ASKING)
        self._become_follower(self.term, NO_MEMBER)
        self.set_configuration(Configuration.of(ConfState()))
