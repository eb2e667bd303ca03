"""A MySQL server or a proxy that hangs."""

import shlex
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import ScratchDatabase
from tests.support.servers.cases.liveness import WAIT_S, LivenessMixin, impatient
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import server_url
from twistedkv.storage.mysql.log import MySQLWithLog
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.remote.liveness import SessionStatus


class LivenessTests(LivenessMixin, SynchronousTestCase):
    SLEEP = "SELECT SLEEP(600)"
    SLEEPERS = f"SELECT id FROM information_schema.processlist WHERE info = '{SLEEP}' AND db = DATABASE()"
    CANCEL = "KILL QUERY {}"

    def setUp(self) -> None:
        scratch = ScratchDatabase()
        self.execute = scratch.execute
        self.name = scratch.name
        self.user = scratch.name[:30]
        self.execute(f"CREATE USER {self.user}@'%'")
        self.execute(f"GRANT ALL ON {self.name}.* TO {self.user}@'%'")
        self.target = parse(scratch.storage).servers[0]
        super().setUp()

    def dialect(self, *relays: Relay) -> MySQLWithLog:
        hosts = ",".join(f"127.0.0.1:{relay.port}" for relay in relays)
        return MySQLWithLog(parse(f"mysql://{self.user}@{hosts}/{self.name}?ssl-mode=disabled"))

    def refuse_connections(self) -> None:
        self.execute(f"ALTER USER {self.user}@'%' ACCOUNT LOCK")

    def test_load_balancer(self) -> None:
        """Another server does not have the session, which does not show that the session is gone."""
        other = parse(server_url()).servers[0]
        connection = MySQLWithLog(parse(f"mysql://root@127.0.0.1:{self.relay.port}/mysql")).connect(writes=False)
        self.addCleanup(connection.close)
        self.assertIs(connection.ask_server(None), SessionStatus.IDLE)
        self.relay.target = other
        self.assertIs(connection.ask_server(None), SessionStatus.HIDDEN)

    def test_local_socket(self) -> None:
        """The server is also asked through a Unix socket, and knows when the session has ended."""
        ((path,),) = self.execute("SELECT @@socket")
        connection = MySQLWithLog(parse(f"mysql://root@/{self.name}?unix-socket={path}")).connect()
        self.addCleanup(connection.close)
        self.execute(f"KILL {connection.thread_id()}")
        until("the session is gone", lambda: connection.ask_server(None) is SessionStatus.GONE)

    def test_expired_password(self) -> None:
        """When the session's password has expired, the password command gives the one for the second connection."""
        file = Path(self.mktemp()).absolute()
        file.write_text("first")
        self.execute(f"ALTER USER {self.user}@'%' IDENTIFIED BY 'first'")
        dialect = self.dialect(self.relay)
        dialect.use_password_command(shlex.join(["cat", str(file)]))
        sleeping = self.start_sleeping(dialect)
        file.write_text("second")
        self.execute(f"ALTER USER {self.user}@'%' IDENTIFIED BY 'second'")
        self.assert_goes_on(sleeping)
        with impatient(SessionStatus.WORKING):
            self.assertIn(SessionStatus.WORKING.value, str(sleeping.exception(WAIT_S)))
