"""The crash tests on MariaDB, or on the ``mysqld`` that ``TWISTEDKV_MYSQLD`` names."""

from tests.long.databases import databasecrashes
from tests.mysql.logcase import LogServer

APPLIED_INDEX = "SELECT value FROM bucket_meta WHERE `key` = 'applied_index'"


class CrashingServer(LogServer):
    def kill(self) -> None:
        self.stop()  # which does not let it shut down


class OnMySQL(databasecrashes.DatabaseCase):
    def setUp(self) -> None:
        super().setUp()
        self.database = CrashingServer()
        self.addCleanup(self.database.remove)
        self.storage = self.database.storage

    def applied_index(self) -> object:
        return self.database.execute(APPLIED_INDEX)

    def end_sessions(self) -> None:
        self.database.end_locked_sessions()


class LocalWALCrashTests(OnMySQL, databasecrashes.LocalWALCrashes):
    """The member has its Raft log on its disk."""


class LogInStorageCrashTests(OnMySQL, databasecrashes.LogInStorageCrashes):
    """The member has its Raft log in the database."""
