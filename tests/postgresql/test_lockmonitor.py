"""What a standby sees of the process that has locked the database. Sessions of the test take its place."""

import time

import psycopg
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.postgresql import WAIT_S, connect, new_schema
from twistedkv.storage.backend import BackendError
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, WAL_LOCK, key_of
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.log.dialect import MemberLock
from twistedkv.storage.sql.log.lockmonitor import LockMonitor


class LockMonitorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.url = new_schema()
        self.monitor = LockMonitor(PostgreSQLWithLog(self.url))
        self.addCleanup(self.monitor.close)

    def lock(self, key: int) -> psycopg.Connection[tuple[object, ...]]:
        """Begin a session that has a lock."""
        session = connect(self.url)
        self.addCleanup(session.close)
        session.execute("SELECT pg_advisory_lock(%s)", (key,))
        return session

    def wait_for(self, held: set[MemberLock]) -> None:
        """Wait for the server, which notices the end of a session a moment later."""
        deadline = time.monotonic() + WAIT_S
        while self.monitor.held() != held:
            self.assertLess(time.monotonic(), deadline)

    def test_locks(self) -> None:
        """Each lock is seen from when a session has it until the session has ended. Other locks are not."""
        self.lock(ADVISORY_LOCK + (1 << 32))  # in another schema
        with connect(self.url) as session:
            state, wal = (key_of(lock, session.execute) for lock in (ADVISORY_LOCK, WAL_LOCK))
        self.lock(1)
        self.assertEqual(self.monitor.held(), set())
        data = self.lock(state)
        self.assertEqual(self.monitor.held(), {MemberLock.STATE})
        log = self.lock(wal)
        self.assertEqual(self.monitor.held(), {MemberLock.STATE, MemberLock.WAL})
        data.close()
        self.wait_for({MemberLock.WAL})
        log.close()
        self.wait_for(set())

    def test_lost_connection(self) -> None:
        """A lost connection is an error, and the next call connects again."""
        self.monitor.held()
        with connect(self.url) as session:
            others = "FROM pg_stat_activity WHERE query LIKE '%pg_locks%' AND pid <> pg_backend_pid()"
            session.execute(f"SELECT pg_terminate_backend(pid) {others}")
        with self.assertRaises(BackendError):
            self.monitor.held()
        self.assertEqual(self.monitor.held(), set())
