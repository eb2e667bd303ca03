"""The server plugin in ``examples/plugins``, whose dialect has the portable defaults, with two foreign drivers."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.pluginpage import source_of
from tests.support.servers.cases.plugins import PluginCase, tinypg_url
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from twistedkv.storage.backend import BackendError, Batch, DatabaseInUseError, DatabaseUnavailableError
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put
from twistedkv.storage.sql.backend import SQLBackend


class InstalledTests(PluginCase):
    """``tests/long/databases/test_plugins.py`` does this with pg8000, too."""

    def test_psycopg2(self) -> None:
        """The plugin passes the contract, and a member on it survives a kill."""
        server = Server()
        self.addCleanup(server.remove)
        url = tinypg_url(server, "psycopg2")
        self.install("tinypg")
        self.assert_passes_contract("test_twistedkv_tinypg", TINYPG_URL=url)
        self.assert_survives_kills(url)


class Psycopg2Tests(SynchronousTestCase):
    """What the contract cannot do to a server, or see in it."""

    driver = "psycopg2"

    def setUp(self) -> None:
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.backend = self.make_backend()
        self.backend.open()
        self.backend.write(Batch([put(1, b"a")]))

    def make_backend(self) -> SQLBackend:
        module: dict[str, Any] = {}
        exec(source_of("tinypg"), module)
        backend: SQLBackend = module["plugin"].make(tinypg_url(self.server, self.driver))
        self.addCleanup(backend.close)
        return backend

    def sessions(self) -> list[object]:
        """The state of each session that has a lock."""
        query = "SELECT state FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE locktype = 'advisory'"
        with connect(self.server.url) as connection:
            return [state for (state,) in connection.execute(query)]

    def test_no_transaction_stays_open(self) -> None:
        """Between calls the session is idle, so that it keeps no locks of tables and does not hold up a vacuum."""
        backend = self.backend
        for call in (
            lambda: backend.scan(0, EVERYTHING, 10),
            lambda: backend.range_at(b"", FROM_KEY, EVERYTHING),
            lambda: self.assertRaises(BackendError, backend.write, Batch([put(1, b"again")])),
            lambda: backend.erase(bytes),
            backend.size,
            backend.sync,
        ):
            call()
            self.assertEqual(self.sessions(), ["idle"])

    def test_outages(self) -> None:
        """A server that has ended the session or is down is unavailable. The next session has the lock again."""
        rows = [put(1, b"a"), put(2, b"b"), put(3, b"c")]
        self.server.end_locked_sessions()
        until("the session has ended", lambda: not self.sessions())
        self.assertRaises(DatabaseUnavailableError, self.backend.write, Batch(rows[1:2]))
        self.backend.write(Batch(rows[1:2]))

        self.server.stop()
        for _ in range(2):  # on the lost connection, and while connecting
            self.assertRaises(DatabaseUnavailableError, self.backend.scan, 0, EVERYTHING, 10)
        self.server.start()
        self.backend.write(Batch(rows[2:]))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), rows)
        rival = self.make_backend()
        rival.dialect.lock_wait_s = 0
        self.assertRaises(DatabaseInUseError, rival.open)

    def test_refused_connection_is_an_outage(self) -> None:
        """A refused connection is an outage, whichever class of error the driver raises.

        A rejected statement is not an outage.
        """
        error = self.assertRaises(BackendError, self.backend.write, Batch([put(1, b"again")]))
        self.assertNotIsInstance(error, DatabaseUnavailableError)
        with connect(self.server.url.set(database="template1")) as connection:
            connection.execute("ALTER DATABASE postgres ALLOW_CONNECTIONS false")
        self.assertRaises(DatabaseUnavailableError, self.make_backend().open)

    def test_lagging_standby(self) -> None:
        """What the server has lost in a failover is written again."""
        self.server.save()
        self.assertRaises(DatabaseUnavailableError, self.backend.sync)
        self.backend.write(Batch([put(2, b"b")]))
        self.server.go_back()
        self.assertRaises(DatabaseUnavailableError, self.backend.sync)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [put(1, b"a"), put(2, b"b")])


class Pg8000Tests(Psycopg2Tests):
    """This driver has other classes of errors."""

    driver = "pg8000"
