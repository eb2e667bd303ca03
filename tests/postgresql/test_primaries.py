"""A URL with two PostgreSQL servers whose roles change."""

from contextlib import closing
from typing import Any

from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from tests.support.storage import primaries
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError


class PrimariesTests(primaries.TwoServers):
    def setUp(self) -> None:
        super().setUp()
        self.servers = []
        for _ in range(2):
            self.servers.append(Server())
            self.addCleanup(self.servers[-1].remove)

    def url(self, *servers: int) -> str:
        hosts = [f"{self.servers[server].directory}{'/.' * place}" for place, server in enumerate(servers)]
        return f"postgresql://twistedkv@/postgres?host={','.join(hosts)}"

    def set_read_only(self, server: int, is_read_only: bool) -> None:
        url, value = self.servers[server].url, "on" if is_read_only else "off"
        with connect(url) as connection:
            connection.execute(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
            connection.execute("SELECT pg_reload_conf()")
            shown = "SHOW transaction_read_only"
            until("the server has reloaded", lambda: connection.execute(shown).fetchone() == (value,))

    def make_standby(self, server: int) -> None:
        self.servers[server].configure("standby.signal", "")
        self.servers[server].stop()
        self.servers[server].start()

    def test_serializable_by_default(self) -> None:
        """A hot standby, which refuses serializable transactions, still shows that it has the longer WAL."""
        with closing(self.opened(1)) as backend:
            self.wal_of(backend).close()
        self.servers[1].configure("postgresql.auto.conf", "default_transaction_isolation = serializable")
        self.make_standby(1)
        self.assertIn("lacks", str(self.assertRaises(BackendError, self.opened, 0, 1)))

    def test_wal_in_a_later_schema(self) -> None:
        """The WAL of another member in ``search_path`` does not make the primary seem outdated."""
        with closing(self.opened(1)) as other:
            self.wal_of(other).close()
        for server in self.servers:
            with connect(server.url) as connection:
                connection.execute("CREATE SCHEMA own; ALTER ROLE twistedkv SET search_path = own, public")
        self.set_read_only(1, True)
        self.opened(0, 1)

    def test_names_of_a_server_with_a_connection_limit(self) -> None:
        """The sessions that ask for the roles do not displace the member's own, which use up the limit."""
        with connect(self.servers[0].url) as connection:
            connection.execute("CREATE ROLE kv LOGIN CONNECTION LIMIT 2; CREATE SCHEMA kv AUTHORIZATION kv")
        backend: Any = open_backend(self.url(0, 0, 0).replace("twistedkv@", "kv@"))
        self.addCleanup(backend.close)
        backend.open()
        self.wal_of(backend).close()
        for _ in range(5):
            backend.wal_location.open()[0].close()
        backend.size()
        self.assertNotIn("disconnecting", str(self.warnings))
