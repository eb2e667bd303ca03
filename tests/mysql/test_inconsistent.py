"""Tables from different moments in MySQL or MariaDB."""

from tests.mysql.logcase import ScratchDatabase
from tests.support.members.repair import RepairCase
from tests.support.servers.launchers.mysql import OnMySQL
from tests.support.storage.inconsistent import ServerInconsistentTablesCases
from twistedkv.storage.sql.backend import SQLBackend


class InconsistentTablesTests(ServerInconsistentTablesCases, OnMySQL, RepairCase):
    def setUp(self) -> None:
        self._scratch = ScratchDatabase()  # on a server that can have the log
        self._storage = self._scratch.storage

    def make_backend(self) -> SQLBackend:
        return SQLBackend(self._scratch.dialect())
