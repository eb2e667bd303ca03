"""PostgreSQL for the tests of the log that all servers share."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.postgresql import Server, connect, new_schema
from twistedkv.storage.postgresql.locks import LOCKS, WAL_LOCK, key_of
from twistedkv.storage.postgresql.log import PostgreSQLWithLog


class ScratchDatabase:
    """A new schema on the shared server."""

    def __init__(self) -> None:
        self.url = new_schema()
        self.name = str(self.url.query["options"]).partition("=")[2]

    def dialect(self) -> PostgreSQLWithLog:
        return PostgreSQLWithLog(self.url)

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        with connect(self.url) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def end_wal_session(self) -> None:
        with connect(self.url) as connection:
            end = f"SELECT pg_terminate_backend(pid, 5000) FROM ({LOCKS}) AS lock WHERE key = %s"
            assert connection.execute(end, [key_of(WAL_LOCK, connection.execute)]).fetchall() == [(True,)]


class LogServer(Server):
    def dialect(self) -> PostgreSQLWithLog:
        return PostgreSQLWithLog(self.url)


class OnServer(SynchronousTestCase):
    new_scratch = ScratchDatabase
    new_server = LogServer
