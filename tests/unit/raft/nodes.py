"""Nodes in the initial states of tests, and a simple driver."""

from collections.abc import Iterable
from dataclasses import replace
from random import Random
from typing import Any

from twistedkv.pb import raft_pb2
from twistedkv.raft import confchange
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, Message, MessageType, Ready, Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.progress import Progress


def make_node(*voters: int, learners: tuple[int, ...] = (), **options: Any) -> RaftNode:
    """Create node 1 of a new cluster."""
    return RaftNode(
        RaftConfig(id=1, random=Random(7), **options), RaftLog(), HardState(), ConfState(voters, learners), 0
    )


def take(node: RaftNode) -> Ready:
    """Process the next Ready, including membership changes, and return it."""
    ready = node.ready()
    for entry in ready.committed:
        if entry.type is not EntryType.NORMAL:
            node.apply_conf_change(confchange.decode(entry))
    node.advance(ready)
    return ready


def settle(node: RaftNode) -> list[Ready]:
    """Process Readies until there are none left."""
    done = []
    while node.has_ready():
        done.append(take(node))
    return done


def sent_in(readies: Iterable[Ready]) -> list[Message]:
    """All messages in these Readies, in order."""
    return [message for ready in readies for message in (*ready.messages, *ready.responses)]


def kinds(messages: Iterable[Message]) -> list[tuple[MessageType, int]]:
    """Type and receiver of each message."""
    return [(message.type, message.to) for message in messages]


def candidate(*voters: int, **options: Any) -> RaftNode:
    """Node 1 of ``voters``, which has requested votes for term 1."""
    node = make_node(*voters, pre_vote=False, **options)
    node.campaign()
    settle(node)
    assert node.role is (Role.CANDIDATE if len(voters) > 1 else Role.LEADER)
    return node


def leader(*voters: int, **options: Any) -> RaftNode:
    """Node 1 as leader of ``voters`` in term 1, whose first entry has been acknowledged by all."""
    node = candidate(*voters, **options)
    for peer in voters[1:]:
        node.step(Message(MessageType.VOTE_RESPONSE, 1, peer, term=1))
    settle(node)
    for peer in node.progress:
        if peer != 1:
            acknowledge(node, peer, 1)
    settle(node)
    assert (node.role, node.commit, node.applied) == (Role.LEADER, 1, 1)
    return node


def acknowledge(node: RaftNode, peer: int, index: int) -> None:
    """Deliver an acknowledgement from ``peer`` up to ``index``."""
    node.step(Message(MessageType.APPEND_RESPONSE, 1, peer, term=node.term, index=index))


def follower(*voters: int, leader: int = 2, **options: Any) -> RaftNode:
    """Node 1 of ``voters`` as a follower of ``leader`` in term 1, with one committed entry."""
    node = make_node(*voters, **options)
    node.step(Message(MessageType.APPEND, 1, leader, term=1, entries=[Entry(1, 1, b"")], commit=1))
    settle(node)
    assert (node.leader, node.applied) == (leader, 1)
    return node


def change(kind: raft_pb2.ConfChangeType, member: int) -> raft_pb2.ConfChange:
    """A membership change."""
    return raft_pb2.ConfChange(id=1, type=kind, node_id=member)


def as_read(message: Message) -> Message:
    """The message as a receiver decodes it: sequences are lists, or empty."""
    return replace(message, entries=list(message.entries) or ())


def describe_progress(progress: Progress, is_learner: bool = False) -> str:
    """The state of a member in one line, in the format of etcd's tests."""
    parts = [f"{progress.state.value} match={progress.match} next={progress.next}"]
    if is_learner:
        parts.append("learner")
    if progress.is_paused:
        parts.append("paused")
    if progress.pending_snapshot:
        parts.append(f"pendingSnap={progress.pending_snapshot}")
    if not progress.recent_active:
        parts.append("inactive")
    if progress.inflight:
        full = "[full]" if progress.is_window_full else ""
        parts.append(f"inflight={len(progress.inflight)}{full}")
    return " ".join(parts)


def describe_configuration(configuration: Configuration) -> str:
    """The members in one line, in the format of etcd's tests."""

    def group(ids: frozenset[int]) -> str:
        return "(" + " ".join(f"{node:x}" for node in sorted(ids)) + ")"

    text = "voters=" + group(configuration.voters)
    text += f"&&{group(configuration.outgoing)}" if configuration.outgoing else ""
    text += f" learners={group(configuration.learners)}" if configuration.learners else ""
    text += f" learners_next={group(configuration.learners_next)}" if configuration.learners_next else ""
    return text + (" autoleave" if configuration.auto_leave else "")
