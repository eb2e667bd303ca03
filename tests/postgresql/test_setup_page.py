"""The commands for PostgreSQL in ``docs/databases.md`` and its reference page work."""

import re
from contextlib import closing
from urllib.parse import urlencode

from tests.support.manual.documentation import DocumentationCase, blocks
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from twistedkv.cli.manual.pages import find_sections


class SetupPageTests(DocumentationCase):
    def setUp(self) -> None:
        """Start a database server with an administrator who is not a superuser, as in a managed service."""
        super().setUp()
        self.database = Server()
        self.addCleanup(self.database.remove)
        self.addCleanup(self.stop_servers)  # before the database is gone
        self.query("twistedkv", "postgres", "CREATE ROLE admin LOGIN CREATEROLE CREATEDB")

    def query(self, user: str, database: str, statement: str) -> list[tuple[object, ...]]:
        """Run a statement, and return its rows."""
        with closing(connect(self.database.url.set(username=user, database=database))) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def section(self, anchor: str) -> str:
        """A section of the guide, with the address of this test's database server."""
        (found,) = find_sections("databases", [anchor])
        socket = urlencode({"host": self.database.directory})  # A socket has no TLS, so the CA is left out.
        return re.sub(r"@db\.example\.com/(\w+)(\?sslrootcert=db-ca\.crt)?", rf"@/\1?{socket}", found.text)

    def test_switch(self) -> None:
        """A key moves from SQLite to PostgreSQL, and a dump is restored."""
        self.run_page(self.section("switch-from-sqlite-to-postgresql"))
        (self.directory / "data" / "twistedkv.db").unlink()
        self.run_page("```sh\ntkv put farewell bye\n```\n")
        until("both keys are in PostgreSQL", lambda: self.query("kv", "kv", "SELECT count(*) FROM keys") == [(2,)])
        self.run_page(self.section("postgresql"))

    def test_schema(self) -> None:
        """With the statements in the reference, the tables are created in a private schema."""
        before, stop, after = self.section("switch-from-sqlite-to-postgresql").partition("Stop the server")
        self.run_page(before)
        (schemas,) = find_sections("reference/databases", ["postgresql-schemas"])
        (statements,) = blocks(schemas.text)
        for statement in statements.code.splitlines():
            self.query("admin", "kv", statement)
        self.run_page(stop + after)
        self.assertEqual(self.query("kv", "kv", "SELECT count(*) FROM kv.keys"), [(1,)])
