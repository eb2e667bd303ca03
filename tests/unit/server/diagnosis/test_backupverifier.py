"""When a member runs a test restore, and which result its callers get."""

from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.station import HeldWorker
from tests.support.members.wires import WiredCase
from twistedkv.errors import StoppedError
from twistedkv.pb.diagnosis_pb2 import BackupVerification
from twistedkv.server.diagnosis.backupverifier import DIRECTORY_NAME, HANGS_S, RECENT_S, BackupVerifier
from twistedkv.state.cluster.levels import level_entry

_SERIES = "00112233aabbccdd"


class SchedulingTests(WiredCase):
    def setUp(self):
        super().setUp()
        self.clock.advance(1_699_999_200)
        (self.only,) = self.cluster(1, backup_dir="s3://backups", heartbeat_interval="5000", election_timeout="50000")
        self.done(self.leader().propose(level_entry(2, _SERIES)))
        member = self.only.member
        self.leftover = member.config.data_dir / DIRECTORY_NAME
        (self.leftover / "of a power cut").mkdir(parents=True)
        self.thread = HeldWorker()
        self.trials = []
        self.service = BackupVerifier(
            config=member.config,
            applier=member.state.applier,
            quota=member.requests.quota,
            clock=self.clock,
            worker=self.thread,
            run_verify_worker=self.run_verify_worker,
        )
        self.service.startService()
        self.thread.held = True

    def tearDown(self):
        self.service.stopService()
        super().tearDown()

    def run_verify_worker(self, job, interrupted):
        self.trials.append(job)
        return BackupVerification(outcome=BackupVerification.RESTORED, revision=len(self.trials))

    def ask(self, wait_s):
        return Deferred.fromCoroutine(self.service.result(wait_s))

    def finished(self, wait_s, after_s=0):
        """The response to a call for which a trial ends after this time."""
        call = self.ask(wait_s)
        self.run_for(after_s)
        self.thread.step()
        return self.successResultOf(call)

    def test_leftovers(self):
        """A start deletes the files of an earlier rehearsal."""
        self.assertFalse(Path(self.leftover).exists())

    def test_one_at_a_time(self):
        """Callers share a rehearsal of the cluster's own series, which goes on if one of them leaves."""
        first, second = self.ask(30), self.ask(0)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.thread.release()
        self.assertEqual(self.successResultOf(second).last.revision, 1)
        self.assertEqual([each.series for each in self.trials], [_SERIES])

    def test_a_quick_one_is_repeated(self):
        """A backup may have been damaged since."""
        responses = [self.finished(30, after_s=5) for _ in range(2)]
        self.assertEqual([(each.last.revision, each.age_seconds) for each in responses], [(1, 0), (2, 0)])

    def test_a_slow_one_is_remembered(self):
        """A caller that does not wait for it gets its result later, with the age. One that waits gets a new result."""
        early = self.finished(30, after_s=100)
        self.assertEqual((early.is_running, early.HasField("last")), (True, False))
        self.run_for(60)
        later = self.successResultOf(self.ask(30))
        self.assertEqual((later.last.revision, later.age_seconds, later.is_running), (1, 60, False))
        self.assertEqual(self.finished(0, after_s=100).last.revision, 2)
        self.run_for(RECENT_S)
        old = self.finished(30, after_s=30)
        self.assertEqual((old.last.revision, old.age_seconds, old.is_running), (2, RECENT_S + 30, True))

    def test_hang(self):
        """A trial that cannot even be killed has no verdict."""
        call = self.ask(0)
        self.run_for(HANGS_S)
        last = self.successResultOf(call).last
        self.assertEqual((last.outcome, bool(last.reason)), (BackupVerification.NOT_TESTED, True))

    def test_stop(self):
        """Callers do not keep a member from stopping."""
        call = self.ask(0)
        self.service.stopService()
        self.failureResultOf(call, StoppedError)
