"""Members of etcd 3.6 and later beside the v2 API, whose log entries and keys would crash them.

The member that says it is one is ours: what matters is what it is sent, which is in its log and in its state.
"""

from collections.abc import Sequence

from twisted.internet.defer import Deferred

from tests.support.members.station import RecordedResult, Station
from tests.support.members.wires import WiredCase, founder, removed
from twistedkv.errors import RPCError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.membership_pb2 import Attributes, ClusterMemberAttrSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddNode
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.raft.messages import Entry, EntryType, Message, MessageType
from twistedkv.server.persistence import writebehind
from twistedkv.server.tasks.background import BackgroundTasks
from twistedkv.server.versions.reported import META_LATER_MEMBERS
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.v2.requests import encode_entry, is_v2_entry
from twistedkv.storage.backend import Bucket

NEW = 9
NOW_S = 1_700_000_000  # Keys that expired before 2000 are permanent.
KEY = Request(Method="PUT", Path=b"/1/k", Val=b"v")
ATTRIBUTES = Request(Method="PUT", Path=b"/0/members/1/attributes", Val=b'{"name":"renamed"}')


class V2GuardTests(WiredCase):
    def join(self, version: PeerVersion) -> Station:
        """Add a member of this version and start it; it joins when it can."""
        self.wires.versions[NEW] = version
        context = MemberInfo(NEW, founder(NEW).peer_urls).to_json()
        change = ConfChange(type=ConfChangeAddNode, node_id=NEW, context=context)
        changed: Deferred[None] = self.leader().member.requests.proposer.change_members(change)
        self.until(lambda: changed.called)
        station = self.station(NEW)
        self.start(station)
        return station

    def publish(self, station: Station) -> RecordedResult:
        """Publish a member's attributes, as etcd's members do when they start."""
        attributes = Attributes(name="new", client_urls=["http://192.0.2.9:2379"])
        request = ClusterMemberAttrSetRequest(member_ID=station.member_id, member_attributes=attributes)
        return station.propose(InternalRaftRequest(cluster_member_attr_set=request))

    def enter(self, station: Station) -> None:
        """Wait until the member has joined and started."""
        self.until(
            lambda: station.member.state.applier.applied_index == self.leader().member.state.applier.applied_index
        )
        self.done(self.publish(station))

    def old_entries(self, station: Station) -> Sequence[Entry]:
        """The entries in its log that would crash a member of etcd 3.7."""
        log = station.member.wal.node.log
        entries = log.slice(log.compacted + 1, log.last_index) if log.last_index > log.compacted else []
        return [each for each in entries if each.type is EntryType.NORMAL and is_v2_entry(each.data)]

    def assert_refused(self, answer: RecordedResult, why: str) -> None:
        self.done(answer)
        self.assertIsInstance(answer.error, RPCError)
        self.assertIn(why, str(answer.error))

    def test_deleted_v2_keys(self) -> None:
        """If the log has changes of v2 keys that were deleted since, a new member gets a snapshot instead."""
        self.cluster(2)
        leader = self.leader()
        self.set(leader)
        self.delete(leader, b"/1/k")
        new = self.join(PeerVersion(3, 6))
        self.enter(new)
        self.assertEqual(self.wires.snapshots, [(NEW, True)])
        self.assertEqual(self.old_entries(new), [])
        self.assert_equal_states()

    def test_attributes_from_etcd_35(self) -> None:
        """A member of etcd 3.6 does not receive entries that would crash it after an upgrade to 3.7."""
        self.cluster(2)
        node = self.leader().member.wal.node
        node.propose([encode_entry(77, ATTRIBUTES.SerializeToString())])  # as if a leader of etcd 3.5 had written it
        self.run_for(0.1)
        new = self.join(PeerVersion(3, 6))
        self.enter(new)
        self.assertEqual(self.wires.snapshots, [(NEW, True)])
        self.assertEqual((len(self.old_entries(self.leader())), self.old_entries(new)), (1, []))

    def test_v2_keys_cannot_be_changed(self) -> None:
        """v2 keys cannot be changed on any member, even while the new one is down, until it is removed."""
        self.cluster(2)
        leader, (follower,) = self.leader(), self.followers()
        new = self.join(PeerVersion(3, 7))
        self.enter(new)
        self.run_for(0.2)
        self.crash(new)
        for station in (leader, follower):
            self.assert_refused(station.put_v2(b"/k"), "member 9 runs etcd 3.7, which has no v2 API")
            self.done(station.put(b"k"))
        changed = self.leader().member.requests.proposer.change_members(removed(NEW))
        self.until(lambda: changed.called)
        self.until(lambda: NEW not in follower.member.cluster.membership.members)
        self.set(follower)

    def test_after_a_restart(self) -> None:
        """v2 keys cannot be changed after a restart either, before the new member has connected."""
        ours = self.cluster(2)
        new = self.join(PeerVersion(3, 7))
        self.enter(new)
        self.run_for(2 * writebehind.DELAY_S)
        self.restart(ours, without=new)
        for station in ours:
            self.assert_refused(station.put_v2(b"/k"), "member 9 runs etcd 3.7, which has no v2 API")
        changed = self.leader().member.requests.proposer.change_members(removed(NEW))
        self.until(lambda: changed.called)
        self.until(lambda: NEW not in ours[0].member.cluster.membership.members)
        self.set(ours[0])
        self.run_for(2 * writebehind.DELAY_S)
        self.restart(ours)
        self.set(ours[1])

    def test_after_a_snapshot(self) -> None:
        """A member still knows the versions of the others after a snapshot has replaced its database."""
        self.cluster(2, snapshot_count="20", experimental_snapshot_catchup_entries="5")
        self.enter(self.join(PeerVersion(3, 6)))
        self.run_for(2 * writebehind.DELAY_S)
        follower = next(each for each in self.followers() if each.member_id != NEW)
        self.crash(follower)
        for _ in range(50):
            self.done(self.leader().put(b"k"))
        self.start(follower)
        self.until(lambda: (follower.member_id, True) in self.wires.snapshots)
        self.assert_equal_states()
        self.assertEqual(follower.backend.records(Bucket.META)[META_LATER_MEMBERS], b"9:3.6")

    def test_another_leader(self) -> None:
        """The next leader neither accepts changes of v2 keys nor sends the old ones in its log."""
        self.cluster(3)
        self.set(self.leader())
        self.delete(self.leader(), b"/1/k")
        self.crash(self.leader())
        new = self.join(PeerVersion(3, 7))
        self.enter(new)
        before = self.leader()
        waiting = [each.put_v2(b"/k") for each in self.followers() if each is not new]
        for answer in waiting:
            self.assert_refused(answer, "which has no v2 API")
        self.crash(before)
        self.start(next(each for each in self.stations.values() if each not in (before, *self.running())))
        self.assert_equal_states()
        for each in self.running():
            if each is not new:
                self.assert_refused(each.put_v2(b"/k"), "which has no v2 API")
        self.assertEqual(self.old_entries(new), [])

    def test_a_handover_to_a_new_member(self) -> None:
        """A change of v2 keys that arrives during a leadership transfer is not passed on to a leader of etcd 3.7."""
        self.cluster(3)
        old, follower = self.leader(), self.followers()[0]
        new = self.join(PeerVersion(3, 7))
        self.run_for(1.0)
        old.member.wal.node.transfer_leader(NEW)
        answer = follower.put_v2(b"/k")
        self.done(answer)
        self.assertIs(self.leader(), new)
        self.assertEqual(self.old_entries(new), [])
        self.assertIsNotNone(answer.error)

    def test_a_leader_that_has_not_published_itself(self) -> None:
        """v2 keys cannot be changed while a member of etcd 3.7 leads, even if it does not count as started yet."""
        self.cluster(3)
        old = self.leader()
        new = self.join(PeerVersion(3, 7))
        self.run_for(1.0)
        old.member.wal.node.transfer_leader(NEW)
        self.until(lambda: old.member.leader == NEW)
        self.assert_refused(old.put_v2(b"/k"), "member 9 runs etcd 3.7, which has no v2 API")
        self.assertEqual(self.old_entries(new), [])

    def test_a_leader_that_has_joined_meanwhile(self) -> None:
        """A member that is behind sends no changes of v2 keys to a leader that it does not know, whoever made them."""
        self.cluster(4)
        old, behind = self.leader(), self.followers()[0]
        self.run_for(1.0)
        self.crash(behind)
        new = self.join(PeerVersion(3, 7))
        self.enter(new)
        old.member.wal.node.transfer_leader(NEW)
        self.until(lambda: old.member.leader == NEW)
        replication = self.start(behind).cluster.replication
        entries = [Entry(0, 0, encode_entry(77, KEY.SerializeToString()))]
        replication.received(Message(MessageType.PROPOSE, behind.member_id, old.member_id, entries=entries))
        self.assert_refused(behind.put_v2(b"/k"), "does not know the version of the leader")
        self.assert_equal_states()
        self.assertEqual(self.old_entries(new), [])

    def test_keys_with_a_ttl(self) -> None:
        """The leader proposes no expiry while a member would crash on it. The keys expire when that is removed."""
        self.clock.advance(NOW_S)
        (first,) = self.cluster(1)
        self.done(first.put_v2(b"/k", Expiration=(NOW_S + 5) * 10**9))
        new = self.join(PeerVersion(3, 6))
        self.enter(new)
        expiry = BackgroundTasks(first.member).getServiceNamed("v2-expiry")
        expiry.startService()
        self.addCleanup(expiry.stopService)
        self.run_for(10)
        self.assertTrue(first.member.is_leader)
        self.assertEqual(self.old_entries(new), [])
        self.assertIsNotNone(first.member.state.applier.v2.node("/1/k"))
        changed = first.member.requests.proposer.change_members(removed(NEW))
        self.until(lambda: changed.called)
        self.until(lambda: first.member.state.applier.v2.node("/1/k") is None)
        expiry.stopService()

    def test_remains_of_users(self) -> None:
        """A new member does not wait for what remains when all v2 users and roles were deleted."""
        self.cluster(2)
        for request in (
            Request(Method="PUT", Path=b"/2/enabled", Val=b"false"),
            Request(Method="PUT", Path=b"/2/users", Dir=True, PrevExist=False),
            Request(Method="PUT", Path=b"/2/roles", Dir=True, PrevExist=False),
        ):
            self.propose_v2(self.leader(), request)
        self.enter(self.join(PeerVersion(3, 6)))

    def test_without_the_v2_api(self) -> None:
        """If clients cannot use the v2 API, a new member does not wait for the deletion of its keys."""
        self.cluster(2, enable_v2="false")
        self.set(self.leader())
        new = self.join(PeerVersion(3, 6))
        self.enter(new)
        self.assertEqual(self.old_entries(new), [])
        self.assertIsNone(new.member.state.applier.v2.node("/1/k"))

    def test_a_new_member_waits_until_the_keys_are_deleted(self) -> None:
        """The v2 API continues to work until an operator deletes its keys."""
        self.cluster(2)
        leader, (follower,) = self.leader(), self.followers()
        self.set(leader)
        self.assertEqual(leader.member.cluster.guard.waiting_text(), "")
        new = self.join(PeerVersion(3, 7))
        self.publish(new)
        self.run_for(3.0)
        self.set(follower)
        self.done(leader.put(b"k"))
        self.assertEqual((new.member.state.applier.applied_index, self.wires.snapshots), (0, []))
        self.assertIn("9 runs etcd 3.7", leader.member.cluster.guard.waiting_text())
        self.delete(leader, b"/1/k")
        self.enter(new)
        self.assertEqual(self.old_entries(new), [])

    def test_a_second_member(self) -> None:
        """A single member cannot commit without the second one, so that one joins, and the v2 keys remain."""
        (first,) = self.cluster(1)
        self.set(first)
        new = self.join(PeerVersion(3, 6))
        self.assert_refused(first.put_v2(b"/k"), "have to start first")
        self.enter(new)
        self.assertEqual(self.old_entries(new), [])
        self.assertIsNone(new.member.state.applier.v2.node("/1/k"))
        self.assertIsNotNone(first.member.state.applier.v2.node("/1/k"))

    def test_a_member_with_the_v2_api(self) -> None:
        """If all members have the v2 API, a new one gets log and keys."""
        (first,) = self.cluster(1)
        self.set(first)
        new = self.join(PeerVersion(3, 5))
        self.enter(new)
        self.assertEqual((len(self.old_entries(new)), self.wires.snapshots), (1, []))
        self.set(new)

    def test_entries_forwarded_by_etcd_35(self) -> None:
        """A leader drops v2 keys that members of etcd 3.5 forward. It converts their attributes for etcd 3.7."""
        self.cluster(2)
        leader, (follower,) = self.leader(), self.followers()
        self.enter(self.join(PeerVersion(3, 7)))
        requests = [encode_entry(each, sent.SerializeToString()) for each, sent in enumerate((KEY, ATTRIBUTES), 77)]
        entries = [Entry(0, 0, data) for data in requests]
        leader.member.cluster.replication.received(
            Message(MessageType.PROPOSE, leader.member_id, sender=follower.member_id, entries=entries)
        )
        self.run_for(0.1)
        self.assertEqual(self.old_entries(leader), [])
        log = leader.member.wal.node.log
        converted = InternalRaftRequest.FromString(log.slice(log.last_index, log.last_index)[0].data)
        self.assertEqual((converted.header.ID, converted.v2.ID, converted.v2.Path), (78, 78, ATTRIBUTES.Path))
        self.assertEqual(converted.cluster_member_attr_set.member_attributes.name, "renamed")
        self.assertEqual(leader.member.cluster.membership.members[1].name, "renamed")
        self.assert_equal_states()

    def set(self, station: Station) -> None:
        """Set the key ``/k``, which must succeed."""
        answer = station.put_v2(b"/k")
        self.done(answer)
        self.assertIsNone(answer.error)

    def delete(self, station: Station, path: bytes) -> None:
        """Delete a v2 key."""
        self.propose_v2(station, Request(Method="DELETE", Path=path))

    def propose_v2(self, station: Station, request: Request) -> None:
        """Change the v2 store, which must succeed."""
        answer = RecordedResult()
        station.member.requests.proposer.propose_v2(request.SerializeToString(), answer)
        self.done(answer)
        self.assertIsNone(answer.error)

    def restart(self, stations: Sequence[Station], without: Station | None = None) -> None:
        """Crash these members, and start them again while another one is down."""
        if without is not None:
            self.crash(without)
        for each in stations:
            self.crash(each)
        for each in stations:
            self.start(each)
        self.leader()
