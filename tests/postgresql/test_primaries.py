"""A URL with two PostgreSQL servers whose roles change."""

from __future__ import annotations

from tests.support.servers.cluster import until
from tests.support.servers.postgresql import Server, connect
from tests.support.storage import primaries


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
