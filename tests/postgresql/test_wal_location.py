"""How a member finds its WAL in PostgreSQL, and how the WAL gets there."""

from dataclasses import replace
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.postgresql import new_schema
from tests.support.storage.walcase import entries
from twistedkv.app.data.urls import open_backend
from twistedkv.app.data.wal import (
    check_wal_was_moved,
    choose_location,
    delete_moved_wal,
    find_wal,
    has_wal,
    wal_database,
)
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.raft.messages import HardState
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.format import RecoveredLog

CONTENTS = RecoveredLog(b"member 1", hard_state=HardState(1, 1, 3), entries=entries(1, 3))


class WALLocationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.url = new_schema().render_as_string(hide_password=False)
        self.directory = WALDirectory(Path(self.mktemp()) / "wal", Disk(), keyring=None)

    def config(self, *, log_in_storage: bool = True) -> Config:
        return load_config({"storage": self.url, "log-in-storage": str(log_in_storage)}, {})

    def choose(self, *, log_in_storage: bool = True) -> WALLocation:
        return choose_location(self.config(log_in_storage=log_in_storage), open_backend(self.url), self.directory)

    def test_a_forgotten_option(self) -> None:
        """A member whose log is in the database does not start with another one on disk."""
        self.assertIs(self.choose(log_in_storage=False), self.directory)
        self.choose().create(CONTENTS)
        error = str(self.assertRaises(BackendError, self.choose, log_in_storage=False))
        self.assertTrue(error.endswith("table raft_log; add --log-in-storage"), error)

    def test_a_standby_before_the_log_is_moved(self) -> None:
        """While the member's log is on the disk of another process, this one must not create certificates for it."""
        config = replace(self.config(), data_dir=Path(self.mktemp()))
        database = wal_database(config)
        assert database is not None
        check_wal_was_moved(config, database)  # a new member
        backend = open_backend(self.url)
        backend.open()
        check_wal_was_moved(config, database)
        backend.write(Batch(records={(Bucket.MEMBERS, b"1"): b"{}"}))
        backend.close()
        error = str(self.assertRaises(BackendError, check_wal_was_moved, config, database))
        self.assertIn("table raft_log is missing; to move it there, start the member once with the --data-dir", error)
        check_wal_was_moved(replace(config, force_new_cluster=True), database)  # as the error says
        directory = WALDirectory(config.wal_directory, Disk(), keyring=None)
        directory.create(CONTENTS)
        check_wal_was_moved(config, database)
        directory.delete()
        self.choose().create(CONTENTS)
        check_wal_was_moved(config, database)

    def test_a_crash_while_the_log_is_moved(self) -> None:
        """If both logs exist, the one in the database is used, and the one on disk deleted."""
        location, config = self.choose(), self.config()
        self.assertIsNone(find_wal(location, self.directory))
        self.assertFalse(has_wal(config, self.directory))
        self.directory.create(CONTENTS)
        self.assertIs(find_wal(location, self.directory), self.directory)
        self.assertTrue(has_wal(config, self.directory))
        location.create(CONTENTS)
        self.assertIs(find_wal(location, self.directory), location)
        error = str(self.assertRaises(BackendError, delete_moved_wal, self.directory, location, b"member 2"))
        self.assertIn("another member", error)
        self.assertTrue(self.directory.exists())
        for _ in range(2):
            delete_moved_wal(self.directory, location, b"member 1")
            self.assertEqual(list(self.directory.path.parent.iterdir()), [])
