"""Members in schemas of one database. Sessions of the test do what earlier releases did."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.logcase import Place
from tests.support.servers.postgresql import connect
from twistedkv.storage.backend import BackendError, DatabaseInUseError
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, WAL_LOCK
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log import session
from twistedkv.storage.sql.log.dialect import MemberLock
from twistedkv.storage.sql.log.lockmonitor import LockMonitor
from twistedkv.storage.sql.log.table import WALDatabase, WALTable
from twistedkv.storage.wal.format import RecoveredLog


class SchemaTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(session, "LOCK_WAIT_S", 0.01)
        self.place = Place()
        WALDatabase(self.place.dialect(), keyring=None).create(RecoveredLog(b"meta"))

    def open_state(self, place: Place) -> SQLBackend:
        backend = SQLBackend(PostgreSQLWithLog(place.url, lock_wait_s=0.5))
        self.addCleanup(backend.close)
        backend.open()
        return backend

    def open_wal(self, place: Place) -> WALTable:
        wal, _ = WALDatabase(place.dialect(), keyring=None).open()
        self.addCleanup(wal.close)
        return wal

    def earlier_release(self, place: Place) -> psycopg.Connection[tuple[object, ...]]:
        """A session with both locks of an earlier release."""
        connection = connect(place.url)
        self.addCleanup(connection.close)
        self.addCleanup(connection.execute, "SELECT pg_advisory_unlock_all()")
        connection.execute("SET lock_timeout = '10s'")
        connection.execute("SELECT pg_advisory_lock(%s), pg_advisory_lock(%s)", (ADVISORY_LOCK, WAL_LOCK))
        return connection

    def test_other_schemas(self) -> None:
        """Members of this and of an earlier release run side by side, and a takeover ends no session of the others."""
        other = Place()
        WALDatabase(other.dialect(), keyring=None).create(RecoveredLog(b"meta"))
        self.open_wal(other)
        state, earlier = self.open_state(other), self.earlier_release(Place())
        self.place.execute("INSERT INTO raft_log_owner VALUES ('killed')")
        self.open_wal(self.place)
        self.open_state(self.place)
        state.sync()
        earlier.execute("SELECT")
        self.assertRaises(DatabaseInUseError, self.open_state, self.place)
        self.assertRaises(DatabaseInUseError, self.open_wal, self.place)

    def test_tables_of_an_earlier_release(self) -> None:
        """If an earlier release can use the tables, its locks exclude this one, and a standby sees them."""
        self.open_state(self.place).close()
        self.place.execute("UPDATE schema_version SET version = 4")
        self.earlier_release(self.place)
        self.assertRaises(DatabaseInUseError, self.open_state, self.place)
        self.assertRaises(DatabaseInUseError, self.open_wal, self.place)
        monitor = LockMonitor(self.place.dialect())
        self.addCleanup(monitor.close)
        self.assertEqual(monitor.held(), set(MemberLock))

    def test_earlier_release_comes_second(self) -> None:
        """An earlier release cannot register as the owner of a log in use, also if it has created that log."""
        self.place.execute("DROP FUNCTION raft_log_lock CASCADE")
        self.open_wal(self.place).close()
        self.open_wal(self.place)
        earlier = self.earlier_release(self.place)
        self.assertRaises(psycopg.errors.RaiseException, earlier.execute, "DELETE FROM raft_log_owner")

    def test_earlier_release_comes_first(self) -> None:
        """An earlier release that has registered as the owner of a new log excludes this one."""
        self.earlier_release(self.place).execute("DELETE FROM raft_log_owner")
        self.assertRaises(DatabaseInUseError, self.open_wal, self.place)

    def test_interrupt_of_the_first_query(self) -> None:
        """A member can stop while its first query waits, as it does in a pooler without a free session."""
        place = Place()
        place.execute("CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$ SELECT pg_sleep(20)::text $$")
        url = place.url.update_query_dict({"options": f"-csearch_path={place.name},pg_catalog"})
        backend = SQLBackend(PostgreSQLWithLog(url))
        with ThreadPoolExecutor() as threads, closing(connect(place.url)) as other:
            opening = threads.submit(backend.open)
            sleeps = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query = 'SELECT version()'"
            while not (opening.done() or other.execute(sleeps).rowcount):
                pass
            backend.dialect.interrupt()
            self.assertIsInstance(opening.exception(10), BackendError)

    def test_other_servers(self) -> None:
        """Servers that only speak the protocol are refused by their name."""
        for name, version in (("CockroachDB", "CockroachDB CCL v24.3.1"), ("YugabyteDB", "PostgreSQL 15.2-YB-2.25.0")):
            place = Place()
            place.execute(f"CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$ SELECT '{version}' $$")
            place.url = place.url.update_query_dict({"options": f"-csearch_path={place.name},pg_catalog"})
            self.assertIn(name, str(self.assertRaises(BackendError, self.open_state, place)))
