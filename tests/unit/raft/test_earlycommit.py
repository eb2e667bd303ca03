"""A leader's durable index as the commit index of a follower that completes the quorum; see DESIGN.md."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, change, follower, leader, sent_in, settle, take
from twistedkv.pb import raft_pb2
from twistedkv.pb.raft_pb2 import ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode
from twistedkv.raft.leading.readindex import MAX_READS
from twistedkv.raft.messages import Entry, Message, MessageType, ReadState, Role


def early_leader(*voters, announced=range(2, 7), **options):
    """A leader with entry 1 committed. The members in ``announced`` take early commit indexes."""
    node = leader(*voters, **options)
    node.connect(take_snapshot=lambda _: None, takes_early_commits=announced.__contains__)
    return node


def appends(readies):
    """The receiver, the number of entries and the commit index of each append."""
    return [(each.to, len(each.entries), each.commit) for each in sent_in(readies) if each.type is MessageType.APPEND]


def told(node):
    """Propose and sync an entry. Returns the members that get a commit index above the leader's own."""
    node.propose([b"x"])
    return [to for to, _, commit in appends(settle(node)) if commit > node.commit]


def commit(node):
    """Let all members acknowledge the whole log."""
    settle(node)
    for peer in set(node.progress) - {1}:
        acknowledge(node, peer, node.log.last_index)
    return settle(node)


def report(node, peer, **fields):
    node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, peer, term=node.term, **fields))


def ask_to_read(node, peer):
    node.step(Message(MessageType.READ_INDEX, 1, peer, term=node.term, entries=[Entry(0, 0, b"r")]))


def read_answers(readies):
    return [(each.to, each.index) for each in sent_in(readies) if each.type is MessageType.READ_INDEX_RESPONSE]


class LeaderTests(SynchronousTestCase):
    def test_the_index_follows_the_leaders_sync_and_replaces_the_real_one(self):
        node = early_leader(1, 2, 3, announced={2})
        node.propose([b"x"])
        writing = node.ready()
        self.assertEqual(appends([writing]), [(2, 1, 1), (3, 1, 1)])
        self.assertEqual(node.visible_index, 1)
        node.advance(writing)
        self.assertEqual(appends(settle(node)), [(2, 0, 2)])
        self.assertEqual((node.commit, node.visible_index), (1, 2))
        self.assertEqual(appends(commit(node)), [(3, 0, 2)])

    def test_only_synced_entries_count(self):
        node = early_leader(1, 2, 3, announced={2})
        node.propose([b"x"])
        writing = node.ready()
        node.propose([b"y"])
        node.advance(writing)
        self.assertEqual(appends([node.ready()]), [(2, 1, 1), (3, 1, 1), (2, 0, 2)])

    def test_the_followers_may_be_quicker_than_the_leaders_disk(self):
        node = early_leader(1, 2, 3)
        node.propose([b"x"])
        writing = node.ready()
        acknowledge(node, 2, 2)
        acknowledge(node, 3, 2)
        node.advance(writing)
        self.assertEqual(appends(settle(node)), [(2, 0, 2), (3, 0, 2)])

    def test_the_two_must_be_a_quorum(self):
        for count, expected in ((2, [2]), (3, [2, 3]), (4, []), (5, [])):
            self.assertEqual(told(early_leader(*range(1, count + 1))), expected, count)
        self.assertEqual(told(early_leader(1, 2, 3, learners=(4,))), [2, 3])

    def test_no_member_is_told_that_has_no_use_for_it(self):
        """It has no clients, cannot write, or cannot be reached. Then reads need not wait for the entry either."""
        for prepare in (
            lambda node: report(node, 2, index=1),
            lambda node: report(node, 2, reject_hint=1),
            lambda node: node.report_unreachable(2),
        ):
            node = early_leader(1, 2, 3, announced={2})
            prepare(node)
            self.assertEqual((told(node), node.visible_index), ([], 1))

    def test_the_first_client_of_a_follower(self):
        """Its proposal may overtake the report that it has clients."""
        node = early_leader(1, 2, 3, announced={2})
        report(node, 2, index=1)
        told(node)
        report(node, 2)
        self.assertEqual(appends(settle(node)), [(2, 0, 2)])

    def test_not_while_a_membership_change_is_pending(self):
        node = early_leader(1, 2, 3)
        node.propose_conf_change(change(ConfChangeAddLearnerNode, 4))
        self.assertEqual(told(node), [])
        commit(node)
        self.assertEqual(told(node), [2, 3])
        node.propose_conf_change(change(ConfChangeAddNode, 4))
        commit(node)
        self.assertEqual(told(node), [])

    def test_a_joint_configuration_needs_both_majorities(self):
        node = early_leader(1, 2, 3)
        changes = [
            raft_pb2.ConfChangeSingle(type=ConfChangeRemoveNode, node_id=3),
            raft_pb2.ConfChangeSingle(type=ConfChangeAddNode, node_id=4),
        ]
        node.propose_conf_change(
            raft_pb2.ConfChangeV2(transition=raft_pb2.ConfChangeTransitionJointExplicit, changes=changes)
        )
        commit(node)
        commit(node)
        self.assertTrue(node.configuration.is_joint)
        self.assertEqual(told(node), [2])

    def test_a_leader_that_has_removed_itself_does_not_count(self):
        node = early_leader(1, 2, 3)
        node.propose_conf_change(change(ConfChangeRemoveNode, 1))
        told(node)
        acknowledge(node, 2, 2)
        settle(node)
        report(node, 2)
        self.assertEqual((appends(settle(node)), node.visible_index), ([(2, 0, 2)], 2))

    def test_entries_of_an_earlier_term_are_not_committed_by_counting(self):
        """Raft §5.4.2. The former leader's early commit index ends with its term."""
        node = early_leader(1, 2, 3)
        told(node)
        node.step(Message(MessageType.HEARTBEAT, 1, 3, term=2))
        node.campaign()
        settle(node)
        node.step(Message(MessageType.VOTE_RESPONSE, 1, 2, term=3))
        self.assertIs(node.role, Role.LEADER)
        writing = node.ready()
        acknowledge(node, 2, 2)
        node.advance(writing)
        self.assertEqual({commit for *_, commit in appends([writing, *settle(node)])}, {1})
        self.assertEqual(node.visible_index, 1)


class ReadTests(SynchronousTestCase):
    def setUp(self):
        self.node = early_leader(1, 2, 3, announced={2})
        told(self.node)

    def test_a_read_at_the_leader_covers_the_early_index(self):
        self.node.read_index(b"r")
        heartbeat, _ = take(self.node).messages
        report(self.node, 3, context=heartbeat.context)
        self.assertEqual(take(self.node).read_states, [ReadState(2, b"r")])

    def test_a_follower_that_takes_early_indexes_is_answered_at_once(self):
        ask_to_read(self.node, 2)
        self.assertEqual(read_answers(settle(self.node)), [(2, 2)])

    def test_any_other_member_is_answered_when_the_index_is_committed(self):
        ask_to_read(self.node, 3)
        told(self.node)
        ask_to_read(self.node, 3)
        self.assertEqual((read_answers(settle(self.node)), self.node.pending_reads), ([], 2))
        acknowledge(self.node, 2, 2)
        self.assertEqual(read_answers(settle(self.node)), [(3, 2)])
        self.assertEqual((read_answers(commit(self.node)), self.node.pending_reads), ([(3, 3)], 0))

    def test_held_answers_are_limited(self):
        for _ in range(MAX_READS + 1):
            ask_to_read(self.node, 3)
        self.assertEqual(self.node.pending_reads, MAX_READS)


class FollowerTests(SynchronousTestCase):
    def test_an_entry_is_applied_only_after_its_sync(self):
        node = follower(1, 2, 3)
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=1, log_term=1, entries=[Entry(1, 2, b"x")], commit=1))
        writing = node.ready()
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=2, log_term=1, commit=2))
        self.assertEqual((writing.committed, node.take_durable()), ([], ()))
        node.advance(writing)
        self.assertEqual(node.take_durable(), [Entry(1, 2, b"x")])
