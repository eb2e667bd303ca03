"""The data types of Raft: entries, persistent state, messages, and the work for the driver.

On the wire, messages have raftpb's format (``twistedkv/pb/raft.proto``).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import NamedTuple


class EntryType(IntEnum):
    """raftpb.EntryType."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class Entry(NamedTuple):
    """One log entry; ``data`` is opaque to Raft. A tuple, because one is created for every write."""

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    data: bytes
    type: EntryType = EntryType.NORMAL


class HardState(NamedTuple):
    """What must be durable before responding to others (Raft, figure 2). ``vote`` 0 means none."""

    term: int = 0
    vote: int = 0
    commit: int = 0


class ConfState(NamedTuple):
    """The cluster's configuration as of one log index.

    ``voters_outgoing`` and ``learners_next`` are only used in joint consensus.
    """

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class SnapshotMeta(NamedTuple):
    """The position in the log that a snapshot corresponds to."""

    index: int = 0  # type: ignore[assignment]  # hides tuple.index
    term: int = 0
    conf_state: ConfState = ConfState()


class MessageType(IntEnum):
    """The types of raftpb.MessageType that members send to each other."""

    PROPOSE = 2
    APPEND = 3
    APPEND_RESPONSE = 4
    VOTE = 5
    VOTE_RESPONSE = 6
    SNAPSHOT = 7
    HEARTBEAT = 8
    HEARTBEAT_RESPONSE = 9
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESPONSE = 16
    PRE_VOTE = 17
    PRE_VOTE_RESPONSE = 18
    # etcd does not have these two. They share the streams of Raft's messages, have no term, and are not for the node.
    LEASE_QUERIES = 1000
    LEASE_ANSWERS = 1001
    # A PROPOSE that only the leader of its term accepts, and that is never passed on. etcd does not have it either.
    BOUND_PROPOSE = 1002
    VOTER_REPORT = 1003  # Like the messages for leases, this one is only ours, and is not for the node.


# Requests forwarded to the leader, which are valid in any term (etcd raft.go, send).
FORWARDED = frozenset({MessageType.PROPOSE, MessageType.READ_INDEX})
PROPOSALS = frozenset({MessageType.PROPOSE, MessageType.BOUND_PROPOSE})


class Snapshot(NamedTuple):
    """A state and its position in the log. Only the driver interprets ``data``."""

    meta: SnapshotMeta
    data: bytes = b""


@dataclass(slots=True)
class Message:
    """A message between members (raftpb.Message).

    Do not change a message after sending it. The class is not frozen, because creating it would take twice as long.
    """

    type: MessageType
    to: int
    sender: int = 0
    term: int = 0  # Requests forwarded to the leader need no term. See RaftNode.read_index() for one that has it.
    log_term: int = 0  # The term of the entry at ``index``.
    # In a heartbeat response, where etcd neither sets nor reads it, the index is 1 if the sender has no clients.
    index: int = 0
    entries: Sequence[Entry] = ()
    commit: int = 0
    snapshot: Snapshot | None = None
    # In a response to a heartbeat, where etcd neither sets nor reads them, these two fields have another meaning.
    reject: bool = False  # In a heartbeat response, this says that the sender is full.
    reject_hint: int = 0  # In a heartbeat response, this is 1 if the sender is stuck.
    context: bytes = b""


class Role(Enum):
    """The role of a node in its term (Raft §5.1). A learner is a follower without a vote."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class SoftState(NamedTuple):
    """State that is not stored. ``leader`` 0 means none."""

    leader: int
    role: Role


class ReadState(NamedTuple):
    """The result of :meth:`~twistedkv.raft.node.RaftNode.read_index`: serve the read when ``index`` is applied."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    context: bytes


class Ready(NamedTuple):
    """The work for the driver, see :meth:`~twistedkv.raft.node.RaftNode.ready`."""

    soft_state: SoftState | None  # The new soft state, or None if it is unchanged.
    hard_state: HardState | None  # The new hard state, or None if it is unchanged.
    entries: Sequence[Entry]  # The entries to persist.
    snapshot: Snapshot | None  # A snapshot to install, which replaces the log before it.
    committed: list[Entry]  # The entries to apply when ``entries`` are durable. take_durable() may remove some.
    messages: Sequence[Message]  # The messages to send immediately, without waiting for the disk (Raft thesis §10.2.1).
    responses: Sequence[Message]  # The messages to send when ``entries`` and ``hard_state`` are durable.
    read_states: Sequence[ReadState]
    must_sync: bool  # Whether ``hard_state`` or ``entries`` need a sync. A new commit index alone does not.


class ProposalDropped(Exception):
    """The proposal was not accepted: there is no leader, it is transferring leadership, or this node was removed."""
