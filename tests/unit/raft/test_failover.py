"""Elections that begin before the timeout, because the leader refuses connections."""

from heapq import heappop, heappush
from itertools import count
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import follower, kinds, leader, sent_in, settle
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, HardState, Message, MessageType, Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import StuckReason

PRE_VOTES = [(MessageType.PRE_VOTE, 2), (MessageType.PRE_VOTE, 3)]


def request(sender, *, index=1, term=2):
    return Message(MessageType.PRE_VOTE, 1, sender, term=term, log_term=1, index=index)


def refused(**options):
    """Node 1, whose leader 2 has refused a connection."""
    node = follower(1, 2, 3, **options)
    node.report_refused(2)
    return node


def granted(node):
    """The members that ``node`` now grants a pre-vote."""
    sent = sent_in(settle(node))
    return [each.to for each in sent if each.type is MessageType.PRE_VOTE_RESPONSE and not each.reject]


class RefusalTests(SynchronousTestCase):
    def test_a_follower_begins_a_pre_vote_in_the_same_term(self):
        node = refused()
        self.assertEqual(kinds(sent_in(settle(node))), PRE_VOTES)
        self.assertEqual((node.leader, node.term, node.is_failing_over), (0, 1, True))

    def test_only_the_leader_matters(self):
        node = follower(1, 2, 3)
        node.report_refused(3)
        self.assertEqual((node.leader, node.has_ready()), (2, False))

    def test_a_leader_stays(self):
        node = leader(1, 2, 3)
        for member in (1, 2, 3):
            node.report_refused(member)
        self.assertEqual((node.leader, node.has_ready()), (1, False))

    def test_nothing_changes_without_pre_votes_or_leader_leases(self):
        for option in ("pre_vote", "check_quorum"):
            node = refused(**{option: False})
            self.assertEqual((node.leader, node.is_failing_over, node.has_ready()), (2, False, False))

    def test_a_voter_that_has_its_leader_ignores_the_pre_vote(self):
        node = follower(1, 2, 3)
        node.step(request(3, index=9))
        self.assertEqual((node.leader, node.has_ready()), (2, False))

    def test_the_pre_vote_is_repeated_for_one_election_timeout(self):
        node = refused()
        settle(node)
        for _ in range(node.config.election_ticks - 1):
            node.tick()
            self.assertEqual(kinds(sent_in(settle(node))), PRE_VOTES)
        self.assertTrue(node.is_failing_over)
        node.tick()
        self.assertFalse(node.is_failing_over)
        settle(node)
        node.step(request(3))
        self.assertEqual(granted(node), [3])

    def test_a_heartbeat_ends_the_failover(self):
        node = refused()
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=1))
        settle(node)
        node.tick()
        self.assertEqual((node.leader, node.term, node.is_failing_over, node.has_ready()), (2, 1, False, False))

    def test_a_stuck_member_only_votes(self):
        node = follower(1, 2, 3)
        node.report_stuck(StuckReason.APPLYING)
        node.report_refused(2)
        node.tick()
        self.assertIs(node.role, Role.FOLLOWER)
        node.step(request(3))
        self.assertEqual(granted(node), [3])

    def test_a_learner_only_forgets_the_leader(self):
        node = follower(2, 3, learners=(1,))
        node.report_refused(2)
        self.assertEqual((node.leader, sent_in(settle(node))), (0, []))


class RankTests(SynchronousTestCase):
    def test_the_lower_id_repeats_its_request_instead_of_granting(self):
        node = refused()
        settle(node)
        node.step(request(3))
        self.assertEqual(kinds(sent_in(settle(node))), PRE_VOTES)

    def test_the_shorter_log_withdraws(self):
        """A pre-vote that it had been granted before no longer counts."""
        node = refused()
        node.step(request(3, index=2))
        self.assertEqual(granted(node), [3])
        node.step(Message(MessageType.PRE_VOTE_RESPONSE, 1, 3, term=2))
        node.tick()
        self.assertEqual((node.role, node.term, node.has_ready()), (Role.FOLLOWER, 1, False))

    def test_a_member_in_an_earlier_term_learns_the_current_one(self):
        node = refused()
        settle(node)
        node.step(request(3, index=0, term=1))
        (response,) = sent_in(settle(node))
        self.assertEqual((response.type, response.term, response.reject), (MessageType.PRE_VOTE_RESPONSE, 1, True))


def elect(seed, size):
    """Kill a leader. Returns the new term, and the round trips from the last refusal until a survivor leads.

    The survivors have different logs, notice the refusal at different times, and have no ticks.
    """
    random, order = Random(seed), count()
    dead, *survivors = random.sample(range(1, size + 1), size)
    nodes, events = {}, []
    for member in survivors:
        config = RaftConfig(id=member, random=random)
        nodes[member] = RaftNode(config, RaftLog(), HardState(), ConfState(tuple(range(1, size + 1))), 0)
        entries = [Entry(1, index, b"") for index in range(1, random.choice([2, 2, 3, 4]))]
        nodes[member].step(Message(MessageType.APPEND, member, dead, term=1, entries=entries))
        settle(nodes[member])
        heappush(events, (random.uniform(-3, 0) * (seed % 2), next(order), member, None))
    while events:
        now, _, member, message = heappop(events)
        node = nodes[member]
        node.step(message) if message else node.report_refused(dead)
        for each in sent_in(settle(node)):
            if each.to != dead:
                heappush(events, (now + random.uniform(0.4, 0.5), next(order), each.to, each))
        if node.role is Role.LEADER:
            return node.term, now
    return None


class ElectionTests(SynchronousTestCase):
    def test_the_first_election_succeeds_without_a_timer(self):
        for size in (3, 5):
            for seed in range(200):
                term, round_trips = elect(seed, size)
                self.assertEqual(term, 2)
                self.assertLessEqual(round_trips, 2.5)
