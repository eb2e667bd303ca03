"""Elections, leadership transfers and membership changes: who can lead, and which votes count (Raft §5.2, §6)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import (
    acknowledge,
    candidate,
    change,
    follower,
    kinds,
    leader,
    make_node,
    sent_in,
    settle,
    take,
)
from twistedkv.pb import raft_pb2
from twistedkv.raft.confchange import encode
from twistedkv.raft.messages import (
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    ProposalDropped,
    Role,
    Snapshot,
    SnapshotMeta,
)

LAST_TERM = (1 << 64) - 1


def vote(sender: int, term: int = 1, *, reject: bool = False) -> Message:
    return Message(MessageType.VOTE_RESPONSE, 1, sender, term=term, reject=reject)


def pre_vote(sender: int, term: int, *, reject: bool = False) -> Message:
    return Message(MessageType.PRE_VOTE_RESPONSE, 1, sender, term=term, reject=reject)


class DurableVoteTests(SynchronousTestCase):
    def test_vote_for_itself_counts_when_it_is_durable(self) -> None:
        """Raft §5.2: the end of an earlier write does not confirm a vote that was cast during it."""
        node = make_node(1, 2, 3, pre_vote=False)
        node.step(Message(MessageType.APPEND, 1, 3, term=1, entries=[Entry(1, 1, b"")]))
        before = node.ready()
        node.campaign()
        node.advance(before)
        node.step(vote(2, 2))
        self.assertIs(node.role, Role.CANDIDATE)  # otherwise it could vote again in this term after a crash
        ready = node.ready()
        self.assertEqual((ready.hard_state, ready.must_sync), (HardState(2, 1, 0), True))
        node.advance(ready)
        self.assertIs(node.role, Role.LEADER)

    def test_single_voter_waits_for_its_own_vote(self) -> None:
        """Raft §5.1: a single voter also stores its term and vote before it leads."""
        node = make_node(1, pre_vote=False)
        node.step(Message(MessageType.VOTE, 1, 9, term=4))  # something to write
        before = node.ready()
        node.campaign()
        node.advance(before)
        self.assertEqual((node.role, node.term), (Role.CANDIDATE, 5))
        settle(node)
        self.assertIs(node.role, Role.LEADER)

    def test_votes_are_asked_for_with_a_durable_log(self) -> None:
        """Raft, figure 2: a candidate stores its term and log before it requests votes."""
        node = make_node(1, 2, 3, pre_vote=False)
        node.step(Message(MessageType.APPEND, 1, 3, term=1, entries=[Entry(1, 1, b"")]))
        node.campaign()
        ready = node.ready()
        self.assertEqual((len(ready.entries), ready.messages), (1, []))
        asked = [(message.to, message.index) for message in ready.responses if message.type is MessageType.VOTE]
        self.assertEqual(asked, [(2, 1), (3, 1)])
        node.campaign()
        self.assertEqual(node.take_unsynced(), ([], []))

    def test_pre_votes_do_not_wait_for_the_disk(self) -> None:
        """Raft thesis §9.6: pre-vote requests do not wait for the disk, because they promise nothing."""
        node = make_node(1, 2, 3)
        node.campaign()
        ready = node.ready()
        self.assertEqual(kinds(ready.messages), [(MessageType.PRE_VOTE, 2), (MessageType.PRE_VOTE, 3)])


class CountingTests(SynchronousTestCase):
    def test_only_voters_are_counted(self) -> None:
        """Raft §6: votes of learners and unknown members do not count."""
        node = candidate(1, 2, 3, learners=(4, 5))
        for stranger in (4, 5, 6, 7):
            node.step(vote(stranger))
        self.assertIs(node.role, Role.CANDIDATE)
        node.step(vote(2))
        self.assertIs(node.role, Role.LEADER)

    def test_only_the_first_vote_counts(self) -> None:
        """Raft §5.2: only the first answer of each voter counts."""
        node = candidate(1, 2, 3, 4, 5)
        for _ in range(3):
            node.step(vote(2))
            node.step(vote(3, reject=True))
        node.step(vote(3))
        self.assertIs(node.role, Role.CANDIDATE)
        node.step(vote(4))
        self.assertIs(node.role, Role.LEADER)

    def test_pre_vote_for_an_earlier_term_is_not_counted(self) -> None:
        """Raft thesis §9.6: a late answer to an earlier pre-vote request does not count for the current one."""
        node = make_node(1, 2, 3)
        node.campaign()  # for term 1
        settle(node)
        node.step(Message(MessageType.HEARTBEAT, 1, 3, term=1))
        node.campaign()  # for term 2
        settle(node)
        node.step(pre_vote(2, 1))
        self.assertEqual((node.role, node.term), (Role.PRE_CANDIDATE, 1))
        node.step(pre_vote(2, 9))
        self.assertEqual((node.role, node.term), (Role.PRE_CANDIDATE, 1))
        node.step(pre_vote(2, 2))
        self.assertEqual((node.role, node.term), (Role.CANDIDATE, 2))

    def test_votes_and_pre_votes_are_separate(self) -> None:
        """etcd raft.go, stepCandidate: pre-votes do not count in an election, nor votes in a pre-election."""
        node = candidate(1, 2, 3)
        node.step(pre_vote(2, 1))
        self.assertIs(node.role, Role.CANDIDATE)
        node = make_node(1, 2, 3)
        node.campaign()
        settle(node)
        node.step(vote(2, 0))
        self.assertIs(node.role, Role.PRE_CANDIDATE)

    def test_candidate_that_loses_its_vote_steps_down(self) -> None:
        """Raft §6: a candidate that is removed or demoted cannot be elected any more."""
        for kind in (raft_pb2.ConfChangeRemoveNode, raft_pb2.ConfChangeAddLearnerNode):
            for pre in (True, False):
                node = make_node(1, 2, 3, pre_vote=pre)
                node.campaign()
                settle(node)
                node.apply_conf_change(change(kind, 1))
                self.assertEqual((node.role, node.leader), (Role.FOLLOWER, 0))
                for peer in (2, 3):
                    node.step(pre_vote(peer, 1))
                    node.step(vote(peer, node.term))
                self.assertIs(node.role, Role.FOLLOWER)
                node.campaign()
                self.assertIs(node.role, Role.FOLLOWER)

    def test_learner_votes(self) -> None:
        """etcd raft.go, Step: a learner grants votes, because it may not know yet that it was promoted."""
        node = make_node(2, 3, learners=(1,))
        node.step(Message(MessageType.VOTE, 1, 3, term=1))
        (answer,) = sent_in(settle(node))
        self.assertEqual((answer.type, answer.to, answer.reject), (MessageType.VOTE_RESPONSE, 3, False))

    def test_no_election_before_a_change_is_applied(self) -> None:
        """etcd raft.go, hup: with an outdated configuration a candidate could win without a majority of the new one."""
        node = make_node(1, 2, 3)
        entry = encode(change(raft_pb2.ConfChangeAddNode, 4))._replace(term=1, index=1)
        node.step(Message(MessageType.APPEND, 1, 2, term=1, entries=[entry], commit=1))
        self.assertTrue(node.change_is_pending)
        for _ in range(40):
            node.tick()
        self.assertIs(node.role, Role.FOLLOWER)
        settle(node)
        self.assertFalse(node.change_is_pending)
        node.campaign()
        self.assertIs(node.role, Role.PRE_CANDIDATE)

    def test_highest_term_does_not_overflow(self) -> None:
        """A forged message with the highest possible term does not cause an overflow."""
        node = make_node(1, 2, 3)
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=LAST_TERM))
        for _ in range(40):
            node.tick()
        node.step(Message(MessageType.TIMEOUT_NOW, 1, 2, term=LAST_TERM))
        self.assertEqual((node.role, node.term), (Role.FOLLOWER, LAST_TERM))


class DisturbanceTests(SynchronousTestCase):
    def test_removed_member_cannot_depose_the_leader(self) -> None:
        """etcd raft/node.go, run: responses from removed members are ignored, whatever their term."""
        for kind in (
            MessageType.APPEND_RESPONSE,
            MessageType.HEARTBEAT_RESPONSE,
            MessageType.VOTE_RESPONSE,
            MessageType.PRE_VOTE_RESPONSE,
            MessageType.READ_INDEX_RESPONSE,
        ):
            node = leader(1, 2, 3)
            node.step(Message(kind, 1, 4, term=9, reject=True, entries=[Entry(0, 0, b"r")]))
            self.assertEqual((node.role, node.term), (Role.LEADER, 1), kind)
            node.step(Message(kind, 1, 3, term=9, reject=True, entries=[Entry(0, 0, b"r")]))
            self.assertEqual((node.role, node.term), (Role.FOLLOWER, 9), kind)

    def test_returning_member_catches_up(self) -> None:
        """Raft thesis §9.6: after failed elections, a member with a higher term can rejoin the cluster."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.VOTE, 1, 3, term=5, context=b"CampaignTransfer"))
        settle(node)
        for kind in (MessageType.HEARTBEAT, MessageType.APPEND):
            node.step(Message(kind, 1, 2, term=1))
            (answer,) = sent_in(settle(node))
            self.assertEqual((answer.type, answer.to, answer.term), (MessageType.APPEND_RESPONSE, 2, 5))
        old = leader(1, 2, 3)
        old.step(Message(MessageType.APPEND_RESPONSE, 1, 3, term=5))
        self.assertEqual((old.role, old.term), (Role.FOLLOWER, 5))

    def test_two_leaders_in_one_term(self) -> None:
        """Raft §5.2, Election Safety: if two nodes claim to lead the same term, a follower keeps the first one."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.APPEND, 1, 3, term=1, index=1, log_term=1, entries=[Entry(1, 2, b"other")]))
        node.step(Message(MessageType.HEARTBEAT, 1, 3, term=1, context=b"question"))
        self.assertEqual((sent_in(settle(node)), node.leader, node.log.last_index), ([], 2, 1))
        node.step(Message(MessageType.HEARTBEAT, 1, 3, term=2))
        self.assertEqual((node.leader, node.term), (3, 2))

    def test_check_quorum_counts_voters_that_answered(self) -> None:
        """Raft thesis §6.2: a leader needs responses from voters, not from learners."""
        node = leader(1, 2, 3, learners=(4,))
        for _ in range(10):
            node.tick()
        for voters, role in (((3,), Role.LEADER), ((), Role.FOLLOWER)):
            for member in (*voters, 4):
                node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, member, term=1))
            for _ in range(10):
                node.tick()
            self.assertIs(node.role, role)


class TransferTests(SynchronousTestCase):
    def test_transfer_times_out(self) -> None:
        """Raft thesis §3.10: after an election timeout, the leader gives up a transfer and accepts proposals."""
        node = leader(1, 2, 3)
        node.transfer_leader(3)
        for tick in range(10):
            self.assertEqual(node.transferee, 3, tick)
            self.assertRaises(ProposalDropped, node.propose, [b"a"])
            node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, 2, term=1))
            node.tick()
        self.assertEqual(node.transferee, 0)
        node.propose([b"a"])

    def test_transfer_to_the_leader_cancels_another_one(self) -> None:
        """etcd raft.go, stepLeader: transferring leadership to the leader itself cancels another transfer."""
        node = leader(1, 2, 3)
        node.transfer_leader(3)
        node.step(Message(MessageType.TRANSFER_LEADER, 1, 1, term=1))  # as forwarded by a follower
        self.assertEqual(node.transferee, 0)
        node.transfer_leader(2)
        node.transfer_leader(1)
        self.assertEqual(node.transferee, 0)

    def test_transfer_needs_a_voter(self) -> None:
        """Raft thesis §3.10: leadership is not transferred to learners, unknown or removed members."""
        node = leader(1, 2, 3, learners=(4,))
        for target in (0, 4, 5):
            node.transfer_leader(target)
            self.assertEqual(node.transferee, 0)
        node.transfer_leader(3)
        node.transfer_leader(4)
        self.assertEqual(node.transferee, 3)
        node.apply_conf_change(change(raft_pb2.ConfChangeRemoveNode, 3))
        self.assertEqual(node.transferee, 0)

    def test_second_transfer_replaces_the_first(self) -> None:
        """etcd raft.go, stepLeader: a second transfer replaces the first, with a new timeout."""
        node = leader(1, 2, 3)
        node.transfer_leader(3)
        for _ in range(6):
            node.tick()
        settle(node)
        node.transfer_leader(2)
        self.assertEqual(kinds(take(node).messages), [(MessageType.TIMEOUT_NOW, 2)])
        for _ in range(6):
            node.tick()
        self.assertEqual(node.transferee, 2)

    def test_only_the_leader_can_start_a_takeover(self) -> None:
        """Raft thesis §3.10: only the current leader can tell a follower to take over."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.TIMEOUT_NOW, 1, 3, term=1))
        self.assertEqual((node.role, node.term), (Role.FOLLOWER, 1))
        node.step(Message(MessageType.TIMEOUT_NOW, 1, 2, term=1))
        self.assertEqual((node.role, node.term), (Role.CANDIDATE, 2))
        self.assertEqual({m.context for m in sent_in(settle(node))}, {b"CampaignTransfer"})

    def test_removed_node_and_learner_do_not_take_over(self) -> None:
        """Raft §6: a node without a vote does not start an election when told to take over."""
        snapshot = Snapshot(SnapshotMeta(5, 1, ConfState((2, 3), (1,))))
        learner, waiting = make_node(2, 3, learners=(1,)), make_node(1, 2, 3)
        removed, waits_for_snapshot = make_node(2, 3), waiting
        waits_for_snapshot.step(Message(MessageType.SNAPSHOT, 1, 2, term=1, snapshot=snapshot))
        for node in (learner, removed, waits_for_snapshot):
            node.step(Message(MessageType.TIMEOUT_NOW, 1, 2, term=1))
            self.assertEqual((node.role, node.term), (Role.FOLLOWER, 1))

    def test_follower_forwards_in_its_own_term(self) -> None:
        """Forwarded requests have no term; otherwise a forged one could depose the leader."""
        node = follower(1, 2, 3)
        node.step(Message(MessageType.PROPOSE, 1, 3, term=99, entries=[Entry(0, 0, b"p")]))
        node.step(Message(MessageType.READ_INDEX, 1, 3, term=99, entries=[Entry(0, 0, b"r")]))
        node.step(Message(MessageType.TRANSFER_LEADER, 1, 3, term=1))
        forwarded = [(m.type, m.to, m.sender, m.term) for m in sent_in(settle(node))]
        self.assertEqual(forwarded, [
            (MessageType.PROPOSE, 2, 1, 0), (MessageType.READ_INDEX, 2, 3, 0), (MessageType.TRANSFER_LEADER, 2, 3, 1),
        ])  # fmt: skip
        self.assertEqual(node.term, 1)


class RemovedLeaderTests(SynchronousTestCase):
    def test_removed_leader_has_no_vote(self) -> None:
        """Raft thesis §4.2.2: a removed leader accepts no proposals, and its own log does not count for commits."""
        node = leader(1, 2, 3)
        node.propose_conf_change(change(raft_pb2.ConfChangeRemoveNode, 1))
        settle(node)
        acknowledge(node, 2, 2)
        node.propose([b"before it is applied"])
        settle(node)
        self.assertEqual((node.role, node.configuration.state), (Role.LEADER, ConfState((2, 3))))
        self.assertRaises(ProposalDropped, node.propose, [b"a"])
        acknowledge(node, 2, 3)
        self.assertEqual(node.commit, 2)
        acknowledge(node, 3, 3)
        self.assertEqual(node.commit, 3)


class ChangeTests(SynchronousTestCase):
    """Raft thesis §4.1; etcd raft.go, stepLeader."""

    def proposed(self, entry: Entry) -> list[bytes]:
        """The data of the leader's entry for a follower's proposal."""
        node = leader(1, 2, 3)
        node.step(Message(MessageType.PROPOSE, 1, 2, entries=[entry]))
        return [entry.data for entry in node.ready().entries]

    def test_change_that_could_not_be_applied_becomes_an_empty_entry(self) -> None:
        """A change that would stop every member is replaced, whichever member proposes it."""
        v1, v2 = raft_pb2.ConfChange, raft_pb2.ConfChangeV2
        remove = [raft_pb2.ConfChangeSingle(type=raft_pb2.ConfChangeRemoveNode, node_id=n) for n in (1, 2, 3)]
        explicit = raft_pb2.ConfChangeTransitionJointExplicit
        for entry in (encode(v2(changes=remove)), encode(v2(transition=explicit)), encode(v2())):
            self.assertEqual(self.proposed(entry), [b""])
        good = encode(v1(id=1, type=raft_pb2.ConfChangeRemoveNode, node_id=1))
        self.assertEqual(self.proposed(good), [good.data])
        alone = make_node(1)
        alone.campaign()
        settle(alone)
        alone.step(Message(MessageType.PROPOSE, 1, 2, entries=[good]))
        self.assertEqual([entry.data for entry in alone.ready().entries], [b""])

    def test_malformed_change_becomes_an_empty_entry(self) -> None:
        """Invalid and unknown changes are not added to the log."""
        for kind, data in ((1, b"\xff"), (2, b"\xff"), (1, b"\x10\x09\x18\x05"), (2, b"\x12\x04\x08\x07\x10\x05")):
            entry = encode(raft_pb2.ConfChange() if kind == 1 else raft_pb2.ConfChangeV2())._replace(data=data)
            self.assertEqual(self.proposed(entry), [b""])

    def test_joint_state_ends_after_a_failed_transfer(self) -> None:
        """etcd raft.go, appliedTo: after a failed transfer, the leader proposes to leave the joint state again."""
        node = leader(1, 2, 3)
        both = [raft_pb2.ConfChangeSingle(type=raft_pb2.ConfChangeAddNode, node_id=n) for n in (4, 5)]
        node.propose_conf_change(raft_pb2.ConfChangeV2(changes=both))
        node.propose([b"a"])
        settle(node)
        node.transfer_leader(2)
        for peer in (2, 3):
            acknowledge(node, peer, 2)
        settle(node)
        self.assertTrue(node.configuration.is_joint)
        self.assertEqual(node.log.last_index, 3)
        node.transfer_leader(1)
        for peer in (2, 3, 4):
            acknowledge(node, peer, 3)
        settle(node)
        self.assertEqual(node.log.last_index, 4)
        for peer in (2, 3, 4):
            acknowledge(node, peer, 4)
        settle(node)
        self.assertEqual(node.configuration.state, ConfState((1, 2, 3, 4, 5)))
