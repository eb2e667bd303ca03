"""A base class for tests that send a member single Raft messages."""

from pathlib import Path
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.station import Station
from tests.support.members.wires import founder
from twistedkv.raft.messages import Entry, Message, MessageType
from twistedkv.storage.wal.files import WAL

ME, LEADER = 1, 2


class RaftDriverCase(SynchronousTestCase):
    """Member 1, in a cluster of three or alone."""

    size = 3
    wal_type = WAL

    def setUp(self) -> None:
        self.clock = Clock()
        self.station = Station(ME, Path(self.mktemp()), [founder(each) for each in range(1, self.size + 1)])
        self.station.wal_type = self.wal_type
        self.member = self.station.open(self.clock, NoPeers)
        self.peers = self.member.cluster.peers
        self.member.start()
        self.clock.advance(0)
        self.clock.advance(0)

    def tearDown(self) -> None:
        if not self.member.stopped:
            self.successResultOf(self.station.stop())
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def turn(self) -> list[MessageType]:
        """Run one reactor iteration; returns the types of the sent messages."""
        self.peers.sent.clear()
        self.clock.advance(0)
        return [message.type for message in self.peers.sent]

    def hear(self, kind: MessageType, **fields: Any) -> None:
        """Receive a message from the leader of term 2."""
        self.member.cluster.replication.received(Message(kind, ME, sender=LEADER, term=2, **fields))

    def append(self, *datas: bytes, commit: int = 3) -> None:
        """The leader's next entries."""
        log = self.member.wal.node.log
        last = log.last_index
        entries = [Entry(2, index, data) for index, data in enumerate(datas, last + 1)]
        self.hear(MessageType.APPEND, index=last, log_term=log.last_term, entries=entries, commit=commit)
