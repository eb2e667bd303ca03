"""Answers of PostgreSQL that are easy to miss, calls that hang, and the choice of the server."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import mkdtemp

from psycopg import OperationalError
from sqlalchemy import text
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates, real_now
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import WAIT_S, Server, connect, server_url
from tests.support.storage.walcase import entries
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.storage.backend import BackendError
from twistedkv.storage.postgresql import dialect as postgresql
from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, LOCKS
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.postgresql.url import parse
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class AbortTests(SynchronousTestCase):
    def test_reused_descriptor(self) -> None:
        """An abort ends its own connection, even if another socket has taken the number of libpq's descriptor."""
        url = server_url().set(drivername="postgresql").render_as_string(hide_password=False)
        session = libpq.DriverConnection.connect(url)
        self.addCleanup(session.close)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self.patch(session, "fileno", ours.fileno)
            session.abort()
            self.assertEqual(ours.send(b"open"), 4)
        self.assertRaises(OperationalError, session.execute, "SELECT 1")
        session.close()
        session.abort()


class AnswerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.other = connect(self.server.url)
        self.addCleanup(self.other.close)
        self.other.execute("ALTER ROLE twistedkv SET client_min_messages = error")  # must not hide the warnings
        self.location = WALDatabase(PostgreSQLWithLog(self.server.url), keyring=None)
        self.location.create(RecoveredLog(b"meta"))
        self.wal, _ = self.location.open()
        self.addCleanup(self.wal.close)

    def lose_standby(self) -> None:
        self.server.configure("postgresql.auto.conf", "synchronous_standby_names = 'away'")
        probe = self.threads.submit(self.commit_until_cancelled)
        self.cancel_wait()
        probe.result(WAIT_S)

    def commit_until_cancelled(self) -> None:
        with connect(self.server.url) as connection:
            connection.execute("SET client_min_messages = warning")
            warnings: list[object] = []
            connection.add_notice_handler(warnings.append)
            while not warnings:
                connection.execute(
                    "COMMENT ON TABLE raft_log_owner IS 'probe'; COMMENT ON TABLE raft_log_owner IS NULL"
                )

    def cancel_wait(self) -> None:
        until("a commit waits", lambda: bool(self.other.execute(f"SELECT pg_cancel_backend(pid) {WAITING}").fetchone()))

    def until_unlocked(self) -> None:
        until("the session has ended", lambda: not self.other.execute(LOCKS).fetchone())

    def test_cancelled_wait_for_the_standby(self) -> None:
        """A row that only the primary has is not acknowledged: not at first, after a reconnection, or a restart."""
        self.lose_standby()
        for _ in range(2):
            appending = self.threads.submit(self.wal.append, None, entries(1, 1))
            self.cancel_wait()
            self.assertRaises(WALUnavailableError, appending.result, WAIT_S)
            self.until_unlocked()
        opening = self.threads.submit(self.location.open)
        self.cancel_wait()
        self.assertRaises(BackendError, opening.result, WAIT_S)

    def test_cancelled_wait_for_the_authority(self) -> None:
        """A CA that only the primary has is not used, whatever the role's settings hide or skip."""
        self.lose_standby()
        self.other.execute("SET synchronous_commit = local")
        self.other.execute("ALTER ROLE twistedkv SET synchronous_commit = off")
        directory = Path(self.mktemp())

        def start() -> None:
            with shared_authority(self.location.database, directory, None, now=real_now()):
                ensure_certificates(directory)

        starting = self.threads.submit(start)
        self.cancel_wait()
        self.assertRaises(BackendError, starting.result, WAIT_S)

    def test_settings_are_followed(self) -> None:
        """A session that began without waiting for standbys waits once the server does, and each change is logged."""

        def configure(line: str, logged: str) -> None:
            def is_logged() -> bool:
                self.wal.confirm_owner()
                return logged in " ".join(map(formatEvent, events))

            with capturedLogs() as events:
                self.other.execute(f"ALTER SYSTEM SET {line}")
                self.other.execute("SELECT pg_reload_conf()")
                until("the change is logged", is_logged)

        self.lose_standby()
        configure("synchronous_commit = local", "synchronous_commit is local")
        self.wal.append(None, entries(1, 1))
        configure("synchronous_commit = on", "only when a replica has them")
        appending = self.threads.submit(self.wal.append, None, entries(2, 1))
        self.cancel_wait()
        self.assertRaises(WALUnavailableError, appending.result, WAIT_S)
        self.until_unlocked()
        configure("synchronous_standby_names = ''", "synchronous_standby_names is empty")

    def test_date_style(self) -> None:
        """The WAL works with a DateStyle in which psycopg cannot read times."""
        self.wal.close()
        self.other.execute("ALTER ROLE twistedkv SET DateStyle = 'SQL, DMY'")
        wal, _ = self.location.open()
        self.addCleanup(wal.close)
        wal.append(None, entries(1, 1))
        wal.confirm_owner()

    def test_interrupt(self) -> None:
        """A member that stops can end a commit that hangs, and the server releases its lock."""
        self.lose_standby()
        appending = self.threads.submit(self.wal.append, None, entries(1, 1))
        until("the commit waits", lambda: bool(self.other.execute(f"SELECT 1 {WAITING}").fetchone()))
        self.location.database.interrupt()
        self.assertRaises(WALUnavailableError, appending.result, WAIT_S)
        self.until_unlocked()

    def test_failed_prepare(self) -> None:
        """The first write of a session reports a locked table, and the next one succeeds."""
        self.wal._session.execute(text("SET lock_timeout = 1"))
        with self.other.transaction():
            self.other.execute("LOCK TABLE raft_log")
            error = self.assertRaises(WALUnavailableError, self.wal.append, None, entries(1, 1))
        self.assertIn("locked", str(error))
        self.wal.append(None, entries(1, 1))

    def test_another_login(self) -> None:
        """A process that may not end its predecessor's session takes over when the server has ended it."""
        self.wal.close()
        self.other.execute(
            "CREATE ROLE kv; CREATE ROLE one LOGIN IN ROLE kv; CREATE ROLE two LOGIN IN ROLE kv;"
            " GRANT ALL ON SCHEMA public TO kv; ALTER TABLE raft_log OWNER TO kv;"
            " ALTER TABLE raft_log_owner OWNER TO kv;"
            " ALTER ROLE one SET role = kv; ALTER ROLE two SET role = kv; UPDATE raft_log_owner SET process = 'one'"
        )
        self.patch(postgresql, "STATE_SILENCE_S", 1)
        first, second = (PostgreSQLWithLog(self.server.url.set(username=name)) for name in ("one", "two"))
        suspended = SQLBackend(first)
        suspended.open()
        self.addCleanup(suspended.close)
        suspended.size()
        self.addCleanup(WALDatabase(second, keyring=None).open()[0].close)
        until(
            "the session has ended",
            lambda: not self.other.execute(f"{LOCKS} AND objid = {ADVISORY_LOCK}").fetchone(),
        )


class ServerChoiceTests(SynchronousTestCase):
    def test_service_with_a_lost_server(self) -> None:
        """A service file comes before PG* variables, and a server that has failed is tried last from then on."""
        with connect(server_url()) as connection:
            info = connection.info
            host, rest = (
                info.host,
                f"port={info.port}\nuser={info.user}\ndbname={info.dbname}\npassword={info.password}",
            )
        empty, file = mkdtemp(), Path(self.mktemp())  # a short path, for sockets
        self.addCleanup(os.rmdir, empty)
        file.write_text(f"[kv]\nhost={empty}/lost,{host}\nconnect_timeout=3\n{rest}\n")
        for name, value in (("PGSERVICEFILE", str(file)), ("PGHOST", empty)):
            self.addCleanup(os.environ.update, {name: os.environ[name]} if name in os.environ else {})
            os.environ[name] = value
            self.addCleanup(os.environ.pop, name)
        parameters = libpq.complete(parse("postgres://?service=kv").parameters)
        self.assertEqual(parameters["connect_timeout"], "3")
        libpq.connect(parameters, None).close()
        error = str(self.assertRaises(OperationalError, libpq.connect, {**parameters, "dbname": "missing"}, None))
        self.assertLess(error.index("missing"), error.index("/lost"))
