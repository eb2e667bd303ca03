"""Rebuilds the state at a restore point from an earlier snapshot and the log segments after it.

The entries are applied in a temporary database that has the members and the version of the original cluster, because
the results of entries depend on those. The outcome is an ordinary snapshot, which is then restored like any other.
"""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from sqlalchemy import URL

from twistedkv.config.options import Config
from twistedkv.errors import MustStopError
from twistedkv.raft.messages import SnapshotMeta
from twistedkv.server.backup.archive import BackupArchive, path_of
from twistedkv.server.backup.names import LogSegment, folder_of
from twistedkv.server.backup.restoreplan import RestorePlan, SeriesHistory, choose
from twistedkv.server.backup.segments import LoggedEntry, read_segment
from twistedkv.server.backup.store import PART_BYTES, BackupError, DamagedBackupError
from twistedkv.server.backup.windows import RestorePoint, RestoreTarget
from twistedkv.server.etcdfiles.database import ClusterPart, EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.saved import OnProgress, verify_checksum
from twistedkv.server.etcdfiles.writer import StateCopy
from twistedkv.server.snapshot.load import load_state, open_etcd_file
from twistedkv.server.snapshot.memberdata import observed
from twistedkv.server.snapshot.offline import OfflineApplier
from twistedkv.state.apply import META_SERIES
from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.clusternodes import create_nodes
from twistedkv.state.v2.records import load_store, records_of
from twistedkv.storage.backend import Backend, Bucket
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.sqlite import SQLite

_CACHE_BYTES: Final = 8 << 20  # The size of the value cache. Few entries read values.


class RestoredState(NamedTuple):
    """The state that a restore has reached."""

    series: str
    point: RestorePoint  # The time of this point is that of the last change, or of the snapshot.
    requested_ms: int | None  # The target, if that was a time.
    next_ms: int | None  # This field and the following ones are as in RestorePlan.
    has_clock_step: bool
    others: tuple[SeriesHistory, ...]


class RebuiltSnapshot(NamedTuple):
    """A temporary snapshot of a restore's target, as made by :func:`rebuilt`."""

    path: Path  # The path of a verified database, which may have no checksum.
    authority: dict[str, str]  # The files of the CA in the snapshot that it was made from.
    restored: RestoredState


@contextmanager
def rebuilt(
    archive: BackupArchive, target: RestoreTarget, series: str, config: Config, progress: OnProgress
) -> Iterator[RebuiltSnapshot]:
    """A temporary snapshot of the target. Each temporary copy of the data is deleted as early as possible.

    Args:
        series: empty to take the series that has the target.
        config: any member's options. Those on which the results of entries depend are taken from the backups.

    Raises:
        AmbiguousError: see :func:`choose`.
        BackupError: a required object is missing or corrupt; the message names it.
        BackendError, OSError: the temporary files cannot be written.
    """
    plan = choose(archive, target, series)
    is_encrypted = archive.keyring is not None
    with ExitStack() as snapshot, ExitStack() as database:
        fetched = snapshot.enter_context(archive.fetched(plan.snapshot.backup.name, progress))
        file = snapshot.enter_context(_verified(archive, plan, fetched.path, progress))
        if not plan.segments:
            yield RebuiltSnapshot(fetched.path, fetched.authority, _restored(plan, target, plan.snapshot.point))
            return

        size_bytes = file.size_bytes
        directory = Path(database.enter_context(tempfile.TemporaryDirectory(prefix="twistedkv-restore-")))
        backend = database.enter_context(closing(_database_in(directory, archive.keyring)))
        backend.open()
        marks = {META_SERIES: plan.series.encode()}  # This tells the restored cluster which series it follows.
        backend.replace(observed(file.batches(cluster_of(file), marks), size_bytes, progress))
        snapshot.close()

        def show_share(done: int, total: int) -> None:
            progress(size_bytes * done // total, size_bytes)

        restored = _restored(plan, target, _apply_segments(archive, plan, backend, config, show_share))

        with closing(StateCopy(directory, is_encrypted=is_encrypted)) as copy:
            copy.begin(backend, now_ns=0)
            while not copy.copy_some():
                pass
            database.close()
            result = snapshot.enter_context(temporary_file(is_encrypted))
            for part in iter(partial(copy.read, PART_BYTES), b""):
                result.write(part)
                progress(result.tell(), copy.size_bytes)
        yield RebuiltSnapshot(path_of(result), fetched.authority, restored)


def _restored(plan: RestorePlan, target: RestoreTarget, reached: RestorePoint) -> RestoredState:
    return RestoredState(
        series=plan.series,
        point=reached if plan.time_ms is None else reached._replace(time_ms=plan.time_ms),
        requested_ms=target.time_ms,
        next_ms=plan.next_ms,
        has_clock_step=plan.has_clock_step,
        others=plan.others,
    )


@contextmanager
def _verified(archive: BackupArchive, plan: RestorePlan, path: Path, progress: OnProgress) -> Iterator[EtcdFile]:
    """Open the snapshot of a plan, which was fetched to ``path``."""
    last = plan.snapshot.point.last
    with ExitStack() as opened:
        try:
            verify_checksum(path, progress)
            file = opened.enter_context(open_etcd_file(path))
            if last and (file.series != plan.series or file.index != last):
                raise SnapshotCorruptError("its content does not fit its name")
        except SnapshotCorruptError as error:
            advice = "move it away to start from the snapshot before it"
            raise BackupError(f"{archive.store}/{plan.snapshot.backup.name} is damaged ({error}); {advice}") from error
        yield file


def _database_in(directory: Path, keyring: Keyring | None) -> Backend:
    url = URL.create("sqlite", database=f"{directory}/db")
    return encrypted(SQLBackend(SQLite(url)), keyring)


def _apply_segments(
    archive: BackupArchive, plan: RestorePlan, backend: Backend, config: Config, progress: OnProgress
) -> RestorePoint:
    """Replay the plan's segments on a database that holds the plan's snapshot. ``progress`` counts segments."""
    options: dict[str, Any] = read_segment(archive, plan.series, plan.segments[0]).options
    config = replace(config, value_cache_bytes=_CACHE_BYTES, **options)
    replay = _Replay(backend, config, plan.snapshot.point, plan.target)
    for done, segment in enumerate(plan.segments, 1):
        try:
            replay.apply(segment, read_segment(archive, plan.series, segment).changes)
        except (ValueError, MustStopError) as error:
            name = f"{archive.store}/{folder_of(plan.series)}{segment.name}"
            raise BackupError(f"cannot apply {name}: {error}") from error
        except DamagedBackupError as error:
            raise BackupError(f"{error}; {replay.point.option} restores {replay.point}") from error
        progress(done, len(plan.segments))
    replay.flush()
    return replay.point


class _Replay:
    """Applies entries to a database up to a position, as the apply queue of a member does, but without pauses."""

    def __init__(self, backend: Backend, config: Config, start: RestorePoint, target: RestoreTarget) -> None:
        self._target = target
        self._time_ms = start.time_ms
        self._offline = OfflineApplier(backend, load_state(backend, config))
        self._applier = self._offline.applier
        self._applier.records_authors = config.history_authors

    @property
    def point(self) -> RestorePoint:
        """The restore point that was reached."""
        return RestorePoint(self._applier.applied_index, self._applier.store.revision, self._time_ms)

    def apply(self, segment: LogSegment, changes: Iterator[LoggedEntry]) -> None:
        """Apply the new entries of a segment, up to the target.

        Raises:
            ValueError: the entries are from another history, or do not follow those before.
        """
        applier, store, target = self._applier, self._applier.store, self._target
        for change in changes:
            entry = change.entry
            if entry.index == applier.applied_index and entry.term != applier.applied_term:
                raise ValueError(f"its entry {entry.index} is from another history")
            if entry.index <= applier.applied_index:  # Segments overlap each other and the snapshot.
                continue
            if store.revision == target.revision or applier.applied_index == target.last:
                return
            if entry.index != applier.applied_index + 1:  # Applying the entry would give a state that never existed.
                raise ValueError(f"its entry {entry.index} does not follow the entry {applier.applied_index}")
            self._time_ms = change.time_ms
            self._offline.apply(entry, change.time_ms // 1000, change.is_exact)
        if store.revision != segment.revision:
            raise ValueError(
                f"it leads to revision {store.revision}, not {segment.revision}; it is from another history"
            )

    def flush(self) -> None:
        """Write all changes to the database."""
        self._offline.flush()


def cluster_of(file: EtcdFile) -> ClusterPart:
    """The members, the version and the v2 store of the cluster that wrote a snapshot."""
    members = Membership.from_records(dict(file.items("members")), dict(file.items("members_removed")))
    v2_store = file.v2_store()
    index = v2_store.index
    create_nodes(v2_store, members, file.original_version)
    for child in v2_store.nodes():
        if child.modified > index:  # The index already counted these nodes when the cluster created them.
            child.created = child.modified = 0
    nodes = {key: node for bucket, key, node in records_of(v2_store) if bucket is Bucket.DIRECTORY and node}
    v2_store = load_store(nodes, {}, index)
    meta = SnapshotMeta(file.index, file.term or 0, members.conf_state())
    return ClusterPart(meta, members, file.original_version, v2_store)
