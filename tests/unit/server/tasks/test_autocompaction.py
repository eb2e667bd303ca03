"""Automatic compaction, on a simulated clock."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import WiredCase
from twistedkv.errors import CompactedError, RequestTimeoutError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.messages import Role
from twistedkv.server.tasks.autocompaction import AutoCompaction, PeriodicCompaction, RevisionCompaction
from twistedkv.server.tasks.background import BackgroundTasks


class AutoCompactionTests(SynchronousTestCase):
    """``--auto-compaction-mode``. The test takes the proposals."""

    def setUp(self) -> None:
        self.clock, self.store, self.node = Clock(), SimpleNamespace(revision=1), SimpleNamespace(role=Role.LEADER)
        self.compacted: list[int] = []
        self.refusal: Exception | None = None

    def start(self, kind: type[AutoCompaction], retention: float) -> None:
        kind(retention=retention, store=self.store, node=self.node, proposer=self, clock=self.clock).startService()

    def propose_request(self, request: InternalRaftRequest, *, leading: bool) -> Deferred[bytes]:
        self.assertTrue(leading)
        if self.refusal is not None:
            return fail(self.refusal)
        self.compacted.append(request.compaction.revision)
        return succeed(b"")

    def run_for(self, seconds: int, step: int = 1) -> list[int]:
        """Write one revision a second. Returns the revisions of all compactions so far."""
        for _ in range(seconds // step):
            self.store.revision += step
            self.clock.advance(step)
        return self.compacted

    def test_keeps_one_period_of_history(self) -> None:
        """The first compaction is after one period. Then there is one per period, to the revision of one period ago."""
        self.start(PeriodicCompaction, 100.0)
        self.assertEqual(self.run_for(99), [])
        self.assertEqual(self.run_for(1), [1])
        self.assertEqual(self.run_for(99), [1])
        self.assertEqual(self.run_for(101), [1, 101, 201])

    def test_long_periods_compact_hourly(self) -> None:
        """With a period of ten hours, the store is compacted every hour after the first ten hours."""
        self.start(PeriodicCompaction, 36_000.0)
        self.assertEqual(self.run_for(36_000, 10), [1])
        self.assertEqual(self.run_for(3_600, 10), [1, 3601])

    def test_unchanged_revision_is_not_compacted_again(self) -> None:
        """Without writes, the store is compacted once."""
        self.start(PeriodicCompaction, 10.0)
        self.clock.pump([1.0] * 50)
        self.assertEqual(self.compacted, [1])

    def test_a_failure_is_retried_at_the_next_sample(self) -> None:
        """A failed compaction is retried after a tenth of the interval."""
        self.refusal = RequestTimeoutError()
        self.start(PeriodicCompaction, 100.0)
        self.run_for(100)
        self.refusal = None
        self.assertEqual(self.run_for(10), [11])

    def test_a_client_has_compacted(self) -> None:
        """If the revision is already compacted, the next compaction is a whole period later."""
        self.refusal = CompactedError()
        self.start(PeriodicCompaction, 100.0)
        self.run_for(100)
        self.refusal = None
        self.assertEqual(self.run_for(99), [])

    def test_followers_do_not_compact(self) -> None:
        """Only the leader proposes compactions."""
        self.node.role = Role.FOLLOWER
        self.start(PeriodicCompaction, 10.0)
        self.start(RevisionCompaction, 10)
        self.assertEqual(self.run_for(300), [])

    def test_keeps_the_last_revisions(self) -> None:
        """In the mode ``revision``, all but the given number of revisions are compacted every five minutes."""
        self.start(RevisionCompaction, 100)
        self.store.revision = 90
        self.clock.advance(300)
        self.assertEqual(self.compacted, [])
        self.store.revision = 250
        self.clock.pump([300, 300])
        self.assertEqual(self.compacted, [150])


class RetentionAcrossRestartsTests(WiredCase):
    """A member that keeps 24 s of history, and never runs for that long."""

    def setUp(self):
        super().setUp()
        self.clock.advance(1000)
        (self.own,) = self.cluster(1, auto_compaction_retention="24s")
        self.stop(self.own)

    def run_once(self, seconds, *, after_s=0):
        """Start after a pause, write one revision a second, and stop. Returns how many revisions are left."""
        self.clock.advance(after_s)
        tasks = BackgroundTasks(self.start(self.own))
        tasks.startService()
        ready = []
        Deferred.fromCoroutine(tasks.become_ready()).addCallback(ready.append)
        self.until(lambda: ready)
        self.run_for(0.01)
        for _ in range(seconds):
            self.done(self.own.put(b"k"))
            self.run_for(1)
        tasks.stopService()
        self.stop(self.own)
        store = self.own.member.state.applier.store
        return store.revision - max(store.compacted, 1)

    def test_one_period_is_kept(self):
        for _ in range(4):
            self.run_once(10)
        self.assertIn(self.run_once(0), (24, 25))

    def test_clock_has_jumped_ahead(self):
        """Recent history stays, also at later starts, when revisions have the wrong time."""
        self.run_once(12)
        self.assertEqual(self.run_once(2, after_s=10**8), 14)
        self.assertEqual(self.run_once(2), 16)
        self.assertEqual(self.run_once(0), 16)

    def test_revisions_of_unknown_age_are_kept(self):
        """Those of an import from etcd have no times."""
        self.run_once(10)
        self.own.backend.replace_times(0, [self.own.backend.last_time()])
        self.assertEqual(self.run_once(10), 20)
