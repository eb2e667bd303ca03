"""The commands in ``docs/mysql.md`` work."""

from __future__ import annotations

from tests import ROOT
from tests.support.documentation import DocumentationCase, blocks
from tests.support.mysql import Server, run
from tests.support.servers.cluster import until


class SetupPageTests(DocumentationCase):
    def test_setup(self) -> None:
        """The SQL creates a user and a database, in which the member then keeps its data, and a dump is restored."""
        server = Server()
        self.addCleanup(server.remove)
        self.addCleanup(self.stop_servers)  # before the database is gone
        page = (ROOT / "docs" / "mysql.md").read_text()
        page = page.replace("--host=db.example.com", f"--no-defaults --host=127.0.0.1 --port={server.port}")
        page = page.replace("db.example.com", f"127.0.0.1:{server.port}")
        (setup,) = (block.code for block in blocks(page) if block.language == "sql")
        run(server.url, *setup.splitlines())
        before, heading, after = page.partition("## Dump and restore")
        self.run_page(before)
        until("the tables have the member", lambda: run(server.url, "SELECT 1 FROM kv.bucket_members"))
        self.run_page(heading + after)
        self.assertIn(("keys",), run(server.url, "SHOW TABLES FROM kv"))
