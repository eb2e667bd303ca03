"""Deleting compacted rows, on a simulated clock."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.hashes import hash_kv
from twistedkv.errors import RequestTimeoutError
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence import sweeper
from twistedkv.server.persistence.sweeper import MAX_HASHES, MAX_HELD_S, CompactionSweeper, PhysicalCompaction
from twistedkv.server.waiters import DeferredWaiter
from twistedkv.storage.backend import MAX_MAIN, BackendError, Bucket, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.hashkv import KVHash
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import META_COMPACTION_DONE, Store


class SweeperTests(SynchronousTestCase):
    """Deleting compacted rows."""

    def setUp(self) -> None:
        self.patch(sweeper, "HASHED_ROWS", 100_000)  # all of them at once
        self.patch(sweeper, "BATCH_ROWS", 50)
        self.clock = Clock()
        self.backend = MemoryBackend()
        self.backend.open()
        self.store = Store(KeyIndex(1 << 20))
        self.trouble: Exception | None = None
        for number in range(250):
            self.store.begin()
            self.store.put(b"key", b"%d" % number, 0)
            self.store.end()
        self.sweeper = CompactionSweeper(self.store, self.read, self.clock, -1, Metrics())

    def read(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        if self.trouble is not None:
            return fail(self.trouble)
        self.backend.write(self.store.take_batch())
        return succeed(function(self.backend, *arguments))

    def rows(self) -> int:
        return len(self.backend.scan(0, pack(MAX_MAIN), 100_000))

    def test_deletes_in_batches_with_pauses(self) -> None:
        """A large compaction deletes rows in batches. A physical one is answered after the last batch."""
        self.store.compact(226)
        swept = self.sweeper.swept(226)
        self.assertEqual(self.rows(), 200)
        self.assertNoResult(swept)
        self.clock.pump([0.01] * 6)
        self.successResultOf(swept)
        self.assertEqual(self.rows(), 26)
        self.assertEqual(self.sweeper.done, 226)
        self.assertEqual(self.store.batch.records[Bucket.META, META_COMPACTION_DONE], b"226")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def compact_like_release_1_1(self) -> None:
        self.store.compact(251)
        self.store.record(Bucket.META, META_COMPACTION_DONE, b"251")
        self.read(MemoryBackend.compact, 250, 0, 1_000)
        self.assertEqual(self.rows(), 2)

    def test_a_start_deletes_what_an_earlier_release_has_left(self) -> None:
        """The row that the compact revision has replaced is deleted without another compaction. The hash stays."""
        self.compact_like_release_1_1()
        before = hash_kv(self.backend, 251, 251)
        CompactionSweeper(self.store, self.read, self.clock, 251, Metrics()).sweep()
        self.clock.pump([0.01] * 2)
        self.assertEqual((self.rows(), hash_kv(self.backend, 251, 251)), (1, before))

    def test_a_snapshot_of_an_earlier_release_is_swept(self) -> None:
        """The same is true for a snapshot."""
        self.sweeper.hold()
        self.compact_like_release_1_1()
        self.sweeper.restored(251)
        self.clock.pump([0.01] * 2)
        self.assertEqual(self.rows(), 1)

    def test_a_stopped_member_is_swept(self) -> None:
        """An offline defragmentation finishes the compaction, and deletes nothing without one."""
        self.read(sweeper.finish_compaction)
        self.assertEqual(self.rows(), 250)
        self.store.compact(251)
        self.read(sweeper.finish_compaction)
        self.assertEqual(self.rows(), 1)

    def test_a_compaction_at_revision_0_is_answered(self) -> None:
        """The first compaction may be at revision 0, which deletes nothing."""
        self.store.compact(0)
        self.successResultOf(self.sweeper.swept(0))
        self.assertEqual(self.rows(), 250)

    def test_a_compaction_during_another(self) -> None:
        """The rows of a second compaction are deleted after those of the first."""
        self.store.compact(100)
        first = self.sweeper.swept(100)
        self.store.compact(251)
        second = self.sweeper.swept(251)
        self.clock.pump([0.01] * 20)
        self.successResultOf(first)
        self.successResultOf(second)
        self.assertEqual(self.rows(), 1)

    def test_a_database_error_is_retried(self) -> None:
        """A failed batch is retried every second, and the error is logged once."""
        self.trouble = BackendError("disk full")
        self.store.compact(251)
        with capturedLogs() as events:
            swept = self.sweeper.swept(251)
            self.clock.pump([1.0] * 5)
        self.assertEqual(list(map(formatEvent, events)), ["compaction failed, will retry: disk full"])
        self.trouble = None
        self.clock.advance(1.0)
        self.clock.pump([0.01] * 10)
        self.successResultOf(swept)
        self.assertEqual(self.rows(), 1)

    def test_an_error_that_stops_the_member(self) -> None:
        """There is no retry if the failure of a batch has stopped the sweeper."""

        def stop(failure: Failure) -> Failure:
            self.sweeper.stop()
            return failure

        batch: Deferred[Any] = Deferred()
        self.sweeper = CompactionSweeper(self.store, lambda *_: batch.addErrback(stop), self.clock, -1, Metrics())
        self.store.compact(251)
        self.sweeper.sweep()
        batch.errback(BackendError("damaged"))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_hold(self) -> None:
        """Nothing is deleted between the first hold and the last release. Then deleting continues where it stopped."""
        self.store.compact(226)
        swept = self.sweeper.swept(226)
        self.sweeper.hold()
        self.sweeper.hold()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 200)
        self.sweeper.release()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 200)
        self.sweeper.release()
        self.clock.pump([0.01] * 10)
        self.successResultOf(swept)
        self.assertEqual(self.rows(), 26)

    def test_a_compaction_during_a_hold_is_swept_afterwards(self) -> None:
        """The rows of a compaction during a hold are deleted after the release, unless the member stops first."""
        self.sweeper.hold()
        self.store.compact(251)
        self.sweeper.sweep()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.sweeper.release()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 1)
        self.sweeper.hold()
        self.sweeper.stop()
        self.sweeper.release()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_overlapping_holds(self) -> None:
        """After a while, new holders wait for the deletion, but only a limited number of them."""
        self.patch(sweeper, "MAX_WAITING", 2)
        self.sweeper.hold()
        self.store.compact(251)
        self.sweeper.sweep()
        self.successResultOf(self.sweeper.hold_in_turn())
        self.sweeper.release()
        self.clock.advance(MAX_HELD_S)
        first = Deferred.fromCoroutine(self.sweeper.hold_in_turn())
        self.sweeper.release()
        second = Deferred.fromCoroutine(self.sweeper.hold_in_turn())
        self.failureResultOf(self.sweeper.hold_in_turn(), BackendError)
        self.assertNoResult(first)
        self.assertNoResult(second)
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 1)
        self.successResultOf(first)
        self.successResultOf(second)

    def test_waiting_clients_are_limited(self) -> None:
        """While the database fails, the oldest physical compaction times out to make room for a new one."""
        self.patch(sweeper, "MAX_WAITING", 2)
        self.trouble = BackendError("disk full")
        clients = {revision: DeferredWaiter[bytes]() for revision in (10, 20, 30)}
        for revision, client in clients.items():
            self.store.compact(revision)
            PhysicalCompaction(self.sweeper, revision, client).reply(b"done")
        self.failureResultOf(clients.pop(10).deferred, RequestTimeoutError)
        self.trouble = None
        self.clock.pump([1.0] * 5)
        self.assertEqual([self.successResultOf(client.deferred) for client in clients.values()], [b"done"] * 2)

    def test_stop_in_a_pause(self) -> None:
        """No timer is left after a stop, and the next start continues."""
        self.store.compact(251)
        self.sweeper.sweep()
        self.sweeper.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        again = CompactionSweeper(self.store, self.read, self.clock, self.sweeper.done, Metrics())
        again.sweep()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 1)

    def test_changes_at_the_compact_revision_are_kept(self) -> None:
        """A watch from the compact revision on gets its deletions, which etcd loses (issue 18089)."""
        self.store.begin()
        self.store.delete(b"key")
        deleted_at = self.store.end()
        self.store.compact(deleted_at)
        self.sweeper.sweep()
        self.clock.pump([0.01] * 10)
        row = self.backend.scan(pack(deleted_at), pack(MAX_MAIN), 10)[0]
        self.assertEqual((row.key, bool(row.tombstone)), (b"key", True))
        self.store.begin()
        self.store.put(b"other", b"", 0)
        self.store.compact(self.store.end())
        self.sweeper.sweep()
        self.clock.pump([0.01] * 10)
        self.assertEqual(self.rows(), 1)


class HashTests(SynchronousTestCase):
    """The hashes of compacted data."""

    def setUp(self) -> None:
        self.patch(sweeper, "HASHED_ROWS", 3)
        self.clock = Clock()
        self.backend = MemoryBackend()
        self.store = Store(KeyIndex(1 << 20))
        self.sweeper = CompactionSweeper(self.store, self.read, self.clock, -1, Metrics())

    def read(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        self.backend.write(self.store.take_batch())
        return succeed(function(self.backend, *arguments))

    def put(self, times: int) -> None:
        for _ in range(times):
            self.store.begin()
            self.store.put(b"key", b"", 0)
            self.store.end()

    def hash(self, revision: int, compacted: int) -> int:
        """The current result of HashKV."""
        return self.successResultOf(self.read(hash_kv, revision, compacted))

    def test_the_last_ten_hashes_are_kept(self) -> None:
        """Each hash covers all revisions since the previous compaction."""
        previous = -1
        for revision in range(11, 130, 10):
            self.put(10)
            expected = self.hash(revision, previous)
            self.store.compact(revision)
            self.sweeper.sweep()
            self.clock.pump([0.01] * 9)
            made = self.sweeper.hashes[revision]
            self.assertEqual((made.value, made.compacted), (expected, previous))
            previous = revision
        self.assertEqual(list(self.sweeper.hashes), list(range(31, 130, 10)))

    def test_hashes_of_concurrent_compactions(self) -> None:
        """A compaction that starts before the rows of another are deleted has its own hash."""
        self.put(20)
        expected = [self.hash(10, -1), self.hash(21, 10)]
        for revision in (10, 21):
            self.store.compact(revision)
            self.sweeper.sweep()
        self.clock.pump([0.01] * 20)
        self.assertEqual([made.value for made in self.sweeper.hashes.values()], expected)
        self.assertEqual(self.sweeper.done, 21)

    def test_waiting_hashes_are_limited(self) -> None:
        """Hashes that newer ones would replace are not computed."""
        self.put(50)
        expected = self.hash(49, 48)
        self.sweeper.hold()
        for revision in range(2, 50):
            self.store.compact(revision)
            self.sweeper.sweep()
        self.assertEqual(len(self.sweeper._hashings), MAX_HASHES + 1)
        self.sweeper.release()
        self.clock.pump([0.01] * 300)
        self.assertEqual(list(self.sweeper.hashes), list(range(40, 50)))
        self.assertEqual(self.sweeper.hashes[49].value, expected)

    def test_frequent_compactions(self) -> None:
        """Rows are deleted even if compactions arrive faster than they are hashed."""
        self.put(50)
        for revision in range(20, 50):
            self.store.compact(revision)
            self.sweeper.sweep()
            self.clock.advance(0.01)
        self.assertGreaterEqual(self.sweeper.done, 20)

    def test_replaced_data(self) -> None:
        """After a snapshot has replaced the data, members get no hashes of what was there before."""
        self.put(20)
        self.store.compact(10)
        self.sweeper.sweep()
        self.clock.pump([0.01] * 20)
        self.assertEqual(list(self.sweeper.hashes), [10])
        self.sweeper.hold()
        self.sweeper.restored(10)
        self.assertEqual(self.sweeper.hashes, {})


class ReplacedTests(SynchronousTestCase):
    """A snapshot replaces the database during different steps of the deletion."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.store = Store(KeyIndex(1 << 20))
        for number in range(30):
            self.store.begin()
            self.store.put(b"key", b"%d" % number, 0)
            self.store.end()
        self.asked: list[Deferred[Any]] = []  # batches that the storage thread has not answered
        self.hashing = False  # whether it takes time
        self.sweeper = CompactionSweeper(self.store, self.read, self.clock, 0, Metrics())

    def tearDown(self) -> None:
        self.sweeper.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def read(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        if isinstance(getattr(function, "__self__", None), KVHash) and not self.hashing:
            return succeed(False)
        if function.__name__ == "replaced":  # The second pass finds no rows.
            return succeed((0, 0))
        asked: Deferred[Any] = Deferred()
        self.asked.append(asked)
        return asked

    def replace(self, compacted: int, done: int) -> None:
        """Replace the database with one compacted up to ``compacted``, whose rows are deleted up to ``done``."""
        self.store.compacted = compacted
        self.sweeper.restored(done)

    def test_replaced_during_a_pause(self) -> None:
        """The old deletion ends, and the new database's starts."""
        self.store.compact(10)
        self.sweeper.sweep()
        self.asked.pop().callback((5, 77))
        self.sweeper.hold()
        self.replace(20, 10)
        self.assertEqual(len(self.asked), 1)
        self.clock.advance(1)
        self.assertEqual(len(self.asked), 1)
        self.asked.pop().callback((5, 0))
        self.assertEqual(self.sweeper.done, 20)

    def test_replaced_during_a_batch(self) -> None:
        """The result of a batch in the old database is ignored."""
        self.store.compact(10)
        self.sweeper.sweep()
        late = self.asked.pop()
        self.sweeper.hold()
        self.replace(20, 20)
        late.callback((5, 0))
        self.assertEqual((self.sweeper.done, self.asked, self.sweeper.rows_deleted), (20, [], 0))

    def test_replaced_during_the_hashing(self) -> None:
        """The hashing ends, because the new database may lack its revisions."""
        self.hashing = True
        self.store.compact(10)
        self.sweeper.sweep()
        late = self.asked.pop()
        self.sweeper.hold()
        self.replace(20, 20)
        late.callback(False)
        self.assertEqual((self.asked, self.sweeper.hashes), ([], {}))
        self.store.compact(25)
        self.sweeper.sweep()
        self.asked.pop().callback(False)
        self.assertEqual(self.sweeper.hashes[25].compacted, 20)

    def test_replaced_while_the_state_is_copied(self) -> None:
        """Deleting in the new database starts when the copy is complete."""
        self.sweeper.hold()
        self.sweeper.hold()
        self.replace(20, 10)
        self.assertEqual(self.asked, [])
        self.sweeper.release()
        self.assertEqual(len(self.asked), 1)

    def test_replaced_during_a_hold(self) -> None:
        """A deletion that was on hold starts from the beginning in the new database."""
        self.store.compact(10)
        self.sweeper.sweep()
        self.sweeper.hold()
        self.asked.pop().callback((5, 77))
        self.clock.advance(1)
        self.assertEqual(self.asked, [])
        self.replace(20, 10)
        self.assertEqual(len(self.asked), 1)

    def test_replaced_after_an_error(self) -> None:
        """A failed batch of the old database is not retried in the new one."""
        self.store.compact(10)
        self.sweeper.sweep()
        self.asked.pop().errback(BackendError("disk full"))
        self.sweeper.hold()
        self.replace(20, 20)
        self.clock.advance(2)
        self.assertEqual(self.asked, [])

    def test_waiting_compactions(self) -> None:
        """Physical compactions are answered when the new database is swept."""
        self.store.compact(10)
        first = self.sweeper.swept(10)
        second = self.sweeper.swept(25)
        self.asked.clear()
        self.sweeper.hold()
        self.replace(25, 20)
        self.assertNoResult(second)
        self.asked.pop().callback((1, 0))
        self.successResultOf(first)
        self.successResultOf(second)

    def test_replaced_after_the_stop(self) -> None:
        """After a stop nothing starts, whatever completes or is released."""
        self.store.compact(10)
        self.sweeper.sweep()
        self.store.compact(20)
        answered, refused = self.asked.pop(), Deferred[Any]()
        self.sweeper.hold()
        self.sweeper.stop()
        answered.callback((5, 77))
        self.sweeper._read_backend = lambda *_: refused
        self.sweeper.release()
        self.replace(20, 10)
        self.assertEqual(self.asked, [])
