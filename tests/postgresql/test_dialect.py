"""The SQL backend on PostgreSQL: the contract, migrations, locks, lost connections and query plans."""

from collections.abc import Callable, Iterator

import psycopg
from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError
from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.servers.launchers.postgresql import connect
from tests.support.storage.copying import CopyCases
from tests.support.storage.costs import CostCases
from tests.support.storage.databases import WithBackend, start_python
from tests.support.storage.migrations import MigrationCases
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, BackendContract, put, tombstone
from twistedkv.storage.postgresql import binarycopy
from twistedkv.storage.postgresql import dialect as postgresql
from twistedkv.storage.postgresql.dialect import MIN_ROWS_TO_COPY, PostgreSQL
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, key_of
from twistedkv.storage.sql import backend as sql
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.dialect import IN_USE

END_SESSION = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'"

SLEEP_IN_THE_SERVER = """
import sys
from twistedkv.plugins.postgresql import postgresql
backend = postgresql.make(sys.argv[1])
backend.open()
print(backend._connection.exec_driver_sql("SELECT pg_backend_pid()").scalar_one(), flush=True)
backend._connection.exec_driver_sql("SELECT pg_sleep(600)")
"""


def tuples_read(connection: Connection) -> int:
    """How many rows of revisions the server has read so far."""
    connection.exec_driver_sql("SELECT pg_stat_force_next_flush()")
    return connection.exec_driver_sql(
        "SELECT sum(seq_tup_read + idx_tup_fetch)::bigint FROM pg_stat_user_tables"
        " WHERE schemaname = current_schema() AND relname IN ('revisions', 'key_revisions')"
    ).scalar_one()


class ContractTests(OnPostgreSQL, BackendContract, SynchronousTestCase):
    """The contract on PostgreSQL. The work is measured by the server's own counters."""

    def work(self) -> float:
        return tuples_read(self.backend._connection)


class CopyTests(CopyCases, OnPostgreSQL, SynchronousTestCase):
    """Copies to and from PostgreSQL."""


class MigrationTests(MigrationCases, OnPostgreSQL, SynchronousTestCase):
    """Migration of an older database on PostgreSQL."""

    def test_another_session_reads(self) -> None:
        """While a session has read a table in an open transaction, nothing is changed, and the error says why."""
        self.patch(postgresql, "TABLE_WAIT_S", 0.1)
        backend = self.make_backend()
        self.addCleanup(backend.close)
        with self.create_version_1().connect() as reader:
            reader.execute(text("SELECT * FROM members")).all()
            error = self.assertRaises(BackendError, backend.open)
            self.assertIn("another session has locked a table", str(error))
            self.assertEqual(reader.execute(text("SELECT version FROM schema_version")).scalar(), 1)
        backend.open()
        self.assertEqual(backend.records(Bucket.MEMBERS), {b"id": b"member"})


class PostgreSQLTests(WithBackend, OnPostgreSQL, SynchronousTestCase):
    """Locks, lost connections and the index on the beginning of keys."""

    def setUp(self) -> None:
        """Open the database, with every write updating the index by key."""
        super().setUp()
        self.patch(sql, "INDEX_EVERY_ROWS", 1)

    def test_second_member_is_rejected(self) -> None:
        """A second member on the same database is rejected with a one-line error that hides the password."""
        second = SQLBackend(PostgreSQL(self.url.set(password="secret"), lock_wait_s=0.01))
        error = str(self.assertRaises(BackendError, second.open))
        self.assertTrue(error.endswith(f": {IN_USE}"), error)
        self.assertNotIn("secret", error)

    def test_large_batch(self) -> None:
        """Many rows are written in another way than a few. All columns are the same, and a duplicate is refused."""
        rows = [
            put(2, b"\0\\N\t\n", b"\xff\0", lease=-1),
            put(2, b"k" * 5_000, bytes(100_000), sub=1, version=1 << 40, lease=(1 << 63) - 1),
            tombstone(3, b"a"),
            *(put(main, b"", b"") for main in range(4, 4 + MIN_ROWS_TO_COPY)),
        ]
        self.backend.write(Batch(rows))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 100), rows)
        later = [put(main, b"key") for main in range(100, 100 + MIN_ROWS_TO_COPY)]
        error = self.assertRaises(BackendError, self.backend.write, Batch([*later, later[0]]))
        self.assertRegex(str(error), "^postgresql.*: duplicate key value [^\n]*$")
        self.backend.write(Batch(later))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 100), [*rows, *later])

    def test_lost_connection_is_replaced(self) -> None:
        """A batch fails if the connection was lost; writing it again opens a new connection and succeeds."""
        self.backend.write(Batch([put(1, b"a")]))
        self.execute(END_SESSION)
        self.assertRaises(BackendError, self.backend.write, Batch([put(2, b"b")]))
        self.backend.write(Batch([put(2, b"b")]))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [put(1, b"a"), put(2, b"b")])
        self.assertRaises(BackendError, self.make_rival().open)  # the new connection has the lock

    def test_another_process_has_taken_over(self) -> None:
        """A member that has lost its connection and its lock does not wait long for them."""
        self.patch(postgresql, "RECONNECT_WAIT_S", 0.01)
        with connect(self.url) as connection:
            connection.execute(END_SESSION)
            connection.execute("SELECT pg_advisory_lock(%s)", [key_of(ADVISORY_LOCK, connection.execute)])
            self.assertRaises(BackendError, self.backend.write, Batch([put(1, b"a")]))
            error = self.assertRaises(BackendError, self.backend.write, Batch([put(1, b"a")]))
        self.assertIn("another session still has the lock of this member", str(error))
        self.backend.write(Batch([put(1, b"a")]))

    def test_lock_of_a_killed_member(self) -> None:
        """A member that was killed during a long statement can use its database again after a restart."""
        self.backend.close()
        with start_python(SLEEP_IN_THE_SERVER, self.storage) as process:
            assert process.stdout is not None
            pid = int(process.stdout.readline())
            with connect(self.url) as connection:
                asleep = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND wait_event = 'PgSleep'"
                while not connection.execute(asleep, (pid,)).fetchone():
                    self.assertIsNone(process.poll())
            process.kill()
        self.backend.open()
        self.backend.write(Batch([put(1, b"key")]))

    def test_connection_lost_during_a_replacement(self) -> None:
        """If the connection is lost during a replacement, the old state is intact, and a new replacement succeeds."""

        def batches(count: int) -> Iterator[Batch]:
            yield Batch([put(1, b"new")], {(Bucket.META, b"applied"): b"new"})
            self.execute(END_SESSION)
            yield Batch([put(2 + number, b"new") for number in range(count)])

        for count in (1, MIN_ROWS_TO_COPY):
            self.backend.replace([Batch([put(1, b"a"), put(2, b"b")], {(Bucket.META, b"applied"): b"old"})])
            self.assertRaises(BackendError, self.backend.replace, batches(count))
            self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [put(1, b"a"), put(2, b"b")])
            self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"old"})
            self.backend.replace([Batch([put(1, b"new")])])
            self.assertEqual(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [put(1, b"new")])

    def test_failed_setup_of_a_connection(self) -> None:
        """The connection is closed, so that it does not keep its locks while the error is in use."""
        opened = []

        def set_up(connection: psycopg.Connection) -> None:
            opened.append(connection)
            connection.execute("SELECT pg_advisory_lock(7)")
            connection.execute("SELECT 1 / 0")

        error = self.assertRaises(DBAPIError, PostgreSQL(self.url).engine_with(set_up).connect)
        self.assertIn("division by zero", str(error))
        self.assertEqual([connection.closed for connection in opened], [True])

    def test_sync_makes_commits_durable(self) -> None:
        """A sync flushes the server's log up to the last commit."""
        self.backend.write(Batch([put(main, b"key", bytes(100)) for main in range(1, 100)]))
        with connect(self.url) as connection:
            (before,) = connection.execute("SELECT pg_current_wal_insert_lsn()").fetchone() or ("",)
            self.backend.sync()
            flushed = connection.execute("SELECT pg_current_wal_flush_lsn() >= %s::pg_lsn", (before,)).fetchone()
        self.assertEqual(flushed, (True,))

    def test_ranges_of_long_keys(self) -> None:
        """Every type of range compares whole keys, although only their beginning is indexed."""
        rows = [put(main, b"%04d" % (main % 500) * 500) for main in range(1, 1_001)]
        self.backend.write(Batch(rows))
        newest = sorted(rows[500:], key=lambda row: row.key)
        self.assertEqual(self.backend.range_at(b"0100", b"0200", EVERYTHING), newest[100:200])
        self.assertEqual(self.backend.range_at(newest[7].key, FROM_KEY, EVERYTHING), newest[7:])


class CostTests(CostCases, OnPostgreSQL, SynchronousTestCase):
    """The work that PostgreSQL does."""

    def work_of(self, call: Callable[[], object]) -> int:
        before = tuples_read(self.connection)
        call()
        return tuples_read(self.connection) - before

    def test_page_transfers_no_further_rows(self) -> None:
        """The server does not send the rows after the limit of bytes."""
        self.write_history(1, 1_000)
        ((query, parameters),) = self.statements_of(lambda: self.backend.scan_page(0, EVERYTHING, 1_000, 20))
        self.assertEqual(len(self.connection.exec_driver_sql(query, parameters).all()), 3)

    def test_copy_in_parts(self) -> None:
        """Rows arrive unchanged if they are sent in several parts."""
        self.patch(binarycopy, "COPIED_BYTES", 200)
        rows = [put(main, b"key", bytes(main * 10)) for main in range(1, 30)]
        self.backend.write(Batch(rows))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 100), rows)
