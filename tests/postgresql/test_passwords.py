"""Passwords for PostgreSQL from a command."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.cases.passwords import PasswordCommandMixin
from tests.support.servers.launchers.postgresql import Server, connect


class PasswordCommandTests(PasswordCommandMixin, SynchronousTestCase):
    def setUp(self) -> None:
        self.server = Server()
        self.addCleanup(self.server.remove)
        with connect(self.server.url) as connection:
            connection.execute("CREATE ROLE kv LOGIN SUPERUSER")
        self.server.stop()
        self.server.configure("pg_hba.conf", "local all kv scram-sha-256")
        self.server.start()
        self.storage = self.server.storage.replace("//twistedkv@", "//kv@")

    def set_password(self, password: str) -> None:
        with connect(self.server.url) as connection:
            connection.execute(f"ALTER ROLE kv PASSWORD '{password}'")
