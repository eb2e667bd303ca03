"""Keys are read from the backups of a member with a simulated clock."""

import shutil
import tempfile
from pathlib import Path

from tests.support.selection import slow
from tests.unit.server.backup.shippingcase import ShippingCase
from twistedkv.app.restore import BackupSource
from twistedkv.app.restore.savedkeys import NotSavedError, read_saved_keys
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.server.backup.archive import no_progress
from twistedkv.server.backup.location import locate
from twistedkv.server.backup.names import Backup
from twistedkv.server.backup.restoreplan import AmbiguousError
from twistedkv.server.backup.windows import RestoreTarget

FIRST, SECOND, THIRD = {b"a/1": b"x", b"a/2": b"y"}, {b"a/1": b"z", b"a/2": b"y"}, {b"a/1": b"z"}


class SavedKeysTests(ShippingCase):
    """The prefix a/ has three states between two snapshots."""

    def setUp(self):
        super().setUp()
        self.scratch = Path(self.mktemp()).absolute()
        self.scratch.mkdir()
        self.patch(tempfile, "tempdir", str(self.scratch))
        self.started(1, backup_every="10m")
        self.targets = []
        for key, value in ((b"a/2", b"y"), (b"a", b"other"), (b"a/1", b"x")):
            self.done(self.leader().put(key, value))
        self.note_state()
        self.done(self.leader().put(b"a/1", b"z"))
        self.note_state()
        self.propose(delete_range={"key": b"a/2"})
        self.note_state()

    def propose(self, **fields):
        self.done(self.leader().propose(InternalRaftRequest(**fields)))

    def note_state(self):
        self.run_for(2.0)
        revision = self.leader().member.state.applier.store.revision
        self.targets.append((RestoreTarget(revision=revision), RestoreTarget(time_ms=int(self.clock.seconds() * 1000))))
        self.run_for(12.0)

    def snapshots(self):
        return sorted(self.store.glob("*.db"))

    def next_snapshot(self):
        self.done(self.leader().put(b"later", b""))
        self.run_for(610.0)
        return self.snapshots()[1]

    def read(self, target, key=b"a/", location=None, *, is_prefix=True, other_cluster=0, series=""):
        name = str(location or self.store)
        source = BackupSource(name=name, location=locate(name, wants_store=False), target=target, series=series)
        cluster_id = other_cluster or int(Backup.named(self.snapshots()[0].name).cluster, 16)
        try:
            return read_saved_keys(source, key, is_prefix=is_prefix, cluster_id=cluster_id, progress=no_progress)
        finally:
            self.assertEqual(list(self.scratch.iterdir()), [])

    def values(self, *arguments, **options):
        return {row.key: row.value for row in self.read(*arguments, **options).rows}

    def check_all_states(self, location=None):
        for targets, values in zip(self.targets, (FIRST, SECOND, THIRD), strict=True):
            for target in targets:
                self.assertEqual(self.values(target, location=location), values, target)

    def nearest(self, target, location=None):
        return [
            state.revision for state in self.assertRaises(NotSavedError, self.read, target, location=location).nearest
        ]

    @slow
    def test_replay(self):
        """Each state is found by its revision and its time, although it was compacted. The backups stay as they are."""
        self.propose(compaction={"revision": self.targets[-1][0].revision})
        self.next_snapshot()
        before = {path: path.stat().st_mtime_ns for path in self.store.rglob("*")}
        self.check_all_states()
        self.assertEqual({path: path.stat().st_mtime_ns for path in self.store.rglob("*")}, before)

    def test_selection(self):
        """A single key excludes those that start with it, and an empty prefix has all keys in their order."""
        target = self.targets[0][0]
        self.assertEqual(self.values(target, b"a", is_prefix=False), {b"a": b"other"})
        self.assertEqual(list(self.values(target, b"")), [b"a", b"a/1", b"a/2"])

    def test_history_of_a_snapshot_has_earlier_states(self):
        """A snapshot's history provides the states in a gap, before the first snapshot, and if only a file is given."""
        snapshot = self.next_snapshot()
        shutil.rmtree(self.store / "changes")
        self.check_all_states()
        self.snapshots()[0].unlink()
        self.check_all_states()
        self.check_all_states(snapshot)

    def test_not_saved(self):
        """If the next snapshot has been compacted, too, the error has the nearest states, which can be read."""
        oldest = self.targets[1][0]
        self.propose(compaction={"revision": oldest.revision})
        snapshot = self.next_snapshot()
        shutil.rmtree(self.store / "changes")
        for target in self.targets[0]:
            self.assertEqual(self.nearest(target), [1, oldest.revision])
            self.assertEqual(self.nearest(target, snapshot), [oldest.revision])
        self.assertEqual(self.values(oldest), SECOND)
        self.assertEqual(self.nearest(RestoreTarget(time_ms=1000), snapshot), [oldest.revision])
        self.assertEqual(self.nearest(RestoreTarget(revision=99), snapshot), [Backup.named(snapshot.name).revision])

    def test_after_the_end(self):
        """A later time means the last saved state, and only that has a warning."""
        snapshot = self.next_snapshot()
        for location in (self.store, snapshot):
            late = self.read(RestoreTarget(time_ms=int(self.clock.seconds() * 1000)), location=location)
            self.assertEqual(([row.value for row in late.rows], len(late.state.warnings)), ([b"z"], 1))
            self.assertFalse(self.read(self.targets[2][1], location=location).state.warnings)

    def test_another_cluster_needs_its_series_named(self):
        """The backups of another cluster are read only if their series is named."""
        target = self.targets[0][1]
        (choice,) = self.assertRaises(AmbiguousError, self.read, target, other_cluster=7).candidates
        self.assertEqual(self.values(target, other_cluster=7, series=choice.series), FIRST)

    @slow
    def test_shared_location(self):
        """The backups of other clusters are no reason to ask."""
        (snapshot,) = self.snapshots()
        backup = Backup.named(snapshot.name)
        shutil.copy(
            snapshot,
            self.store / snapshot.name.replace(f"{backup.cluster}-{backup.series}", f"ffffffffffffffff-{'f' * 16}"),
        )
        self.check_all_states()
