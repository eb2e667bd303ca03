"""The portable defaults of a dialect, and what the contract says about the mistakes that a plugin can make."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from threading import Event
from typing import Any

from sqlalchemy import URL, Connection, Engine, Table
from twisted.trial.reporter import TestResult
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from twistedkv.storage.backend import Backend, Batch, Bucket, DamagedError
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, BackendContract, put
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import schema_version


class TinySQL(Dialect):
    """The class of docs/plugins.md as it was released. Do not change it."""

    paramstyle = "qmark"  # the driver's placeholders are question marks
    connect_args = {"timeout": 0.1}
    views = None  # or the functions that the views for other programs need

    def on_connect(self, connection: Any) -> None:
        """Take a lock that lasts as long as this connection of the driver, or raise an error."""
        connection.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT")

    def stored_bytes(self, connection: Connection) -> int:
        query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
        return int(connection.exec_driver_sql(query).scalar_one())


class WithOverrides(TinySQL):
    """Follows the table of the released page, when connections were in autocommit mode."""

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        connection.exec_driver_sql("BEGIN IMMEDIATE")
        yield
        connection.commit()

    def or_replace(self, columns: Sequence[str]) -> str:
        return f"ON CONFLICT (key) DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in columns)}"

    def defragment(self, connection: Connection) -> bool:
        connection.exec_driver_sql("VACUUM")
        return True


class Limited(TinySQL):
    """Has named placeholders, inserts one row per statement, and counts no changed rows."""

    def engine_options(self) -> dict[str, Any]:
        return {"paramstyle": "named"}

    def engine(self) -> Engine:
        engine = super().engine()
        engine.dialect.supports_multivalues_insert = engine.dialect.supports_sane_rowcount = False
        return engine


class HasNoLock(TinySQL):
    def on_connect(self, connection: Any) -> None:
        connection.execute("PRAGMA journal_mode = WAL")


class NeverCommits(TinySQL):
    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        if not connection.connection.in_transaction:
            connection.exec_driver_sql("BEGIN")
        yield

    def end_call(self, connection: Connection) -> None:
        pass


class CommitsEachStatement(TinySQL):
    def engine_options(self) -> dict[str, Any]:
        return {"isolation_level": "AUTOCOMMIT"}

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        yield


class ReadsWithoutTransaction(HasNoLock):
    def begin_reading(self, connection: Connection, tables: Sequence[str]) -> None:
        pass


class PortableTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = self.mktemp()

    def backend(self, dialect: type[Dialect]) -> SQLBackend:
        backend = SQLBackend(dialect(URL.create("sqlite", database=self.path)))
        self.addCleanup(backend.close)
        return backend

    def failures(self, dialect: type[Dialect], test: str, longest_s: float = 120) -> list[str]:
        """Run a test of the contract on a new database, and return its messages."""
        url = URL.create("sqlite", database=self.mktemp())

        class Suite(BackendContract, SynchronousTestCase):
            longest_refusal_s = longest_s

            def make_backend(self) -> Backend:
                return SQLBackend(dialect(url))

        result = TestResult()
        Suite(test).run(result)
        self.assertEqual((result.errors, result.skips), ([], []))
        return [failure.getErrorMessage() for _, failure in result.failures]

    @slow
    def test_sound_dialects(self) -> None:
        """Dialects for the previous release work unchanged, and so does a database that lacks optional features."""
        for dialect in (TinySQL, WithOverrides, Limited):
            for test in (
                "test_transactions_are_committed",
                "test_refused_batch_leaves_nothing",
                "test_records_are_replaced_and_deleted",
                "test_compaction_leaves_the_survivors",
                "test_many_compactions_equal_a_full_pass",
                "test_rows_can_be_rewritten",
                "test_check_finds_no_fault",
                "test_second_open_is_refused",
            ):
                self.assertEqual(self.failures(dialect, test), [], dialect)

    def test_consistent_read(self) -> None:
        """A reader has a transaction, although sqlite3 begins none for a query."""
        self.assertEqual(self.failures(HasNoLock, "test_reader_sees_one_state"), [])

    def test_mistakes_are_named(self) -> None:
        """The contract's message names the method that is wrong."""
        for dialect, test, method in (
            (HasNoLock, "test_second_open_is_refused", "on_connect()"),
            (NeverCommits, "test_transactions_are_committed", "transaction()"),
            (CommitsEachStatement, "test_refused_batch_leaves_nothing", "write()"),
            (ReadsWithoutTransaction, "test_reader_sees_one_state", "begin_reading()"),
        ):
            (message,) = self.failures(dialect, test)
            self.assertIn(method, message)

    def test_endless_wait_for_the_lock(self) -> None:
        """The contract fails and does not hang."""
        is_locked, is_over = Event(), Event()
        self.addCleanup(is_over.set)

        class Waits(TinySQL):
            def on_connect(self, connection: Any) -> None:
                if is_locked.is_set():
                    is_over.wait()
                is_locked.set()

        (message,) = self.failures(Waits, "test_second_open_is_refused", longest_s=0.01)
        self.assertIn("on_connect()", message)

    def test_interrupted_first_start(self) -> None:
        """The tables are created in one transaction, although sqlite3 begins none for that."""

        class Interrupted(TinySQL):
            def adapt(self, table: Table) -> None:
                if table.name == schema_version.name:
                    raise InterruptedError

        self.assertRaises(InterruptedError, self.backend(Interrupted).open)
        backend = self.backend(TinySQL)
        backend.open()
        self.assertEqual(backend.records(Bucket.META), {})

    def test_lost_entry_without_row_counts(self) -> None:
        """A compaction notices damage, also if the driver does not say how many entries it has deleted."""
        backend = self.backend(Limited)
        backend.open()
        backend.write(Batch([put(1, b"a"), put(2, b"a")]))
        backend.range_at(b"", FROM_KEY, EVERYTHING)
        backend.close()
        with closing(sqlite3.connect(self.path)) as other, other:
            other.execute("DELETE FROM key_revisions WHERE revision = ?", [put(1, b"a").revision])
        backend.open()
        self.assertRaises(DamagedError, backend.compact, 2, 0, 10)
