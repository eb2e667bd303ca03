"""Reads keys from backups as they were at a time or revision, without creating a member. Everything here blocks.

The state is replayed as for a restore. If the saved changes do not reach it, it is read from the history in the next
snapshot, which goes back to that snapshot's compaction.
"""

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from twistedkv.app.restore.pointintime import BackupSource
from twistedkv.config.load import load_config
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.manual import open_snapshot
from twistedkv.server.backup.replay import RestoredState, rebuilt
from twistedkv.server.backup.restoreplan import OutOfReachError, choose_series
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget, recovery_windows, time_text
from twistedkv.server.etcdfiles.database import EtcdFile
from twistedkv.server.etcdfiles.saved import OnProgress, revision_of, verify_checksum
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.storage.backend import RevisionRow, main_of
from twistedkv.storage.mvcc.undated import range_of

_PAGE_KEYS: Final = 100
_MAY_END: Final = "the backup ends at {}; if the keys were changed between then and the requested time, it lacks that"


class SavedState(NamedTuple):
    """The state of a backup from which keys are read."""

    revision: int
    time_ms: int | None  # None if the backup does not say it
    warnings: Sequence[str] = ()  # Why this may not be the state at the requested time.

    def __str__(self) -> str:
        return f"revision {self.revision}" + (f" ({time_text(self.time_ms)})" if self.time_ms else "")


@dataclass(frozen=True, slots=True)
class SavedKeys:
    """One key, or the keys with a prefix, as a backup has them."""

    prefix: bytes
    rows: Sequence[RevisionRow]  # The rows, in the order of their keys.
    state: SavedState

    async def pages(self) -> AsyncGenerator[Sequence[KeyValue]]:
        """The keys with their values and leases, in order."""
        for start in range(0, len(self.rows), _PAGE_KEYS):
            rows = self.rows[start : start + _PAGE_KEYS]
            yield [KeyValue(key=row.key, value=row.value, lease=row.lease) for row in rows]


class NotSavedError(BackupError):
    """The backups lack the requested state.

    Attributes:
        nearest: the states before and after it that they have, as far as there are any.
    """

    def __init__(self, message: str, nearest: Sequence[SavedState]) -> None:
        super().__init__(message)
        self.nearest = nearest


def read_saved_keys(
    source: BackupSource, key: bytes, *, is_prefix: bool, cluster_id: int, progress: OnProgress
) -> SavedKeys:
    """Read keys into memory. The temporary files are gone afterwards, and have no decrypted values meanwhile.

    Args:
        cluster_id: the cluster whose backups are meant, unless the source names a series or a single snapshot.

    Raises:
        AmbiguousError: several series or states could be meant, or the backups are those of another cluster.
        NotSavedError: the backups lack that state.
        BackupError, SnapshotCorruptError: the backup is corrupt, or cannot be read.
        BackendError, OSError: the temporary files cannot be written.
    """
    with ExitStack() as opened:
        if archive := source.archive:
            series = source.series or choose_series(archive, source.target, cluster_id)
            file, state = _open_archive(opened, archive, source.target, series, progress)
        else:
            fetched = opened.enter_context(open_snapshot(source.name, source.location, source.stream, source.keyring))
            file = _open_verified(opened, fetched.path, progress)
            state = _find_in_history(file, source.target, source.name)
        found: dict[bytes, RevisionRow] = {}
        for row in file.rows():
            if main_of(row.revision) > state.revision:
                break
            # The row of a revision bump has no key.
            if row.key and (row.key.startswith(key) if is_prefix else row.key == key):
                if row.tombstone:
                    found.pop(row.key, None)
                else:
                    found[row.key] = row
    return SavedKeys(key, [found[name] for name in sorted(found)], state)


def _open_archive(
    opened: ExitStack, archive: BackupArchive, target: RestoreTarget, series: str, progress: OnProgress
) -> tuple[EtcdFile, SavedState]:
    """A snapshot that has the target, and the target's state."""
    try:
        snapshot = opened.enter_context(rebuilt(archive, target, series, load_config({}, {}), progress))
    except OutOfReachError:
        return _open_next_snapshot(opened, archive, target, series, progress)
    point = snapshot.restored.point
    state = SavedState(point.revision, point.time_ms, list(_warnings(snapshot.restored)))
    return opened.enter_context(open_etcd_file(snapshot.path)), state


def _open_next_snapshot(
    opened: ExitStack, archive: BackupArchive, target: RestoreTarget, series: str, progress: OnProgress
) -> tuple[EtcdFile, SavedState]:
    """Like :func:`_open_archive`, for a target before the first snapshot or in a gap."""
    windows = [window for window in recovery_windows(archive, series) if window.snapshots]
    earlier = [SavedState(window.end.revision, window.end.time_ms) for window in windows if target.is_after(window.end)]
    later = next((window.snapshots[0] for window in windows if target.is_before(window.start)), None)
    if later is None:
        raise _not_saved(str(archive.store), target, earlier[-1:])
    fetched = opened.enter_context(archive.fetched(later.backup.name, progress))
    file = _open_verified(opened, fetched.path, progress)
    try:
        # The snapshot ends after the target, so its warnings do not apply.
        return file, _find_in_history(file, target, str(archive.store))._replace(warnings=())
    except NotSavedError as error:
        (oldest,) = error.nearest
        if oldest.time_ms is None:
            oldest = SavedState(later.point.revision, later.point.time_ms)
        raise _not_saved(str(archive.store), target, [*earlier[-1:], oldest]) from None


def _open_verified(opened: ExitStack, path: Path, progress: OnProgress) -> EtcdFile:
    verify_checksum(path, progress)
    return opened.enter_context(open_etcd_file(path))


def _find_in_history(file: EtcdFile, target: RestoreTarget, name: str) -> SavedState:
    """The state at the target, if the history in a snapshot has it."""
    first, last, undated = max(file.compacted, 1), revision_of(file), file.undated

    def state_at(revision: int) -> SavedState:
        if range_of(undated, revision):
            return SavedState(revision, None)
        seconds = (time.second for time in file.times(last) if time.revision <= revision)
        return SavedState(revision, max(seconds, default=0) * 1000 or None)

    if target.time_ms is None:
        revision = target.revision or last
        if not first <= revision <= last:
            raise _not_saved(name, target, [state_at(first if revision < first else last)])
        return state_at(revision)
    if not any(file.times(last)):
        raise NotSavedError(f"{name} does not record times, so name a revision", [state_at(last)])
    following = (time.revision for time in file.times(last) if time.second * 1000 > target.time_ms)
    state = state_at(next(following, last + 1) - 1)
    if state.revision >= first and (gap := range_of(undated, state.revision)):
        if not gap.is_over(target.time_ms // 1000):
            among = f"{max(first, gap.first - 1)} to {gap.last}"
            raise BackupError(f"{name} does not know its revision at that time; name one from {among}")
    elif state.revision < first or state.time_ms is None:
        raise _not_saved(name, target, [state_at(max(first, next(file.times(last)).revision))])
    return state._replace(warnings=[_MAY_END.format(state)]) if state.revision == last else state


def _not_saved(name: str, target: RestoreTarget, nearest: Sequence[SavedState]) -> NotSavedError:
    wanted = f"revision {target.revision}" if target.time_ms is None else time_text(target.time_ms)
    return NotSavedError(f"{name} has no data from {wanted}", nearest)


def _warnings(restored: RestoredState) -> Iterator[str]:
    if restored.requested_ms is not None and restored.next_ms is None:
        yield _MAY_END.format(SavedState(restored.point.revision, restored.point.time_ms))
    if restored.has_clock_step:
        yield "a member's clock was set back, so the times in the backups may be wrong"
