"""Compaction at a share of the quota, with members on a simulated clock."""

from pathlib import Path

from tests.support.members.station import RecordedResult, RefusingMemory
from tests.support.members.wires import WiredCase, founder
from tests.support.selection import slow
from twistedkv.app.data.urls import open_backend
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmRequest, DeleteRangeRequest
from twistedkv.server.tasks.thresholdcompaction import KEPT_S, ThresholdCompaction

QUOTA = 1_000_000
PERCENT = bytes(QUOTA // 100)


class ThresholdTests(WiredCase):
    def begin(self, *quotas, backend=None):
        """Start a member for each quota. The test writes to the last one."""
        founders = [founder(number + 1) for number in range(len(quotas))]
        self.tasks = []
        for each, quota in zip(founders, quotas, strict=True):
            self.own = self.station(each.id, founders, quota_backend_bytes=str(quota), auto_compaction_threshold="80")
            self.own.backend = backend or self.own.backend
            self.member = self.start(self.own)
            self.tasks.append(ThresholdCompaction(self.member))
            self.tasks[-1].startService()
        self.running()[0].member.wal.node.campaign()
        self.leader()
        self.store, self.alarms = self.member.state.applier.store, self.member.state.applier.alarms
        self.quota, self.metrics = self.member.requests.quota, self.member.host.metrics

    def tearDown(self):
        for task in self.tasks:
            task.stopService()
        super().tearDown()

    def write(self, count, *, key=None, value=PERCENT, pause_s=0.0):
        """Rewrite a key, or create new ones. Returns whether all writes were accepted."""
        for _ in range(count):
            answer = RecordedResult()
            if self.quota.admits(len(value), answer):
                answer = self.own.put(key or b"%d" % self.store.revision, value)
            self.done(answer)
            if answer.error:
                return False
            self.run_for(pause_s)
        return True

    def test_most_history_is_kept(self):
        self.begin(QUOTA)
        self.write(79, key=b"k")
        self.run_for(10)
        self.assertEqual(self.store.compacted, -1)
        self.assertTrue(self.write(100, key=b"k", pause_s=0.2))
        self.assertIn(self.store.revision - self.store.compacted, range(70, 85))
        self.assertIn(self.metrics.threshold_history_s, range(14, 18))

    def test_history_counts_by_size(self):
        """Many small changes after a few large ones are all kept."""
        self.begin(QUOTA)
        self.write(3, key=b"k", value=PERCENT * 26)
        self.write(50, key=b"small", value=bytes(500))
        self.run_for(10)
        self.assertEqual(self.store.compacted, 3)

    @slow
    def test_follower_with_the_smallest_quota(self):
        self.begin(-1, 10 * QUOTA, QUOTA)
        self.assertFalse(self.member.is_leader)
        self.assertTrue(self.write(150, key=b"k", pause_s=0.2))
        self.assert_equal_states()

    @slow
    def test_members_do_not_add_up_their_compactions(self):
        self.begin(QUOTA, QUOTA, QUOTA)
        self.write(81, key=b"k")
        self.run_for(10)
        self.assertEqual(self.store.compacted, 8)

    def test_space_that_a_snapshot_holds_is_not_freed_twice(self):
        self.begin(QUOTA)
        self.member.state.sweeper.hold()
        self.write(81, key=b"k")
        self.run_for(10)
        self.member.state.sweeper.release()
        self.run_for(10)
        self.assertEqual(self.store.compacted, 8)

    def test_slow_compaction_makes_the_next_one_larger(self):
        """It also frees the 12 % that were written meanwhile."""
        self.begin(QUOTA)
        self.member.state.sweeper.hold()
        self.write(81, key=b"k")
        self.until(lambda: self.store.compacted == 8)
        self.write(12, key=b"k")
        self.member.state.sweeper.release()
        self.run_for(10)
        self.assertEqual(self.store.compacted, 8 + 9 + 12)

    def test_burst(self):
        """The last seconds stay even if writes stop. Then the member clears its own alarm, and no other's."""
        self.begin(QUOTA, QUOTA)
        self.tasks.pop(0).stopService()
        self.assertFalse(self.write(200, key=b"k", pause_s=0.01))
        self.raise_alarm(1)
        self.assertEqual((self.store.compacted, len(self.alarms.listed())), (-1, 2))
        self.run_for(KEPT_S + 2)
        self.assertEqual([alarm.memberID for alarm in self.alarms.listed()], [1])
        self.assertGreater(self.store.revision - self.store.compacted, 70)

    def test_alarm_stays_while_the_database_rejects_writes(self):
        self.begin(QUOTA, backend=RefusingMemory())
        self.own.backend.refuses = True
        self.write(1, pause_s=1)
        self.assertFalse(self.write(1, value=bytes(QUOTA)))
        self.run_for(5)
        self.assertTrue(self.alarms)
        self.own.backend.refuses = False
        self.until(lambda: not self.alarms)

    def test_live_keys_fill_the_database(self):
        """Nothing is compacted or proposed, until keys are deleted."""
        self.begin(QUOTA)
        self.write(5, key=b"k", value=b"small")
        self.assertFalse(self.write(20, value=PERCENT * 8, pause_s=1.5))
        applied = self.member.state.applier.applied_index
        self.run_for(10)
        self.assertEqual((self.store.compacted, self.member.state.applier.applied_index), (-1, applied))
        self.own.propose(InternalRaftRequest(delete_range=DeleteRangeRequest(key=b"1", range_end=b"2")))
        self.until(lambda: not self.alarms)

    def raise_alarm(self, member_id):
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=NOSPACE)
        self.done(self.own.propose(InternalRaftRequest(alarm=alarm)))

    def alarmed(self):
        return [alarm.memberID for alarm in self.alarms.listed(NOSPACE)]

    def test_alarm_of_a_former_member_is_cleared(self):
        self.begin(QUOTA, QUOTA, QUOTA)
        self.write(1)
        self.raise_alarm(0)
        self.raise_alarm(99)
        self.until(lambda: self.alarmed() == [0])

    def test_alarm_of_a_former_member_passes_to_a_full_one(self):
        """Writes are refused without a gap, until all members have room."""
        self.begin(10 * QUOTA, 10 * QUOTA, QUOTA)
        self.done(self.own.put(b"k", PERCENT * 101))
        self.run_for(2)
        self.raise_alarm(99)
        self.until(lambda: 99 not in self.alarmed())
        self.assertEqual(self.alarmed(), [3])
        self.own.propose(InternalRaftRequest(delete_range=DeleteRangeRequest(key=b"k")))
        self.until(lambda: not self.alarms)

    def test_live_keys_above_the_threshold(self):
        """Writes continue, with one compaction for many of them."""
        self.begin(QUOTA)
        self.write(1, value=PERCENT * 85)
        self.assertTrue(self.write(30, key=b"k", pause_s=1))
        self.assertEqual(self.metrics.threshold_compactions, 5)

    @slow
    def test_history_between_live_rows_of_sqlite(self):
        """Deleting every second row frees no page. The live keys grow to about 60 % of the quota."""
        backend = open_backend(f"sqlite:///{Path(self.mktemp()).absolute()}")
        backend.open()
        self.addCleanup(backend.close)
        self.begin(4 * QUOTA, backend=backend)
        gauges, defragment = set(), backend.defragment
        self.patch(backend, "defragment", lambda: gauges.add(self.metrics.defragmenting) or defragment())
        for number in range(48):
            keys = [key for each in range(100) for key in (b"k", b"%d %d" % (number, each))]
            self.done(*(self.own.put(key, bytes(350)) for key in keys))
            self.run_for(1.5)
            self.assertLess(self.quota.estimated_bytes, 3.6 * QUOTA)
        self.assertGreater(self.store.revision - self.store.compacted, 2000)
        self.until(lambda: not self.metrics.defragmenting)
        self.assertEqual(gauges, {1})
