"""Files in a directory of backups."""

import errno
import gzip
import os
import stat
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.server.backup.support import MemoryBackupStore
from twistedkv.config.types import BACKUP_KEEP
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup, PendingSnapshot
from twistedkv.server.backup.store import BackupError, DirectoryStore

DAY_S = 86_400.0
NOW_S = 1_798_088_400.0  # 2026-12-24 05:00:00
CLUSTER, ME, OTHER = 0xC1, 0xA, 0xB
SERIES = "0123456789abcdef"


class ArchiveTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.path.mkdir()
        self.archive = BackupArchive(DirectoryStore(self.path), None)

    def write(self, taken_s: float, keep: object = 10, member=ME, cluster=CLUSTER, series=SERIES) -> str:
        """Write a backup of revision 7, and return its name."""
        backup = self.archive.add(PendingSnapshot(taken_s, 0, 7, 9, member, cluster, series), [b"da", b"ta"])
        self.archive.prune(backup, BACKUP_KEEP.parse(str(keep)))
        return backup.name

    def names(self) -> list[str]:
        return sorted(set(os.listdir(self.path)) - {"changes"})

    def test_name_and_mode(self) -> None:
        """The name says when, which revision and whose, and only the owner can read the file."""
        name = self.write(NOW_S)
        self.assertEqual(name, f"twistedkv-20261224T050000Z-r7-a-c1-{SERIES}.db")
        self.assertEqual(self.archive.backups(), [Backup(NOW_S, 7, name, "a", "c1", SERIES)])
        self.assertEqual({stat.S_IMODE(each.stat().st_mode) for each in self.path.rglob("*")}, {0o600, 0o700})
        self.assertEqual((self.path / name).read_bytes(), b"data")

    def test_only_the_last_are_kept(self) -> None:
        """Only the newest backups are kept, counting those of all members of the cluster.

        Nothing else is deleted, not even a backup that a user has compressed.
        """
        others = ["notes.txt", f"twistedkv-20200101T000000Z-r7-a-c1-{SERIES}.db.gz"]
        for name in others:
            (self.path / name).touch()
        others += [self.write(0, cluster=0xC2), self.write(1, series=""), self.write(2, series="f" * 16)]
        self.write(NOW_S)
        kept = [self.write(NOW_S + 60, member=OTHER), self.write(NOW_S + 120, keep=2)]
        self.assertEqual(self.names(), sorted([*others, *kept]))

    def test_hours_days_and_weeks(self) -> None:
        """The last backup of each period is kept; a week ends on Sunday."""
        for hours in (240, 102, 78, 77, 30, 6.5, 6, 2, 1, 0.5, 0.25, 0):
            self.write(NOW_S - hours * 3600, "2,3h,2d,2w")
        ages = [(NOW_S - each.taken_s) / 3600 for each in self.archive.backups()]
        self.assertEqual(ages, [78, 6, 2, 0.25, 0])
        for wrong in ("", "0", "7d,", "1d,2d", "3m", "-1"):
            self.assertRaises(ValueError, BACKUP_KEEP.parse, wrong)

    def test_a_file_that_cannot_be_deleted_is_reported(self) -> None:
        """A file that cannot be deleted is reported, and the other old backups are still deleted."""
        (self.path / f"twistedkv-20200101T000000Z-r7-a-c1-{SERIES}.db").mkdir()
        self.write(NOW_S)
        self.assertRaises(BackupError, self.write, NOW_S + 60, 1)
        self.assertEqual([each.taken_s for each in self.archive.backups()][1:], [NOW_S + 60])

    def test_an_unsupported_directory_sync_is_no_error(self) -> None:
        """A directory that cannot be synced is normal for some file systems.

        After a real error, the old backup stays.
        """
        fsync, code = os.fsync, errno.EINVAL

        def fail(descriptor: int) -> None:
            if stat.S_ISDIR(os.fstat(descriptor).st_mode):
                raise OSError(code, os.strerror(code))
            fsync(descriptor)

        self.patch(os, "fsync", fail)
        self.write(NOW_S)
        last = self.write(NOW_S + 1, keep=1)
        self.assertEqual(self.names(), [last])
        code = errno.EIO
        self.assertRaises(BackupError, self.write, NOW_S + 2, 1)
        self.assertIn(last, self.names())

    def test_a_clock_that_was_wrong(self) -> None:
        """Backups from the future neither replace new ones nor are deleted."""
        future = self.write(NOW_S + 365 * DAY_S)
        self.write(NOW_S)
        last = self.write(NOW_S + 60, keep=1)
        self.assertEqual(self.names(), [last, future])

    def test_damaged_files_are_deleted(self) -> None:
        """What the disk has changed never gets a name, and replaces no older backup."""
        before = self.write(NOW_S)
        self.patch(os, "fdatasync", lambda descriptor: os.pwrite(descriptor, b"?", 0))
        self.assertRaises(BackupError, self.write, NOW_S + 60, 1)
        self.assertEqual(self.names(), [before])

    def test_compression(self) -> None:
        """What shrinks and what does not is one file that gzip reads, and is read back in parts of limited size."""
        parts = [bytes(3 << 20), os.urandom(1 << 20), b"end"]
        self.archive.write("x.gz", parts)
        stored, read = (self.path / "x.gz").read_bytes(), list(self.archive.read("x.gz"))
        self.assertTrue(gzip.decompress(stored) == b"".join(read) == b"".join(parts))
        self.assertLess(max(len(stored), *map(len, read)), 1.1 * (1 << 20))

    def test_the_location_decides_on_compression(self) -> None:
        """The backup location itself decides whether snapshots are compressed; the location's name does not."""
        for wants_compression, ending, unpack in ((True, ".db.gz", gzip.decompress), (False, ".db", bytes)):
            store = MemoryBackupStore(wants_compression)
            self.archive = BackupArchive(store, None)
            name = self.write(NOW_S)
            self.assertTrue(name.endswith(ending), name)
            self.assertEqual(unpack(store.objects[name]), b"data")
            self.assertEqual([each.name for each in self.archive.backups()], [name])

    def test_files_that_a_crash_has_left(self) -> None:
        """A member deletes its own at once, and those of others after a day, when they must be abandoned."""
        own, left = (f"twistedkv-20261224T050000Z-r7-{each:x}-c1-{SERIES}.db.part" for each in (ME, OTHER))
        for name in (own, left):
            (self.path / name).touch()
        self.assertEqual(self.archive.backups(), [])
        self.archive.delete_incomplete(ME, "f" * 16)  # another server with the same IDs
        self.assertEqual(self.names(), [own, left])
        self.archive.delete_incomplete(ME, SERIES)
        self.assertEqual(self.names(), [left])
        first = self.write(NOW_S + DAY_S)
        self.assertEqual(self.names(), [left, first])
        second = self.write(NOW_S + DAY_S + 60)
        self.assertEqual(self.names(), [first, second])
