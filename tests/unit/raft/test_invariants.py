"""A node with an inconsistent state gives its driver no batch."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, kinds, leader, sent_in, settle
from twistedkv.errors import InvariantError
from twistedkv.raft.messages import ConfState, MessageType, Snapshot, SnapshotMeta


class RaftInvariantTests(SynchronousTestCase):
    def assert_detected(self, part, **wrong) -> None:
        """Set attributes of a part of a leader, which has applied entry 1, written entry 2 and appended entry 3."""
        node = leader(1, 2, 3)
        node.propose([b"written"])
        settle(node)
        node.propose([b"appended"])
        for name, value in wrong.items():
            self.patch(part(node), name, value)
        self.assertRaises(InvariantError, node.ready)

    def test_indexes_of_the_log(self) -> None:
        for wrong in ({"compacted": 2}, {"applied": 2}, {"committed": 4}, {"stable": 4}):
            self.assert_detected(lambda node: node.log, **wrong)

    def test_hard_state(self) -> None:
        self.assert_detected(lambda node: node, term=0)
        self.assert_detected(lambda node: node, vote=2)
        self.assert_detected(lambda node: node, vote=0)
        self.assert_detected(lambda node: node.log, applied=0, committed=0)

    def test_progress_of_a_follower(self) -> None:
        self.assert_detected(lambda node: node.progress[2], next=1)
        self.assert_detected(lambda node: node.progress[3], next=5)

    def test_a_leader_counts_an_unwritten_entry(self) -> None:
        self.assert_detected(lambda node: node.progress[1], match=3, next=4)

    def test_a_snapshot_that_is_older_than_the_log_of_its_receiver(self) -> None:
        """That is consistent: the leader's state may lag behind the entries that the member has acknowledged."""
        node = leader(1, 2, 3)
        node.propose([b"supported"])
        acknowledge(node, 2, 2)
        snapshot = Snapshot(SnapshotMeta(1, 1, ConfState((1, 2, 3))))
        node.connect(take_snapshot=lambda _: snapshot, can_take=lambda member, _: member != 2)
        node.propose([b"unsupported"])
        self.assertIn((MessageType.SNAPSHOT, 2), kinds(sent_in(settle(node))))
