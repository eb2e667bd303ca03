"""Reads without log entries: with a quorum, and while the disk is busy (Raft thesis §6.4)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, candidate, change, follower, kinds, leader, sent_in, settle, take
from twistedkv.pb import raft_pb2
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.messages import ConfState, Entry, Message, MessageType, ReadState
from twistedkv.raft.node import RaftNode

HEARTBEATS = [(MessageType.HEARTBEAT, 2), (MessageType.HEARTBEAT, 3)]


def answer(node: RaftNode, peer: int, context: bytes) -> None:
    """Deliver ``peer``'s answer to a heartbeat."""
    node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, peer, term=node.term, context=context))


class BusyDiskTests(SynchronousTestCase):
    """Reads and heartbeats continue while the disk is busy, unlike in etcd."""

    def test_reads_continue_during_a_disk_write(self) -> None:
        """Several rounds can be started, confirmed and answered between ready() and advance()."""
        node = leader(1, 2, 3)
        node.propose([b"a"])
        ready = node.ready()
        for context in (b"1", b"2"):
            self.assertFalse(node.has_ready())
            node.read_index(context)
            messages, read_states = node.take_unsynced()
            self.assertEqual((kinds(messages), read_states), (HEARTBEATS, []))
            answer(node, 3, messages[1].context)
            messages, read_states = node.take_unsynced()
            self.assertEqual(read_states, [ReadState(1, context)])
            self.assertEqual(kinds(messages), [(MessageType.APPEND, 3)])  # because it has not acknowledged the entry
        node.advance(ready)
        self.assertEqual(node.ready().read_states, [])

    def test_index_is_that_of_a_quorum(self) -> None:
        """Raft thesis §10.2.1: an entry on the other members' disks is committed and can be read before ours has it."""
        node = leader(1, 2, 3)
        node.propose([b"a"])
        ready = node.ready()
        acknowledge(node, 2, 2)
        node.read_index(b"before")
        (*_, beat), _ = node.take_unsynced()
        self.assertEqual(node.commit, 1)  # only one of three disks has it
        acknowledge(node, 3, 2)
        node.read_index(b"after")
        (*_, later), _ = node.take_unsynced()
        self.assertEqual(node.commit, 2)
        answer(node, 2, beat.context)
        answer(node, 2, later.context)
        messages, read_states = node.take_unsynced()
        self.assertEqual((messages, read_states), ([], [ReadState(1, b"before"), ReadState(2, b"after")]))
        node.advance(ready)

    def test_single_voter_reads_what_its_disk_has(self) -> None:
        """A single voter does not commit or read an entry until it is written (etcd-io/etcd#14370)."""
        node = leader(1)
        node.propose([b"a"])
        ready = node.ready()
        node.read_index(b"r")
        self.assertEqual(node.take_unsynced(), ([], [ReadState(1, b"r")]))
        node.advance(ready)
        node.read_index(b"s")
        self.assertEqual(node.ready().read_states, [ReadState(2, b"s")])

    def test_new_leader_reads_nothing_before_its_first_entry_commits(self) -> None:
        """Raft thesis §6.4: a new leader does not know its commit index before its first entry is committed."""
        node = candidate(1, 2, 3)
        node.step(Message(MessageType.VOTE_RESPONSE, 1, 2, term=1))
        ready = node.ready()
        node.read_index(b"r")
        self.assertEqual(node.take_unsynced(), ([], []))
        acknowledge(node, 2, 1)
        self.assertEqual(node.take_unsynced(), ([], []))
        node.advance(ready)
        messages = [m for m in sent_in(settle(node)) if m.type is MessageType.HEARTBEAT]
        answer(node, 3, messages[0].context)
        self.assertEqual(node.ready().read_states, [ReadState(1, b"r")])

    def test_follower_requests_a_read_index(self) -> None:
        """A follower's read is sent to the leader and answered while the follower's disk is busy."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=1, log_term=1, entries=[Entry(1, 2, b"a")]))
        ready = node.ready()
        node.read_index(b"r")
        messages, _ = node.take_unsynced()
        self.assertEqual(kinds(messages), [(MessageType.READ_INDEX, 2)])
        reply = Message(MessageType.READ_INDEX_RESPONSE, 1, 2, term=1, index=2, entries=[Entry(0, 0, b"r")])
        node.step(reply)
        self.assertEqual(node.take_unsynced(), ([], [ReadState(2, b"r")]))
        node.advance(ready)

    def test_votes_and_acknowledgements_wait(self) -> None:
        """Raft §5.1: acknowledgements and votes do wait for the disk."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=1, log_term=1, entries=[Entry(1, 2, b"a")]))
        ready = node.ready()
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=2, log_term=1, entries=[Entry(1, 3, b"b")]))
        node.step(Message(MessageType.VOTE, 1, 3, term=2, index=9, log_term=1, context=b"CampaignTransfer"))
        self.assertEqual(node.take_unsynced(), ([], []))
        self.assertEqual(kinds(ready.responses), [(MessageType.APPEND_RESPONSE, 2)])
        node.advance(ready)
        later = kinds(take(node).responses)
        self.assertEqual(later, [(MessageType.APPEND_RESPONSE, 2), (MessageType.VOTE_RESPONSE, 3)])


class AnswerTests(SynchronousTestCase):
    def test_answer_to_an_unknown_round(self) -> None:
        """An answer with a round number that was never sent confirms nothing."""
        node = leader(1, 2, 3)
        node.read_index(b"r")
        beat = take(node).messages[0]
        for context in (b"", b"short", bytes(9), (1 << 60).to_bytes(8, "big"), bytes(8)):
            answer(node, 2, context)
        self.assertFalse(node.has_ready())
        answer(node, 2, beat.context)
        self.assertEqual(node.ready().read_states, [ReadState(1, b"r")])

    def test_learner_confirms_nothing(self) -> None:
        """Raft §4.2.1: a learner does not count towards a quorum, but its own reads are answered."""
        node = leader(1, 2, 3, learners=(4,))
        node.step(Message(MessageType.READ_INDEX, 1, 4, entries=[Entry(0, 0, b"r")]))
        beats = take(node).messages
        answer(node, 4, beats[0].context)
        self.assertFalse(node.has_ready())
        answer(node, 3, beats[0].context)
        (reply,) = node.ready().messages
        self.assertEqual((reply.type, reply.to, reply.index), (MessageType.READ_INDEX_RESPONSE, 4, 1))

    def test_only_the_leader_answers(self) -> None:
        """A follower only accepts a read index from its leader."""
        node = follower(1, 2, 3)
        for sender, entries in ((3, 1), (2, 0), (2, 2)):
            contexts = [Entry(0, 0, b"r")] * entries
            node.step(Message(MessageType.READ_INDEX_RESPONSE, 1, sender, term=1, index=9, entries=contexts))
        self.assertFalse(node.has_ready())

    def test_several_contexts_in_one_question(self) -> None:
        """etcd raft.go, responseToReadIndexReq: only the first context of a request counts, and there must be one."""
        node = leader(1, 2, 3)
        node.step(Message(MessageType.READ_INDEX, 1, 3))
        self.assertFalse(node.has_ready())
        node.step(Message(MessageType.READ_INDEX, 1, 3, entries=[Entry(0, 0, b"1"), Entry(0, 0, b"2")]))
        answer(node, 2, take(node).messages[0].context)
        (reply,) = node.ready().messages
        self.assertEqual([entry.data for entry in reply.entries], [b"1"])


def ask(node, sender, term=1):
    """Deliver a request for a read index."""
    node.step(Message(MessageType.READ_INDEX, 1, sender, term=term, entries=[Entry(0, 0, b"r")]))


def read_indexes(node):
    """The receiver and the index of each answer that the node sends now."""
    return [(m.to, m.index) for m in sent_in(settle(node)) if m.type is MessageType.READ_INDEX_RESPONSE]


class RequestWithTermTests(SynchronousTestCase):
    """A request in the leader's term counts like its sender's heartbeat response."""

    def answered_at_once(self, node):
        for sender in range(2, 7):
            ask(node, sender)
        return [receiver for receiver, _ in read_indexes(node)]

    def test_follower_sends_its_term_only_on_demand(self):
        node = follower(1, 2, 3)
        node.read_index(b"r")
        node.read_index(b"s", with_term=True)
        self.assertEqual([request.term for request in take(node).messages], [0, 1])

    def test_answer_needs_neither_heartbeats_nor_the_disk(self):
        node = leader(1, 2, 3)
        node.propose([b"committed, but not applied", b"uncommitted"])
        node.ready()
        acknowledge(node, 2, 2)
        acknowledge(node, 3, 2)
        node.take_unsynced()
        ask(node, 3)
        reply = Message(MessageType.READ_INDEX_RESPONSE, 3, 1, term=1, index=2, entries=(Entry(0, 0, b"r"),))
        self.assertEqual(node.take_unsynced(), ([reply], []))
        self.assertEqual(node.pending_reads, 0)

    def test_leader_and_sender_must_be_a_quorum(self):
        for members, expected in (
            (ConfState((1, 2)), [2]),
            (ConfState((1, 2, 3), learners=(4,)), [2, 3]),
            (ConfState((1, 2, 3, 4)), []),
            (ConfState((1, 2, 3, 4, 5)), []),
            (ConfState((1, 2, 4), voters_outgoing=(1, 2, 3)), [2]),
            (ConfState((1, 4, 5), voters_outgoing=(1, 2, 3)), []),
        ):
            node = leader(1, 2, 3)
            node.set_configuration(Configuration.of(members))
            self.assertEqual(self.answered_at_once(node), expected, members)

    def test_removed_leader_does_not_count(self):
        node = leader(1, 2, 3, 4)
        node.apply_conf_change(change(raft_pb2.ConfChangeRemoveNode, 1))
        self.assertEqual(self.answered_at_once(node), [])

    def test_other_terms_need_heartbeats(self):
        node = candidate(1, 2, 3)
        node.campaign()
        node.step(Message(MessageType.VOTE_RESPONSE, 1, 2, term=2))
        settle(node)
        acknowledge(node, 2, 1)
        settle(node)
        for term in (0, 1, 3):
            ask(node, 3, term)
            beats = take(node).messages
            self.assertEqual(kinds(beats), HEARTBEATS)
            answer(node, 2, beats[0].context)
            self.assertEqual(read_indexes(node), [(3, 1)])

    def test_new_leader_waits_for_its_first_commit(self):
        node = candidate(1, 2, 3)
        node.step(Message(MessageType.VOTE_RESPONSE, 1, 2, term=1))
        ask(node, 3)
        self.assertEqual(read_indexes(node), [])
        acknowledge(node, 2, 1)
        answer(node, 2, sent_in(settle(node))[-1].context)
        self.assertEqual(read_indexes(node), [(3, 1)])

    def test_request_confirms_only_itself(self):
        """It may be older than the other reads, whether their round has begun or not."""
        node = leader(1, 2, 3, learners=(4,))
        node.read_index(b"in a round")
        settle(node)
        ask(node, 4)
        ask(node, 3)
        self.assertEqual(read_indexes(node), [(3, 1)])
        self.assertEqual(node.pending_reads, 2)

    def test_request_is_passed_on_without_its_term(self):
        node = follower(1, 2, 3)
        ask(node, 3)
        (passed_on,) = take(node).messages
        self.assertEqual((passed_on.to, passed_on.sender, passed_on.term), (2, 3, 0))


def beat(node: RaftNode) -> bytes:
    """Advance by one tick. Returns the context of the heartbeats."""
    node.tick()
    beats = [m for m in sent_in(settle(node)) if m.type is MessageType.HEARTBEAT]
    assert kinds(beats) == HEARTBEATS
    return beats[0].context


class HeartbeatTests(SynchronousTestCase):
    def test_heartbeats_start_no_round(self) -> None:
        """Heartbeats start no rounds by themselves, as in etcd."""
        self.assertEqual(beat(leader(1, 2, 3)), b"")

    def test_a_follower_returns_the_context(self) -> None:
        """A follower returns the context unchanged: a leader with etcd 3.7 reads 8 bytes, and crashes on fewer."""
        node = follower(1, 2, 3)
        for context in (b"", b"\x01", bytes(8), b"\0\x01\x02\x03\x04\x05\x06\xff"):
            node.step(Message(MessageType.HEARTBEAT, 1, 2, term=node.term, context=context))
            (reply,) = sent_in(settle(node))
            self.assertEqual((reply.type, reply.context), (MessageType.HEARTBEAT_RESPONSE, context))
