"""Members in schemas of one database."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.logcase import ScratchDatabase
from tests.support.servers.launchers.postgresql import connect
from twistedkv.storage.backend import BackendError, DatabaseInUseError
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log import session
from twistedkv.storage.sql.log.table import WALDatabase, WALTable
from twistedkv.storage.wal.format import RecoveredLog


class SchemaTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(session, "LOCK_WAIT_S", 0.01)
        self.scratch = ScratchDatabase()
        WALDatabase(self.scratch.dialect(), keyring=None).create(RecoveredLog(b"meta"))

    def open_state(self, scratch: ScratchDatabase) -> SQLBackend:
        backend = SQLBackend(PostgreSQLWithLog(scratch.url, lock_wait_s=0.5))
        self.addCleanup(backend.close)
        backend.open()
        return backend

    def open_wal(self, scratch: ScratchDatabase) -> WALTable:
        wal, _ = WALDatabase(scratch.dialect(), keyring=None).open()
        self.addCleanup(wal.close)
        return wal

    def test_other_schemas(self) -> None:
        """Members run side by side, and a takeover ends no session of the other."""
        other = ScratchDatabase()
        WALDatabase(other.dialect(), keyring=None).create(RecoveredLog(b"meta"))
        self.open_wal(other)
        state = self.open_state(other)
        self.scratch.execute("INSERT INTO raft_log_owner VALUES ('killed')")
        self.open_wal(self.scratch)
        self.open_state(self.scratch)
        state.sync()
        self.assertRaises(DatabaseInUseError, self.open_state, self.scratch)
        self.assertRaises(DatabaseInUseError, self.open_wal, self.scratch)

    def test_interrupt_of_the_first_query(self) -> None:
        """A member can stop while its first query waits, as it does in a pooler without a free session."""
        scratch = ScratchDatabase()
        scratch.execute("CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$ SELECT pg_sleep(20)::text $$")
        url = scratch.url.update_query_dict({"options": f"-csearch_path={scratch.name},pg_catalog"})
        backend = SQLBackend(PostgreSQLWithLog(url))
        with ThreadPoolExecutor() as threads, closing(connect(scratch.url)) as other:
            opening = threads.submit(backend.open)
            sleeps = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query = 'SELECT version()'"
            while not (opening.done() or other.execute(sleeps).rowcount):
                pass
            backend.dialect.interrupt()
            self.assertIsInstance(opening.exception(10), BackendError)

    def test_other_servers(self) -> None:
        """Servers that only speak the protocol are refused by their name."""
        for name, version in (("CockroachDB", "CockroachDB CCL v24.3.1"), ("YugabyteDB", "PostgreSQL 15.2-YB-2.25.0")):
            scratch = ScratchDatabase()
            scratch.execute(f"CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$ SELECT '{version}' $$")
            scratch.url = scratch.url.update_query_dict({"options": f"-csearch_path={scratch.name},pg_catalog"})
            self.assertIn(name, str(self.assertRaises(BackendError, self.open_state, scratch)))
