"""Where a member without PostgreSQL has its WAL."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.data.urls import open_backend
from twistedkv.app.data.wal import (
    choose_location,
)
from twistedkv.config.load import load_config
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.format import RecoveredLog


class WALLocationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = WALDirectory(Path(self.mktemp()) / "wal", Disk(), keyring=None)

    def choose(self, url: str, *, log_in_storage: bool = True) -> WALLocation:
        config = load_config({"storage": url, "log-in-storage": str(log_in_storage)}, {})
        return choose_location(config, open_backend(url), self.directory)

    def test_databases_without_a_log(self) -> None:
        """Only PostgreSQL can store the log. The others say so, and what to do."""
        for url in ("memory:", "sqlite:///data.db"):
            self.assertIs(self.choose(url, log_in_storage=False), self.directory)
            error = str(self.assertRaises(BackendError, self.choose, url))
            self.assertTrue(error.startswith(f"{url} cannot store the write-ahead log; leave out --log-in-storage"))

    def test_a_linked_directory(self) -> None:
        """A log that is found through a link, as after a restore with --wal-dir, is deleted where it is."""
        self.directory.create(RecoveredLog(b"member 1"))
        link = self.directory.path.parent / "link"
        link.symlink_to(self.directory.path.name)
        WALDirectory(link, Disk(), keyring=None).delete()
        self.assertFalse(self.directory.exists())
