"""The commands for MySQL in ``docs/databases.md`` work."""

from tests.support.manual.documentation import DocumentationCase, blocks
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import Server, run
from twistedkv.cli.manual.pages import find_sections


class SetupPageTests(DocumentationCase):
    def test_setup(self) -> None:
        """The SQL creates a user and a database, in which the member then keeps its data, and a dump is restored."""
        server = Server()
        self.addCleanup(server.remove)
        self.addCleanup(self.stop_servers)  # before the database is gone
        anchors = ("use-mysql-or-mariadb", "mysql-and-mariadb")
        page = "".join(find_sections("databases", [anchor])[0].text for anchor in anchors)
        page = page.replace("--host=db.example.com", f"--no-defaults --host=127.0.0.1 --port={server.port}")
        page = page.replace("db.example.com", f"127.0.0.1:{server.port}")
        (setup,) = (block.code for block in blocks(page) if block.language == "sql")
        run(server.url, *setup.splitlines())
        before, heading, after = page.partition("### MySQL and MariaDB")
        self.run_page(before)
        until("the tables have the member", lambda: run(server.url, "SELECT 1 FROM kv.bucket_members"))
        self.run_page(heading + after)
        self.assertIn(("keys",), run(server.url, "SHOW TABLES FROM kv"))
