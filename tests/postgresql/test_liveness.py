"""A PostgreSQL server, one of its processes, or a proxy that hangs."""

import atexit
import os
import signal
from functools import cache
from typing import Any
from uuid import uuid4

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.cases.liveness import WAIT_S, LivenessMixin, succeeds
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from twistedkv.storage.backend import Batch, DatabaseUnavailableError
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.remote.liveness import SessionStatus


@cache
def _server() -> Server:
    server = Server()
    atexit.register(server.remove)
    return server


def _socket_of(server: Server) -> str:
    return str(next(server.directory.glob(".s.PGSQL.*[0-9]")))


class LivenessTests(LivenessMixin, SynchronousTestCase):
    """The login acts as another role, which may not see the login's sessions."""

    SLEEP = "SELECT pg_sleep(600)"
    SLEEPERS = f"SELECT pid FROM pg_stat_activity WHERE query = '{SLEEP}' AND state = 'active'"
    CANCEL = "SELECT pg_cancel_backend({})"

    def setUp(self) -> None:
        self.patch(libpq, "CANCEL_WAIT_S", 0.2)
        self.user = f"test_{uuid4().hex}"
        self.url = _server().url.update_query_dict({"options": f"-csearch_path={self.user}"})
        self.execute(
            f"CREATE ROLE {self.user}_owner; CREATE ROLE {self.user} LOGIN IN ROLE {self.user}_owner;"
            f" ALTER ROLE {self.user} SET role = {self.user}_owner;"
            f" CREATE SCHEMA {self.user} AUTHORIZATION {self.user}_owner"
        )
        self.target = _socket_of(_server())
        super().setUp()

    def dialect(self, *relays: Relay) -> PostgreSQLWithLog:
        hosts = {"host": ",".join("127.0.0.1" for _ in relays), "port": ",".join(str(each.port) for each in relays)}
        return PostgreSQLWithLog(self.url.set(username=self.user).update_query_dict(hosts))

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        with connect(self.url) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def refuse_connections(self) -> None:
        self.execute(f"ALTER ROLE {self.user} CONNECTION LIMIT 1")

    def test_frozen_process(self) -> None:
        """A server's process that is frozen causes an outage, which ends when it thaws."""
        backend = self.open_backend(self.relay)
        ((process,),) = self.execute(
            "SELECT DISTINCT pid FROM pg_locks JOIN pg_stat_activity USING (pid)"
            f" WHERE locktype = 'advisory' AND usename = '{self.user}'"
        )
        waits = f"SELECT 1 FROM pg_stat_activity WHERE pid = {process} AND wait_event = 'ClientRead'"
        until("the process waits for a statement", lambda: bool(self.execute(waits)))
        batch = Batch([put(1, b"key")])
        os.kill(process, signal.SIGSTOP)
        try:
            self.assert_given_up(SessionStatus.IDLE, DatabaseUnavailableError, lambda: backend.write(batch))
        finally:
            os.kill(process, signal.SIGCONT)
        until("the batch is written", lambda: succeeds(lambda: backend.write(batch)), WAIT_S)
        self.assertEqual(backend.scan(0, EVERYTHING, 10), batch.rows)

    def test_load_balancer(self) -> None:
        """Another server does not have the session, which does not show that the session is gone."""
        other = Server()
        self.addCleanup(other.remove)
        self.user = "twistedkv"
        with self.dialect(self.relay).reading_engine().connect() as connection:
            session = connection.connection.driver_connection
            until("the session is idle", lambda: session.ask_server(None) is SessionStatus.IDLE)
            self.relay.target = _socket_of(other)
            self.assertIs(session.ask_server(None), SessionStatus.HIDDEN)
