"""Backups that a release has written are read, and written in the same way.

``testdata/27f6853e.tar.xz`` is the ``--backup-dir`` of a single member of that commit. The member wrote a snapshot,
applied a put and a login, and then set the key ``a`` to each of :data:`VALUES`. It was killed after the third value, so
the next process shipped that one without an exact time.
"""

import gzip
import tarfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.replay import restore_to
from tests.unit.server.backup.support import MemoryBackupStore
from twistedkv.config.load import load_config
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import PendingSnapshot, folder_of
from twistedkv.server.backup.restoreplan import AmbiguousError
from twistedkv.server.backup.segments import AppliedBatch, read_segment, write_segment
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.storage.backend import MAX_MAIN, last_of
from twistedkv.storage.memory import MemoryBackend

SERIES = "f5b165224a58b791"
VALUES = [b"exact", b"exact, later", b"before the crash", b"after the crash"]  # The values at the revisions 3 to 6.
BEGAN_MS = 1_699_999_200_000


class ReleasedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.store = MemoryBackupStore(wants_compression=False)
        with tarfile.open(Path(__file__).parent / "testdata" / "27f6853e.tar.xz") as tar:
            for each in tar:
                if each.isfile():
                    self.store.objects[each.name.removeprefix("./")] = tar.extractfile(each).read()
        self.archive = BackupArchive(self.store, None)

    def restored(self, target: RestoreTarget) -> list[bytes]:
        """The values of the key so far."""
        backend = MemoryBackend()
        restore_to(self.archive, target, backend, load_config({}, {}))
        return [row.value for row in backend.scan(0, last_of(MAX_MAIN), 100) if row.key == b"a"]

    def test_points_in_time_are_found(self) -> None:
        """Points in time are found by time, revision and index, and a time that is not exact is recognized."""
        self.assertEqual(self.restored(RestoreTarget()), VALUES)
        self.assertEqual(self.restored(RestoreTarget(time_ms=BEGAN_MS + 13_000)), VALUES[:1])
        error = self.assertRaises(AmbiguousError, self.restored, RestoreTarget(time_ms=BEGAN_MS + 26_000))
        self.assertEqual([self.restored(each.target) for each in error.candidates], [VALUES[:2], VALUES[:3]])
        self.assertEqual(self.restored(RestoreTarget(revision=5)), VALUES[:3])
        self.assertEqual(self.restored(RestoreTarget(last=3)), [])

    def test_pieces_are_written_alike(self) -> None:
        """Names and content are equal. The compressed bytes may differ, because they depend on the version of zlib."""
        ours = MemoryBackupStore()
        segments = self.archive.changes(SERIES).segments
        self.assertEqual(len(segments), 3)
        for piece in segments:
            content = read_segment(self.archive, SERIES, piece)
            batches = [
                AppliedBatch([each.entry], each.time_ms, each.is_exact, piece.revision, 0) for each in content.changes
            ]
            write_segment(BackupArchive(ours, None), batches, series=SERIES, member_id=1, options=content.options)
            name = folder_of(SERIES) + piece.name
            self.assertEqual(gzip.decompress(ours.objects[name]), gzip.decompress(self.store.objects[name]))

    def test_snapshots_are_named_alike(self) -> None:
        """Snapshots and their bases get the same names as in the release."""
        ours = MemoryBackupStore(wants_compression=False)
        began_s = BEGAN_MS / 1000
        BackupArchive(ours, None).add(PendingSnapshot(began_s, began_s + 0.0205, 1, 3, 1, 9, SERIES), [])
        self.assertEqual(set(ours.objects), {name for name in self.store.objects if name.endswith(".db")})
