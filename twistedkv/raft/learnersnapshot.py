"""State transfer from a learner to a voter that has lost its state, when there is no leader to send a snapshot.

A learner applies only committed entries. So if the voter's log has the last entry that the learner has applied, with
the same term, the voter had the learner's state or would have had it (Raft §5.3), and its log continues from there.

Raft has no message for this. The request and its answer are rejections of a pre-vote with a context of their own, which
etcd and earlier releases ignore. The state follows as a snapshot with a third context, since no leader sends it.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from twistedkv.raft.messages import Message, MessageType, SnapshotMeta
from twistedkv.raft.state import RaftState

# The context of a request. The message carries the index and term of the last entry before the voter's log.
REQUEST: Final = b"StateRequest"
# The context of the learner's answer, which keeps the voter waiting, because a large state takes long to copy.
PROMISE: Final = b"StatePromise"
STATE: Final = b"StateOfLearner"

ASK_EVERY_TICKS: Final = 5


def _message(context: bytes, to: int, index: int = 0, log_term: int = 0) -> Message:
    return Message(MessageType.PRE_VOTE_RESPONSE, to, index=index, log_term=log_term, reject=True, context=context)


def is_request(message: Message) -> bool:
    """Whether ``message`` is a voter's request for a learner's state."""
    return message.context == REQUEST and message.type is MessageType.PRE_VOTE_RESPONSE


def is_state(message: Message) -> bool:
    """Whether ``message`` is a learner's snapshot. If Raft got it, it would mistake the learner for its leader."""
    return message.context == STATE and message.type is MessageType.SNAPSHOT


def answer(node: RaftState, request: Message) -> Message | None:
    """Answer a voter's request for the state, if this node is a learner that has applied enough entries.

    Sends the voter a promise and returns the message that carries the snapshot. Returns None if this node cannot help.
    """
    configuration = node.configuration
    if node.config.id not in configuration.learners or request.sender not in configuration.all_voters:
        return None
    if request.log_term and node.log.term(request.index) == request.log_term:
        # The voter has applied this entry, but may have failed before it could announce the commit.
        node.log.commit_to(request.index)
    snapshot = node.take_snapshot(request.sender)
    if snapshot is None or snapshot.meta.index < request.index:
        return None
    node.send(_message(PROMISE, request.sender))
    return Message(MessageType.SNAPSHOT, request.sender, node.config.id, node.term, snapshot=snapshot, context=STATE)


class LearnerSearch:
    """Searches for a learner that can send its state.

    It asks the learners in turn, and keeps asking the same learner as long as that learner answers with a promise.

    Attributes:
        promises: the number of promises that have arrived.
    """

    def __init__(self, node: RaftState, learners: Iterable[int], is_connected: Callable[[int], bool]) -> None:
        self.promises = 0
        self._node = node
        self._learners = deque(sorted(learners))  # The first learner in the queue is the one that was asked last.
        self._is_connected = is_connected
        self._is_promised = False  # Whether a promise has arrived since the last request.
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
        """Consume ``message`` if it is a promise, which Raft must not process. Returns whether it was a promise."""
        is_promise = message.type is MessageType.PRE_VOTE_RESPONSE and message.context == PROMISE
        if is_promise and self._learners and message.sender == self._learners[0]:
            self._is_promised = True
            self.promises += 1
        return is_promise

    def accepts(self, learner: int, meta: SnapshotMeta) -> bool:
        """Whether the log continues a learner's state. If not, that learner is not asked again."""
        if learner not in self._learners:
            return False
        if meta.term and self._node.log.term(meta.index) == meta.term:
            return True
        self._learners.remove(learner)
        return False
