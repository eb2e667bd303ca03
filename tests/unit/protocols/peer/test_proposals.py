"""Proposals are sent on the append stream, so that other messages do not wait behind them."""

from tests.unit.protocols.peer.network import APPEND, NetworkCase, append
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.raft.messages import PROPOSALS, Entry, Message, MessageType

UNBOUND = Message(MessageType.PROPOSE, 2, 1, entries=[Entry(0, 0, b"u" * 100_000)])
BOUND = Message(MessageType.BOUND_PROPOSE, 2, 1, 4, entries=[Entry(0, 0, b"b" * 100_000)])
URGENT = [Message(kind, 2, 1, 4) for kind in MessageType if kind not in {APPEND, MessageType.SNAPSHOT, *PROPOSALS}]


class SeparateProposalTests(NetworkCase):
    def overtakers_of(self, slow: list[Message], later: list[Message]) -> list[Message]:
        """The messages of ``later`` that arrive while the connections that carry ``slow`` deliver nothing."""
        self.second.messages.clear()
        self.one.send(slow)
        idle = [wire for wire in self.network.wires if not wire.server.wire]
        self.one.send(later)
        for wire in idle:
            wire.pump()
        overtakers = list(self.second.messages)
        self.network.settle()
        self.assertCountEqual(self.second.messages, slow + later)
        return overtakers

    def test_urgent_messages_overtake_writes(self) -> None:
        self.network.introduce()
        self.assertEqual(self.overtakers_of([UNBOUND, BOUND, append(2, 1, 0)], URGENT), URGENT)

    def test_a_small_write_does_not_overtake_a_large_one(self) -> None:
        self.network.introduce()
        small = [Message(kind, 2, 1, 4, entries=[Entry(0, 0, b"s")]) for kind in PROPOSALS]
        self.assertEqual(self.overtakers_of([BOUND], small), [])

    def test_proposals_between_appends(self) -> None:
        """Proposals do not affect the term and index that consecutive appends omit."""
        self.network.introduce()
        sent = [UNBOUND, append(2, 1, 0), BOUND, append(2, 1, 1), UNBOUND, append(2, 1, 2)]
        self.one.send(sent)
        self.network.settle()
        self.assertEqual(self.second.messages, sent)

    def test_a_peer_that_is_rolled_back_gets_proposals_on_the_message_stream(self) -> None:
        """It would close an append stream that has a proposal."""
        self.network.introduce()
        self.patch(PeerIdentity, "extensions", "lease-batches, fast-reads, bound-proposals")
        self.network.break_all()
        self.network.run(1)
        self.assertEqual(self.overtakers_of([append(2, 1, 0)], [UNBOUND, BOUND]), [UNBOUND, BOUND])

    def test_proposals_arrive_without_the_append_stream(self) -> None:
        self.network.introduce()
        self.one.links[2]._writers.pop(StreamKind.APPENDS).close()
        self.one.send([UNBOUND, BOUND])
        self.network.settle()
        self.assertEqual(self.second.messages, [UNBOUND, BOUND])

    def test_proposals_are_not_counted_as_appends(self) -> None:
        self.network.introduce()
        for message in (BOUND, append(2, 1, 0)):
            self.one.send([message])
            self.network.settle()
        sender, receiver = self.network.observers.values()
        ((_, _, size, _),) = sender.appends
        self.assertEqual(receiver.appends, [("received", 1, size, 1)])
        self.assertEqual(sender.sent[2], receiver.received[1])
