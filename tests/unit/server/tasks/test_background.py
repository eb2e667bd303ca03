"""The background tasks of a member, as services."""

from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.membercase import PlayedCase, started
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.server.tasks.background import BackgroundTasks


class BackgroundTasksTests(PlayedCase):
    def start(self, voters: int = 1, **options: str) -> BackgroundTasks:
        self.play(*map(started, range(1, voters + 1)), **options)
        tasks = BackgroundTasks(self.member)
        tasks.startService()
        self.addCleanup(tasks.stopService)
        return tasks

    def test_named_children(self) -> None:
        """Each task can be found by its name. All stop at once, and may be stopped again."""
        tasks = self.start(
            auto_compaction_retention="1h", corrupt_check_time="1h", feature_gates="CompactHashCheck=true"
        )
        names = [
            "cluster-version",
            "downgrade-guard",
            "corruption-check",
            "compaction-hash-check",
            "v2-expiry",
            "recent-latency",
            "scrub",
            "promptness",
            "time-correction",
            "memory",
            "auto-compaction",
        ]
        self.assertEqual([tasks.getServiceNamed(name) for name in names], list(tasks))
        self.assertTrue(all(each.running for each in tasks))
        self.successResultOf(tasks.stopService())
        self.assertFalse(any(each.running for each in tasks))

    def test_automatic_compaction(self) -> None:
        """Automatic compaction is a task only if the options enable it, and then deletes old revisions."""
        self.assertRaises(KeyError, self.start().getServiceNamed, "auto-compaction")
        self.start(auto_compaction_mode="revision", auto_compaction_retention="2")
        for _ in range(5):
            self.apply(put=PutRequest(key=b"k"))
        self.clock.advance(300)
        self.assertEqual(self.applier.store.compacted, 4)

    def test_threshold_is_off_by_default(self):
        self.assertRaises(KeyError, self.start(auto_compaction_retention="1h").getServiceNamed, "threshold-compaction")
        self.assertTrue(self.start(auto_compaction_threshold="80").getServiceNamed("threshold-compaction").running)

    def test_slow_syncs_count_for_a_minute(self):
        self.start()
        syncs = self.member.host.metrics.wal_fsync
        syncs.observe_equal(0.3, 50)
        self.clock.pump([10] * 5)
        syncs.observe_equal(0.003, 50)
        self.assertTrue(0.256 < syncs.recent_p99() < 0.512)
        self.clock.advance(10)
        self.assertTrue(0.002 < syncs.recent_p99() < 0.004)

    def test_stop_before_the_member_is_ready(self) -> None:
        """A stop ends the wait for a quorum."""
        tasks = self.start(voters=2)
        self.peers.silent = True
        ready = Deferred.fromCoroutine(tasks.become_ready())
        self.assertNoResult(ready)
        tasks.stopService()
        self.failureResultOf(ready, CancelledError)
