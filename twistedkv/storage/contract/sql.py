"""The part of the contract about the dialect of an SQL database. Other backends skip it."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from twisted.trial.unittest import SkipTest

from twistedkv.storage.backend import FROM_KEY, BackendError, Batch, Bucket
from twistedkv.storage.contract.case import EVERYTHING, MAX_STEPS, BackendCase, put, tombstone
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.reader import SQLReader

_APPLIED = (Bucket.META, b"applied")
_COMMITS = "transaction() has to commit; with some drivers, commit() does nothing in autocommit mode"


class SQLContract(BackendCase):
    """Tests commits, and what ``tkv storage check``, ``tkv storage copy`` and encryption need."""

    def sql_backend(self) -> SQLBackend:
        """The open backend. Skips the test unless it is on SQL."""
        self.needs_durability()
        if not isinstance(self.backend, SQLBackend):
            raise SkipTest("this backend has no SQL dialect")
        return self.backend

    @contextmanager
    def other_session(self) -> Iterator[SQLReader]:
        """Read while the backend is open. Skips the test if the database's lock also keeps readers out."""
        other = self.make_backend()
        assert isinstance(other, SQLBackend)
        with ExitStack() as stack:
            try:
                reader = stack.enter_context(other.reading())
            except BackendError as error:
                raise SkipTest(f"the database cannot be read while it is open: {error}") from None
            yield reader

    def test_transactions_are_committed(self) -> None:
        """A write is there for the next connection, although nothing else was called after it."""
        self.sql_backend().write(Batch([put(1, b"key")]))
        self.reopen()
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [put(1, b"key")], _COMMITS)

    def test_reader_sees_one_state(self) -> None:
        """Another session sees a write at once, but not a write made after its own transaction began."""
        backend = self.sql_backend()
        backend.write(Batch([put(1, b"a")], {_APPLIED: b"1"}))
        with self.other_session() as reader:
            self.assert_result(reader.scan(0, EVERYTHING, 10), [put(1, b"a")], _COMMITS)
            promise = "begin_reading() has to begin a transaction that does not see later commits"
            try:
                backend.write(Batch([put(2, b"b")], {_APPLIED: b"2"}))
            except BackendError as error:
                raise SkipTest(f"the database cannot be changed while it is read: {error}") from None
            self.assert_result(reader.scan(0, EVERYTHING, 10), [put(1, b"a")], promise)
            self.assert_result(reader.records(Bucket.META), {b"applied": b"1"}, promise)

    def test_check_finds_no_fault(self) -> None:
        """The queries of ``tkv storage check``, and those of the member's own scan, accept an intact database."""
        backend = self.sql_backend()
        rows = [put(1, b"a"), put(2, b"long" * 1_000), put(3, b"empty", b""), tombstone(4, b"a")]
        backend.write(Batch(rows, {_APPLIED: b"4", (Bucket.AUTH, b"name" * 1_000): b"long"}))
        backend.range_at(b"", FROM_KEY, EVERYTHING)  # This fills the index by key.
        backend.quick_check()
        for _ in backend.scrub():
            pass
        backend.close()
        with backend.reading() as reader:
            promise = "a reader has to find the data as it was written"
            self.assert_result(reader.missing_tables() + reader.damage(), [], promise)
            self.assert_result(reader.scan(0, EVERYTHING, 10), rows, promise)
            self.assert_result(reader.records(Bucket.AUTH), {b"name" * 1_000: b"long"}, promise)
            self.assert_result((*reader.index_gaps(), reader.wrong_entries()), (0, 0, 0, 0), promise)
            self.assert_promise(reader.stored_bytes() > 0, "stored_bytes() has to work for a reader", "it returned 0")
            reader.verify()

    def test_rows_can_be_rewritten(self) -> None:
        """Rows get new values, as with a new key for encryption. Writes are still atomic after a defragmentation."""
        backend = self.sql_backend()
        self.write(put(1, b"a", b"old"), put(2, b"long" * 1_000, b"old"))
        backend.range_at(b"", FROM_KEY, EVERYTHING)
        rows = [put(1, b"a", b"rewritten"), put(2, b"long" * 1_000, b"rewritten")]
        backend.overwrite(Batch(rows))
        promise = "a transaction has to be able to delete a row and insert it again"
        self.assert_result(backend.range_at(b"", FROM_KEY, EVERYTHING), rows, promise)
        is_done = any(backend.defragment() for _ in range(MAX_STEPS))
        self.assert_promise(is_done, "defragment() has to return True at last", f"not in {MAX_STEPS} calls")
        promise = "write() must not change anything when it raises BackendError, also after defragment()"
        self.assert_error(BackendError, promise, self.write, *(put(main, b"b") for main in range(3, 200)), rows[0])
        self.assert_result(backend.scan(0, EVERYTHING, 10), rows, promise)
