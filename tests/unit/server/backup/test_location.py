"""What the name in a command means."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.server.backup.support import MemoryBackupStore
from twistedkv.server.backup import location
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.location import locate
from twistedkv.server.backup.names import PendingSnapshot
from twistedkv.server.backup.store import BackupError


class LocationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stores: dict[str, MemoryBackupStore] = {}
        self.patch(location, "S3Store", self.store)

    def store(self, url: str) -> MemoryBackupStore:
        return self.stores.setdefault(url.rstrip("/"), MemoryBackupStore())

    def add_backup(self, url: str) -> None:
        BackupArchive(self.store(url), None).add(PendingSnapshot(0, 0, 1, 1, 1, 1, ""), [b"data"])

    def meanings(self, url: str) -> list[str]:
        """The name of the single snapshot, or an empty one for a location: without and with an option such as --at."""
        return [locate(url, wants_store=each).name for each in (False, True)]

    def test_paths(self) -> None:
        """Only a directory is a location, whatever its name."""
        directory = Path(self.mktemp() + ".db")
        self.assertIsNone(locate(str(directory), wants_store=True))
        directory.mkdir()
        self.assertEqual(self.meanings(str(directory)), ["", ""])

    def test_urls_that_are_always_places(self) -> None:
        """The bucket is not asked, and an object with the same name does not matter."""
        self.store("s3://b").objects.update({"kv": b"", "etcd.db": b""})
        self.store("s3://b").is_down = True
        for url in ("s3://b", "s3://b/kv", "s3://b/etcd.db/", "s3://bucket.db"):
            self.assertEqual(self.meanings(url), ["", ""], url)

    def test_a_prefix_with_backups_is_a_location(self) -> None:
        """A prefix that ends like the name of a snapshot is a location if it has backups."""
        for url in ("s3://b/etcd.db", "s3://b/a/etcd.gz"):
            self.add_backup(url)
            self.assertEqual(self.meanings(url), ["", ""], url)
            self.assertIs(locate(url, wants_store=False).store, self.store(url))

    def test_an_object_is_a_single_snapshot(self) -> None:
        """An object is a single snapshot, also for a command that needs a location, which then refuses it."""
        self.store("s3://b/a").objects["etcd.db"] = b""
        self.assertEqual(self.meanings("s3://b/a/etcd.db"), ["etcd.db", "etcd.db"])
        self.assertIs(locate("s3://b/a/etcd.db", wants_store=False).store, self.store("s3://b/a"))

    def test_neither_or_both(self) -> None:
        """The options of the command decide."""
        self.assertEqual(self.meanings("s3://b/etcd.db"), ["etcd.db", ""])
        self.add_backup("s3://b/etcd.db")
        self.store("s3://b").objects["etcd.db"] = b""
        self.assertEqual(self.meanings("s3://b/etcd.db"), ["etcd.db", ""])

    def test_a_bucket_that_cannot_be_listed(self) -> None:
        """A single snapshot needs no listing. A command that needs a location gets the reason."""
        self.store("s3://b").is_down = True
        self.assertEqual(locate("s3://b/etcd.db", wants_store=False).name, "etcd.db")
        self.assertRaises(BackupError, locate, "s3://b/etcd.db", wants_store=True)
