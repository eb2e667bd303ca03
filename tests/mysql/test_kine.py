"""``storage import --kine`` from MySQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import OnMySQL
from tests.support.storage.kine import KineImportOnServer, mysql_endpoint


class MySQLTests(KineImportOnServer, OnMySQL, SynchronousTestCase):
    @property
    def endpoint(self) -> str:
        return mysql_endpoint(self.storage)
