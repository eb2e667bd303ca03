"""Proposals that other members forward to one that does not lead any more, or not yet again."""

from dataclasses import replace

from tests.support.members.wires import learner
from tests.unit.server.core.raftdrivercase import LEADER, ME, RaftDriverCase
from twistedkv.raft import confchange
from twistedkv.raft.messages import Entry, Message, MessageType


class WithoutLeaderTests(RaftDriverCase):
    """A member that knows no leader when the proposals arrive."""

    def forward(self, *datas: bytes, sender: int = 3) -> None:
        for data in datas:
            self.receive(Entry(0, 0, data), sender)

    def receive(self, entry: Entry, sender: int = 3) -> None:
        self.member.cluster.replication.received(Message(MessageType.PROPOSE, ME, sender, entries=[entry]))

    def passed_on(self) -> list[bytes]:
        """Run one reactor iteration; returns the data that it has sent to the leader."""
        self.turn()
        sent = [message for message in self.peers.sent if message.type is MessageType.PROPOSE]
        self.assertEqual([(each.sender, each.to) for each in sent], [(ME, LEADER)] * len(sent))
        return [entry.data for message in sent for entry in message.entries]

    def test_proposals_go_to_the_next_leader(self) -> None:
        """The proposals go to the next leader in the order of their arrival, even those that it has sent itself."""
        self.forward(b"a")
        self.forward(b"b", sender=LEADER)
        self.assertEqual(self.passed_on(), [])
        self.hear(MessageType.HEARTBEAT)
        self.forward(b"c")
        self.assertEqual(self.passed_on(), [b"a", b"b", b"c"])
        self.assertEqual(self.passed_on(), [])

    def test_proposals_do_not_wait_for_the_disk(self) -> None:
        """The proposals are passed on while the member's vote is still being written."""
        self.station.slow_disk()
        self.forward(b"a")
        self.hear(MessageType.VOTE, index=3, log_term=1)
        self.assertEqual(self.turn(), [])
        self.hear(MessageType.HEARTBEAT)
        self.assertEqual(self.passed_on(), [b"a"])

    def test_old_proposals_are_dropped(self) -> None:
        """Proposals are dropped after two election timeouts, even if the process is suspended and misses its ticks."""
        self.forward(b"too old")
        self.clock.advance(0.2)
        self.forward(b"in time")
        self.clock.rightNow += 1.9
        self.hear(MessageType.HEARTBEAT)
        self.assertEqual(self.passed_on(), [b"in time"])

    def test_proposals_are_freed_if_nobody_leads(self) -> None:
        """If nobody leads for a long time, the proposals' memory is freed although nothing else happens."""
        self.forward(b"a")
        self.clock.pump([0.1] * 22)
        self.assertFalse(self.member.cluster.replication.forwarded.held)

    def test_their_size_is_limited(self) -> None:
        """No more is kept than a leader may have uncommitted. Those that were dropped do not count."""
        node = self.member.wal.node
        node.config = replace(node.config, max_uncommitted_bytes=5)
        self.forward(b"older")
        self.clock.advance(2.1)
        self.forward(b"abc", b"def", b"gh")
        self.hear(MessageType.HEARTBEAT)
        self.assertEqual(self.passed_on(), [b"abc", b"gh"])

    def test_a_membership_change_waits_for_the_first_commit(self) -> None:
        """A membership change waits until the leader's first entry is committed, because it would be ignored.

        Other proposals do not wait.
        """
        change = confchange.encode(learner(7))
        self.receive(change)
        self.forward(b"a")
        self.append(b"")
        self.assertEqual(self.passed_on(), [b"a"])
        self.hear(MessageType.HEARTBEAT, commit=4)
        self.assertEqual(self.passed_on(), [change.data])
