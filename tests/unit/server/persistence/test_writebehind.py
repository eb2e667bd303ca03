"""Asynchronous writes to the database: within a second, in order, once, and without loss."""

from collections import UserDict

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import InlineWorker, SteppedReactor
from twistedkv.errors import InvariantError
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.persistence.writebehind import DELAY_S, FIRST_RETRY_S, FULL_ROWS, MAX_RETRY_S, WriteBehind
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.memory import MemoryBackend

ROUNDING_S = 1e-6  # A clock that is advanced in steps has rounding errors.


class RefusingBackend(MemoryBackend):
    """A memory backend that can be told to fail, and records the batches it receives."""

    def __init__(self) -> None:
        super().__init__()
        self.error: Exception | None = None
        self.tried: list[Batch] = []

    def write(self, batch: Batch) -> None:
        """Write the batch, or raise ``error``."""
        self.tried.append(batch)
        if self.error is not None:
            raise self.error
        super().write(batch)


class WriteBehindTests(SynchronousTestCase):
    """A simple buffer instead of a store, and a backend that can fail."""

    def setUp(self) -> None:
        """Start a worker with an empty buffer."""
        self.reactor = SteppedReactor()
        self.worker = StorageWorker(self.reactor, "test")
        self.worker.start()
        self.clock = Clock()
        self.backend = RefusingBackend()
        self.buffer = Batch()
        self.taken = 0
        self.halted: list[Failure] = []
        self.behind = WriteBehind(self.backend, self.worker, self.take, self.clock, self.halted.append, lambda _: None)
        self.revision = 0
        self.addCleanup(self.stop)

    def stop(self) -> None:
        """Stop everything and check that no timer is left."""
        self.behind.stop()
        stopped = self.worker.stop()
        while not stopped.called:
            self.reactor.turn()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def take(self) -> Batch:
        """Swap the buffer for an empty one."""
        self.taken += 1
        batch, self.buffer = self.buffer, Batch()
        return batch

    def change(self, rows: int = 1) -> None:
        """Change the buffer like the store in one reactor iteration: some rows, and one call of dirty()."""
        for _ in range(rows):
            self.revision += 1
            self.buffer.rows.append(put(self.revision, b"key"))
        self.behind.dirty(rows, rows * 100)

    def written(self) -> list[int]:
        """The main revisions in the database."""
        return [row.create_revision for row in self.backend.scan(0, EVERYTHING, 100_000)]

    # --- when ---------------------------------------------------------------------------------------

    def test_plugins_get_a_list_and_a_dict(self) -> None:
        """A large delete makes other sequences and mappings, which backends of release 0.1 do not expect."""
        backend, batch = MemoryBackend(), Batch((), UserDict({(Bucket.META, b"k"): b"v"}))
        written = []
        self.patch(backend, "write", lambda batch: written.append((type(batch.rows), type(batch.records))))
        WriteBehind(backend, InlineWorker(), lambda: batch, Clock(), self.fail, lambda _: None).flush()
        self.assertEqual(written, [(list, dict)])

    def test_first_change_starts_the_delay(self) -> None:
        """The buffer is written a fixed delay after its first change, however many follow."""
        self.change()
        for _ in range(9):
            self.clock.advance(DELAY_S / 10)
            self.change()
        self.assertEqual(self.taken, 0)
        self.clock.advance(DELAY_S / 10 + ROUNDING_S)
        self.reactor.turn()
        self.assertEqual(self.written(), list(range(1, 11)))
        self.assertEqual(len(self.backend.tried), 1)

    def test_full_buffer_is_written_at_once(self) -> None:
        """A buffer with 10,000 rows is written without delay."""
        self.change(FULL_ROWS - 1)
        self.assertEqual(self.taken, 0)
        self.change(1)
        self.reactor.turn()
        self.assertEqual(len(self.written()), FULL_ROWS)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_nothing_happens_without_a_change(self) -> None:
        """Without changes, nothing is written and no timer runs."""
        self.clock.advance(3600)
        self.assertEqual(self.taken, 0)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_records_alone_are_written(self) -> None:
        """Changes without rows are written as well."""
        self.buffer.records[Bucket.META, b"applied"] = b"1"
        self.behind.dirty(0, 0)
        self.clock.advance(DELAY_S)
        self.reactor.turn()
        self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"1"})

    def test_one_write_at_a_time(self) -> None:
        """Only one batch is written at a time; the next one follows immediately if it is due."""
        self.change()
        self.clock.advance(DELAY_S)
        self.change()
        self.clock.advance(DELAY_S * 5)
        self.assertEqual(self.taken, 1)
        self.reactor.turn()
        self.assertEqual(self.taken, 2)
        self.reactor.turn()
        self.assertEqual(self.written(), [1, 2])
        self.assertEqual(self.taken, 2)

    def test_change_during_a_write_waits_its_own_delay(self) -> None:
        """A change during a write has its own full delay."""
        self.change()
        self.clock.advance(DELAY_S)
        self.change()
        self.clock.advance(DELAY_S / 2)
        self.reactor.turn()
        self.assertEqual(self.taken, 1)
        self.clock.advance(DELAY_S / 2)
        self.reactor.turn()
        self.assertEqual(self.written(), [1, 2])

    def test_backlog_counts_what_is_not_written(self) -> None:
        """Rows and bytes count as backlog until they are in the database."""
        self.change(3)
        self.assertEqual((self.behind.backlog_rows, self.behind.backlog_bytes), (3, 300))
        self.clock.advance(DELAY_S)
        self.change(2)
        self.assertEqual((self.behind.backlog_rows, self.behind.backlog_bytes), (5, 500))
        self.reactor.turn()
        self.assertEqual((self.behind.backlog_rows, self.behind.backlog_bytes), (2, 200))
        self.clock.advance(DELAY_S)
        self.reactor.turn()
        self.assertEqual((self.behind.backlog_rows, self.behind.backlog_bytes), (0, 0))

    # --- flush and read -----------------------------------------------------------------------------

    def test_flush_writes_at_once(self) -> None:
        """A flush skips the delay, and fires when the rows are in the database."""
        self.change()
        flushed = self.behind.flush()
        self.assertNoResult(flushed)
        self.reactor.turn()
        self.successResultOf(flushed)
        self.assertEqual(self.written(), [1])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_flush_of_nothing(self) -> None:
        """A flush of an empty buffer fires immediately."""
        self.successResultOf(self.behind.flush())
        self.assertEqual(self.backend.tried, [])

    def test_flush_during_a_write(self) -> None:
        """A flush during a write waits for that batch and for the buffer, but not for later changes."""
        self.change()
        first = self.behind.flush()
        self.change()
        second = self.behind.flush()
        third = self.behind.flush()
        self.reactor.turn()
        self.successResultOf(first)
        self.assertNoResult(second)
        self.reactor.turn()
        self.successResultOf(second)
        self.successResultOf(third)
        self.assertEqual(self.written(), [1, 2])

    def test_flush_without_a_change_waits_for_the_write(self) -> None:
        """A flush during a write waits for it even if the buffer is empty."""
        self.change()
        self.clock.advance(DELAY_S)
        flushed = self.behind.flush()
        self.assertNoResult(flushed)
        self.reactor.turn()
        self.successResultOf(flushed)

    def test_cancelled_flush(self) -> None:
        """Cancelling a flush stops the waiting, but not the write."""
        self.change()
        first, second = self.behind.flush(), self.behind.flush()
        first.cancel()
        second.cancel()
        self.failureResultOf(first, CancelledError)
        self.failureResultOf(second, CancelledError)
        self.reactor.turn()
        self.assertEqual(self.written(), [1])

    def test_read_sees_earlier_changes(self) -> None:
        """A read runs when all earlier changes are written, and returns the database's result."""
        self.change(3)
        found = self.behind.run_after_flush(self.backend.scan, 0, EVERYTHING, limit=2)
        self.reactor.turn()
        self.assertNoResult(found)
        self.reactor.turn()
        self.assertEqual([row.create_revision for row in self.successResultOf(found)], [1, 2])

    def test_reads_are_answered_in_order(self) -> None:
        """Reads run and return in the order of the calls."""
        order: list[int] = []
        reads: list[Deferred[int]] = []
        for number in range(6):
            if number % 2:
                self.change()
            reads.append(self.behind.run_after_flush(int, number).addCallback(order.append))
        while not all(read.called and not read.paused for read in reads):
            self.reactor.turn()
        self.assertEqual(order, list(range(6)))

    # --- refusals -----------------------------------------------------------------------------------

    def test_waiting_time(self) -> None:
        """The waiting time is that of the oldest batch, through all its retries, and ends with its success."""
        self.backend.error = BackendError("database or disk is full")
        self.change()
        self.clock.advance(DELAY_S)
        self.assertEqual(self.behind.waiting_s, 0)
        for _ in range(30):
            self.reactor.turn()
            self.clock.advance(MAX_RETRY_S)
            self.change()
        self.assertAlmostEqual(self.behind.waiting_s, 30 * MAX_RETRY_S)
        self.backend.error = None
        self.reactor.turn()
        self.reactor.turn()
        self.assertEqual(self.behind.waiting_s, 0)

    def test_refused_batch_is_tried_again_first(self) -> None:
        """A failed batch is retried unchanged, with increasing delays, and before any later one."""
        self.backend.error = BackendError("database or disk is full")
        self.change(2)
        flushed = self.behind.flush()
        self.reactor.turn()
        pause_s = FIRST_RETRY_S
        for _ in range(8):
            self.change()
            self.clock.advance(pause_s - 0.01)
            tries = len(self.backend.tried)
            self.clock.advance(0.01 + ROUNDING_S)
            self.reactor.turn()
            self.assertEqual(len(self.backend.tried), tries + 1)
            pause_s = min(pause_s * 2, MAX_RETRY_S)
        self.assertEqual(self.taken, 1)
        self.assertTrue(all(batch is self.backend.tried[0] for batch in self.backend.tried))
        self.assertNoResult(flushed)
        self.assertEqual(self.behind.backlog_rows, 10)
        self.backend.error = None
        self.clock.advance(MAX_RETRY_S)
        self.reactor.turn()
        self.successResultOf(flushed)
        self.assertEqual(self.written(), [1, 2])
        self.reactor.turn()
        self.assertEqual(self.written(), list(range(1, 11)))

    def test_refusals_are_reported_on_change(self) -> None:
        """``failure`` has the reason. It is logged when it appears, changes and disappears, not for each attempt."""
        lines: list[str] = []
        observer = lambda event: lines.append((event["log_level"].name, event.get("reason")))  # noqa: E731
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        self.assertIsNone(self.behind.last_error.text)
        self.change()
        self.clock.advance(DELAY_S)
        for reason in ("full", "full", "broken", "broken", None):
            self.backend.error = BackendError(reason) if reason else None
            if self.behind.last_error.text:
                self.clock.advance(MAX_RETRY_S)
            self.reactor.turn()
            self.assertEqual(self.behind.last_error.text, reason)
        self.assertEqual(lines, [("error", "full"), ("error", "broken"), ("info", None)])

    def test_retry_delay_is_reset_after_a_success(self) -> None:
        """After a successful write, the retry delay starts small again."""
        for _ in range(2):
            self.backend.error = BackendError("full")
            self.change()
            self.behind.flush().addErrback(lambda _: None)
            self.reactor.turn()
            (retry,) = self.clock.getDelayedCalls()
            self.assertAlmostEqual(retry.getTime() - self.clock.seconds(), FIRST_RETRY_S)
            self.backend.error = None
            self.clock.advance(FIRST_RETRY_S)
            self.reactor.turn()

    def test_unexpected_exception_halts(self) -> None:
        """An exception that is not a BackendError is not retried, and stops the member."""
        self.backend.error = InvariantError("impossible")
        self.change()
        flushed = self.behind.flush()
        self.reactor.turn()
        self.failureResultOf(flushed, BackendError)
        self.assertEqual([failure.type for failure in self.halted], [InvariantError])
        self.change()
        self.clock.advance(3600)
        self.assertEqual(len(self.backend.tried), 1)

    # --- the end ------------------------------------------------------------------------------------

    def test_stop_ends_the_waiting(self) -> None:
        """Stopping while writes fail also fails pending flushes, with the reason, and leaves no timer."""
        self.backend.error = BackendError("full")
        self.change()
        flushed = self.behind.flush()
        self.reactor.turn()
        later = self.behind.run_after_flush(int)
        self.behind.stop()
        self.assertEqual(str(self.failureResultOf(flushed, BackendError).value), "full")
        self.failureResultOf(later, BackendError)
        self.failureResultOf(self.behind.flush(), BackendError)
        self.change()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stop_during_a_write(self) -> None:
        """A write in progress is completed on stop, and no other one follows."""
        self.change()
        self.clock.advance(DELAY_S)
        self.change()
        self.behind.stop()
        self.reactor.turn()
        self.assertEqual(self.written(), [1])
        self.assertEqual(self.taken, 1)
