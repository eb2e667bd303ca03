"""``--log-in-storage`` on Galera."""

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import ScratchDatabase
from tests.support.servers.launchers.mysql import galera
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.format import RecoveredLog


class GaleraTests(SynchronousTestCase):
    def test_refused(self) -> None:
        """A node of a Galera cluster gets no log, and the error says why."""
        with galera(1) as (node,):
            location = WALDatabase(ScratchDatabase(node.url).dialect(), keyring=None)
            self.assertIn("Galera", str(self.assertRaises(BackendError, location.create, RecoveredLog(b"meta"))))
            self.assertFalse(location.exists())
