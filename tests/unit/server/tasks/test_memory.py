"""A member with full memory stops the growth of the cluster's data, on a simulated clock."""

from twisted.internet.defer import Deferred

from tests.support.cgroup import FakeCgroup
from tests.support.members.wires import WiredCase, founder
from tests.support.selection import slow
from tests.support.v2.keyscase import KeysCase
from twistedkv.api.http.health import MemberHealth
from twistedkv.config.memory import BASE_BYTES, MemoryLimit
from twistedkv.config.memoryaccount import Part
from twistedkv.errors import Code, MemoryFullError, MustStopError, NoSpaceError, RPCError, error_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeRemoveNode
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.snapshot.load import load_state
from twistedkv.server.tasks.memory import MemoryCheck
from twistedkv.server.tasks.thresholdcompaction import ThresholdCompaction
from twistedkv.state.apply import META_INSTALLED
from twistedkv.storage.backend import Bucket

SMALL = MemoryLimit(1_200_000)  # A single member has 250,000 bytes for data, and one in a cluster half as much.
NONE = MemoryLimit()
KEY_BYTES = 10_000


class AlarmTests(WiredCase):
    def begin(self, *limits, **options):
        """Start a member for each limit. The test writes to the first one, which leads."""
        founders = [founder(number + 1) for number in range(len(limits))]
        self.tasks = {}
        for each, limit in zip(founders, limits, strict=True):
            self.launch(self.station(each.id, founders, **options), limit)
        self.first, self.last = self.stations[1], self.stations[len(limits)]
        self.first.member.wal.node.campaign()
        self.leader()
        self.written = 0

    def launch(self, station, limit):
        station.memory = limit
        self.tasks[station] = MemoryCheck(self.start(station))
        self.tasks[station].startService()

    def stop(self, station):
        self.tasks[station].stopService()
        super().stop(station)

    def put(self):
        self.written += 1
        answer = self.first.put(b"%0*d" % (KEY_BYTES, self.written))
        self.done(answer)
        self.run_for(0.1)
        return answer

    def fill(self):
        """Write keys until one is refused. Returns their number."""
        for _ in range(40):
            if (answer := self.put()).error:
                self.assert_error(answer, MemoryFullError)
                return len(self.first.member.state.applier.store.index)
        self.fail("the member is not full")

    def delete(self, count):
        """Delete the first keys."""
        request = pb.DeleteRangeRequest(key=b"0", range_end=b"%0*d" % (KEY_BYTES, count + 1))
        self.done(answer := self.first.propose(InternalRaftRequest(delete_range=request)))
        self.assertIsNone(answer.error)
        self.run_for(0.5)

    def test_deleting_makes_room(self):
        """One key less is not enough, so that the alarm does not come and go with each write."""
        self.begin(SMALL)
        self.assertEqual(self.fill(), 25)
        self.assertEqual(list(MemberHealth(self.first.member).alarms()), ["NOSPACE"])
        self.delete(1)
        self.assert_error(self.put(), MemoryFullError)
        self.delete(3)
        self.assertEqual(list(MemberHealth(self.first.member).alarms()), [])
        self.assertIsNone(self.put().error)

    def test_the_alarm_survives_a_restart_unless_there_is_more_room(self):
        self.begin(SMALL)
        self.fill()
        for limit, error in ((SMALL, MemoryFullError), (NONE, type(None))):
            self.stop(self.first)
            self.launch(self.first, limit)
            self.assertEqual(self.first.member.state.applier.alarms.for_memory, {1})
            self.run_for(3)
            self.assertIsInstance(self.put().error, error)

    def test_room_in_the_database_does_not_clear_it(self):
        self.begin(SMALL, auto_compaction_threshold="80")
        self.fill()
        applied = self.first.member.state.applier.applied_index
        compaction = ThresholdCompaction(self.first.member)
        compaction.startService()
        self.run_for(5)
        compaction.stopService()
        self.assertEqual(self.first.member.state.applier.applied_index, applied)

    def test_an_alarm_for_the_database_is_not_cleared(self):
        self.begin(SMALL)
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE)
        self.done(self.first.propose(InternalRaftRequest(alarm=alarm)))
        self.run_for(2)
        self.assertIs(type(self.put().error), NoSpaceError)

    @slow
    def test_a_follower_stops_all_members_until_it_is_removed(self):
        self.begin(NONE, NONE, SMALL)
        self.assertEqual(self.fill(), 12)
        self.assert_equal_states()
        self.stop(self.last)
        self.first.member.requests.proposer.change_members(ConfChange(type=ConfChangeRemoveNode, node_id=3))
        self.run_for(3)
        self.assertIsNone(self.put().error)

    @slow
    def test_a_snapshot_has_the_cause(self):
        self.begin(SMALL, NONE, NONE, snapshot_count="2", snapshot_catchup_entries="1")
        self.stop(self.last)
        self.fill()
        for _ in range(5):
            self.put()
        self.launch(self.last, NONE)
        self.until(lambda: self.last.member.state.applier.alarms)
        self.assertIn(META_INSTALLED, self.last.backend.records(Bucket.META))
        self.assertEqual(self.last.member.state.applier.alarms.for_memory, {1})

    def test_a_member_stops_if_the_data_outgrow_its_memory(self):
        """This happens to one that cannot raise the alarm in time, such as a replica."""
        cgroup = FakeCgroup(SMALL.size_bytes)
        self.begin(cgroup.limit)
        self.first.put(bytes(30 * KEY_BYTES))
        self.run_for(0.1)
        self.assertIsInstance(self.first.failures.pop(), MustStopError)

    def test_real_memory_that_runs_out_fills_the_member_early(self):
        cgroup = FakeCgroup(512 << 20)
        self.begin(cgroup.limit)
        cgroup.free_bytes = 10 << 20
        self.run_for(2)
        self.assertLess(self.first.member.host.memory.free_bytes, 0)
        self.assertFalse(self.first.member.state.applier.alarms)
        self.assertIn(self.fill(), range(26, 40))
        cgroup.free_bytes = 100 << 20
        self.run_for(2)
        self.assertIsNone(self.put().error)

    def test_a_second_voter_must_not_fill_the_member(self):
        self.begin(SMALL)
        for _ in range(15):
            self.put()
        adding = Deferred.fromCoroutine(
            Reconfiguration(self.first.member, float).add(["http://b:2380"], is_learner=False)
        )
        self.assertEqual(self.failureResultOf(adding, RPCError).value.code, Code.FAILED_PRECONDITION)

    def test_the_cause_outlasts_a_snapshot_without_it(self):
        """etcd does not store the cause."""
        self.begin(SMALL)
        self.fill()
        self.run_for(2)
        applier = self.first.member.state.applier
        state = load_state(self.first.backend, self.first.member.config)
        state.alarms.for_memory.clear()
        applier.restore(state)
        self.assertEqual(applier.alarms.for_memory, {1})

    def test_the_cache_gives_way(self):
        self.begin(MemoryLimit(BASE_BYTES + (96 << 20)), value_cache_bytes="")
        index = self.first.member.state.applier.store.index
        self.done(*(self.first.put(b"%d" % number, bytes(1_000_000)) for number in range(4)))
        self.run_for(1)
        self.assertGreater(index.resident_bytes, 4_000_000)
        self.first.member.host.memory.add(Part.REQUESTS, lambda: 30 << 20)
        self.run_for(0.1)
        self.assertLess(index.resident_bytes, 1 << 20)

    def test_clients_know_the_error(self):
        self.assertIsInstance(error_of(MemoryFullError.code, MemoryFullError.text), NoSpaceError)


class RefusalTests(KeysCase):
    """Requests that etcd's alarm does not stop."""

    def raise_alarm(self):
        self.member.applier.alarms.activate(7, pb.NOSPACE, for_memory=True)

    def test_v2_keys(self):
        self.answer("PUT", "/old", "value=12&ttl=5")
        self.raise_alarm()
        for method, path, form, status in (
            ("PUT", "/new", "value=1", 500),
            ("PUT", "/new", "dir=true", 500),
            ("POST", "/", "value=", 500),
            ("PUT", "/old", "value=123", 500),
            ("PUT", "/old", "refresh=true&ttl=5", 200),
            ("PUT", "/old", "value=34&prevValue=12&ttl=5", 200),
            ("PUT", "/old", "value=5", 200),
            ("DELETE", "/old", None, 200),
        ):
            self.assertEqual(self.answer(method, path, form).status, status, (method, path, form))

    def test_users_and_roles(self):
        self.member.add_user("old")
        self.raise_alarm()
        self.assertIsInstance(self.member.call("RoleAdd", pb.AuthRoleAddRequest(name="new")).error, MemoryFullError)
        self.member.answer("RoleDelete", pb.AuthRoleDeleteRequest(role="old"))

    def test_refused_writes_stay_out_of_the_log(self):
        self.raise_alarm()
        last = self.member.node.log.last_index
        for name, request in (("Put", pb.PutRequest(key=b"k")), ("LeaseGrant", pb.LeaseGrantRequest(TTL=5))):
            self.assertIsInstance(self.member.call(name, request).error, MemoryFullError)
        self.assertEqual(self.member.node.log.last_index, last)
