"""Passwords for MySQL and MariaDB from a command."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import Place
from tests.support.servers.passwords import PasswordCommandMixin


class PasswordCommandTests(PasswordCommandMixin, SynchronousTestCase):
    def setUp(self) -> None:
        self.place = Place()
        self.place.execute("CREATE USER changing@localhost")
        self.addCleanup(self.place.execute, "DROP USER changing@localhost")
        self.place.execute(f"GRANT ALL ON {self.place.name}.* TO changing@localhost")
        self.storage = self.place.storage.replace("//root@", "//changing@")

    def set_password(self, password: str) -> None:
        self.place.execute(f"ALTER USER changing@localhost IDENTIFIED BY '{password}'")
