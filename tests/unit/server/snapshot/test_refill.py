"""The Raft rules of a member that waits for its state."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.raft.messages import Entry, HardState, Message, MessageType, SnapshotMeta
from twistedkv.server.snapshot.refill import PATIENCE, Refill
from twistedkv.storage.wal.format import Recovered


class RefillTests(SynchronousTestCase):
    def setUp(self) -> None:
        wal = Recovered(snapshot=SnapshotMeta(3, 1), hard_state=HardState(2, 2, 3), entries=[Entry(2, 4, b"")])
        self.refill = Refill(1, wal)

    def step(self, kind: MessageType, sender: int, **fields) -> list[Message]:
        return self.refill.step(Message(kind, 1, sender=sender, **fields), [2, 3])

    def test_votes(self) -> None:
        """It keeps its vote, and gives a new one only to a candidate that has all entries of its real log."""
        for sender, term, index, is_granted in ((3, 2, 4, False), (3, 3, 3, False), (3, 3, 4, True), (2, 3, 4, False)):
            (answer,) = self.step(MessageType.VOTE, sender, term=term, log_term=2, index=index)
            self.assertEqual(answer.reject, not is_granted)
        self.assertEqual(self.refill.state, HardState(3, 3, 3))

    def test_entries(self) -> None:
        """It asks for the log from its beginning, and acknowledges only entries that its snapshot had replaced."""
        (answer,) = self.step(MessageType.APPEND, 2, term=2, log_term=2, index=4)
        self.assertEqual((answer.reject, answer.reject_hint), (True, 0))
        entries = [Entry(1, index, b"") for index in range(1, 6)]
        for first, end, acknowledged in ((0, 2, 2), (1, 5, 3)):
            self.assertFalse(self.refill.is_complete)
            (answer,) = self.step(
                MessageType.APPEND, 2, term=2, log_term=first, index=first, entries=entries[first:end]
            )
            self.assertEqual((answer.reject, answer.index), (False, acknowledged))
        self.assertEqual((self.refill.is_complete, self.refill.entries), (True, entries[:3]))

    def test_leader_that_counts_on_it(self) -> None:
        """Such a leader is asked to hand over, and if it does not, it gets a later term."""
        answers = [each for _ in range(PATIENCE + 1) for each in self.step(MessageType.HEARTBEAT, 2, term=2, commit=4)]
        self.assertEqual([each.sender for each in answers if each.type is MessageType.TRANSFER_LEADER], [3])
        self.assertEqual([each.term for each in answers[-2:]], [2, 3])
