"""The SQL backend passes the contract on SQLite, and behaves like the reference."""

import sqlite3
from collections.abc import Callable
from itertools import count

from sqlalchemy import Connection, text
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.costs import CostCases
from tests.support.storage.databases import OnSQLite
from tests.support.storage.migrations import MigrationCases
from tests.unit.storage.reference import ReferenceCase
from twistedkv.errors import InvariantError
from twistedkv.storage.backend import BackendError, Batch, Bucket, pack
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, BackendContract, put, tombstone
from twistedkv.storage.sql import backend as sql
from twistedkv.storage.sql.schema import VERSION, bring_up_to_date
from twistedkv.storage.sql.sqlite import SQLite


class SQLiteBackendTests(OnSQLite, BackendContract, SynchronousTestCase):
    """The contract on SQLite. The work is measured in instructions of SQLite's virtual machine."""

    steps = 0

    def work(self) -> float:
        self.backend._connection.connection.driver_connection.set_progress_handler(self._count_step, 1)
        return self.steps

    def _count_step(self) -> None:
        self.steps += 1


class EagerIndexTests(OnSQLite, ReferenceCase, SynchronousTestCase):
    """Compares SQLite with the reference backend, while each write of two or more rows updates the index by key."""

    def setUp(self) -> None:
        """Lower the limit for updates of the index."""
        self.patch(sql, "INDEX_EVERY_ROWS", 2)
        super().setUp()

    def test_index_is_written_with_the_rows(self) -> None:
        """A reopened database knows that its index is complete."""
        self.backend.write(Batch([put(1, b"a"), put(2, b"b"), put(3, b"a")]))
        self.backend.close()
        indexed = self.select("SELECT key, revision FROM key_revisions")
        self.assertEqual(indexed, [(b"a", pack(1)), (b"a", pack(3)), (b"b", pack(2))])

    def test_a_long_key_counts_as_several_rows(self) -> None:
        self.backend.write(Batch([put(1, bytes(300))]))
        self.assertEqual(self.select("SELECT revision FROM key_revisions"), [(pack(1),)])


class SQLBackendTests(OnSQLite, SynchronousTestCase):
    """What is specific to SQL."""

    def test_lagging_index_is_completed_after_reopening(self) -> None:
        """Rows that were not indexed when the member stopped are found by key after a restart."""
        backend = self.make_backend()
        backend.open()
        backend.write(Batch([put(1, b"a"), put(2, b"b"), tombstone(3, b"c")]))
        backend.range_at(b"a", None, EVERYTHING)  # updates the index
        backend.compact(3, 0, 10)  # deletes the newest indexed row
        backend.write(Batch([put(4, b"a"), put(5, b"d")]))
        backend.close()
        backend = self.open_backend()
        self.assertEqual(backend.range_at(b"", FROM_KEY, EVERYTHING), [put(4, b"a"), put(2, b"b"), put(5, b"d")])

    def test_refused_batch_with_index_due(self) -> None:
        """If a batch fails that would also update the index, the index is unchanged."""
        self.patch(sql, "INDEX_EVERY_ROWS", 2)
        backend = self.open_backend()
        backend.write(Batch([put(1, b"a"), put(2, b"b")]))
        self.assertRaises(BackendError, backend.write, Batch([put(3, b"c"), put(2, b"c"), put(4, b"c")]))
        backend.write(Batch([put(3, b"a"), put(4, b"b")]))
        self.assertEqual(backend.range_at(b"", FROM_KEY, EVERYTHING), [put(3, b"a"), put(4, b"b")])

    def test_batch_is_retried_on_a_full_database(self) -> None:
        """If the disk is full, the error is one line with the database's name; the same batch succeeds later."""
        backend = self.open_backend()
        backend.write(Batch([put(1, b"before")]))
        connection = backend._connection
        assert connection is not None
        pages = connection.exec_driver_sql("PRAGMA page_count").scalar_one()
        connection.exec_driver_sql(f"PRAGMA max_page_count = {pages}")
        batch = Batch([put(main, b"key", bytes(1_000)) for main in range(2, 300)], {(Bucket.META, b"applied"): b"9"})
        for _ in range(2):
            error = self.assertRaises(BackendError, backend.write, batch)
            self.assertEqual(str(error), f"{self.url}: database or disk is full; make room on the disk")
            self.assertEqual(backend.scan(0, EVERYTHING, 1_000), [put(1, b"before")])
        connection.exec_driver_sql("PRAGMA max_page_count = 1000000")
        backend.write(batch)
        self.assertEqual(backend.scan(0, EVERYTHING, 1_000), [put(1, b"before"), *batch.rows])
        self.assertEqual(backend.records(Bucket.META), {b"applied": b"9"})

    def test_calls_on_a_closed_backend(self) -> None:
        """Using a backend that is not open is an error of the caller, not of the database."""
        self.assertRaises(InvariantError, self.make_backend().scan, 0, 1, 1)

    def test_reopening_after_a_failure(self) -> None:
        """After a failed open(), the backend can be opened again."""
        first, second = self.make_backend(), self.make_backend()
        first.open()
        self.assertRaises(BackendError, second.open)
        first.close()
        second.open()
        second.write(Batch([put(1, b"key")]))
        second.close()


class CostTests(CostCases, OnSQLite, SynchronousTestCase):
    """The work that SQLite does."""

    def work_of(self, call: Callable[[], object]) -> int:
        steps = count()
        driver = self.connection.connection.driver_connection
        driver.set_progress_handler(lambda: next(steps) < 0, 1)
        call()
        driver.set_progress_handler(None, 1)
        return next(steps)

    def test_page_reads_no_further_rows(self) -> None:
        """The rows after the limit of bytes are not read."""
        self.write_history(1, 1_000)
        self.assertLess(self.work_of(lambda: self.backend.scan_page(0, EVERYTHING, 1_000, 20)), 100)

    def test_statistics_of_another_program_are_ignored(self) -> None:
        """Statistics that another program has collected are not used: they may be from when the tables were small."""
        self.write_history(1, 1)
        self.backend.close()
        self.execute("ANALYZE")
        self.backend.open()
        self.write_history(2, 1_000)
        self.assertLess(self.work_of(lambda: self.backend.previous_rows([pack(500), pack(900)])), 1_000)

    def test_file_in_utf16(self) -> None:
        """Keys are unchanged if another program has created the file with another encoding for text."""
        self.backend.close()
        self.path.unlink()
        self.execute("PRAGMA encoding = 'UTF-16'", "CREATE TABLE other (id)")
        self.backend.open()
        keys = [b"\x00\xd8\x00\xd8", b"\x01\xdcab"]  # invalid in UTF-16
        self.backend.write(Batch([put(main, key) for main, key in enumerate(keys, 1)]))
        self.assertEqual(self.backend.columns_at(b"", FROM_KEY, EVERYTHING, 0).keys, keys)


class ReferenceTests(OnSQLite, ReferenceCase, SynchronousTestCase):
    """Compares SQLite with the reference backend."""


class MigrationTests(MigrationCases, OnSQLite, SynchronousTestCase):
    """Migration on SQLite."""

    def test_invalid_view_does_not_prevent_the_migration(self) -> None:
        """Another program's invalid view does not prevent the migration.

        SQLite refuses to rename any table while such a view exists.
        """
        with self.create_version_1().connect() as connection, connection.begin():
            connection.execute(text("CREATE VIEW invalid AS SELECT * FROM missing"))
        backend = self.open_backend()
        self.assertEqual(backend.records(Bucket.MEMBERS), {b"id": b"member"})

    def test_full_disk(self) -> None:
        """A migration that finds no room changes nothing, so the earlier release can still open the database."""

        class Full(SQLite):
            def on_connect(self, connection: sqlite3.Connection) -> None:
                super().on_connect(connection)
                connection.execute("PRAGMA max_page_count = 1")  # means the current size

        self.create_version_3()
        self.execute(
            "WITH RECURSIVE new(revision) AS (SELECT 1 << 30 UNION ALL SELECT revision + 1 FROM new LIMIT 1000)"
            " INSERT INTO revisions SELECT revision, x'6b', 1, 1, 0, x'', 0, NULL FROM new"
        )
        self.assertIn("disk is full", str(self.assertRaises(BackendError, sql.SQLBackend(Full(self.url)).open)))
        self.assertEqual(self.select("SELECT version, count(*) FROM schema_version, key_revisions"), [(3, 5)])
        self.assertEqual(self.open_backend().count_at(b"", FROM_KEY, EVERYTHING), 3)


class SchemaTests(OnSQLite, SynchronousTestCase):
    """Databases of other releases."""

    def test_newer_schema_is_refused(self) -> None:
        """A database of a newer release is rejected with a one-line error and not changed."""
        self._opened_once()
        self.execute(f"UPDATE schema_version SET version = {VERSION + 1}")
        error = self.assertRaises(BackendError, self.make_backend().open)
        self.assertEqual(
            str(error),
            f"{self.url}: written by a newer release (schema {VERSION + 1}, this one supports {VERSION}); "
            "install that release",
        )

    def test_incomplete_copy_is_refused(self) -> None:
        """A database whose copy was interrupted is not taken for a new one."""
        self._opened_once()
        self.execute("DELETE FROM schema_version")
        error = self.assertRaises(BackendError, self.make_backend().open)
        self.assertIn("the copy is incomplete", str(error))

    def test_older_schema_is_migrated_step_by_step(self) -> None:
        """An older database goes through each migration once, in order, and then has the new version."""
        self._opened_once()

        def add_colour(connection: Connection) -> None:
            connection.execute(text("ALTER TABLE bucket_members ADD COLUMN colour TEXT DEFAULT 'none'"))

        def paint(connection: Connection) -> None:
            connection.execute(text("UPDATE bucket_members SET colour = 'blue'"))

        engine = SQLite(self.url).engine()
        self.addCleanup(engine.dispose)
        with engine.connect() as connection:
            for _ in range(2):  # the second time changes nothing
                bring_up_to_date(connection, VERSION + 2, {VERSION + 1: add_colour, VERSION + 2: paint})
            members = connection.execute(text("SELECT key, value, colour FROM bucket_members")).all()
            version = connection.execute(text("SELECT version FROM schema_version")).scalars().all()
        self.assertEqual(members, [(b"id", b"member", "blue")])
        self.assertEqual(version, [VERSION + 2])

    def _opened_once(self) -> None:
        backend = self.make_backend()
        backend.open()
        backend.write(Batch(records={(Bucket.MEMBERS, b"id"): b"member"}))
        backend.close()
