"""Members whose data is moved to PostgreSQL and back, or whose database is not the one that they had."""

import shutil
from concurrent.futures import ThreadPoolExecutor

from click.testing import CliRunner

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.lifecycle import LifecycleCase, OneMemberCase, rows_of
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect, new_schema
from twistedkv.cli.main import main


class MovedStorageTests(LifecycleCase):
    """A member whose data is copied to another database."""

    def test_there_and_back(self) -> None:
        """A member continues on PostgreSQL with the log and the data of SQLite, and later on SQLite again."""
        first, last = (f"sqlite:///{self.directory / name}" for name in ("server/data/twistedkv.db", "moved.db"))
        postgresql = new_schema().set(drivername="postgresql").render_as_string(hide_password=False)
        self.filled(self.server("--snapshot-count=10"), 40)  # the log lacks its beginning
        for source, target in ((first, postgresql), (postgresql, last)):
            self.tkv("storage", "copy", source, target)
            self.filled(self.server(f"--storage={target}"), 1)
        self.assertEqual(len(rows_of(self.directory / "moved.db")), 42)

    def test_check_of_a_running_member(self) -> None:
        """A member's database can be checked while clients write, and always has a consistent state."""
        postgresql = new_schema().set(drivername="postgresql").render_as_string(hide_password=False)
        for number, url in enumerate((f"sqlite:///{self.directory / 'running.db'}", postgresql)):
            server = self.server(f"--storage={url}", name=f"server{number}")
            self.filled(server, 1)  # a new member writes to its database only after a while
            server.start()
            self.check_during_writes(url, self.client(server))
            server.kill9()

    def check_during_writes(self, url: str, client: GrpcioClient) -> None:
        """Check the database during writes, until the checks have seen three different states."""
        reports: set[str] = set()

        def write() -> None:
            for number in range(30):
                self.put(client, b"%d" % number, b"")

        def has_seen_enough() -> bool:
            with ThreadPoolExecutor(1) as pool:
                writes = pool.submit(write)
                checked = CliRunner().invoke(main, ["storage", "check", url])
                writes.result()
            self.assertEqual(checked.exit_code, 0, f"{checked.exception}\n{checked.output}")
            reports.add(checked.output)
            return len(reports) == 3

        until("the database has changed twice", has_seen_enough)


class WALInStorageTests(OneMemberCase):
    def setUp(self) -> None:
        super().setUp()
        self.database = Server()
        self.addCleanup(self.database.remove)
        self.url = str(self.database.url.set(drivername="postgresql"))
        self.options = (f"--storage={self.url}", "--log-in-storage")

    def test_forgotten_options_after_a_move(self) -> None:
        """The old SQLite file is neither recommended nor served."""
        self.serve(put=b"first")
        self.tkv("storage", "copy", f"sqlite:///{self.data}/twistedkv.db", self.url)
        self.serve(*self.options, put=b"second")
        message = self.refused()
        self.assertIn("data was in postgresql:", message)
        self.assertNotIn("--force-new-cluster", message)
        self.assertEqual(self.refused("--force-new-cluster"), message)
        self.assertEqual(self.serve(*self.options), [b"first", b"second"])

    def test_changed_search_path(self) -> None:
        """With its data directory the member refuses to start empty. Without it, it names the schema with the data."""
        self.serve(*self.options, put=b"first")
        with connect(self.database.url) as connection:
            connection.execute("CREATE SCHEMA a; CREATE SCHEMA b; ALTER DATABASE postgres SET search_path TO a")
        self.assertIn("search_path", self.refused(*self.options))
        with connect(self.database.url) as connection:
            connection.execute("DROP SCHEMA a CASCADE; ALTER DATABASE postgres SET search_path TO b")
        shutil.rmtree(self.data)
        self.assertEqual(self.serve(*self.options), [])
        self.assertIn("schema public", self.warnings)

    def test_older_database(self) -> None:
        """A database with the log that was set back is refused at each start, until the operator accepts the loss."""
        self.serve(*self.options, put=b"first")
        self.database.save()
        self.serve(*self.options, put=b"second")
        self.database.go_back()
        record = self.data / "twistedkv.db.index"
        for _ in range(2):
            self.assertIn(str(record), self.refused(*self.options))
        record.unlink()
        self.assertEqual(self.serve(*self.options), [b"first"])
