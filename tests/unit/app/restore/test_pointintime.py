"""restore() and verify() as library calls."""

import io
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from tests.support.security.encryption import OLD, keyring
from tests.unit.app.restore.support import SERIES, BackedUpCase
from twistedkv.app.data.directory import DataDirectoryError
from twistedkv.app.data.offline import locked_database
from twistedkv.app.restore import BackupSource, RestoreRequest, restore, verify
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.names import Backup, LogSegment
from twistedkv.server.backup.store import BackupError, StoreAccessError
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.server.snapshot.load import load_state


class PointInTimeTests(BackedUpCase):
    def setUp(self):
        super().setUp()
        self.source = BackupSource(name="memory", location=BackupLocation(self.store), keyring=keyring(OLD))
        self.data = Path(self.mktemp()).absolute()
        self.request = RestoreRequest(self.source, {"data-dir": str(self.data)})

    def test_restore_creates_a_member_silently(self):
        """``restore`` creates an encrypted member at the newest point in time, and prints nothing."""
        output = io.StringIO()
        for stream in ("stdout", "stderr"):
            self.patch(sys, stream, output)
        result = restore(replace(self.request, bump_revision=100))
        self.assertEqual((result.restored.series, result.restored.point.revision), (SERIES, self.revision))
        with locked_database(result.config, keyring(OLD)) as backend:
            store = load_state(backend, result.config).store
            self.assertEqual((store.revision, len(store.index)), (self.revision + 100, 1))
        self.assertEqual(output.getvalue(), "")

    def test_errors(self):
        """A used data directory and a damaged backup raise their own errors, and the latter leaves no files."""
        self.store.objects[self.named(LogSegment)[-1]] = b"damaged"
        self.assertRaises(BackupError, verify, self.source)
        self.assertRaises(BackupError, restore, self.request)
        self.assertFalse(self.data.exists())
        self.data.mkdir()
        (self.data / "other").touch()
        self.assertRaises(DataDirectoryError, restore, self.request)

    def test_earlier_point_is_offered_only_for_damage(self):
        """An earlier point in time loses writes, so it is no remedy for a store that fails."""
        put = self.only.put(b"in a later segment")
        self.tasks.shipping.startService()
        self.until(lambda: put.done and not self.tasks.shipping.backlog)
        self.tasks.shipping.stopService()
        last, read = self.named(LogSegment)[-1], self.store.read

        def failing(name):
            if name == last:
                raise StoreAccessError("busy")
            return read(name)

        at_ms = LogSegment.named(last.rpartition("/")[2]).time_ms - 1
        sources = [self.source, replace(self.source, target=RestoreTarget(time_ms=at_ms))]
        failure = self.patch(self.store, "read", failing)
        for source in sources:
            self.assertEqual(str(self.assertRaises(StoreAccessError, verify, source)), "busy")
        failure.restore()
        self.store.objects[last] = b"damaged"
        for source in sources:
            self.assertIn("--index", str(self.assertRaises(BackupError, verify, source)))

    def test_verify_loads_the_data_and_leaves_no_files(self):
        """``verify`` loads the data at the requested point in time, and leaves no files."""
        self.data.mkdir()
        self.patch(tempfile, "tempdir", str(self.data))
        newest = verify(self.source)
        self.assertEqual((newest.revision, newest.key_count), (self.revision, 1))
        earlier = verify(replace(self.source, target=RestoreTarget(revision=self.revision - 1)))
        self.assertEqual((earlier.revision, earlier.key_count), (self.revision - 1, 0))
        self.assertEqual(list(self.data.iterdir()), [])

    def test_verify_while_backups_are_deleted(self):
        """A snapshot that a member deletes during the test is no failure."""
        store, later, read = self.store, self.store.objects, self.store.read
        store.objects = {name.replace("twistedkv-2023", "twistedkv-2022"): content for name, content in later.items()}
        (earlier,) = self.named(Backup)

        def read_after_deletion(name):
            if name == earlier:
                store.objects = later
            return read(name)

        store.read = read_after_deletion
        self.assertEqual(verify(self.source).revision, self.revision)
        self.assertNotIn(earlier, store.objects)
