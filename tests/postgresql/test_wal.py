"""The Raft log in a table of PostgreSQL: the contract, lost sessions, and other processes that take it over."""

from sqlalchemy import text

from tests.postgresql.logcase import OnServer
from tests.support.servers.cases import waltable
from tests.support.servers.launchers.postgresql import refusing_port
from twistedkv.storage.backend import BackendError
from twistedkv.storage.contract.log import LogContract
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.format import RecoveredLog


class WALTableContractTests(waltable.ContractMixin, OnServer):
    """The contract."""


class LocationTests(waltable.WALTableCase, OnServer):
    """Creating and reading a log."""

    def test_an_unreachable_server(self) -> None:
        """The error names the server but not the password."""
        url = self.scratch.url.set(host="127.0.0.1", port=refusing_port(self), password="secret", query={})
        location = WALDatabase(PostgreSQLWithLog(url), keyring=None)
        for call in (location.exists, location.open, lambda: location.create(RecoveredLog(b"meta"))):
            error = str(self.assertRaises(BackendError, call))
            self.assertIn("refused", error)
            self.assertNotIn("secret", error)
            self.assertNotIn("\n", error)


class LogContractTests(waltable.WALTableCase, LogContract, OnServer):
    """The contract of a dialect that holds the log, with a default under which a transaction sees no later commits."""

    def make_dialect(self) -> PostgreSQLWithLog:
        options = f"{self.scratch.url.query['options']} -cdefault_transaction_isolation=serializable"
        return PostgreSQLWithLog(self.scratch.url.update_query_dict({"options": options}))


class ServerLossTests(waltable.ServerLossMixin, OnServer):
    """A server that returns to an earlier state."""

    def test_settings_of_the_server_change(self) -> None:
        """Commits stay durable if an administrator allows the server to lose some."""
        self.server.configure("postgresql.auto.conf", "synchronous_commit = off\nwork_mem = 1234kB")
        for _ in range(100_000):  # the session learns of it a little later
            if self.wal._session.execute(text("SHOW work_mem")).scalar() == "1234kB":
                break
        else:
            self.fail("the server has not read its configuration")
        self.assertEqual(self.wal._session.execute(text("SHOW synchronous_commit")).scalar(), "on")
