"""The task that keeps the CA and the revocations in the location of the backups."""

from pathlib import Path

from tests.support.members.wires import WiredCase
from tests.support.security.encryption import NEW, OLD, keyring
from tests.unit.server.backup.support import MemoryBackupStore, tasks_of
from twistedkv.pb.certificates_pb2 import Issued
from twistedkv.server.backup import trust
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.trust import TrustCopy, TrustFile, read_trust, trust_files, write_trust
from twistedkv.state.cluster.certificates import revocation
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY, level_entry

SERIES = "a" * 16
SOON_S = 2 * trust.CHECK_S


class TrustBackupTests(WiredCase):
    def setUp(self) -> None:
        super().setUp()
        self.store = MemoryBackupStore()
        self.cluster(1, backup_dir="unused")
        self.alone = self.leader()
        self.done(self.alone.propose(level_entry(CERTIFICATE_REGISTRY, SERIES)))
        self.task = tasks_of(self.alone, self.store).trust
        self.archive = self.task.archive = BackupArchive(self.store, keyring(OLD))
        self.pki = self.task.directory = Path(self.mktemp())
        self.pki.mkdir()
        self.task.startService()
        self.run_for(SOON_S)

    def tearDown(self) -> None:
        self.task.stopService()
        super().tearDown()

    def stored(self) -> TrustCopy:
        """The content of the only file."""
        (file,) = trust_files(self.archive, SERIES)
        return read_trust(self.archive, file)

    def revoke(self, key: str) -> None:
        self.done(self.alone.propose(self.alone.member.state.applier.registry.entry([revocation(Issued(key=key))])))

    def revoked(self) -> set[str]:
        return {each.issued.key for each in self.stored().records.values() if each.issued.is_revoked}

    def test_changes_arrive_within_seconds(self) -> None:
        """A new key of a CA, even before the registry knows it, and a revocation are backed up within seconds."""
        (self.pki / "ca.key").write_text("secret")
        self.run_for(SOON_S)
        self.assertEqual(self.stored().files, {"ca.key": "secret"})
        self.revoke("thief")
        self.run_for(SOON_S)
        self.assertEqual(self.revoked(), {"thief"})

    def test_nothing_is_written_without_a_change(self) -> None:
        before = dict(self.store.objects)
        self.done(self.alone.put(b"key", b"value"))
        self.run_for(SOON_S)
        self.assertEqual(self.store.objects, before)

    def test_new_encryption_key(self) -> None:
        """The new key alone opens the file."""
        self.archive.keyring.adopt(keyring(NEW))
        self.run_for(SOON_S)
        self.archive = BackupArchive(self.store, keyring(NEW))
        self.assertEqual(self.revoked(), set())

    def test_place_that_is_down(self) -> None:
        """The change is written when the location is back."""
        self.store.is_down = True
        self.revoke("thief")
        self.run_for(SOON_S)
        self.store.is_down = False
        self.run_for(trust.RETRY_S + SOON_S)
        self.assertEqual(self.revoked(), {"thief"})

    def test_place_that_refuses_to_delete(self) -> None:
        """Only the deletion is repeated, so the files do not pile up."""

        def refuse(name: str) -> None:
            raise BackupError(f"{name} is locked")

        refusal = self.patch(self.store, "delete", refuse)
        self.revoke("thief")
        for _ in range(3):
            self.run_for(trust.RETRY_S + SOON_S)
            self.done(self.alone.put(b"key", b"value"))
        self.assertEqual(len(trust_files(self.archive, SERIES)), 2)
        refusal.restore()
        self.run_for(trust.RETRY_S + SOON_S)
        self.assertEqual(self.revoked(), {"thief"})

    def test_deleted_file_is_written_again(self) -> None:
        """A file that was deleted from the location is written again."""
        self.patch(trust, "RECHECK_S", SOON_S)
        self.store.objects.clear()
        self.run_for(2 * SOON_S)
        self.assertEqual(self.revoked(), set())

    def test_stop(self) -> None:
        """The last change is not lost."""
        self.revoke("thief")
        stopped = self.task.stopService()
        self.run_for(trust.STOP_S)
        self.successResultOf(stopped)
        self.assertEqual(self.revoked(), {"thief"})

    def test_files_of_removed_members_are_deleted(self) -> None:
        """The files of removed members are deleted, unless they are newer."""
        earlier, later = TrustFile(1, 0xDEAD, SERIES), TrustFile(10**6, 0xDEAD, SERIES)
        for file in (earlier, later):
            write_trust(self.archive, file, TrustCopy({}, {}))
        self.revoke("thief")
        self.run_for(SOON_S)
        self.assertEqual([each for each in trust_files(self.archive, SERIES) if each.member == 0xDEAD], [later])
