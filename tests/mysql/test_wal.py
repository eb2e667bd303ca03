"""The Raft log in a table of MySQL or MariaDB."""

from contextlib import closing

from tests.mysql.logcase import OnServer
from tests.support.members.replayed import fill
from tests.support.servers.cases import waltable
from tests.support.storage.walcase import entries
from twistedkv.server.integrity.check import check_database
from twistedkv.server.integrity.faults import FaultCollector
from twistedkv.storage.backend import BackendError
from twistedkv.storage.contract.log import LogContract
from twistedkv.storage.contract.log.case import persist
from twistedkv.storage.mysql.log import MySQLWithLog
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog


class WALTableContractTests(waltable.ContractMixin, OnServer):
    """The contract."""


class LocationTests(waltable.WALTableCase, OnServer):
    """Creating and reading a log."""

    def test_interrupted_creation(self) -> None:
        """Tables without rows are no log, because CREATE TABLE commits; the next start completes them."""
        self.create().close()
        self.execute("DELETE FROM raft_log")
        self.assertFalse(self.location.exists())
        self.location.create(RecoveredLog(b"again"))
        self.assertEqual(self.open()[1].metadata, b"again")

    def test_empty_table_is_a_fault_only_after_use(self) -> None:
        """An empty log table is a fault if a member has used the table, but not after an interrupted creation."""
        with closing(SQLBackend(self.scratch.dialect())) as backend:
            backend.open()
            fill(backend)
        self.create().close()
        for emptied, count in (("raft_log", 1), ("raft_log_owner", 0)):
            self.execute(f"DELETE FROM {emptied}")
            faults = FaultCollector()
            check_database("kv", SQLBackend(self.scratch.dialect()), faults, lambda *_: None, keyring=None)
            self.assertEqual(faults.count, count, faults.lines())

    def test_table_without_transactions(self) -> None:
        """A log in another engine than InnoDB is refused."""
        self.create().close()
        self.execute("ALTER TABLE raft_log ENGINE = MyISAM")
        self.assertIn("InnoDB", str(self.assertRaises(BackendError, self.open)))

    def test_database_whose_name_differs_in_case_is_refused(self) -> None:
        """A database whose name differs from another one only in case is refused.

        It has the same locks, so a takeover could end the session of the other database's member.
        """
        running = SQLBackend(self.scratch.dialect())
        running.open()
        self.addCleanup(running.close)
        name = self.scratch.name.upper()
        self.execute(f"CREATE DATABASE {name}")
        namesake = WALDatabase(MySQLWithLog(parse(self.scratch.storage.replace(self.scratch.name, name))), keyring=None)
        self.assertIn(self.scratch.name, str(self.assertRaises(BackendError, namesake.create, RecoveredLog(b"meta"))))


class SessionTests(waltable.WALTableCase, OnServer):
    """Lost sessions."""

    def test_settings_of_the_server_change(self) -> None:
        """While the server could lose commits or is read-only, nothing is confirmed or written."""
        wal = self.create()
        for index, (name, bad, good) in enumerate((("innodb_flush_log_at_trx_commit", 2, 1), ("read_only", 1, 0)), 1):
            wal.confirm_owner()
            self.execute(f"SET GLOBAL {name} = {bad}")
            try:
                self.assertRaises(WALUnavailableError, wal.confirm_owner)
                self.assertRaises(WALUnavailableError, wal.append, None, entries(index, 1))
            finally:
                self.execute(f"SET GLOBAL {name} = {good}")
            persist(wal, None, entries(index, 1))


class LogContractTests(waltable.WALTableCase, LogContract, OnServer):
    """The contract of a dialect that holds the log."""


class ServerLossTests(waltable.ServerLossMixin, OnServer):
    """A server that returns to an earlier state."""
