"""A directory tells objects that are missing from those that cannot be read."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.backup.store import DamagedBackupError, DirectoryStore, StoreAccessError


class DirectoryStoreTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.path.mkdir()
        (self.path / "loop").symlink_to("loop")  # Even root cannot read this.
        self.store = DirectoryStore(self.path)

    def test_read(self) -> None:
        """Only a missing object counts as damage."""
        self.assertRaises(DamagedBackupError, list, self.store.read("missing"))
        self.assertRaises(StoreAccessError, list, self.store.read("loop"))

    def test_names(self) -> None:
        """Only a missing folder counts as empty. Otherwise a restore would leave out its changes without an error."""
        self.assertEqual(self.store.names("missing/series/"), [])
        self.assertRaises(StoreAccessError, self.store.names, "loop/series/")
        self.assertRaises(StoreAccessError, DirectoryStore(self.path / "unmounted").names, "changes/")
