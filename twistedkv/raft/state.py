"""The state of a node in every role (Raft, figure 2), and its outgoing messages."""

from collections.abc import Callable, Sequence
from enum import Enum

from twistedkv.raft.confchange import Configuration
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import NO_LIMIT, RaftLog
from twistedkv.raft.messages import FORWARDED, ConfState, Entry, HardState, Message, MessageType, ReadState, Snapshot
from twistedkv.raft.progress import Progress
from twistedkv.raft.quorum import VoteResult, joint_vote

NO_MEMBER = 0

# A node takes no more entries while this much of its log is not applied. The last append or proposal may exceed it.
MAX_BACKLOG_BYTES = 64 << 20
# At most this many messages wait for the disk, at about 200 bytes each. Further ones are dropped, as a network might
# drop them.
MAX_RESPONSES = 4096

# Messages that promise something durable (Raft §5.1, figure 2). That includes vote requests, which promise the log they
# describe. Otherwise a node could lose the end of its log in a crash, ask again in the same term, and count votes that
# it was given for the longer log.
_AFTER_SYNC = frozenset(
    {MessageType.APPEND_RESPONSE, MessageType.VOTE, MessageType.VOTE_RESPONSE, MessageType.PRE_VOTE_RESPONSE}
)


class StuckReason(Enum):
    """The reason why a running member is stuck. The driver decides it; the values are used in messages."""

    NO = "works"
    APPLYING = "cannot apply changes"  # The member still votes and stores entries.
    WRITING = "cannot write its log"


class MessageOutbox:
    """The messages of a node until its driver takes them, separated by whether they must wait for the disk.

    Most need not wait: a leader's appends only count when others have stored them (Raft thesis §10.2.1), and no member
    relies on heartbeats or requests being durable.
    """

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self.messages: list[Message] = []  # The messages that may be sent immediately.
        self.responses: list[Message] = []  # The messages that must wait for the disk.
        self.read_states: list[ReadState] = []
        self.own_votes: list[Message] = []  # This node's votes for itself, which count when they are durable.
        self.taken_votes: list[Message] = []  # This node's own votes in the Ready that is being written.

    def put(self, message: Message, term: int) -> None:
        """Add a message from this node, in ``term`` unless the message has another term or needs none."""
        kind = message.type
        if not message.sender:
            message.sender = self._node_id
        if message.term == 0 and kind not in FORWARDED:
            message.term = term
        if kind not in _AFTER_SYNC:
            self.messages.append(message)
        elif message.to == self._node_id:
            self.own_votes.append(message)
        elif len(self.responses) < MAX_RESPONSES:
            self.responses.append(message)

    def take(self) -> tuple[Sequence[Message], Sequence[Message], Sequence[ReadState]]:
        """Return the messages, the messages that must wait for the disk, and the reads, for a Ready.

        This node's own votes so far become durable with that Ready; later ones with the next.
        """
        messages, responses, read_states = self.messages, self.responses, self.read_states
        self.messages, self.responses, self.read_states = [], [], []
        if self.own_votes:
            self.taken_votes, self.own_votes = self.own_votes, []
        return messages, responses, read_states

    def take_unsynced(self) -> tuple[Sequence[Message], Sequence[ReadState]]:
        """Return only messages and reads that need not wait for the disk."""
        messages, read_states = self.messages, self.read_states
        self.messages, self.read_states = [], []
        return messages, read_states


class RaftState:
    """The state that a node's roles share. Only :class:`~twistedkv.raft.node.RaftNode` changes the term and the role.

    Args:
        log: the durable log; only the node may change it from now on.
        hard_state: the durable term, vote and commit index.
        conf_state: the configuration as of ``applied``.
        applied: the last index that the driver has applied; at least the index of the last compaction.

    Raises:
        InvariantError: these arguments contradict each other.
    """

    def __init__(
        self, config: RaftConfig, log: RaftLog, hard_state: HardState, conf_state: ConfState, applied: int
    ) -> None:
        self.config = config
        self.log = log
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.leader = NO_MEMBER
        self.stuck = StuckReason.NO
        self.has_clients = True  # See RaftNode.report_clients().
        self._state_index = NO_LIMIT  # See report_applied().
        self.progress: dict[int, Progress] = {}
        self.early_commit = 0  # The highest index that this node has sent as an early commit index since it last won.
        self.outbox = MessageOutbox(config.id)
        self.connect(take_snapshot=lambda member: None)
        # The commit index is not synced on its own, so ``applied`` can be higher; what was applied was also committed.
        log.commit_to(max(hard_state.commit, applied))
        log.applied_to(applied)
        self.set_configuration(Configuration.of(conf_state))

    def connect(
        self,
        *,
        take_snapshot: Callable[[int], Snapshot | None],
        can_take: Callable[[int, Sequence[Entry]], bool] = lambda member, entries: True,
        takes_early_commits: Callable[[int], bool] = lambda member: False,
    ) -> None:
        """Set the functions by which a leader decides what to send to a member.

        Args:
            take_snapshot: returns the newest snapshot for a member, or None if there is none yet.
            can_take: whether a member may be sent these entries. If not, it gets a snapshot.
            takes_early_commits: whether a member applies only entries that it has synced, and repeats its reads under
                a new leader. It may then get a commit index, or a read index, that still depends on a sync.
        """
        self.take_snapshot = take_snapshot
        self.can_take = can_take
        self.takes_early_commits = takes_early_commits

    def report_stuck(self, stuck: StuckReason) -> None:
        """Report what this member cannot do. A member that is stuck leaves the leadership to those that are not."""
        self.stuck = stuck

    def report_applied(self, index: int) -> None:
        """Report how far the state has applied the log. Only needed by a driver that queues committed entries."""
        self._state_index = index

    @property
    def visible_index(self) -> int:
        """On a leader, the last entry that any member may have applied. A read must wait for it.

        A follower may apply an entry before the leader knows that it is committed; DESIGN.md explains why.
        """
        return max(self.log.durable_commit, self.early_commit)

    @property
    def backlog_bytes(self) -> int:
        """The size in memory of the entries that the state has not applied: unstable, uncommitted or queued."""
        return self.log.bytes_after(min(self._state_index, self.log.applied))

    @property
    def is_full(self) -> bool:
        """Whether this node takes no more entries until it has written or applied some."""
        if self.backlog_bytes < min(MAX_BACKLOG_BYTES, self.config.max_backlog_bytes):
            return False
        if self.leader == self.config.id:
            return True
        # A follower that only waits for a commit must go on: a new leader commits nothing without an entry of its own.
        log = self.log
        return log.stable < log.last_index or min(self._state_index, log.applied) < log.committed

    def send(self, message: Message) -> None:
        """Send a message from this node. If it promises something durable, it waits for the disk (etcd raft.go)."""
        self.outbox.put(message, self.term)

    def answer_read(self, state: ReadState) -> None:
        """Return the result of a read that this node requested."""
        self.outbox.read_states.append(state)

    def set_configuration(self, configuration: Configuration) -> None:
        """Switch to ``configuration``. Keeps the progress of existing members, and adds new ones."""
        self.configuration = configuration
        next_index = max(self.log.last_index, 1)
        progress: dict[int, Progress] = {}
        for member in sorted(configuration.members):
            known = self.progress.get(member)
            if known is None:
                known = Progress(next_index, self.config.max_inflight, self.config.max_inflight_bytes)
                known.recent_active = True  # Otherwise a leader might step down because of a new member.
            progress[member] = known
        self.progress = progress
        voters, outgoing, me = configuration.voters, configuration.outgoing, self.config.id
        # The members that are a quorum together with this node.
        self.quorum_partners = {
            member for member in progress if joint_vote(voters, outgoing, {me: True, member: True}) is VoteResult.WON
        } - {me}
