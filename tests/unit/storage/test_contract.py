"""Each part of the contract detects a defective backend, and says which promise it breaks."""

from collections.abc import Iterable, Sequence
from typing import Any

from twisted.trial.reporter import TestResult
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from tests.support.storage.contract import CountsLines
from tests.unit.storage.soundbackends import BasicBackend, LastingBackend
from twistedkv.storage.backend import Backend, BackendError, Batch, RevisionRow
from twistedkv.storage.contract import EVERYTHING, BackendContract


class LosesSignOfLease(LastingBackend):
    def write(self, batch: Batch) -> None:
        super().write(Batch([row._replace(lease=row.lease & 2**63 - 1) for row in batch.rows], batch.records))


class KeepsDeletedRecords(LastingBackend):
    def write(self, batch: Batch) -> None:
        super().write(Batch(batch.rows, {key: value for key, value in batch.records.items() if value is not None}))


class IgnoresRevision(LastingBackend):
    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        return super().range_at(key, range_end, EVERYTHING)


class CompactsTooMuch(LastingBackend):
    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        return super().compact(compacted + 1, after, limit)


class WritesRowByRow(LastingBackend):
    def write(self, batch: Batch) -> None:
        for row in batch.rows:
            super().write(Batch([row]))
        super().write(Batch(records=batch.records))


class HasNoLock(LastingBackend):
    def open(self) -> None:
        self.disk.pop("owner", None)
        super().open()


class DeletesBeforeReplacing(LastingBackend):
    def replace(self, batches: Iterable[Batch]) -> None:
        super().replace([])
        super().replace(batches)


class LosesTimes(LastingBackend):
    def close(self) -> None:
        self._times.clear()
        super().close()


class CountsDeletedKeys(LastingBackend):
    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        return len({row.key for row in self.scan(0, last, 2**31)})


class SortsByTheBeginning(LastingBackend):
    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        return sorted(super().range_at(key, range_end, last), key=lambda row: (row.key[:1024], row.revision))


class LimitsStatements(LastingBackend):
    def write(self, batch: Batch) -> None:
        if sum(len(row.key) for row in batch.rows) > 16 << 20:
            raise BackendError("the packet is too large")
        super().write(batch)


class ReadsEverything(LastingBackend):
    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        return [row for row in self.scan(0, EVERYTHING, 2**31) if row.revision in revisions]


# By defect: the test that detects it, and the beginning of its message.
DETECTED = {
    SortsByTheBeginning: ("test_long_keys_in_any_order", "range_at() has to return rows in bytewise order"),
    LimitsStatements: ("test_large_batch", "write() has to store a batch of 40 MiB"),
    ReadsEverything: ("test_small_calls_do_not_read_everything", "rows() must not read the whole database"),
    LosesSignOfLease: ("test_rows_are_returned_unchanged", "scan() has to return every field"),
    KeepsDeletedRecords: ("test_records_are_replaced_and_deleted", "write() has to replace the record"),
    IgnoresRevision: ("test_range_in_the_past", "range_at(…, last) has to return the newest row"),
    CompactsTooMuch: ("test_compaction_keeps_later_ranges", "range_at() has to return the same after a compaction"),
    WritesRowByRow: ("test_refused_batch_leaves_nothing", "write() must not change anything"),
    HasNoLock: ("test_second_open_is_refused", "open() has to raise BackendError"),
    DeletesBeforeReplacing: ("test_failure_of_the_source_leaves_the_old_state", "replace() must not change anything"),
    LosesTimes: ("test_times_survive_reopening", "all times that were written have to be there"),
    CountsDeletedKeys: ("test_keys_at_every_revision", "count_at() has to return the number of rows"),
}


class BackendContractTests(SynchronousTestCase):
    """test_memory.py shows that the backend passes without the defects."""

    @slow
    def test_each_defect_is_detected(self) -> None:
        """The message for each defect is one short line that begins with the broken promise."""
        for defective, (name, promise) in DETECTED.items():

            class Suite(CountsLines, BackendContract, SynchronousTestCase):
                backend_class, disk = defective, dict[str, Any]()

                def make_backend(self) -> Backend:
                    return self.backend_class(self.disk)

            result = TestResult()
            Suite(name).run(result)
            self.assertEqual(len(result.failures), 1, defective.__name__)
            (message,) = result.failures[0][1].getErrorMessage().splitlines()
            self.assertTrue(message.startswith(promise), message)
            self.assertLess(len(message), 800)

    @slow
    def test_backend_without_optional_parts(self) -> None:
        """A backend that is not durable, never shrinks and has no optional methods passes the remaining tests."""

        class Suite(CountsLines, BackendContract, SynchronousTestCase):
            durable = shrinks = False

            def make_backend(self) -> Backend:
                return BasicBackend()

        result = TestResult()
        for name in dir(Suite):
            if name.startswith("test_"):
                Suite(name).run(result)
        self.assertEqual((result.failures, result.errors), ([], []))
        self.assertEqual(len({reason for _, reason in result.skips}), 5)
