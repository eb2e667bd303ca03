"""Replication from a leader: probing, snapshots, commit indexes and durability (Raft §5.3, §7)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, change, describe_progress, follower, kinds, leader, sent_in, settle, take
from twistedkv.pb import raft_pb2
from twistedkv.raft.messages import ConfState, Entry, Message, MessageType, Snapshot, SnapshotMeta
from twistedkv.raft.node import RaftNode
from twistedkv.raft.progress import ProgressState


def heard_of(node: RaftNode, peer: int) -> list[Message]:
    """Deliver the answer to a heartbeat. Returns what the leader sends then."""
    node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, peer, term=node.term))
    return [message for message in sent_in(settle(node)) if message.to == peer]


def data_in(messages: list[Message]) -> list[list[bytes]]:
    return [[entry.data for entry in message.entries] for message in messages]


class ProbeTests(SynchronousTestCase):
    """etcd raft/tracker/progress.go."""

    def test_unreachable_member_is_probed(self) -> None:
        """After a lost message, appends are sent one at a time, starting after the last acknowledged entry."""
        node = leader(1, 2, 3)
        for number in range(3):
            node.propose([bytes([number])])
        settle(node)
        node.report_unreachable(2)
        node.report_unreachable(9)
        self.assertEqual([node.progress[member].state for member in (2, 3)], [
            ProgressState.PROBE, ProgressState.REPLICATE,
        ])  # fmt: skip
        (probe,) = heard_of(node, 2)
        self.assertEqual((probe.index, len(probe.entries)), (1, 3))
        node.propose([b"x"])
        self.assertEqual([message.to for message in sent_in(settle(node))], [3])
        acknowledge(node, 2, 4)
        sent = [message for message in sent_in(settle(node)) if message.to == 2]
        self.assertEqual([len(message.entries) for message in sent], [1])
        self.assertIs(node.progress[2].state, ProgressState.REPLICATE)

    def test_only_the_first_probe_has_entries(self) -> None:
        """While a slow link or disk delays the response, each heartbeat is followed by one empty append."""
        for acknowledged, expected in ((2, [b"b"]), (1, [b"a", b"b"])):  # The first probe arrived, or was lost.
            node = leader(1, 2, 3)
            node.propose([b"a"])
            settle(node)
            node.report_unreachable(2)
            self.assertEqual([data_in(heard_of(node, 2)) for _ in range(3)], [[[b"a"]], [[]], [[]]])
            node.propose([b"b"])
            self.assertEqual([message.to for message in sent_in(settle(node))], [3])
            acknowledge(node, 2, acknowledged)
            self.assertEqual(data_in([sent for sent in sent_in(settle(node)) if sent.to == 2]), [expected])

    def test_late_rejections_are_ignored(self) -> None:
        """Raft §5.3: if a retry of a rejected append was acknowledged, a late rejection does not cause another one."""
        node = leader(1, 2, 3)
        node.propose([b"a"])
        settle(node)
        acknowledge(node, 2, 2)
        settle(node)
        node.step(Message(MessageType.APPEND_RESPONSE, 1, 2, term=1, index=1, reject=True, reject_hint=0))
        self.assertEqual((node.progress[2].match, sent_in(settle(node))), (2, []))

    def test_member_that_rejects_what_it_has_acknowledged(self) -> None:
        """A member that has lost its state rejects each append. The next attempt waits for a heartbeat."""
        node = leader(1, 2, 3)
        node.propose([b"a"])
        settle(node)
        acknowledge(node, 2, 2)
        node.report_unreachable(2)
        node.propose([b"b"])
        settle(node)
        node.step(Message(MessageType.APPEND_RESPONSE, 1, 2, term=1, index=2, reject=True, reject_hint=0))
        self.assertEqual(sent_in(settle(node)), [])
        node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, 2, term=1))
        self.assertEqual([(sent.type, sent.index) for sent in sent_in(settle(node))], [(MessageType.APPEND, 2)])


class SnapshotTests(SynchronousTestCase):
    """Raft §7; etcd raft.go, maybeSendSnapshot and MsgSnapStatus."""

    def compacted(self, snapshot: Snapshot | None) -> RaftNode:
        """A leader with 6 entries, the first 4 of them compacted. Member 2 has none, and does not answer."""
        node = leader(1, 2, 3)
        for number in range(5):
            node.propose([bytes([number])])
        settle(node)
        node.apply_conf_change(change(raft_pb2.ConfChangeRemoveNode, 2))
        acknowledge(node, 3, 6)
        settle(node)
        node.connect(take_snapshot=lambda _: snapshot)
        node.log.compact(4)
        node.apply_conf_change(change(raft_pb2.ConfChangeAddNode, 2))
        settle(node)
        return node

    def refused(self, node: RaftNode) -> list[Message]:
        """Member 2 rejects an append because its log is empty. Returns what it is sent instead."""
        rejected = node.progress[2].next - 1
        node.step(Message(MessageType.APPEND_RESPONSE, 1, 2, term=1, index=rejected, reject=True))
        return [message for message in sent_in(settle(node)) if message.to == 2]

    def test_member_that_is_too_far_behind_gets_a_snapshot(self) -> None:
        """A member that needs compacted entries gets a snapshot, and nothing else until it has confirmed it."""
        snapshot = Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3))))
        node = self.compacted(snapshot)
        (message,) = self.refused(node)
        self.assertEqual((message.type, message.snapshot), (MessageType.SNAPSHOT, snapshot))
        self.assertEqual(describe_progress(node.progress[2]), "StateSnapshot match=0 next=7 paused pendingSnap=6")
        node.propose([b"x"])
        settle(node)
        self.assertEqual(heard_of(node, 2), [])
        acknowledge(node, 2, 6)
        sent = [message for message in sent_in(settle(node)) if message.to == 2]
        self.assertEqual([(message.index, len(message.entries)) for message in sent], [(6, 1)])

    def test_snapshot_needs_an_active_member(self) -> None:
        """A member that has not answered for an election timeout gets no snapshot."""
        node = self.compacted(Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3)))))
        node.progress[2].recent_active = node.progress[2].is_paused_by_probe = False
        node.progress[2].next = 1
        node.propose([b"x"])
        self.assertEqual([message.to for message in sent_in(settle(node))], [3])
        self.assertEqual(kinds(heard_of(node, 2)), [(MessageType.SNAPSHOT, 2)])

    def test_snapshot_instead_of_unsupported_entries(self) -> None:
        """The driver can replace entries with a snapshot for members that do not support them."""
        node = leader(1, 2, 3)
        snapshot: Snapshot | None = None
        node.connect(
            take_snapshot=lambda _: snapshot,
            can_take=lambda member, entries: member != 2 or all(each.data != b"odd" for each in entries),
        )
        node.propose([b"odd"])
        self.assertEqual([message.to for message in sent_in(settle(node))], [3])
        acknowledge(node, 3, 2)
        settle(node)
        self.assertEqual(heard_of(node, 2), [])
        snapshot = Snapshot(SnapshotMeta(2, 1, ConfState((1, 2, 3))))
        self.assertEqual(kinds(heard_of(node, 2)), [(MessageType.SNAPSHOT, 2)])

    def test_snapshot_is_sent_when_it_exists(self) -> None:
        """If there is no snapshot yet, the leader tries again after each heartbeat."""
        node = self.compacted(None)
        self.assertEqual(self.refused(node), [])
        self.assertEqual(heard_of(node, 2), [])
        node.connect(take_snapshot=lambda _: Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3)))))
        self.assertEqual(kinds(heard_of(node, 2)), [(MessageType.SNAPSHOT, 2)])

    def test_entries_wait_for_the_installation(self) -> None:
        """A member answers heartbeats while it installs a snapshot. It gets the following entries once, afterwards."""
        node = self.compacted(Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3)))))
        self.refused(node)
        node.propose([b"x"])
        settle(node)
        node.report_snapshot(2, failed=False)
        self.assertEqual([data_in(heard_of(node, 2)) for _ in range(3)], [[[]]] * 3)
        for _ in range(4):  # The member answers the snapshot and each probe.
            acknowledge(node, 2, 6)
        self.assertEqual(data_in([sent for sent in sent_in(settle(node)) if sent.to == 2]), [[b"x"]])

    def test_delivered_and_failed_snapshots(self) -> None:
        """With the member's next answer, the log continues after a delivered snapshot; a failed one is sent again."""
        for failed, expected in ((False, (MessageType.APPEND, 6)), (True, (MessageType.SNAPSHOT, 0))):
            node = self.compacted(Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3)))))
            self.refused(node)
            node.report_snapshot(3, failed=failed)  # no snapshot is being sent to this member
            node.report_snapshot(9, failed=failed)
            node.report_snapshot(2, failed=failed)
            node.propose([b"x"])
            self.assertEqual([message.to for message in sent_in(settle(node))], [3])
            (message,) = heard_of(node, 2)
            self.assertEqual((message.type, message.index), expected)

    def test_acknowledgement_can_end_the_wait_for_a_snapshot(self) -> None:
        """etcd raft.go, stepLeader: acknowledging an entry that is not compacted ends the wait for a snapshot."""
        node = self.compacted(Snapshot(SnapshotMeta(6, 1, ConfState((1, 2, 3)))))
        self.refused(node)
        acknowledge(node, 2, 3)
        self.assertIs(node.progress[2].state, ProgressState.SNAPSHOT)
        acknowledge(node, 2, 4)
        sent = [message for message in sent_in(settle(node)) if message.to == 2 and message.entries]
        self.assertEqual((node.progress[2].state, sent[0].index), (ProgressState.REPLICATE, 4))


class CommitTests(SynchronousTestCase):
    def test_heartbeats_commit_only_acknowledged_entries(self) -> None:
        """Raft §5.3: heartbeats only commit acknowledged entries, because the rest of the member's log may differ."""
        node = leader(1, 2, 3, heartbeat_ticks=2)
        node.propose([b"a"])
        settle(node)
        acknowledge(node, 2, 2)
        settle(node)
        node.tick()
        self.assertEqual(sent_in(settle(node)), [])
        node.tick()
        self.assertEqual([(m.to, m.commit) for m in sent_in(settle(node))], [(2, 2), (3, 1)])

    def test_fewer_members_need_fewer_acknowledgements(self) -> None:
        """Raft §6: when a member is removed, entries that needed its acknowledgement are committed."""
        node = leader(1, 2, 3, 4)
        node.propose([b"a"])
        settle(node)
        acknowledge(node, 2, 2)
        self.assertEqual(node.commit, 1)
        node.apply_conf_change(change(raft_pb2.ConfChangeRemoveNode, 4))
        self.assertEqual(node.commit, 2)
        self.assertEqual([(m.to, m.commit) for m in sent_in(settle(node))], [(2, 2), (3, 2)])

    def test_read_is_answered_when_other_members_are_removed(self) -> None:
        """When all members that a read waits for are removed, the read is answered."""
        node = leader(1, 2)
        node.read_index(b"r")
        settle(node)
        node.apply_conf_change(change(raft_pb2.ConfChangeRemoveNode, 2))
        self.assertEqual([state.context for state in take(node).read_states], [b"r"])


class DurabilityTests(SynchronousTestCase):
    def test_partly_replaced_write(self) -> None:
        """Raft §5.3: if the last entries of a write are replaced while it runs, the first ones are still durable.

        They can be applied and compacted before the new ones are durable.
        """
        node = follower(1, 2, 3)
        entries = [Entry(1, index, b"old") for index in (2, 3, 4)]
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=1, log_term=1, entries=entries, commit=2))
        ready = node.ready()
        newer = [Entry(2, 3, b"new"), Entry(2, 4, b"new")]
        node.step(Message(MessageType.APPEND, 1, 3, term=2, index=2, log_term=1, entries=newer))
        node.advance(ready)
        self.assertEqual((node.applied, node.log.stable), (2, 2))
        node.log.compact(node.applied)
        ready = node.ready()
        self.assertEqual(ready.entries, newer)
        node.advance(ready)
        self.assertEqual(node.log.stable, 4)

    def test_completely_replaced_write(self) -> None:
        """If all entries of a write were replaced, it makes nothing durable."""
        node = follower(1, 2, 3)
        old = [Entry(1, 2, b"old")]
        node.step(Message(MessageType.APPEND, 1, 2, term=1, index=1, log_term=1, entries=old))
        ready = node.ready()
        newer = [Entry(2, 2, b"new"), Entry(2, 3, b"new")]
        node.step(Message(MessageType.APPEND, 1, 3, term=2, index=1, log_term=1, entries=newer))
        node.advance(ready)
        self.assertEqual(node.log.stable, 1)
        (answer,) = take(node).responses
        self.assertEqual((answer.to, answer.index), (3, 3))


class CommitNoticeTests(SynchronousTestCase):
    """An append that only carries a commit index."""

    def append(self, node: RaftNode, index: int, commit: int, *entries: Entry) -> list[Message]:
        """Deliver an append. Returns the follower's answers."""
        node.step(Message(MessageType.APPEND, 1, 2, term=1, log_term=1, index=index, entries=entries, commit=commit))
        return sent_in(settle(node))

    def test_commit_notice_is_acknowledged(self) -> None:
        """By default every append is acknowledged, as in etcd."""
        node = follower(1, 2, 3)
        self.append(node, 1, 1, Entry(1, 2, b"a"))
        self.assertEqual([message.index for message in self.append(node, 2, 2)], [2])

    def test_commit_notice_without_acknowledgement(self) -> None:
        """With answers_commits disabled, the commit index is still applied, and repeated appends are acknowledged."""
        node = follower(1, 2, 3, answers_commits=False)
        self.assertEqual([message.index for message in self.append(node, 1, 1, Entry(1, 2, b"a"))], [2])
        self.assertEqual((self.append(node, 2, 2), node.commit), ([], 2))
        self.assertEqual([message.index for message in self.append(node, 2, 2)], [2])  # the previous answer was lost
        self.assertEqual([message.index for message in self.append(node, 2, 3, Entry(1, 3, b"b"))], [3])
        (refused,) = self.append(node, 9, 9)
        self.assertTrue(refused.reject)
