"""Passwords for MySQL and MariaDB from a command."""

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import ScratchDatabase
from tests.support.servers.cases.passwords import PasswordCommandMixin


class PasswordCommandTests(PasswordCommandMixin, SynchronousTestCase):
    def setUp(self) -> None:
        self.scratch = ScratchDatabase()
        self.scratch.execute("CREATE USER changing@localhost")
        self.addCleanup(self.scratch.execute, "DROP USER changing@localhost")
        self.scratch.execute(f"GRANT ALL ON {self.scratch.name}.* TO changing@localhost")
        self.storage = self.scratch.storage.replace("//root@", "//changing@")

    def set_password(self, password: str) -> None:
        self.scratch.execute(f"ALTER USER changing@localhost IDENTIFIED BY '{password}'")
