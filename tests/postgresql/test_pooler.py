"""PostgreSQL behind PgBouncer, in the supported mode and in the one that members reject."""

import shutil
import subprocess
import time
from pathlib import Path

import psycopg
from sqlalchemy import URL
from twisted.trial.unittest import SynchronousTestCase

from tests.support.programs import require
from tests.support.servers.launchers.postgresql import WAIT_S, Server, connect, unprivileged
from tests.support.servers.launchers.processes import free_ports
from twistedkv.storage.backend import BackendError, Batch
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.postgresql.roles import PostgreSQLServerList
from twistedkv.storage.sql.backend import SQLBackend

SETTINGS = """
[databases]
postgres = host={sockets} user=twistedkv
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
auth_file = {users}
pool_mode = {mode}
"""


class PoolerTests(SynchronousTestCase):
    """Two members that are configured with the same database."""

    def pooled(self, mode: str) -> URL:
        """Start a server with a pooler before it, and return the pooler's URL."""
        program = shutil.which("pgbouncer", path="/usr/sbin") or require("pgbouncer", package="pgbouncer")
        self.server = server = Server()
        self.addCleanup(server.remove)
        server.directory.chmod(0o755)
        users, settings = server.directory / "users", server.directory / "pgbouncer.ini"
        users.write_text('"twistedkv" ""\n')
        (port,) = free_ports(1)
        settings.write_text(SETTINGS.format(sockets=server.directory, port=port, users=users, mode=mode))
        log = Path(self.mktemp()).open("wb")  # noqa: SIM115 - closed with the test
        self.addCleanup(log.close)
        pooler = subprocess.Popen([program, settings], user=unprivileged(), stderr=log, stdin=subprocess.DEVNULL)
        self.addCleanup(pooler.wait)
        self.addCleanup(pooler.terminate)
        url = URL.create("postgresql+psycopg", "twistedkv", host="127.0.0.1", port=port, database="postgres")
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                connect(url).close()
                return url
            except psycopg.OperationalError:  # it has not started yet
                if time.monotonic() > deadline or pooler.poll() is not None:
                    raise

    def test_transaction_mode(self) -> None:
        """The lock would not exclude a second member, so the first one reports an error with advice."""
        error = str(self.assertRaises(BackendError, SQLBackend(PostgreSQL(self.pooled("transaction"))).open))
        self.assertIn("connect to PostgreSQL itself, or set the pooler to session mode", error)
        direct = SQLBackend(PostgreSQL(self.server.url, lock_wait_s=0.01))
        direct.open()  # the refused connection has left no lock behind
        direct.close()

    def test_probe_in_transaction_mode(self) -> None:
        """Asking the servers for their roles leaves no setting in a session that other programs get."""
        url = self.pooled("transaction\ndefault_pool_size = 1")
        parameters = {"host": "127.0.0.1", "port": str(url.port), "user": "twistedkv", "dbname": "postgres"}
        servers = PostgreSQLServerList(parameters, "it's 100%", pauses_s=())
        servers.probe(servers.addresses[0])
        with connect(url) as other:
            changed = "SELECT name FROM pg_settings WHERE name ~ '^(lock_timeout|search_path)' AND setting <> reset_val"
            self.assertEqual(other.execute(changed).fetchall(), [])

    def test_session_mode(self) -> None:
        """A member works as usual, and keeps others out."""
        url = self.pooled("session")
        first, second = SQLBackend(PostgreSQL(url)), SQLBackend(PostgreSQL(url, lock_wait_s=0.01))
        first.open()
        self.addCleanup(first.close)
        error = str(self.assertRaises(BackendError, second.open))
        self.assertIn("another member uses this database", error)
        first.write(Batch([put(1, b"key")]))
        self.assertEqual(first.scan(0, EVERYTHING, 10), [put(1, b"key")])

    def test_single_session(self) -> None:
        """A pooler that allows only one session is enough for a member."""
        self.patch(libpq, "POOLER_WAIT_S", 0.5)
        first = SQLBackend(PostgreSQL(self.pooled("session\ndefault_pool_size = 1")))
        first.open()
        first.close()
