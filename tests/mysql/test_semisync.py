"""The ways in which the wait for a semi-synchronous replica ends without its confirmation."""

import atexit
import contextlib  # trial takes a name "suppress" in a module for its own
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any

import pymysql
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.mysql.logcase import ScratchDatabase
from tests.support.security.pki import ensure_certificates, real_now
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import MYSQLD, WAIT_S, Server, run
from tests.support.storage.walcase import entries
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.storage.backend import BackendError
from twistedkv.storage.mysql import semisync
from twistedkv.storage.mysql.log import WAL_LOCK
from twistedkv.storage.sql.log import session
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

SOURCE, REPLICA = ("source", "replica") if MYSQLD else ("master", "slave")
PREFIX = f"rpl_semi_sync_{SOURCE}"
NEVER_MS = 4_000_000_000
WAITING = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for semi-sync%'"
SUSPENDED = "without waiting for a replica"


@cache
def _servers() -> tuple[Server, Server]:
    """A primary and its replica."""
    plugins = ["--plugin-load=semisync_source.so;semisync_replica.so"] if MYSQLD else []
    primary = Server(["--server-id=1", "--log-bin=bin", "--sync-binlog=1", *plugins])
    atexit.register(primary.remove)
    replica = Server(["--server-id=2", *plugins, f"--rpl-semi-sync-{REPLICA}-enabled"])
    atexit.register(replica.remove)
    if MYSQLD:  # both are copies of one data directory
        replica.kill()
        (replica.data / "auto.cnf").unlink()
        replica.start()
    change = "CHANGE REPLICATION SOURCE" if MYSQLD else "CHANGE MASTER"
    run(replica.url, f"{change} TO {SOURCE}_host = '127.0.0.1', {SOURCE}_port = {primary.port}, {SOURCE}_user = 'root'")
    return primary, replica


class SemiSyncTests(SynchronousTestCase):
    """The replica is away when a test begins."""

    def setUp(self) -> None:
        self.patch(semisync, "NOTICE_S", 0.0)
        self.primary, self.replica = _servers()
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)
        self.scratch = ScratchDatabase(self.primary.url)
        self.location = WALDatabase(self.scratch.dialect(), keyring=None)
        self.location.create(RecoveredLog(b"meta"))
        self.wal, _ = self.location.open()
        self.addCleanup(self.wal.close)
        self.addCleanup(self.configure, enabled="OFF")
        self.events = self.enterContext(capturedLogs())
        self.configure(timeout=NEVER_MS, wait_point="DEFAULT", **{f"wait_no_{REPLICA}": "ON"}, enabled="ON")

    def configure(self, **variables: object) -> None:
        run(self.primary.url, *(f"SET GLOBAL {PREFIX}_{name} = {value}" for name, value in variables.items()))

    def status(self, name: str) -> str:
        return str(run(self.primary.url, f"SHOW STATUS LIKE '{PREFIX}_{name}'")[0][1])

    def start_replica(self) -> None:
        run(self.replica.url, "START REPLICA")
        self.addCleanup(self.stop_replica)
        until("the replica follows", lambda: (self.status("clients"), self.status("status")) == ("1", "ON"))

    def stop_replica(self) -> None:
        run(self.replica.url, "STOP REPLICA")
        for (dump,) in self.scratch.execute(
            "SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog%'"
        ):
            with contextlib.suppress(pymysql.Error):  # it has just ended
                self.scratch.execute(f"KILL {dump}")
        until("the replica has gone", lambda: self.status("clients") == "0")

    def waiting_session(self) -> int:
        until("a commit waits", lambda: bool(self.scratch.execute(WAITING)))
        return int(self.scratch.execute(WAITING)[0][0])

    def kill_query(self) -> None:
        self.scratch.execute(f"KILL QUERY {self.waiting_session()}")

    def append(self, index: int) -> Future[None]:
        return self.threads.submit(self.wal.append, None, entries(index, 1))

    def assert_fails(self, call: Future[Any], error: type[Exception] = WALUnavailableError) -> None:
        self.assertRaises(error, call.result, WAIT_S)
        holder = f"SELECT IS_USED_LOCK('{self.scratch.dialect().lock_name(WAL_LOCK)}')"
        until("the session has ended", lambda: self.scratch.execute(holder) == [(None,)])

    def times_logged(self, text: str) -> int:
        return sum(text in formatEvent(event) for event in self.events)

    def needs_mariadb(self) -> None:
        if MYSQLD:
            raise SkipTest("in MySQL, KILL QUERY does not end the wait")

    def test_killed_wait(self) -> None:
        """A row that only the primary has is not acknowledged: not at first, after a reconnection, or a restart."""
        self.needs_mariadb()
        for wait_point in ("AFTER_COMMIT", "AFTER_SYNC"):
            self.configure(wait_point=wait_point)
            appending = self.append(1)
            self.kill_query()
            self.assert_fails(appending)
        opening = self.threads.submit(self.location.open)
        self.kill_query()
        self.assert_fails(opening, BackendError)

    def test_killed_wait_after_a_reset(self) -> None:
        """The counter of unconfirmed commits may return to its former value."""
        self.needs_mariadb()
        self.configure(enabled="OFF")
        self.scratch.execute("FLUSH LOCAL STATUS")
        self.configure(enabled="ON")
        other = self.threads.submit(self.scratch.execute, "CREATE TABLE other (number int)")
        self.kill_query()
        other.exception(WAIT_S)
        self.start_replica()
        self.wal.confirm_owner()
        self.append(1).result(WAIT_S)
        self.stop_replica()
        appending = self.append(2)
        self.waiting_session()
        self.scratch.execute("FLUSH LOCAL STATUS")
        self.kill_query()
        self.assert_fails(appending)

    def test_killed_wait_for_the_authority(self) -> None:
        """A CA that only the primary has is not used."""
        self.needs_mariadb()
        directory = Path(self.mktemp())

        def start() -> None:
            with shared_authority(self.scratch.dialect(), directory, None, now=real_now()):
                ensure_certificates(directory)

        self.configure(enabled="OFF")
        start()
        self.scratch.execute("DELETE FROM certificate_authority")
        self.configure(enabled="ON")
        starting = self.threads.submit(start)
        self.kill_query()
        self.assertRaises(BackendError, starting.result, WAIT_S)

    def test_replica_returns(self) -> None:
        """The write is acknowledged then. Meanwhile, another process is told what the lock's session waits for."""
        self.patch(session, "LOCK_WAIT_S", 0.01)
        self.wal.confirm_owner()
        appending = self.append(1)
        self.waiting_session()
        self.assertIn("replica", str(self.assertRaises(BackendError, self.location.open)))
        self.assertFalse(appending.done())
        self.start_replica()
        appending.result(WAIT_S)
        self.assertEqual(self.times_logged(SUSPENDED), 0)

    def test_timeout(self) -> None:
        """No write is acknowledged after the server has stopped waiting, until a replica has caught up."""
        self.wal.confirm_owner()
        self.configure(timeout=1)
        for _ in range(2):
            self.assert_fails(self.append(1))
        self.configure(timeout=NEVER_MS)
        self.start_replica()
        self.append(1).result(WAIT_S)

    def test_timeout_of_another_program(self) -> None:
        """The server then does not wait for the member's commits either."""
        self.wal.confirm_owner()
        self.configure(timeout=1)
        self.scratch.execute("CREATE TABLE other (number int)")
        self.assert_fails(self.append(1))

    def test_timeout_at_a_start(self) -> None:
        """No process takes over the log, until the operator gives up the replica."""
        self.configure(timeout=1)
        self.wal.close()
        owner = self.scratch.execute("SELECT * FROM raft_log_owner")
        self.assertRaises(BackendError, self.location.open)
        self.assertEqual(self.scratch.execute("SELECT * FROM raft_log_owner"), owner)
        self.configure(enabled="OFF")
        self.location.open()[0].close()

    def test_server_does_not_wait_without_replicas(self) -> None:
        """Writes go on, and the log names the setting."""
        self.configure(**{f"wait_no_{REPLICA}": "OFF"})
        for index in (1, 2):
            self.append(index).result(WAIT_S)
        self.assertEqual(self.times_logged(f"{PREFIX}_wait_no_{REPLICA}"), 1)

    def test_turning_it_off_releases_a_waiting_write(self) -> None:
        """Turning semi-synchronous replication off releases a waiting write, and is logged."""
        self.wal.confirm_owner()
        appending = self.append(1)
        self.waiting_session()
        self.configure(enabled="OFF")
        appending.result(WAIT_S)
        self.wal.confirm_owner()
        self.assertEqual(self.times_logged(f"{PREFIX}_enabled"), 1)

    def test_not_set_up(self) -> None:
        """Without semi-synchronous replication, a write is one statement."""
        self.configure(enabled="OFF")
        self.patch(semisync, "NOTICE_S", 3_600.0)
        shows = "SHOW GLOBAL STATUS LIKE 'Com_show_status'"
        ((_, before),) = self.scratch.execute(shows)
        self.wal.append(None, entries(1, 1))
        self.wal.confirm_owner()
        ((_, after),) = self.scratch.execute(shows)
        self.assertEqual(int(after), int(before) + 1)  # the test's own
