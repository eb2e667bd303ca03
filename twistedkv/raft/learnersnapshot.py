"""How a voter that has lost its state gets that of a learner, when no leader can send it one.

A learner applies only committed entries. So if the voter's log has the last of them, with the same term, the learner's
state is one that the voter had, or would have had (Raft §5.3), and the log continues it.

Raft has no message for this. The request and its answer are rejections of a pre-vote with a context of their own, which
etcd and earlier releases ignore. The state follows as a snapshot with a third context, since no leader sends it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from twistedkv.raft.messages import Message, MessageType, SnapshotMeta
from twistedkv.raft.state import RaftState

REQUEST: Final = b"StateRequest"  # its index and log term are those of the last entry before the voter's log
PROMISE: Final = b"StatePromise"  # keeps the voter waiting, because a large state takes long to copy
STATE: Final = b"StateOfLearner"

ASK_EVERY_TICKS: Final = 5


def _message(context: bytes, to: int, index: int = 0, log_term: int = 0) -> Message:
    return Message(MessageType.PRE_VOTE_RESPONSE, to, index=index, log_term=log_term, reject=True, context=context)


def is_request(message: Message) -> bool:
    """Whether a voter asks for the state with this message."""
    return message.type is MessageType.PRE_VOTE_RESPONSE and message.context == REQUEST


def is_state(message: Message) -> bool:
    """Whether this is a learner's snapshot. Raft must not get it, or it would take the learner for its leader."""
    return message.type is MessageType.SNAPSHOT and message.context == STATE


def answer(node: RaftState, request: Message) -> Message | None:
    """Promise the state, if a voter asks a learner that has applied enough. Returns the message for the snapshot."""
    configuration = node.configuration
    if node.config.id not in configuration.learners or request.sender not in configuration.all_voters:
        return None
    if request.log_term and node.log.term(request.index) == request.log_term:
        node.log.commit_to(request.index)  # the voter has applied it, but may have failed before it could say so
    snapshot = node.take_snapshot(request.sender)
    if snapshot is None or snapshot.meta.index < request.index:
        return None
    node.send(_message(PROMISE, request.sender))
    return Message(MessageType.SNAPSHOT, request.sender, node.config.id, node.term, snapshot=snapshot, context=STATE)


class LearnerSearch:
    """Searches for a learner that can send its state: asks each in turn, and stays with one while it promises to.

    Attributes:
        promises: how many have arrived.
    """

    def __init__(self, node: RaftState, learners: Iterable[int], is_connected: Callable[[int], bool]) -> None:
        self.promises = 0
        self._node = node
        self._learners = deque(sorted(learners))  # the first one was asked last
        self._is_connected = is_connected
        self._is_promised = False  # since the last request
        self._ticks = 0

    def tick(self) -> None:
        """Advance the time by one tick in which there is no leader."""
        self._ticks += 1
        if self._ticks % ASK_EVERY_TICKS or not any(map(self._is_connected, self._learners)):
            return
        if not self._is_promised:
            self._learners.rotate()
        while not self._is_connected(self._learners[0]):
            self._learners.rotate()
        self._is_promised = False
        log = self._node.log
        self._node.send(_message(REQUEST, self._learners[0], log.compacted, log.compacted_term))

    def takes(self, message: Message) -> bool:
        """Whether this message is a promise, which is no concern of Raft."""
        is_promise = message.type is MessageType.PRE_VOTE_RESPONSE and message.context == PROMISE
        if is_promise and self._learners and message.sender == self._learners[0]:
            self._is_promised = True
            self.promises += 1
        return is_promise

    def accepts(self, learner: int, state: SnapshotMeta) -> bool:
        """Whether the log continues a learner's state. If not, that learner is not asked again."""
        if learner not in self._learners:
            return False
        if state.term and self._node.log.term(state.index) == state.term:
            return True
        self._learners.remove(learner)
        return False
