"""A member's real backups in memory."""

from tests.support.members.wires import WiredCase
from tests.support.security.encryption import OLD, keyring
from tests.unit.server.backup.support import MemoryBackupStore, tasks_of
from twistedkv.server.backup.names import Backup
from twistedkv.state.cluster.levels import level_entry

SERIES = "00112233aabbccdd"


class BackedUpCase(WiredCase):
    """``store`` has a snapshot without keys, and then one put at ``revision``. Both are encrypted with ``OLD``."""

    def setUp(self):
        super().setUp()
        self.clock.advance(1_699_999_200)
        (self.only,) = self.cluster(1, backup_dir="s3://backups", heartbeat_interval="5000", election_timeout="50000")
        self.done(self.leader().propose(level_entry(2, SERIES)))
        self.store = MemoryBackupStore()
        self.tasks = tasks = tasks_of(self.only, self.store)
        for task in (tasks.shipping, tasks.backup):
            task.archive.keyring = keyring(OLD)
            task.startService()
        self.until(lambda: self.named(Backup))
        put = self.only.put(b"after the snapshot")
        self.until(lambda: put.done and not tasks.shipping.backlog)
        self.revision = put.revision
        for task in (tasks.shipping, tasks.backup):
            task.stopService()

    def named(self, kind):
        return sorted(name for name in self.store.objects if kind.named(name.rpartition("/")[2]))
