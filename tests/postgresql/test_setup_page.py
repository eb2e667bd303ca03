"""The commands in ``docs/postgresql.md`` work."""

from __future__ import annotations

from contextlib import closing
from urllib.parse import urlencode

from tests import ROOT
from tests.support.documentation import DocumentationCase, blocks
from tests.support.servers.cluster import until
from tests.support.servers.postgresql import Server, connect


class SetupPageTests(DocumentationCase):
    def test_setup(self) -> None:
        """The SQL creates a role and a database that the member can use, and a dump is restored."""
        database = Server()
        self.addCleanup(database.remove)
        query = urlencode({"host": database.directory})
        page = (ROOT / "docs" / "postgresql.md").read_text().replace("@db.example.com/kv", f"@/kv?{query}")
        with closing(connect(database.url)) as connection:
            connection.execute("CREATE ROLE admin LOGIN CREATEROLE CREATEDB")  # as in a managed service
        setups = [block.code for block in blocks(page.partition("## Connection")[0]) if block.language == "sql"]
        for name, setup in zip(("postgres", "kv"), setups, strict=True):
            with closing(connect(database.url.set(username="admin", database=name))) as connection:
                for statement in setup.split(";\n"):
                    connection.execute(statement)
        before, heading, after = page.partition("## Restoring a dump")
        self.run_page(before)
        with closing(connect(database.url.set(username="kv", database="kv"))) as connection:
            until("the tables have the member", lambda: connection.execute("SELECT 1 FROM bucket_members").fetchall())
        self.run_page(heading + after)
