"""Two members on a simulated network, and messages for them."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.peernet import Network
from twistedkv.raft.messages import ConfState, Entry, Message, MessageType, Snapshot, SnapshotMeta

APPEND, VOTE, HEARTBEAT = MessageType.APPEND, MessageType.VOTE, MessageType.HEARTBEAT


def append(to: int, sender: int, index: int, count: int = 1) -> Message:
    entries = [Entry(3, index + each + 1, b"x" * 100) for each in range(count)]
    return Message(APPEND, to, sender, 3, 3, index, entries, index)


def snapshot(to: int, sender: int) -> Message:
    meta = SnapshotMeta(7, 3, ConfState((to, sender)))
    return Message(MessageType.SNAPSHOT, to, sender, 3, snapshot=Snapshot(meta, b"{}"))


class NetworkCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = Network()
        self.one, self.two = self.network.add(1), self.network.add(2)
        self.first, self.second = self.network.receivers[1], self.network.receivers[2]

    def tearDown(self) -> None:
        for peers in self.network.peers.values():
            stopped = peers.stop()
            self.network.settle()
            self.successResultOf(stopped)
        self.assertEqual(self.network.reactor.getDelayedCalls(), [])

    def sends(self) -> list[int]:
        """Number of system calls of all sockets so far."""
        return [each.sends for wire in self.network.wires for each in (wire.client, wire.server)]
