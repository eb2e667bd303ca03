"""Members of different releases in one cluster."""

import json

from tests.support.members.station import Station
from tests.support.members.wires import WiredCase
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.server.tasks.background import BackgroundTasks
from twistedkv.server.tasks.clusterversion import INTERVAL_S
from twistedkv.state.cluster import levels
from twistedkv.state.cluster.levels import AUTOMATIC_LEVEL, OWN_LEVEL, NewerClusterError, level_entry

OLD = 3


def as_first_release(answer: bytes) -> bytes:
    """What a member of the first release answers instead to GET /version."""
    told = json.loads(answer)
    return json.dumps({"etcdserver": "3.5.33", "etcdcluster": told["etcdcluster"]}).encode()


class MixedReleaseTests(WiredCase):
    """Three members, the last of which runs the first release."""

    def setUp(self) -> None:
        super().setUp()
        self.tasks: dict[int, BackgroundTasks] = {}
        self.wires.change_version = lambda member, answer: as_first_release(answer) if member == OLD else answer
        for station in self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5"):
            self.watch(station)
        self.leader()
        for _ in range(3):
            self.done(self.leader().put(b"k"))
        self.done(self.leader().propose(InternalRaftRequest(compaction=CompactionRequest(revision=3))))

    def tearDown(self) -> None:
        for each in self.tasks.values():
            each.stopService()
        super().tearDown()

    def watch(self, station: Station) -> None:
        """Start the tasks, one of which updates the versions."""
        tasks = self.tasks[station.member_id] = BackgroundTasks(station.member)
        tasks.startService()

    def restart(self, station: Station) -> None:
        self.tasks.pop(station.member_id).stopService()
        self.crash(station)
        self.start(station)
        self.watch(station)

    def levels(self) -> set[int]:
        return {each.member.state.applier.feature_level for each in self.running()}

    def write_as_etcd(self) -> None:
        """Propose a transaction that etcd refuses from clients, but whose entry its members before 3.7 may write."""
        put, get = PutRequest(key=b"k"), RangeRequest(key=b"k", revision=2)
        txn = TxnRequest(success=[RequestOp(request_put=put), RequestOp(request_range=get)])
        self.done(self.leader().propose(InternalRaftRequest(txn=txn)))
        self.assert_equal_states()

    def test_rules_change_at_one_entry(self) -> None:
        """New members use the old rules while one member has only those, and all switch at the same entry."""
        self.run_for(3 * INTERVAL_S)
        self.assertEqual(self.levels(), {1})
        self.write_as_etcd()
        self.assertEqual({each.member.state.applier.store.revision for each in self.running()}, {5})
        self.wires.change_version = lambda member, answer: answer
        self.restart(self.stations[OLD])
        self.until(lambda: self.levels() == {AUTOMATIC_LEVEL})
        self.write_as_etcd()
        self.assertEqual({each.member.state.applier.store.revision for each in self.running()}, {5})

    def test_replay_and_change_of_leader(self) -> None:
        """Members that replay the log use the same rules as before, and a new leader does not lower the level."""
        self.write_as_etcd()
        self.wires.change_version = lambda member, answer: answer
        self.until(lambda: self.levels() == {AUTOMATIC_LEVEL})
        self.write_as_etcd()
        self.wires.change_version = lambda member, answer: as_first_release(answer)
        for station in list(self.stations.values()):
            self.restart(station)
            self.leader()
            self.run_for(INTERVAL_S)
        self.assert_equal_states()
        self.assertEqual(self.levels(), {AUTOMATIC_LEVEL})
        self.assertEqual({each.member.state.applier.store.revision for each in self.running()}, {5})

    def test_a_member_that_is_down(self) -> None:
        """A member that is down counts with its last known level, and gets the new one with a snapshot."""
        self.run_for(INTERVAL_S + 1)
        leader = self.leader()
        absent = next(each for each in self.followers() if each.member_id != OLD)
        self.tasks.pop(absent.member_id).stopService()
        self.crash(absent)
        self.wires.change_version = lambda member, answer: answer
        self.until(lambda: self.levels() == {AUTOMATIC_LEVEL})
        for _ in range(50):
            self.done(leader.put(b"k"))
        self.start(absent)
        self.assertEqual(absent.member.state.applier.feature_level, 1)
        self.until(lambda: self.levels() == {AUTOMATIC_LEVEL})
        self.assert_equal_states()
        self.assertEqual(self.wires.snapshots, [(absent.member_id, True)])


class UpgradeTests(WiredCase):
    """A member that was stopped by an entry of a later release."""

    def test_the_entry_is_applied_after_the_upgrade(self) -> None:
        """The entry is not recorded as applied when the member stops, so the later release applies it."""
        (station,) = self.cluster(1)
        self.done(self.leader().put(b"k"))
        self.leader().propose(level_entry(OWN_LEVEL + 1))
        self.until(lambda: station.failures)
        self.assertIsInstance(station.failures[0], NewerClusterError)
        self.stop(station)
        station.crash()  # the log is closed with the process
        self.patch(levels, "OWN_LEVEL", OWN_LEVEL + 1)
        self.start(station)
        self.done(self.leader().put(b"k"))
        self.assertEqual(
            (station.member.state.applier.feature_level, station.member.state.applier.store.revision),
            (OWN_LEVEL + 1, 3),
        )
