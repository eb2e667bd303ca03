"""The SQL plugins of ``examples/plugins`` with each driver: the contract, kills, encryption and ``tkv storage``."""

from random import Random

from tests.support.load.crash import CrashTest
from tests.support.servers.cases.plugins import PluginCase, tinypg_url
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect

ROUNDS = 5


class FileTests(PluginCase):
    def assert_member_works(self, scheme: str) -> None:
        url, empty_url = (f"{scheme}:///{self.directory}/{name}.db" for name in ("first", "second"))
        self.assert_can_be_managed(self.assert_survives_kills(url, ROUNDS), url, empty_url)

    def test_member_on_tinysql(self) -> None:
        """A member works with nothing but the portable defaults."""
        self.install("tinysql")
        self.assert_member_works("tinysql")

    def test_member_on_duckdb(self) -> None:
        """A member works on a database that counts no changed rows and cannot list a table's columns."""
        self.install("duckdb")
        self.assert_member_works("duckdb")

    def test_contract_on_duckdb(self) -> None:
        """DuckDB passes the contract."""
        self.install("duckdb")
        self.assert_passes_contract("test_twistedkv_duckdb")


class Psycopg2Tests(PluginCase):
    driver = "psycopg2"

    def setUp(self) -> None:
        super().setUp()
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.url = tinypg_url(self.server, self.driver)
        self.install("tinypg")

    def test_member(self) -> None:
        """A member survives kills, and its data can be encrypted, checked and copied."""
        with connect(self.server.url) as connection:
            connection.execute("CREATE DATABASE second")
        member = self.assert_survives_kills(self.url, ROUNDS)
        self.tkv("storage", "check", self.url)  # while the member runs
        self.assert_can_be_managed(member, self.url, tinypg_url(self.server, self.driver, "second"))

    def test_server_restarts(self) -> None:
        """A member under load loses nothing when its server crashes and returns."""
        member = self.start_member(self.url)

        def has_lock() -> object:
            with connect(self.server.url) as connection:
                return connection.execute("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'").fetchone()

        def restart_server() -> None:
            self.server.stop()
            self.server.start()
            until("the member has connected again", has_lock)

        crash_test = CrashTest(member, Random(1), disturb=restart_server)
        for number in range(2):
            crash_test.round(number)


class Pg8000Tests(Psycopg2Tests):
    driver = "pg8000"

    def test_contract(self) -> None:
        """The plugin passes the contract with this driver, too."""
        self.assert_passes_contract("test_twistedkv_tinypg", TINYPG_URL=self.url)
