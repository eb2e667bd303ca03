"""The commands in ``docs/mysql.md`` work."""

from __future__ import annotations

from tests import ROOT
from tests.support.documentation import DocumentationCase, blocks
from tests.support.mysql import Server, run


class SetupPageTests(DocumentationCase):
    def test_setup(self) -> None:
        """The SQL creates a user and a database, in which the member then keeps its data."""
        server = Server()
        self.addCleanup(server.remove)
        self.addCleanup(self.stop_servers)  # before the database is gone
        page = (ROOT / "docs" / "mysql.md").read_text().replace("db.example.com", f"127.0.0.1:{server.port}")
        (setup,) = (block.code for block in blocks(page) if block.language == "sql")
        run(server.url, *setup.splitlines())
        self.run_page(page)
        self.assertIn(("keys",), run(server.url, "SHOW TABLES FROM kv"))
