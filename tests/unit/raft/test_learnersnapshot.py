"""A voter without its state asks the learners for theirs."""

from dataclasses import replace
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.raft import learnersnapshot
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, HardState, Message, Snapshot, SnapshotMeta
from twistedkv.raft.node import RaftNode

MEMBERS = ConfState(voters=(1,), learners=(2, 3, 4))


def node_of(me: int, members: ConfState = MEMBERS) -> RaftNode:
    """A member whose log has the entries 3 and 4, of which it knows neither to be committed."""
    log = RaftLog([Entry(1, 3, b""), Entry(2, 4, b"")], 2, 1)
    node = RaftNode(RaftConfig(id=me, random=Random(me)), log, HardState(2, 1, 2), members, applied=2)
    node.connect(take_snapshot=lambda member: Snapshot(SnapshotMeta(2, 1, members)))
    return node


class SharingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.voter = node_of(1)
        self.search = learnersnapshot.LearnerSearch(self.voter, MEMBERS.learners, lambda learner: learner != 4)

    def ask(self) -> Message:
        for _ in range(learnersnapshot.ASK_EVERY_TICKS):
            self.search.tick()
        _, (request,), _ = self.voter.outbox.take()
        return request

    def test_in_turn(self) -> None:
        """Connected learners are asked in turn, until one promises its state."""
        self.assertEqual([self.ask().to for _ in range(3)], [3, 2, 3])
        request = self.ask()
        learner = node_of(request.to)
        self.assertTrue(learnersnapshot.is_state(learnersnapshot.answer(learner, request)))
        self.assertTrue(self.search.takes(*learner.outbox.responses))
        self.assertEqual((self.search.promises, self.ask().to), (1, request.to))

    def test_other_messages(self) -> None:
        """A request is neither a promise nor a vote's rejection, and only the learner that was asked can promise."""
        request = self.ask()
        self.assertEqual(
            [learnersnapshot.is_request(request), learnersnapshot.is_request(replace(request, context=b""))],
            [True, False],
        )
        self.assertFalse(self.search.takes(request))
        other = node_of(2)
        learnersnapshot.answer(other, request)
        self.assertTrue(self.search.takes(*other.outbox.responses))
        self.assertEqual((request.to, self.search.promises), (3, 0))

    def test_only_what_the_log_continues(self) -> None:
        cases = {(1, 1): False, (2, 1): True, (3, 1): True, (3, 2): False, (4, 2): True, (5, 2): False, (5, 0): False}
        for (index, term), expected in cases.items():
            with self.subTest(index=index, term=term):
                self.setUp()
                self.assertEqual(self.search.accepts(2, SnapshotMeta(index, term)), expected)
                self.assertEqual(2 in {self.ask().to, self.ask().to}, expected)
        self.assertFalse(self.search.accepts(9, SnapshotMeta(3, 1)))

    def test_only_from_a_learner_to_a_voter(self) -> None:
        request = self.ask()
        for stranger in (2, 9):
            self.assertIsNone(learnersnapshot.answer(node_of(3), replace(request, sender=stranger)))
        self.assertIsNone(learnersnapshot.answer(node_of(3, ConfState(voters=(1, 3))), request))

    def test_learner_that_is_behind_promises_nothing(self) -> None:
        """A lagging learner promises nothing, but commits what the voter has applied if it has the same entry."""
        for log_term, commit in ((1, 2), (2, 4)):
            learner = node_of(3)
            self.assertIsNone(learnersnapshot.answer(learner, replace(self.ask(), index=4, log_term=log_term)))
            self.assertEqual((learner.commit, learner.outbox.responses), (commit, []))

    def test_raft_ignores_the_request(self) -> None:
        """A plain Raft node ignores the request, as a learner of an earlier release does."""
        learner = node_of(3)
        learner.step(self.ask())
        self.assertFalse(learner.has_ready())
