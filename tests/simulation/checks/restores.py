"""Every moment that is restored from the backups is a state that existed, and the newest one is the current state.

What could be restored stays restorable for as long as ``--backup-keep`` promises. All of that holds with wrong clocks.
"""

from collections.abc import Sequence
from typing import Any

from tests.simulation.checks.truth import Violation
from tests.simulation.machines.bucket import SimulatedBucket
from tests.simulation.machines.clock import EPOCH_S
from tests.support.security.encryption import keyring
from tests.support.storage.replay import restore_to
from twistedkv.raft.messages import Entry
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup
from twistedkv.server.backup.replay import RestoredState
from twistedkv.server.backup.restoreplan import AmbiguousError
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget, recovery_windows
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.entrytime import second_in
from twistedkv.storage.memory import MemoryBackend


class BackupRecords:
    """What the checks of this module remember."""

    def __init__(self) -> None:
        self.logged_s: dict[tuple[int, int], float] = {}  # by term and index: when an entry was first written to a log
        self.indexes: dict[Backup, int] = {}  # of each snapshot that was ever seen; 0 if it had no base
        self.reach: dict[Backup, int] = {}  # the last index that could be restored from each snapshot with a base

    def logged(self, entries: Sequence[Entry], wall_s: float) -> None:
        """A member writes these entries to its log."""
        for entry in entries:
            self.logged_s.setdefault((entry.term, entry.index), wall_s)

    def count_newer(self, backup: Backup) -> int:
        """How many other snapshots of the series may be later in the log."""
        rivals = [each for each in self.indexes if each.series == backup.series and each != backup]
        later = [each for each in rivals if each.revision >= backup.revision]
        return sum(not 0 < self.indexes[each] < self.indexes[backup] for each in later)


def check_restore(world: Any) -> None:
    """Restore a random moment. A refusal is allowed, because the backups may have a gap, or begin later.

    Raises:
        Violation: the cluster never had the restored state, or not at that moment.
    """
    random, truth = world.random, world.truth
    targets = [
        RestoreTarget(),
        RestoreTarget(revision=random.randint(1, truth.revision)),
        RestoreTarget(last=random.randint(1, truth.last + 1)),
        RestoreTarget(time_ms=int(random.uniform(EPOCH_S, world.clock.wall_s()) * 1000)),
    ]
    try:
        _restore(world, random.choice(targets))
    except AmbiguousError as error:
        world.note("restore asks", 0, error.reason)
    except BackupError as error:
        world.note("restore refuses", 0, error)


def check_retention(world: Any) -> None:
    """Compare what can be restored with what could be restored before.

    Raises:
        Violation: one of the newest snapshots is gone, or changes that followed it.
    """
    records, reach = world.backups, {}
    archive = _archive(world)
    for backup in archive.backups():
        records.indexes.setdefault(backup, 0)
    for span in recovery_windows(archive):
        for snapshot in span.snapshots if span.can_be_continued else ():
            records.indexes[snapshot.backup] = snapshot.point.last
            reach[snapshot.backup] = span.end.last
    for backup, last in records.reach.items():
        if reach.get(backup, 0) < last and records.count_newer(backup) < _config(world).backup_keep.newest:
            raise Violation(f"entry {last} could be restored from {backup.name}, which is one of the newest snapshots")
    records.reach = reach


def why_not_backed_up(world: Any) -> str | None:
    """The reason why the current state cannot be restored yet, without naming its series; None if it can."""
    try:
        revision = _restore(world, RestoreTarget())
    except BackupError as error:
        return f"the newest moment cannot be restored: {error}"
    return None if revision == world.truth.revision else f"the backups end at revision {revision}"


def _archive(world: Any) -> BackupArchive:
    keys = world.cluster.keys
    return BackupArchive(SimulatedBucket(world.bucket, world.random), keyring(*keys) if keys else None)


def _config(world: Any) -> Any:
    return next(iter(world.machines.values())).config


def _restore(world: Any, target: RestoreTarget) -> int:
    """Returns the restored revision."""
    truth, config, backend = world.truth, _config(world), MemoryBackend()
    restored = restore_to(_archive(world), target, backend, config)
    loaded = load_state(backend, config)
    index, revision = loaded.applied_meta.index, loaded.store.revision
    world.note("restore", 0, target, index)
    name = f"the restore of {target}"
    if index not in truth.entries or truth.entries[index].revision != revision:
        raise Violation(f"{name} has revision {revision} after entry {index}, and that is {truth.entries.get(index)}")
    world.checks.has_keys_and_leases(name, loaded)
    world.checks.quotas.check_loaded(name, loaded)
    if target.revision not in (None, revision) or target.last not in (None, index):
        raise Violation(f"{name} has revision {revision} after entry {index}")
    if target.time_ms is not None and not _has_no_right_time(world, restored):
        committed_s = _committed_s(world, revision)
        if committed_s > target.time_ms / 1000 + 1:
            raise Violation(f"{name} has revision {revision}, which was reached later: {committed_s}")
    return revision


def _has_no_right_time(world: Any, restored: RestoredState) -> bool:
    """Whether clocks were behind both for the first snapshot and for the result. Then nothing tells the true time."""
    first = recovery_windows(_archive(world), restored.series)[0].start
    return max(first.time_ms, restored.point.time_ms) < EPOCH_S * 1000


def _committed_s(world: Any, revision: int) -> float:
    """When a revision counts as reached: when it was committed, or at the time in its entry if that was in its term.

    The only voter commits an entry by writing it, even if it then crashes.
    """
    truth = world.truth
    if revision == 1:
        return 0.0
    index = min(index for index, entry in truth.entries.items() if entry.revision == revision)
    members, _ = truth.members_at(index)
    is_alone = sum(not each.is_learner for each in members) == 1
    committed_s = world.backups.logged_s[truth.entries[index].term, index] if is_alone else truth.reached_s[revision]
    is_prompt = is_alone or truth.applied_in[index] == truth.entries[index].term
    second = second_in(truth.entries[index].data) if is_prompt else 0
    return min(committed_s, second + 1) if second else committed_s
