"""A database server or a proxy that hangs, with any server."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from tests.support.logs import logged_warnings
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.storage.walcase import entries
from twistedkv.storage.backend import BackendError, Batch, DatabaseUnavailableError
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log.lockmonitor import LockMonitor
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.sql.remote import liveness
from twistedkv.storage.sql.remote.liveness import SessionStatus
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

WAIT_S = 90


@contextmanager
def impatient(*findings: SessionStatus, answer_s: int = WAIT_S) -> Iterator[None]:
    """Within the block, two of these findings are enough to give up a call."""
    patience_s, usual_s = dict(liveness.TIMEOUT_S), liveness.ANSWER_S
    liveness.TIMEOUT_S.update(dict.fromkeys(findings, 0.0))
    liveness.ANSWER_S = answer_s
    try:
        yield
    finally:
        liveness.TIMEOUT_S.update(patience_s)
        liveness.ANSWER_S = usual_s


def succeeds(call: Callable[[], object]) -> bool:
    """Whether a call gets through without an outage."""
    try:
        call()
    except BackendError, WALUnavailableError:
        return False
    return True


class LivenessMixin:
    """For a test case with ``target``, the address of a server, and with these members.

    ``dialect(*relays)`` connects through these hosts, and ``execute(statement)`` directly. ``SLEEP`` is a statement
    that takes minutes. ``SLEEPERS`` finds the sessions that run it, and ``CANCEL`` ends the statement of one of them.
    ``refuse_connections()`` lets the server refuse further connections, but not those of ``execute``.
    """

    def setUp(self) -> None:
        super().setUp()
        self.patch(liveness, "TICK_S", 0.02)
        self.patch(liveness, "ASK_EVERY_S", 0.1)
        self.warnings = logged_warnings(self)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown, wait=False)
        self.relay = self.new_relay()

    def new_relay(self) -> Relay:
        relay = Relay(self.target)
        self.addCleanup(relay.close)
        return relay

    def open_backend(self, *relays: Relay) -> SQLBackend:
        backend = SQLBackend(self.dialect(*relays))
        backend.open()
        self.addCleanup(backend.close)
        return backend

    def assert_given_up(self, finding: SessionStatus, error: type[Exception], call: Callable[[], object]) -> None:
        """The call fails, and both its error and the log have this finding."""
        # The server may end an idle session before it is asked.
        findings = (finding, SessionStatus.GONE) if finding is SessionStatus.IDLE else (finding,)
        with impatient(*findings, answer_s=1 if finding is SessionStatus.SILENT else WAIT_S):
            message = str(self.assertRaises(error, self.threads.submit(call).result, WAIT_S))
        for text in (message, str(self.warnings)):
            self.assertTrue(any(each.value in text for each in findings), text)

    def start_sleeping(self, dialect: Any) -> Future[Any]:
        connection = dialect.reading_engine().connect()
        self.addCleanup(connection.invalidate)
        sleeping = self.threads.submit(connection.exec_driver_sql, self.SLEEP)
        self.addCleanup(sleeping.exception, WAIT_S)
        self.addCleanup(self.cancel_sleep)
        until("the statement runs", lambda: bool(self.execute(self.SLEEPERS)))
        return sleeping

    def cancel_sleep(self) -> None:
        for (session,) in self.execute(self.SLEEPERS):
            self.execute(self.CANCEL.format(session))

    def assert_goes_on(self, sleeping: Future[Any], *findings: SessionStatus) -> None:
        """The statement is not given up, although the server is asked repeatedly, and these findings would end it."""

        def wait_for_probes(count: int) -> None:
            wanted = self.relay.accepted + count
            until("the server is asked", lambda: sleeping.done() or self.relay.accepted >= wanted, WAIT_S)

        with impatient(*findings):
            wait_for_probes(5)
        wait_for_probes(2)  # A probe that began within the block would wait for a frozen server for WAIT_S.
        self.assertFalse(sleeping.done())

    def test_next_host(self) -> None:
        """The state is written through the next host, although the server still has the session with the lock."""
        backend = self.open_backend(self.relay, self.new_relay())
        batch = Batch([put(1, b"key")])
        self.relay.freeze()
        self.assert_given_up(SessionStatus.SILENT, DatabaseUnavailableError, lambda: backend.write(batch))
        until("the batch is written", lambda: succeeds(lambda: backend.write(batch)), WAIT_S)
        self.assertEqual(backend.scan(0, EVERYTHING, 10), batch.rows)

    def test_late_commit(self) -> None:
        """A batch is written once, although the server executes the commit after it was given up."""
        backend = self.open_backend(self.relay)
        batch = Batch([put(1, b"key")])
        self.relay.freeze_connections(at=b"COMMIT")
        self.assert_given_up(SessionStatus.IDLE, DatabaseUnavailableError, lambda: backend.write(batch))
        self.relay.thaw()
        self.relay.wait_for_server(WAIT_S)
        self.assertEqual(self.execute("SELECT COUNT(*) FROM revisions"), [(1,)])
        backend.write(batch)
        backend.write(Batch([put(2, b"other")]))
        self.assertEqual(backend.scan(0, EVERYTHING, 10), [put(1, b"key"), put(2, b"other")])

    def test_late_append(self) -> None:
        """A row of the WAL that the server inserts after it was given up gives way to the acknowledged one."""
        location = WALDatabase(self.dialect(self.relay), keyring=None)
        location.create(RecoveredLog(b"meta"))
        wal, _ = location.open()
        with closing(wal):
            wal.append(None, entries(1, 1))
            self.relay.freeze_connections()
            self.assert_given_up(SessionStatus.IDLE, WALUnavailableError, lambda: wal.append(None, entries(2, 3)))
            self.assertFalse(succeeds(lambda: wal.append(None, entries(2, 1, term=2))))  # the old session has the lock
            self.relay.thaw()
            self.relay.wait_for_server(WAIT_S)
            self.assertEqual(self.execute("SELECT COUNT(*) FROM raft_log"), [(3,)])
            until("the WAL is written", lambda: succeeds(lambda: wal.append(None, entries(2, 1, term=2))), WAIT_S)
        wal, recovered = location.open()
        wal.close()
        self.assertEqual(recovered.entries, entries(1, 1) + entries(2, 1, term=2))

    def test_large_statement(self) -> None:
        """A statement that does not fit into the buffers of the network is given up while it is sent."""
        connection = self.dialect(self.relay).reading_engine().connect()
        self.addCleanup(connection.invalidate)
        self.relay.freeze_connections()
        with impatient(SessionStatus.IDLE):
            sending = self.threads.submit(connection.exec_driver_sql, f"SELECT '{'x' * (15 << 20)}'")
            self.assertIsNotNone(sending.exception(WAIT_S))
        self.assertTrue(connection.invalidated)

    def test_standby(self) -> None:
        """A standby reports that it cannot see the locks, and sees them again on a new connection."""
        with closing(LockMonitor(self.dialect(self.relay))) as monitor:
            monitor.held()
            self.relay.freeze_connections()
            with impatient(SessionStatus.IDLE):
                self.assertRaises(BackendError, self.threads.submit(monitor.held).result, WAIT_S)
            self.assertEqual(monitor.held(), set())

    def test_long_statement(self) -> None:
        """A statement goes on while the server works on it, and is given up when the server stops answering."""
        sleeping = self.start_sleeping(self.dialect(self.relay))
        self.assert_goes_on(sleeping, *set(SessionStatus) - {SessionStatus.WORKING})
        self.relay.freeze()
        self.assert_given_up(SessionStatus.SILENT, Exception, sleeping.result)

    def test_out_of_connections(self) -> None:
        """A server that refuses the second connection does not count as frozen, but the wait has a limit."""
        sleeping = self.start_sleeping(self.dialect(self.relay))
        self.refuse_connections()
        self.assert_goes_on(sleeping, *set(SessionStatus) - {SessionStatus.WORKING, SessionStatus.REFUSED})
        self.assert_given_up(SessionStatus.REFUSED, Exception, sleeping.result)
