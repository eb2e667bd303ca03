"""A PostgreSQL server that crashes, returns to an earlier state, or has other users."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from sqlalchemy import Connection
from sqlalchemy.dialects.postgresql import dialect
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.postgresql import Server, connect, new_schema
from twistedkv.storage.backend import BackendError, Batch, Bucket, RevisionRow
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put, tombstone
from twistedkv.storage.postgresql import dialect as postgresql
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql import commits
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.commits import DatabaseChangedError
from twistedkv.storage.sql.queries.sets import queries_of
from twistedkv.storage.sql.remote import lockretry

APPLIED = (Bucket.META, b"applied")


def persist(call: Callable[[], object]) -> None:
    """Repeat a call until the database takes it, as the member does. One failure is expected: the lost connection."""
    for _ in range(3):
        try:
            call()
            return
        except BackendError:
            pass
    call()


class ServerCase(SynchronousTestCase):
    """A server of the test's own, and a backend on it."""

    def setUp(self) -> None:
        """Start the server."""
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.backend = SQLBackend(PostgreSQL(self.server.url))
        self.backend.open()
        self.addCleanup(self.backend.close)
        self.rows: list[RevisionRow] = []

    def write(self, count: int = 1) -> None:
        """Write so many rows, each of another key, and a record."""
        first = len(self.rows) + 1
        rows = [put(main, b"key%d" % main) for main in range(first, first + count)]
        self.rows += rows
        batch = Batch(rows, {APPLIED: b"%d" % len(self.rows)})
        persist(lambda: self.backend.write(batch))

    def check(self) -> None:
        """Everything written is there, for this process and for the next one."""
        for _ in range(2):
            self.assertEqual(self.backend.scan(0, EVERYTHING, 10_000), self.rows)
            self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"%d" % len(self.rows)})
            live = self.backend.range_at(b"", FROM_KEY, EVERYTHING)
            self.assertEqual(live, sorted(self.rows, key=lambda row: row.key))
            self.backend.close()
            self.backend.open()


class CrashTests(ServerCase):
    """The server loses its sessions, or what it had committed."""

    def test_killed_session(self) -> None:
        """Every batch that was accepted before another session was killed is there afterwards."""
        for _ in range(3):
            self.write()
            self.server.kill_a_session()
            self.write()
        self.check()

    def test_index_by_key_after_a_crash(self) -> None:
        """A compaction deletes no live keys, although the server crashed after the index by key was updated."""
        self.write(1_000)
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 1_000)  # updates the index
        self.server.kill_a_session()
        persist(lambda: self.assertEqual(self.backend.compact(1_000, 0, 10_000)[0], 0))
        self.check()

    def test_failover_during_a_compaction(self) -> None:
        """Deleted keys stay deleted, although the server has lost the deletion of their old rows."""
        rows = [put(main, b"key%d" % main) for main in range(1, 11)]
        rows += [tombstone(main + 10, b"key%d" % main) for main in range(1, 11)]
        self.backend.write(Batch([*rows, put(21, b"other")]))
        self.server.save()
        persist(self.backend.size)
        deleted, last = self.backend.compact(20, 0, 10)
        self.assertEqual((deleted, last), (10, rows[9].revision))
        self.server.go_back()
        persist(self.backend.size)  # another call notices the loss first
        while last:
            _, last = self.backend.compact(20, last, 10)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 100), [put(21, b"other")])
        self.assertEqual(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [put(21, b"other")])

    def test_lagging_standby(self) -> None:
        """After a failover to a standby that lagged behind, the batches that it lacks are written again."""
        self.write(3)
        self.backend.range_at(b"", FROM_KEY, EVERYTHING)
        self.server.save()
        self.write(2)
        self.backend.range_at(b"", FROM_KEY, EVERYTHING)
        self.write(1)
        self.server.go_back()
        persist(lambda: self.assertEqual(self.backend.compact(6, 0, 10_000)[0], 0))
        self.write(2)
        self.check()

    def test_standby_that_lags_too_much(self) -> None:
        """If the server lacks more than was kept, nothing is written any more: only a restart can replay the log."""
        self.patch(commits, "KEPT_BYTES", 1)
        self.write()
        self.server.save()
        self.write()
        self.write()
        self.server.go_back()
        self.assertRaises(DatabaseChangedError, persist, lambda: self.backend.write(Batch([put(9, b"new")])))
        self.backend.close()
        self.backend.open()
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), self.rows[:1])

    def test_failover_before_the_first_write(self) -> None:
        """If the server loses data that the process read at startup, the process must not write later data."""
        self.write()
        self.server.save()
        self.write()
        self.backend.close()
        self.backend.open()
        self.server.go_back()
        self.assertRaises(DatabaseChangedError, persist, lambda: self.backend.write(Batch([put(3, b"new")])))

    def test_replaced_state_is_lost(self) -> None:
        """A server that has gone back to before a snapshot was installed does not get the changes after it."""
        self.write()
        self.server.save()
        persist(lambda: self.backend.replace([Batch([put(7, b"new")])]))
        self.backend.write(Batch([put(8, b"new")]))
        self.server.go_back()
        self.assertRaises(DatabaseChangedError, persist, lambda: self.backend.write(Batch([put(9, b"new")])))

    def test_unlogged_table(self) -> None:
        """If the server has emptied a table after a crash, nothing is written any more, and a restart is refused."""
        self.write(3)
        with connect(self.server.url) as connection:
            connection.execute("ALTER TABLE revisions SET UNLOGGED")
        self.server.kill_a_session()
        error = self.assertRaises(BackendError, persist, self.backend.size)
        self.assertIn("run ALTER TABLE revisions SET LOGGED", str(error))
        with connect(self.server.url) as connection:
            connection.execute("ALTER TABLE revisions SET LOGGED")
        for _ in range(2):
            self.assertRaises(DatabaseChangedError, persist, lambda: self.backend.write(Batch([put(4, b"new")])))


class LosesAnswers(PostgreSQL):
    """Loses the connection between a commit and its answer."""

    due = False

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        with super().transaction(connection):
            yield
        if self.due:
            self.due = False
            connection.exec_driver_sql("SELECT pg_terminate_backend(pg_backend_pid())")


class SharedServerTests(SynchronousTestCase):
    """Other sessions, and settings for interactive use."""

    def setUp(self) -> None:
        """Open a database on the shared server."""
        self.url = new_schema()
        self.dialect = LosesAnswers(self.url)
        self.backend = SQLBackend(self.dialect)
        self.backend.open()
        self.addCleanup(self.backend.close)
        self.backend.write(Batch([put(1, b"a")], {APPLIED: b"1"}))

    def test_lost_commit_response(self) -> None:
        """A batch whose commit succeeded although the answer was lost is not written twice, and not refused either."""
        batch = Batch([put(2, b"b")], {APPLIED: b"2"})
        self.dialect.due = True
        self.assertRaises(BackendError, self.backend.write, batch)
        self.backend.write(batch)
        self.backend.write(Batch([put(3, b"a")], {APPLIED: b"3"}))
        self.assertEqual(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [put(3, b"a"), put(2, b"b")])
        self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"3"})

    def test_two_lost_commit_responses(self) -> None:
        """The same holds if the answer to another transaction is lost before the batch is written again."""
        batch = Batch([put(2, b"b")], {APPLIED: b"2"})
        for call in (lambda: self.backend.write(batch), lambda: self.backend.range_at(b"", FROM_KEY, EVERYTHING)):
            self.dialect.due = True
            self.assertRaises(BackendError, call)
        self.backend.write(batch)
        self.assertEqual(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [put(1, b"a"), put(2, b"b")])

    def test_second_writer(self) -> None:
        """A member notices if another one writes to its database although it is locked, and stops writing."""
        with connect(self.url) as connection:
            connection.execute("UPDATE bucket_meta SET value = 'somebody else 7' WHERE key = 'session'")
        error = self.assertRaises(DatabaseChangedError, self.backend.write, Batch([put(2, b"b")]))
        self.assertIn("another member writes to it", str(error))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [put(1, b"a")])

    def test_forgotten_transaction(self) -> None:
        """Another session's read transaction blocks neither writes nor a replacement; defragmentation reports it."""
        self.patch(postgresql, "WHOLE_TABLE_WAIT_S", 0.5)
        self.patch(lockretry, "TIMEOUT_S", 0.0)
        with connect(self.url) as reader:
            reader.execute("SET application_name = 'somebody''s psql'")
            reader.execute("BEGIN")
            self.assertEqual(reader.execute("SELECT count(*) FROM revisions").fetchone(), (1,))
            error = str(self.assertRaises(BackendError, self._defragment))
            self.assertIn(f"revisions while other sessions use it: process {reader.info.backend_pid} (", error)
            self.assertIn("somebody's psql", error)
            self.backend.write(Batch([put(2, b"b")]))
            self.backend.replace([Batch([put(1, b"new")], {APPLIED: b"new"})])
            self.backend.write(Batch([put(2, b"b")]))
        self.assertEqual(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [put(2, b"b"), put(1, b"new")])
        self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"new"})
        self._defragment()

    def test_erasing_beside_a_reader(self) -> None:
        """No step waits for the lock of an open transaction, and the steps continue after its end."""
        self.patch(lockretry, "TIMEOUT_S", 3600.0)
        with connect(self.url) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM revisions")
            for _ in range(30):
                self.assertFalse(self.backend.erase(bytes))
            self.backend.write(Batch([put(2, b"b")]))
        while not self.backend.erase(bytes):
            pass

    def test_index_with_gaps(self) -> None:
        """If the first release has left gaps in the index by key, a compaction does not delete the keys in them."""
        rows = [put(main, b"key%d" % main) for main in range(2, 12)]
        self.backend.write(Batch(rows))
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 11)  # updates the index
        with connect(self.url) as connection:
            connection.execute("DELETE FROM key_revisions WHERE revision < (SELECT max(revision) FROM key_revisions)")
            connection.execute("UPDATE schema_version SET version = 2")
        self.backend.close()
        self.backend.open()
        self.assertEqual(self.backend.compact(11, 0, 100)[0], 0)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 100), [put(1, b"a"), *rows])
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 11)

    def test_start_with_many_keys(self) -> None:
        """A start reads only the end of the index by key, so that more keys do not delay the takeover of a standby."""
        self.backend.write(Batch([put(main, b"key%d" % main) for main in range(2, 5000)]))
        self.backend.range_at(b"", FROM_KEY, EVERYTHING)  # updates the index
        newest = queries_of(PostgreSQL(self.url)).newest_indexed
        query = newest.compile(dialect=dialect(), compile_kwargs={"literal_binds": True})
        with connect(self.url) as connection:
            connection.execute("SET enable_sort = off")
            plan = str(connection.execute(f"EXPLAIN {query}").fetchall())
        self.assertIn("key_revisions_head", plan)
        self.assertNotIn("Seq Scan", plan)

    def test_reading_a_part_of_a_table(self) -> None:
        """The server uses the index, even if it has no statistics about the table yet."""
        self.backend.write(Batch([put(main, b"key%d" % main) for main in range(2, 20_000)]))
        self.backend.close()
        engine = PostgreSQL(self.url).engine()
        self.addCleanup(engine.dispose)
        with engine.connect() as connection:
            part = f"revision >= 0 AND revision <= {EVERYTHING} ORDER BY revision LIMIT 10000"
            query = f"EXPLAIN SELECT * FROM revisions WHERE {part}"
            plan = "\n".join(connection.exec_driver_sql(query).scalars())
        self.assertIn("Index Scan using revisions_pkey", plan)
        self.assertNotIn("Sort", plan)

    def test_limits_for_interactive_use(self) -> None:
        """Time limits that the role or the database has do not apply to the member."""
        with connect(self.url) as connection:
            (user,) = connection.execute("SELECT quote_ident(current_user)").fetchone() or ("",)
            for name, value in {"statement_timeout": "1s", "synchronous_commit": "off"}.items():
                connection.execute(f"ALTER ROLE {user} SET {name} = '{value}'")
                self.addCleanup(self._reset, f"ALTER ROLE {user} RESET {name}")
        self.backend.close()
        self.backend.open()
        connection = self.backend._connection
        assert connection is not None
        self.assertEqual(connection.exec_driver_sql("SHOW statement_timeout").scalar(), "0")
        self.assertEqual(connection.exec_driver_sql("SHOW synchronous_commit").scalar(), "local")

    def test_long_names(self) -> None:
        """A record's key can be much longer than an index entry, like the name of a user."""
        long, longer = bytes(range(256)) * 20, b"x" * 100_000
        with connect(self.url) as connection:  # as an earlier release stored it
            connection.execute("INSERT INTO bucket_auth_users VALUES (%s, 'old')", (longer,))
        self.assertEqual(self.backend.records(Bucket.AUTH_USERS), {longer: b"old"})
        self.backend.write(Batch(records={(Bucket.AUTH_USERS, long): b"1", (Bucket.AUTH_USERS, longer): b"2"}))
        self.assertEqual(self.backend.records(Bucket.AUTH_USERS), {long: b"1", longer: b"2"})
        self.backend.write(Batch(records={(Bucket.AUTH_USERS, long): None}))
        self.assertEqual(self.backend.records(Bucket.AUTH_USERS), {longer: b"2"})

    def _defragment(self) -> None:
        while not self.backend.defragment():
            self.backend.write(Batch(records={(Bucket.META, b"between"): None}))

    def _reset(self, statement: str) -> None:
        with connect(self.url) as connection:
            connection.execute(statement)
