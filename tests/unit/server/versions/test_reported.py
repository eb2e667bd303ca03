"""The release of etcd that a member reports."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.askedpeers import AskedPeers
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.membership_pb2 import ClusterVersionSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.server.versions.reported import OtherVersions, ReportedRelease
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.cluster.versions import SERVER_VERSION
from twistedkv.state.lease import Lessor
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

ME, B, C = 1, 2, 3


class ReportedReleaseTests(SynchronousTestCase):
    def setUp(self) -> None:
        members = {each: MemberInfo(each, (f"http://192.0.2.{each}:2380",)) for each in (ME, B, C)}
        self.applier = Applier(Store(KeyIndex(1 << 20)), Lessor(2), Alarms(), Membership(members))
        self.peers = AskedPeers()
        self.release = ReportedRelease(self.applier, OtherVersions(self.applier, self.peers))

    def test_reports_the_oldest_member_of_etcd(self) -> None:
        """A member reports the release of the oldest member of etcd, connected or not, until that one is removed."""
        self.assertEqual(self.release.server, SERVER_VERSION)
        self.peers.versions = {B: PeerVersion(3, 5, is_ours=True)}
        self.assertEqual(self.release.server, SERVER_VERSION)
        self.peers.versions = {B: PeerVersion(3, 5, is_ours=True), C: PeerVersion(3, 6)}
        self.assertEqual(self.release.server, "3.6.14")
        self.peers.versions = {B: PeerVersion(3, 5)}
        self.assertEqual(self.release.server, "3.5.33")
        self.peers.versions = {B: PeerVersion(3, 8)}
        self.assertEqual(self.release.server, "3.6.14")
        del self.applier.membership.members[C]
        self.assertEqual(self.release.server, SERVER_VERSION)

    def test_reports_the_target_during_a_downgrade(self) -> None:
        """A member reports a downgrade's target release from when the cluster version is lowered until the end."""
        self.applier.cluster_version, self.applier.downgrade = "3.7.0", Downgrade("3.6.0", True)
        self.assertEqual(self.release.server, SERVER_VERSION)
        self.applier.cluster_version = "3.6.0"
        self.assertEqual(self.release.server, "3.6.14")
        self.applier.downgrade = Downgrade()
        self.assertEqual(self.release.server, SERVER_VERSION)

    def test_storage_version_is_the_cluster_version(self) -> None:
        """The storage version is the cluster version, once all members have reported their versions."""
        for version, storage in (("", ""), ("3.0.0", ""), ("3.7.0", "3.7.0")):
            self.applier.cluster_version = version
            self.assertEqual(self.release.storage, storage)

    def test_entries_that_stop_a_member(self) -> None:
        """A member of etcd receives no entry with a cluster version above its own, whoever has written it."""
        version = ClusterVersionSetRequest(ver="3.6.0")
        raised = InternalRaftRequest(header=RequestHeader(ID=1), cluster_version_set=version).SerializeToString()
        by_35 = Request(ID=1, Method="PUT", Path=b"/0/version", Val=b"3.6.0 \xa2\x51").SerializeToString()
        put = InternalRaftRequest(header=RequestHeader(ID=1), put=PutRequest(value=raised)).SerializeToString()
        others = self.release.others
        for data, taken_by_35 in ((raised, False), (put, True), (by_35, True), (b"\xa2\x51", True)):
            entries = [Entry(1, 1, b""), Entry(1, 2, data)]
            for told, taken in (
                (None, taken_by_35),
                (PeerVersion(3, 5), taken_by_35),
                (PeerVersion(3, 5, is_ours=True), True),
                (PeerVersion(3, 6), True),
            ):
                self.peers.versions = {} if told is None else {B: told}
                self.assertEqual(others.can_take(B, entries), taken, (data, told))
        self.assertTrue(others.can_take(B, [Entry(1, 1, raised, EntryType.CONF_CHANGE)]))
