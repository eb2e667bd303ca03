"""Nodes that run, but cannot write or apply: who leads then, and how much they keep in memory."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, follower, kinds, leader, sent_in, settle
from twistedkv.raft import state
from twistedkv.raft.leading import readindex
from twistedkv.raft.log import ENTRY_MEMORY_BYTES, RaftLog
from twistedkv.raft.messages import (
    ConfState,
    Entry,
    Message,
    MessageType,
    ProposalDropped,
    Role,
    Snapshot,
    SnapshotMeta,
    SoftState,
)
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import StuckReason

ELECTION_TICKS = 10
DATA = bytes(1000)


def report(node: RaftNode, peer: int, *, stuck: bool = False, full: bool = False) -> None:
    """Deliver a response to a heartbeat."""
    node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, peer, term=node.term, reject=full, reject_hint=int(stuck)))


def successors(node: RaftNode, ticks: int, *, writing: tuple[int, ...], stuck: tuple[int, ...] = ()) -> list[int]:
    """Let time pass for a leader whose own disk hangs. Returns the members that it has asked to take over.

    Args:
        writing: the members that store its entries.
        stuck: the members that say that they are stuck.
    """
    asked = []
    for _ in range(ticks):
        for peer in sorted(node.progress.keys() - {1}):
            report(node, peer, stuck=peer in stuck)
        for peer in writing:
            acknowledge(node, peer, node.log.last_index)
        node.tick()
        messages, _ = node.take_unsynced()
        asked += [each.to for each in messages if each.type is MessageType.TIMEOUT_NOW]
    return asked


def append(node: RaftNode, data: bytes = DATA, commit: int = 1) -> None:
    """Deliver the next entry to a follower."""
    last = node.log.last_index
    entries = [Entry(1, last + 1, data)]
    node.step(Message(MessageType.APPEND, 1, 2, term=1, log_term=1, index=last, entries=entries, commit=commit))


def heartbeat_response(node: RaftNode) -> Message:
    """What a follower answers to a heartbeat."""
    node.step(Message(MessageType.HEARTBEAT, 1, 2, term=1))
    messages, _ = node.take_unsynced()
    return messages[-1]


class LeaderHandoffTests(SynchronousTestCase):
    """A leader that is stuck."""

    def stuck_leader(self, *voters: int, learners: tuple[int, ...] = ()) -> RaftNode:
        node = leader(*voters, learners=learners)
        node.report_stuck(StuckReason.WRITING)
        return node

    def test_a_working_leader_stays(self) -> None:
        """A leader that is not stuck neither probes nor hands over."""
        node = leader(1, 2, 3)
        self.assertEqual((successors(node, 50, writing=(2, 3)), node.log.last_index), ([], 1))

    def test_it_hands_over_within_an_election_timeout(self) -> None:
        """A stuck leader hands over in time, and passes over a stuck member even if that member has the whole log."""
        node = self.stuck_leader(1, 2, 3)
        self.assertEqual(successors(node, ELECTION_TICKS, writing=(2, 3), stuck=(2,)), [3])

    def test_a_member_that_stores_nothing_is_passed_over(self) -> None:
        """A member of an earlier release does not say that it is stuck, but it does not acknowledge the probe."""
        node = self.stuck_leader(1, 2, 3, 4, 5)
        self.assertEqual(successors(node, ELECTION_TICKS, writing=(3, 4, 5), stuck=(3, 4)), [5])
        node = self.stuck_leader(1, 2, 3, 4, 5)
        self.assertEqual(successors(node, 50, writing=(3, 4, 5), stuck=(3, 4, 5)), [])

    def test_it_stays_if_the_successor_could_not_be_elected(self) -> None:
        """Without a quorum that can store votes, a transfer would only leave the cluster without a leader."""
        node = self.stuck_leader(1, 2, 3)
        self.assertEqual((successors(node, 100, writing=(2,)), node.log.last_index), ([], 2))
        self.assertEqual(successors(node, ELECTION_TICKS, writing=(2, 3)), [2])

    def test_a_voter_that_waits_for_a_snapshot_counts(self) -> None:
        """A voter that waits for a snapshot can vote for the successor, which then sends it the snapshot."""
        node = leader(1, 2, 3)
        node.propose([DATA])
        acknowledge(node, 2, 2)
        settle(node)
        node.log.compact(2)
        node.report_unreachable(3)
        node.report_stuck(StuckReason.WRITING)
        self.assertEqual(successors(node, ELECTION_TICKS, writing=(2,)), [2])

    def test_it_stays_if_all_are_stuck(self) -> None:
        """The others may find out a few ticks later than the leader."""
        node = self.stuck_leader(1, 2, 3)
        asked = successors(node, 4, writing=(2, 3)) + successors(node, 100, writing=(2, 3), stuck=(2, 3))
        self.assertEqual((asked, node.role), ([], Role.LEADER))

    def test_the_only_voter_stays(self) -> None:
        """A learner cannot take over."""
        node = self.stuck_leader(1, learners=(2,))
        self.assertEqual((successors(node, 50, writing=(2,)), node.log.last_index), ([], 1))

    def test_another_member_is_tried_after_a_failure(self) -> None:
        """A member that does not take over is not asked again while there is another one."""
        node = self.stuck_leader(1, 2, 3)
        self.assertEqual(successors(node, 3 * ELECTION_TICKS, writing=(2, 3)), [2, 3])

    def test_no_transfer_to_a_stuck_member(self) -> None:
        """The request of an operator does not hold up proposals in vain."""
        node = leader(1, 2, 3)
        report(node, 2, stuck=True)
        node.transfer_leader(2)
        self.assertEqual(node.transferee, 0)

    def test_a_new_leader_is_reported_while_the_disk_hangs(self) -> None:
        """The driver learns once that this node no longer leads, without waiting for the next Ready."""
        node = leader(1, 2, 3)
        node.propose([b"x"])
        ready = node.ready()
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=2))
        self.assertEqual(node.take_soft_state(), SoftState(2, Role.FOLLOWER))
        node.advance(ready)
        self.assertIsNone(node.ready().soft_state)


class ElectionTests(SynchronousTestCase):
    """A follower that is stuck."""

    def ticks_until_campaign(self, node: RaftNode) -> int | None:
        for ticks in range(1, 20 * ELECTION_TICKS):
            node.tick()
            if node.role is not Role.FOLLOWER:
                return ticks
        return None

    def test_it_tells_the_leader(self) -> None:
        """Each response to a heartbeat says whether it is stuck."""
        node = follower(1, 2, 3)
        for stuck, hint in ((StuckReason.APPLYING, 1), (StuckReason.WRITING, 1), (StuckReason.NO, 0)):
            node.report_stuck(stuck)
            self.assertEqual(heartbeat_response(node).reject_hint, hint)

    def test_without_its_log_it_never_campaigns(self) -> None:
        """A follower that cannot write forgets a silent leader, but campaigns only once it has recovered."""
        node = follower(1, 2, 3, pre_vote=False)
        node.report_stuck(StuckReason.WRITING)
        self.assertEqual((self.ticks_until_campaign(node), node.leader, node.term), (None, 0, 1))
        node.report_stuck(StuckReason.NO)
        self.assertEqual(self.ticks_until_campaign(node), 1)

    def test_without_its_database_it_campaigns_last(self) -> None:
        """The others have had several attempts by then."""
        node = follower(1, 2, 3)
        node.report_stuck(StuckReason.APPLYING)
        self.assertIn(self.ticks_until_campaign(node), range(6 * ELECTION_TICKS, 7 * ELECTION_TICKS))

    def test_failed_elections_of_others_do_not_silence_it(self) -> None:
        """Without pre-votes, a candidate that lacks entries begins one term after the other, and can never win."""
        node = follower(1, 2, 3, pre_vote=False)
        node.report_stuck(StuckReason.APPLYING)
        has_campaigned = False
        for ticks in range(1, 20 * ELECTION_TICKS):
            node.tick()
            has_campaigned |= node.role is Role.CANDIDATE
            if ticks % (2 * ELECTION_TICKS) == 0:
                node.step(Message(MessageType.VOTE, 1, 3, term=node.term + 1))
        self.assertTrue(has_campaigned)

    def test_it_refuses_a_transfer(self) -> None:
        """A leader of etcd cannot know that it is stuck."""
        node = follower(1, 2, 3)
        node.report_stuck(StuckReason.APPLYING)
        node.step(Message(MessageType.TIMEOUT_NOW, 1, 2, term=1))
        self.assertEqual((node.role, node.term), (Role.FOLLOWER, 1))


class LimitTests(SynchronousTestCase):
    """Nodes are full with three entries that are not applied."""

    def setUp(self) -> None:
        self.patch(state, "MAX_BACKLOG_BYTES", 3 * len(DATA))

    def test_sizes_follow_the_log(self) -> None:
        """The size is right after each kind of change."""

        def check() -> None:
            for index in range(log.compacted, log.last_index + 1):
                entries = log.slice(index + 1, log.last_index)
                self.assertEqual(log.bytes_after(index), sum(len(each.data) + ENTRY_MEMORY_BYTES for each in entries))
            self.assertEqual(log.size_bytes, log.bytes_after(0))

        log = RaftLog([Entry(1, index, bytes(index)) for index in range(3, 9)], 2, 1)
        check()
        log.maybe_append(5, 1, [Entry(2, 6, bytes(70)), Entry(2, 7, b"")])
        check()
        self.assertEqual(log.bytes_after(log.stable), 70 + 2 * ENTRY_MEMORY_BYTES)
        log.commit_to(5)
        log.applied_to(5)
        log.compact(4)
        check()
        log.restore(Snapshot(SnapshotMeta(20, 2)))
        log.append([Entry(2, 21, b"abc")])
        check()

    def test_a_follower_whose_disk_hangs_drops_appends(self) -> None:
        """A follower whose disk hangs drops appends, and says so.

        It accepts them again when it has written and applied the earlier ones.
        """
        node = follower(1, 2, 3)
        for _ in range(10):
            append(node)
        self.assertEqual((node.log.last_index, heartbeat_response(node).reject), (4, True))
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=1, commit=4))
        settle(node)
        append(node)
        self.assertEqual((node.log.last_index, heartbeat_response(node).reject), (5, False))

    def test_a_follower_that_does_not_apply(self) -> None:
        """Entries that the driver has only queued count, too."""
        node = follower(1, 2, 3)
        node.report_applied(1)
        for _ in range(10):
            append(node, commit=100)
            settle(node)
        self.assertEqual(node.log.last_index, 4)
        node.report_applied(2)
        append(node)
        self.assertEqual(node.log.last_index, 5)

    def test_uncommitted_entries_block_no_commit(self) -> None:
        """A follower that has nothing to write or apply takes the entry with which a leader commits the others."""
        node = follower(1, 2, 3)
        for _ in range(3):
            append(node)
        settle(node)
        append(node, b"")
        self.assertEqual(node.log.last_index, 5)

    def test_a_leader_that_does_not_apply_refuses_proposals(self) -> None:
        """A leader that does not apply refuses proposals, but can still append the probe for its successor."""
        node = leader(1, 2, 3)
        node.report_applied(1)
        for _ in range(3):
            node.propose([DATA])
            acknowledge(node, 2, node.log.last_index)
            settle(node)
        self.assertRaises(ProposalDropped, node.propose, [DATA])
        node.report_stuck(StuckReason.APPLYING)
        self.assertEqual(successors(node, ELECTION_TICKS, writing=(2, 3)), [2])

    def test_a_full_member_gets_no_entries(self) -> None:
        """The leader goes on when a later response says that there is room."""
        node = leader(1, 2, 3)
        report(node, 2, full=True)
        node.propose([DATA])
        self.assertEqual(kinds(sent_in(settle(node))), [(MessageType.APPEND, 3)])
        report(node, 2)
        self.assertEqual(kinds(sent_in(settle(node))), [(MessageType.APPEND, 2)])

    def test_a_stuck_member_gets_no_snapshot(self) -> None:
        """A stuck member gets no snapshot: it could not install one, and the leader would keep all later entries."""
        node = leader(1, 2, 3)
        node.connect(take_snapshot=lambda _: Snapshot(SnapshotMeta(2, 1, ConfState((1, 2, 3)))))
        node.propose([DATA])
        acknowledge(node, 3, 2)
        settle(node)
        node.log.compact(2)
        node.report_unreachable(2)
        report(node, 2, stuck=True)
        self.assertEqual(kinds(sent_in(settle(node))), [])
        report(node, 2)
        self.assertEqual(kinds(sent_in(settle(node))), [(MessageType.SNAPSHOT, 2)])

    def test_responses_that_wait_for_the_disk(self) -> None:
        """A leader's repeated questions do not pile up answers."""
        self.patch(state, "MAX_RESPONSES", 5)
        node = follower(1, 2, 3)
        for _ in range(20):
            node.step(Message(MessageType.APPEND, 1, 2, term=1, log_term=1, index=1, commit=1))
        self.assertEqual(len(node.outbox.responses), 5)

    def test_reads_that_no_quorum_confirms(self) -> None:
        """The leader keeps a limited number, and has room again when they are answered."""
        self.patch(readindex, "MAX_READS", 5)
        node = leader(1, 2, 3)
        for number in range(20):
            node.read_index(b"%d" % number)
        heartbeat, _ = sent_in(settle(node))
        self.assertEqual(node.pending_reads, 5)
        node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, 2, term=1, context=heartbeat.context))
        self.assertEqual((len(node.ready().read_states), node.pending_reads), (5, 0))
