"""Writing the state to the database, and messages in the log when a member stops without a working one."""

from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.workers import InlineWorker, SteppedWorker
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.database import MAX_CALLS, STOP_FLUSH_S, MemberDatabase
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.server.persistence.writebehind import FULL_ROWS
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.lease import Lessor
from twistedkv.storage.backend import Backend, BackendError, Batch, Bucket, RevisionTime
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.fetching import StorageQuery
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store


def writer_of(applier: Applier, backend: Backend, worker: InlineWorker, clock: Clock) -> MemberDatabase:
    """Create a writer. An unexpected error fails the test."""
    times = TimeRecorder(applier.store, now=lambda: int(clock.seconds()), is_prompt=lambda: True)
    halt = Failure.raiseException
    return MemberDatabase(applier, backend, worker, clock, Metrics(), halt, times, keyring=None)  # type: ignore[arg-type]


def new_applier() -> Applier:
    """Create an empty state with one member."""
    members = Membership({1: MemberInfo(1, ("http://192.0.2.1:1",), "m1")})
    return Applier(Store(KeyIndex(0)), Lessor(2), Alarms(), members)


class _Down(MemoryBackend):
    """A database whose server is unreachable."""

    def write(self, batch: Batch) -> None:
        raise BackendError("the connection is lost")


class _Closed(MemoryBackend):
    """A database that knows how many members it had when it was closed."""

    members: int | None = None

    def close(self) -> None:
        self.members = len(self.records(Bucket.MEMBERS))


class ReplacedPairTests(SynchronousTestCase):
    def test_only_a_member_with_a_database_server_keeps_them(self) -> None:
        for is_remote in (False, True):
            applier, backend = new_applier(), MemoryBackend()
            backend.is_remote = is_remote  # type: ignore[attr-defined]
            writer_of(applier, backend, InlineWorker(), Clock())
            self.assertEqual(applier.store.replaced is not None, is_remote)


class BacklogTests(SynchronousTestCase):
    def test_changes_after_a_full_batch(self) -> None:
        """A full batch is taken while it is being reported. The next changes count from zero."""
        applier, worker = new_applier(), SteppedWorker()
        store, database = applier.store, writer_of(applier, MemoryBackend(), worker, Clock())

        def put(count: int) -> None:
            store.begin()
            for number in range(count):
                store.put(b"%d" % number, b"value", 0)
            store.end()
            database.changed()

        put(FULL_ROWS)
        self.assertEqual(store.batch_rows, 0)
        worker.drain()
        put(1)
        self.assertEqual(database.backlog_bytes, store.batch_bytes)
        put(FULL_ROWS - 1)
        self.assertEqual(store.batch_rows, 0)


class HangTests(SynchronousTestCase):
    def test_waiting_calls_are_limited(self) -> None:
        """Further calls are refused until one has ended. The reads that applying needs are never refused."""
        worker = SteppedWorker()
        database = writer_of(new_applier(), MemoryBackend(), worker, Clock())
        calls = [database.run_after_flush(bool) for _ in range(MAX_CALLS)]
        self.failureResultOf(database.run_after_flush(bool), BackendError)
        self.assertNoResult(database.ask(StorageQuery(bool, 100)))
        calls[0].cancel()
        self.failureResultOf(calls[0], CancelledError)
        accepted = database.run_after_flush(bool)
        worker.drain()
        self.successResultOf(accepted)


class StopTests(SynchronousTestCase):
    def members_when_closed(self, backend: _Closed) -> int | None:
        """Stop a writer that still has to write one member."""
        applier = new_applier()
        applier.store.record(Bucket.MEMBERS, b"1", b"{}")
        self.successResultOf(Deferred.fromCoroutine(writer_of(applier, backend, InlineWorker(), Clock()).stop()))
        return backend.members

    def test_a_remote_database_is_closed(self) -> None:
        """A remote database is closed after the last write, so that it is no longer locked when the log is closed.

        Other databases are closed once, by the process.
        """
        remote = _Closed()
        remote.is_remote = True  # type: ignore[attr-defined]
        self.assertEqual(self.members_when_closed(remote), 1)
        self.assertIsNone(self.members_when_closed(_Closed()))

    def warning(self, worker: InlineWorker) -> str:
        """The reason that is logged if the database cannot be written."""
        clock, warnings = Clock(), logged_warnings(self)
        keeper = writer_of(new_applier(), _Down(), worker, clock)
        stopped = Deferred.fromCoroutine(keeper.stop())
        self.assertNoResult(stopped)
        clock.advance(STOP_FLUSH_S)
        self.successResultOf(stopped)
        self.assertEqual(clock.getDelayedCalls(), [])
        (text,) = warnings
        return str(text)

    def test_a_database_error(self) -> None:
        """The database's error is logged."""
        self.assertTrue(self.warning(InlineWorker()).endswith("will replay the log: the connection is lost"))

    def test_a_database_that_hangs(self) -> None:
        """Without an error, the time that the member has waited is logged."""
        self.assertTrue(self.warning(SteppedWorker()).endswith("will replay the log: no answer for 10 s"))


class TimesTests(SynchronousTestCase):
    """Times of revisions."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.clock.advance(100)
        self.applier = new_applier()

    def put(self) -> None:
        self.applier.store.begin()
        self.applier.store.put(b"key", b"value", 0)
        self.applier.store.end()

    def test_each_row_is_written_with_its_time(self) -> None:
        """A transaction has the times of all its rows, even of those that were not reported as changed yet."""
        backend = MemoryBackend()
        writer = writer_of(self.applier, backend, InlineWorker(), self.clock)
        self.put()
        writer.changed()
        self.clock.advance(1)
        self.put()
        self.successResultOf(writer.flush())
        self.assertEqual(backend.scan_times(0, 99, 99), [RevisionTime(2, 100), RevisionTime(3, 101)])
        self.assertEqual(backend.times([2, 3]), [100, 101])

    def test_a_replaced_state(self) -> None:
        """After a snapshot was installed, the times continue after those in it."""
        backend = MemoryBackend()
        writer = writer_of(self.applier, backend, InlineWorker(), self.clock)
        self.put()
        writer.changed()
        self.successResultOf(writer.replace(lambda backend: backend.replace([])))
        writer.restored(SimpleNamespace(last_second=100, meta={}))
        self.put()
        self.clock.advance(2)
        writer.changed()
        self.successResultOf(writer.flush())
        self.assertEqual(backend.scan_times(0, 99, 99), [RevisionTime(3, 102)])
