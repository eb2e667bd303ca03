"""An empty schema for each test, on the server that all tests of the process share."""

from tests.support.servers.launchers.postgresql import connect, new_schema
from tests.support.storage.databases import OnDatabase, Rows
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend


class OnPostgreSQL(OnDatabase):
    """The database is a schema."""

    name = "PostgreSQL"

    def setUp(self) -> None:
        self.url = new_schema()
        super().setUp()

    def make_rival(self) -> SQLBackend:
        """Like make_backend, but with a short wait for the lock."""
        return SQLBackend(PostgreSQL(self.url, lock_wait_s=0.01))

    def select(self, query: str) -> Rows:
        with connect(self.url) as connection:
            connection.read_only = True
            return connection.execute(query.encode()).fetchall()

    def execute(self, *statements: str) -> None:
        with connect(self.url) as connection:
            for statement in statements:
                connection.execute(statement.encode())
