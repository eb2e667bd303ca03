"""Exchanging messages with other members, tested on one of three members without real peers."""

from collections.abc import Sequence
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.station import Station
from tests.support.members.wires import founder
from twistedkv.errors import RemovedError
from twistedkv.pb.raft_pb2 import (
    ConfChange,
    ConfChangeAddLearnerNode,
    ConfChangeAddNode,
    ConfChangeRemoveNode,
    ConfChangeSingle,
    ConfChangeUpdateNode,
    ConfChangeV2,
)
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.raft import confchange
from twistedkv.raft.messages import Entry, Message, MessageType, Snapshot, SnapshotMeta
from twistedkv.raft.progress import ProgressState
from twistedkv.server.core.replication import Replicator
from twistedkv.server.snapshot.sender import SNAPSHOT_RETRY_S
from twistedkv.state.cluster.members import MemberInfo, Membership

ME = 1


class Peers(NoPeers):
    """Records messages, refuses invalid URLs, and can report a message as lost while it is being sent."""

    def __init__(self, receiver: PeerReceiver) -> None:
        super().__init__(receiver)
        self.loses = False

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        if not all(url.startswith("http") for url in urls):
            raise ValueError("no URL")
        super().set_peer(member_id, urls)

    def send(self, messages: Sequence[Message]) -> None:
        super().send(messages)
        for message in messages if self.loses else ():
            self.receiver.unreachable(message.to)


class ReplicationCase(SynchronousTestCase):
    """Member 1 of the members 1, 2 and 3."""

    def setUp(self) -> None:
        self.clock = Clock()
        founders = [founder(each) for each in (1, 2, 3)]
        self.station = Station(ME, Path(self.mktemp()), founders, {"max-learners": "3"})
        self.member = self.station.open(self.clock, Peers)
        self.replication: Replicator = self.member.cluster.replication
        self.peers = self.member.cluster.peers
        self.member.start()
        self.clock.advance(0)

    def tearDown(self) -> None:
        if not self.member.stopped:
            self.successResultOf(Deferred.fromCoroutine(self.member.stop()))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def lead(self) -> None:
        """Make member 1 the leader, with a committed entry of its term."""
        self.station.elect(self.clock)
        self.station.acknowledge(self.clock)
        self.peers.sent.clear()

    def keep_leading(self, seconds: float) -> None:
        """Let time pass while the other members answer heartbeats."""
        for _ in range(round(10 * seconds)):
            self.clock.advance(0.1)
            for sender in (2, 3):
                beat = Message(MessageType.HEARTBEAT_RESPONSE, ME, sender=sender, term=self.member.wal.node.term)
                self.replication.received(beat)

    def commit(self, change: ConfChange | ConfChangeV2) -> None:
        """Propose a membership change as the leader, and commit it."""
        self.member.wal.node.propose_conf_change(change)
        self.member.lifecycle.wake()
        self.clock.advance(0)
        self.station.acknowledge(self.clock)

    def taken(self) -> list[MessageType]:
        """The types of the messages sent since the last call."""
        types = [message.type for message in self.peers.sent]
        self.peers.sent.clear()
        return types


class SendingTests(ReplicationCase):
    """Outgoing messages."""

    def test_peers_are_all_other_members(self) -> None:
        """The transport gets the peer URLs of all other members."""
        self.assertEqual(self.peers.urls, {each: founder(each).peer_urls for each in (2, 3)})

    def test_a_message_lost_while_sending(self) -> None:
        """A message can be reported as lost while it is being sent. The leader then probes before it sends more."""
        self.lead()
        progress = self.member.wal.node.progress[2]
        self.assertIs(progress.state, ProgressState.REPLICATE)
        self.peers.loses = True
        self.station.put(b"k")
        self.clock.advance(0)
        self.assertIs(progress.state, ProgressState.PROBE)
        self.peers.loses = False
        self.station.acknowledge(self.clock)
        self.assertEqual(self.station.failures, [])

    def test_redundant_appends_are_left_out(self) -> None:
        """An empty append is left out if the next append to the same member starts at the same index."""
        empty = Message(MessageType.APPEND, 2, index=5, log_term=2, term=2, commit=5)
        full = Message(MessageType.APPEND, 2, index=5, log_term=2, term=2, commit=5, entries=(Entry(2, 6, b"a"),))
        after = Message(MessageType.APPEND, 2, index=6, log_term=2, term=2, commit=5)
        other = Message(MessageType.APPEND, 3, index=5, log_term=2, term=2, commit=5)
        beat = Message(MessageType.HEARTBEAT, 2, term=2)
        self.peers.sent.clear()
        self.replication.send([empty, other, beat, full, after])
        self.assertEqual(self.peers.sent, [full, other, beat, after])
        self.peers.sent.clear()
        self.replication.send([full, after, beat, other])
        self.assertEqual(self.peers.sent, [full, after, beat, other])

    def test_snapshots_do_not_delay_other_messages(self) -> None:
        """A requested snapshot is created first, while other messages are sent immediately."""
        self.lead()
        snapshot = Message(
            MessageType.SNAPSHOT, 2, sender=ME, term=self.member.wal.node.term, snapshot=Snapshot(SnapshotMeta(3, 2))
        )
        beat = Message(MessageType.HEARTBEAT, 2, sender=ME, term=self.member.wal.node.term)
        worker = self.station.slow_database()
        self.replication.send([snapshot, beat])
        self.assertEqual(self.peers.sent, [beat])
        worker.release()
        self.assertEqual(self.peers.sent, [beat, snapshot])
        assert snapshot.snapshot is not None
        self.assertEqual(snapshot.snapshot.meta.index, self.member.state.applier.applied_index)
        self.replication.snapshot_sent(2, ok=True)

    def test_the_log_is_kept_for_a_receiver_of_a_snapshot(self) -> None:
        """After a snapshot was delivered, the log keeps the entries after it; after a failed delivery it does not."""
        self.lead()
        compactor = self.member.wal.compactor
        for ok, kept in ((True, True), (False, False)):
            self.replication.send([Message(MessageType.SNAPSHOT, 2, sender=ME, term=self.member.wal.node.term)])
            self.replication.snapshot_sent(2, ok=ok)
            compactor.check(3, self.member.state.applier.describe)
            self.assertEqual(bool(compactor._holds), kept)

    def test_an_outdated_snapshot_request(self) -> None:
        """A snapshot is no longer wanted after a change of term, a removal of the member, or a stop."""
        self.lead()
        message = Message(MessageType.SNAPSHOT, 2, term=self.member.wal.node.term)
        self.assertTrue(self.replication.wants_snapshot(message))
        self.assertFalse(
            self.replication.wants_snapshot(Message(MessageType.SNAPSHOT, 9, term=self.member.wal.node.term))
        )
        self.assertFalse(self.replication.wants_snapshot(Message(MessageType.SNAPSHOT, 2, term=1)))
        self.member.cluster.replication.removed()
        self.assertFalse(self.replication.wants_snapshot(message))

    def test_the_result_of_a_snapshot_is_reported(self) -> None:
        """Raft learns whether a snapshot was delivered, and continues after it or requests another one."""
        self.lead()
        progress = self.member.wal.node.progress[2]
        progress.become_snapshot(50)
        self.replication.snapshot_sent(2, ok=True)
        self.assertEqual((progress.state, progress.next), (ProgressState.PROBE, 51))
        progress.become_snapshot(50)
        self.replication.snapshot_failed(2)
        self.assertEqual((progress.state, progress.next), (ProgressState.PROBE, progress.match + 1))

    def test_member_that_does_not_accept_a_snapshot(self) -> None:
        """The next snapshot for it is created some seconds later, because each one is a copy of the whole state."""
        self.lead()
        progress = self.member.wal.node.progress[2]
        progress.become_snapshot(self.member.state.applier.applied_index)
        self.replication.snapshot_sent(2, ok=False)
        self.keep_leading(SNAPSHOT_RETRY_S - 1)
        self.assertIs(progress.state, ProgressState.SNAPSHOT)
        self.keep_leading(2)
        self.assertIs(progress.state, ProgressState.PROBE)


class CommittedTests(ReplicationCase):
    """Membership changes as soon as they are committed."""

    def test_a_member_is_added_moved_and_removed(self) -> None:
        """The transport follows committed changes: a new member, new URLs, and a removal."""
        self.lead()
        self.commit(ConfChange(type=ConfChangeAddNode, node_id=4, context=founder(4).to_json()))
        self.assertEqual(self.peers.urls[4], founder(4).peer_urls)
        self.assertIn(4, self.member.wal.node.progress)
        moved = MemberInfo(4, ("http://198.51.100.4:2380",))
        self.commit(ConfChange(type=ConfChangeUpdateNode, node_id=4, context=moved.to_json()))
        self.station.acknowledge(self.clock, 3)
        self.assertEqual(self.peers.urls[4], moved.peer_urls)
        self.commit(ConfChange(type=ConfChangeRemoveNode, node_id=4))
        self.station.acknowledge(self.clock, 3)
        self.assertNotIn(4, self.peers.urls)
        self.assertNotIn(4, self.member.wal.node.progress)
        self.assertTrue(self.replication.is_removed(4))
        self.assertFalse(self.replication.is_removed(3))
        self.assertEqual(self.replication.committed.members.keys(), self.member.cluster.membership.members.keys())

    def test_an_invalid_change(self) -> None:
        """A change that is invalid for the current members has no effect on Raft either."""
        self.lead()
        before = self.member.wal.node.configuration
        self.commit(ConfChange(type=ConfChangeRemoveNode, node_id=9))
        self.commit(ConfChange(type=ConfChangeAddNode, node_id=9, context=b"{}"))
        self.assertEqual(self.member.wal.node.configuration, before)
        self.assertFalse(self.member.wal.node.change_is_pending)
        self.assertEqual(len(self.member.cluster.membership.members), 3)

    def test_a_joint_change(self) -> None:
        """A joint change, which has no URLs, changes the voters but not the list of members."""
        self.lead()
        single = ConfChangeSingle(type=ConfChangeAddLearnerNode, node_id=9)
        self.commit(ConfChangeV2(changes=[single]))
        self.assertIn(9, self.member.wal.node.configuration.learners)
        self.assertNotIn(9, self.member.cluster.membership.members)
        self.assertEqual(self.station.failures, [])

    def test_several_learners(self) -> None:
        """Raft gets as many learners as --max-learners allows, also after a snapshot was installed."""
        self.lead()
        for number in (4, 5, 6):
            self.commit(ConfChange(type=ConfChangeAddLearnerNode, node_id=number, context=founder(number).to_json()))
            self.replication.restored()
        self.assertEqual(self.member.cluster.membership.conf_state().learners, (4, 5, 6))
        self.assertEqual(self.member.wal.node.configuration.learners, {4, 5, 6})

    def test_invalid_urls(self) -> None:
        """A member with invalid URLs remains a member. The problem is logged, and this member continues."""
        self.lead()
        strange = MemberInfo(4, ("carrier-pigeon",))
        self.commit(ConfChange(type=ConfChangeAddLearnerNode, node_id=4, context=strange.to_json()))
        self.assertIn(4, self.member.cluster.membership.members)
        self.assertNotIn(4, self.peers.urls)
        self.assertEqual(self.station.failures, [])

    def test_a_committed_change_counts_before_it_is_applied(self) -> None:
        """The list of peers and removed members follows the committed log, even if applying is delayed."""
        change = ConfChange(type=ConfChangeRemoveNode, node_id=3)
        encoded = confchange.encode(change)
        self.replication.members_committed(Entry(2, 9, encoded.data, encoded.type))
        self.assertTrue(self.replication.is_removed(3))
        self.assertNotIn(3, self.peers.urls)
        self.assertIn(3, self.member.cluster.membership.members)

    def test_a_snapshot_changes_the_members(self) -> None:
        """After a snapshot is installed, the transport gets its members and their URLs."""
        moved = MemberInfo(2, ("http://198.51.100.2:2380",))
        members = {1: founder(1), 2: moved, 5: founder(5)}
        self.member.cluster.membership.restore(Membership(members, [3, 4]))
        self.replication.restored()
        self.assertEqual(self.peers.urls, {2: moved.peer_urls, 5: founder(5).peer_urls})
        self.assertTrue(self.replication.is_removed(4))
        self.assertIsNot(self.replication.committed.members, self.member.cluster.membership.members)

    def test_a_snapshot_changes_urls_during_a_delivery(self) -> None:
        """A snapshot that was being sent to a member's old URLs is cancelled."""
        self.lead()
        message = Message(MessageType.SNAPSHOT, 2, sender=ME, term=self.member.wal.node.term)
        self.replication.send([message])
        self.assertIn(message, self.peers.sent)
        moved = MemberInfo(2, ("http://198.51.100.2:2380",))
        self.member.cluster.membership.restore(Membership({1: founder(1), 2: moved, 3: founder(3)}))
        self.replication.restored()
        self.peers.sent.clear()
        self.replication.send([message])
        self.assertIn(message, self.peers.sent)
        self.replication.snapshot_sent(2, ok=False)


class ReceivingTests(ReplicationCase):
    """Incoming messages."""

    def test_messages_are_passed_to_raft(self) -> None:
        """Raft gets each message, and its responses are sent at the end of the reactor iteration."""
        self.replication.received(Message(MessageType.HEARTBEAT, ME, sender=2, term=2))
        self.assertEqual(self.member.leader, 2)
        self.taken()
        self.clock.advance(0)
        self.assertEqual(self.taken(), [MessageType.HEARTBEAT_RESPONSE])

    def test_removed(self) -> None:
        """A member that another one reports as removed stops with that reason."""
        self.replication.removed()
        self.replication.removed()
        self.assertEqual([type(each) for each in self.station.failures], [RemovedError])
        self.assertTrue(self.member.stopped)

    def test_messages_after_the_stop(self) -> None:
        """Messages, losses and completed snapshots are ignored after the member has stopped."""
        self.lead()
        self.member.cluster.replication.removed()
        before = self.member.wal.node.progress[2].state
        self.replication.received(Message(MessageType.HEARTBEAT, ME, sender=2, term=9))
        self.replication.unreachable(2)
        self.replication.snapshot_sent(2, ok=True)
        self.assertEqual(self.member.wal.node.term, 2)
        self.assertIs(self.member.wal.node.progress[2].state, before)

    def test_members_and_versions(self) -> None:
        """Members and versions have etcd's format, with the feature level added."""
        self.assertEqual(
            self.replication.members_json(),
            b'[{"id":1,"peerURLs":["http://192.0.2.1:2380"],"name":"m1"},'
            b'{"id":2,"peerURLs":["http://192.0.2.2:2380"],"name":"m2"},'
            b'{"id":3,"peerURLs":["http://192.0.2.3:2380"],"name":"m3"}]\n',
        )
        self.assertEqual(
            self.replication.version_json(),
            b'{"etcdserver":"3.5.33","etcdcluster":"not_decided","storage":"unknown","feature_level":4,"max_learners":3}',
        )
        self.member.state.applier.cluster_version = "3.5.0"
        self.assertEqual(
            self.replication.version_json(),
            b'{"etcdserver":"3.5.33","etcdcluster":"3.5.0","storage":"3.5.0","feature_level":4,"max_learners":3}',
        )


class RefusalTests(ReplicationCase):
    def leader_after_refusal(self, *announcing: int, timeout_ms: int = 1000) -> int:
        """Member 2 leads, disconnects, and refuses a connection."""
        able = PeerVersion(3, 5, is_ours=True, election_timeout_ms=timeout_ms)
        self.peers.versions = dict.fromkeys(announcing, able)
        self.replication.received(Message(MessageType.HEARTBEAT, ME, sender=2, term=5))
        self.clock.advance(0.1)
        self.peers.versions[2] = None
        self.replication.refused(2)
        return self.member.leader

    def test_the_leader_is_forgotten_if_all_voters_have_announced_that(self) -> None:
        self.assertEqual(self.leader_after_refusal(2, 3), 0)

    def test_a_leader_with_another_election_timeout_is_kept(self) -> None:
        self.assertEqual(self.leader_after_refusal(2, 3, timeout_ms=2000), 2)

    def test_a_leader_of_etcd_is_kept(self) -> None:
        self.assertEqual(self.leader_after_refusal(3), 2)

    def test_the_leader_is_kept_if_a_member_of_etcd_could_succeed_it(self) -> None:
        self.assertEqual(self.leader_after_refusal(2), 2)
