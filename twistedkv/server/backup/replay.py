"""Makes a snapshot of any moment from an earlier snapshot and the changes after it.

The entries are applied in a temporary database that has the members and the version of the original cluster, because
the results of entries depend on those. The outcome is an ordinary snapshot, which is then restored like any other.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

from sqlalchemy import URL

from twistedkv.config.options import Config
from twistedkv.errors import MustStopError
from twistedkv.raft.messages import Entry, SnapshotMeta
from twistedkv.server.backup.archive import Archive, Piece, folder_of
from twistedkv.server.backup.changes import read_piece
from twistedkv.server.backup.place import PART_BYTES, BackupError
from twistedkv.server.backup.spans import Moment, Target, choose, covering
from twistedkv.server.etcdfiles.database import ClusterPart, EtcdFile, SnapshotDamagedError
from twistedkv.server.etcdfiles.saved import OnProgress, verify_checksum
from twistedkv.server.etcdfiles.writer import StateCopy
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.server.snapshot.load import load_state, open_etcd_file
from twistedkv.server.snapshot.offline import OfflineApplier
from twistedkv.server.snapshot.restore import observed
from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.clusternodes import create_nodes
from twistedkv.state.v2.records import load_store, records_of
from twistedkv.storage.backend import Backend, Bucket
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.sqlite import SQLite

_CACHE_BYTES: Final = 8 << 20  # of values; few entries read any


class Rebuilt(NamedTuple):
    """The result of :func:`rebuilt`."""

    path: Path  # of a database without a checksum
    series: str
    moment: Moment  # its time is that of the last change, or of the snapshot
    is_vague: bool  # the next changes have no exact time, and may have been made before the target


@contextmanager
def fetched(archive: Archive, name: str, progress: OnProgress) -> Iterator[Path]:
    """The content of an object in a temporary file without a name."""
    with temporary_file(archive.keyring is not None) as file:
        for part in archive.read(name):
            file.write(part)
            progress(file.tell(), 0)
        yield _path_of(file)


@contextmanager
def rebuilt(archive: Archive, target: Target, series: str, config: Config, progress: OnProgress) -> Iterator[Rebuilt]:
    """A temporary snapshot of the target.

    Raises:
        BackupError: an object that it needs is missing or damaged; the message names it.
        BackendError, OSError: the temporary files cannot be written.
    """
    span, moment, backup = choose(archive, target, series)
    pieces = covering(span.pieces, moment.last) if target.compare(moment) < (target.time_ms is not None) else []
    pieces = pieces[: 1 + next((at for at, each in enumerate(pieces) if _is_after(each, target)), len(pieces))]
    with ExitStack() as temporary, ExitStack() as original:
        path = original.enter_context(fetched(archive, backup.name, progress))
        try:
            verify_checksum(path, progress)
            file = original.enter_context(open_etcd_file(path))
            if moment.last and (file.series, file.index) != (span.series, moment.last):
                raise SnapshotDamagedError("its content does not fit its name")
        except SnapshotDamagedError as error:
            advice = "move it away to start from the snapshot before it"
            raise BackupError(f"{archive.place}/{backup.name} is damaged ({error}); {advice}") from error
        if not pieces:
            yield Rebuilt(path, span.series, moment, False)
            return
        directory = Path(temporary.enter_context(tempfile.TemporaryDirectory(prefix="twistedkv-restore-")))
        database = SQLBackend(SQLite(URL.create("sqlite", database=f"{directory}/db")))
        backend = temporary.enter_context(closing(encrypted(database, archive.keyring)))
        backend.open()
        backend.replace(observed(file.batches(_cluster_of(file), {}), file.size_bytes, progress))
        original.close()
        options, _ = read_piece(archive, span.series, pieces[0])
        changed: dict[str, Any] = {**options, "value_cache_bytes": _CACHE_BYTES}
        replay = _Replay(backend, replace(config, **changed), moment, target)
        for done, piece in enumerate(pieces, 1):
            try:
                replay.apply(piece, read_piece(archive, span.series, piece)[1])
            except (ValueError, MustStopError) as error:
                name = f"{archive.place}/{folder_of(span.series)}{piece.name}"
                raise BackupError(f"cannot apply {name}: {error}") from error
            except BackupError as error:
                raise BackupError(f"{error}; {replay.moment.option} restores {replay.moment}") from error
            progress(file.size_bytes * done // len(pieces), file.size_bytes)
        replay.flush()
        moment, is_vague = replay.moment, replay.is_vague
        del replay  # frees the keys
        with closing(StateCopy(directory, is_encrypted=archive.keyring is not None)) as copy:
            copy.begin(backend, 0)
            while not copy.copy_some():
                pass
            temporary.close()  # frees the disk
            result = original.enter_context(temporary_file(archive.keyring is not None))
            while part := copy.read(PART_BYTES):
                result.write(part)
                progress(result.tell(), copy.size_bytes)
        yield Rebuilt(_path_of(result), span.series, moment, is_vague)


class _Replay:
    """Applies entries to a database up to a target, as the apply queue of a member does, but without pauses."""

    def __init__(self, backend: Backend, config: Config, start: Moment, target: Target) -> None:
        loaded = load_state(backend, config)
        self._target = target
        self._time_ms = start.time_ms
        times = TimeRecorder(lambda: self._time_ms / 1000)
        times.begin(loaded.store.revision, loaded.last_second)
        self._offline = OfflineApplier(backend, loaded, times)
        self._applier = self._offline.applier
        self.is_vague = False

    @property
    def moment(self) -> Moment:
        return Moment(self._applier.applied_index, self._applier.store.revision, self._time_ms)

    def apply(self, piece: Piece, entries: Iterator[tuple[Entry, int]]) -> None:
        """Apply the new entries of a piece. Raises ValueError if they are from another history."""
        applier, store, target = self._applier, self._applier.store, self._target
        for entry, time_ms in entries:
            if entry.index <= applier.applied_index:
                if entry.index == applier.applied_index and entry.term != applier.applied_term:
                    raise ValueError(f"its entry {entry.index} is from another history")
                continue
            if store.revision == target.revision or applier.applied_index == target.last:
                return
            if target.time_ms is not None and abs(time_ms) > target.time_ms:
                self.is_vague = time_ms < 0
                return
            self._time_ms = abs(time_ms)
            self._offline.apply(entry)
        if store.revision != piece.revision:
            raise ValueError(f"it leads to revision {store.revision}, not {piece.revision}; it is from another history")

    def flush(self) -> None:
        self._offline.flush()


def _is_after(piece: Piece, target: Target) -> bool:
    """Whether no later piece is needed. One with the very time of the target may be followed by another such."""
    return target.compare(Moment(piece.last, piece.revision, piece.time_ms)) >= (target.time_ms is not None)


def _cluster_of(file: EtcdFile) -> ClusterPart:
    members = Membership.from_records(dict(file.items("members")), dict(file.items("members_removed")))
    directory = file.v2_store()
    index = directory.index
    create_nodes(directory, members, file.original_version)
    for each in directory.nodes():
        if each.modified > index:  # the index has counted these nodes already, when the cluster created them
            each.created = each.modified = 0
    nodes = {key: node for bucket, key, node in records_of(directory) if bucket is Bucket.DIRECTORY and node}
    directory = load_store(nodes, {}, index)
    meta = SnapshotMeta(file.index, file.term or 0, members.conf_state())
    return ClusterPart(meta, members, file.original_version, directory)


def _path_of(file: IO[bytes]) -> Path:
    file.flush()
    return Path(f"/dev/fd/{file.fileno()}")
