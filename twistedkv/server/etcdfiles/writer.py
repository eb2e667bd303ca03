"""Copies the whole state into an etcd database file, consistently and while writes continue.

The copy contains the state at exactly one applied index. First all small tables, including the applied index, are read
at once, between two batches of writes. Revisions never change after they are written, so they can be read later in
small steps, with other work of the storage thread in between. Only a compaction would delete them, so it waits
until the copy has passed its revision. If it waited for the whole copy, writes could fill the quota meanwhile.

Additional buckets have the series of the cluster, and the times and origins of revisions; etcd ignores them.

Members send each other the v2 store as JSON, beside the file. A backup has it in the file. Either is from
the same applied index as the rest.

The file has no name, so the operating system deletes it when it is closed, even after a crash.
Sources of the buckets: etcd ``server/mvcc/buckets/bucket.go``, ``server/etcdserver/cindex/cindex.go``.
"""

import errno
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from heapq import merge
from itertools import islice
from pathlib import Path
from typing import IO, Final

import google_crc32c
from twisted.internet.task import deferLater

from twistedkv.raft.messages import SnapshotMeta
from twistedkv.scheduling.slices import SLICE, Steps, at_once, in_slices
from twistedkv.server.etcdfiles.bbolt import BoltWriter
from twistedkv.server.etcdfiles.database import KEYS, NUMBER, ORIGINS, OWN, RECORDS, TIMES, V2_NODES
from twistedkv.server.persistence.database import MemberDatabase, MemberState
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.state.apply import CLUSTER_VERSION, META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED, META_SERIES
from twistedkv.state.cluster.members import Membership
from twistedkv.state.cluster.versions import major_minor
from twistedkv.state.v2.records import META_DIRECTORY_INDEX, load_or_create
from twistedkv.state.v2.text import encode
from twistedkv.state.v2.tree import CLUSTER
from twistedkv.storage.backend import SUB_BITS, Backend, BackendError, Bucket, TimedBackend, last_of, main_of
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.mvcc.encoding import REVISION, encode_columns, revision_keys
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION
from twistedkv.storage.mvcc.undated import undated_in, undated_records
from twistedkv.storage.origins import AuthoredBackend
from twistedkv.storage.paging import RowColumns, scan_columns
from twistedkv.storage.volumes import space_text

# One step copies this many rows, records or times. That takes about 10 ms, during which other calls have to wait.
ROWS_AT_A_TIME: Final = 2_000
BYTES_AT_A_TIME: Final = 2 << 20  # One step copies at most about this many bytes.
AWAITED_STEPS: Final = 10  # While a compaction waits, one call takes this many steps, as long as one of its batches.

_SORTED_KEYS: Final = 10_000  # This many keys are sorted at a time.
_BUFFER_BYTES: Final = 256 << 10  # The buffer saves a system call for each page.
_BUCKETS: Final = {**RECORDS, "members": Bucket.MEMBERS, "members_removed": Bucket.MEMBERS_REMOVED}
_STORAGE_VERSION_SINCE: Final = (3, 6)  # etcd server/storage/schema
_AUTH_REVISION: Final = b"authRevision"
_FIRST_AUTH_REVISION: Final = (1).to_bytes(8, "big")  # etcd writes this to a new database.


class CopyKind(Enum):
    """What a copy is for.

    Only a backup has the v2 keys. Only a copy for a member has the versions of cluster and data, if they are above 3.5,
    because earlier releases of etcd can only restore a file without them.
    """

    BACKUP = auto()
    MEMBER = auto()
    ETCD_MEMBER = auto()  # Unlike the others, this lacks the series, and the times and origins of revisions.


class StateCopy:
    """A copy of the state, complete or in progress.

    All methods except ``discard`` block. Use the storage thread until the copy is complete, and then any single thread.

    Args:
        directory: the directory for the file; it needs room for the whole state.
    """

    def __init__(self, directory: Path, kind: CopyKind = CopyKind.BACKUP, *, is_encrypted: bool) -> None:
        self.size_bytes = 0  # The size of the complete file.
        self.crc32c = 0  # The checksum of the complete file. It is only set in a copy for a member.
        self.meta = SnapshotMeta()  # Index, term and members of the copied state.
        self.v2_store = b""  # The v2 store as JSON. It is only set in a copy for a member.
        self.v2_cluster = b""  # Like v2_store, but without clients' keys, for members without the v2 API.
        self.revision = 0
        self.copied_revision = 0  # The rows and times up to this revision are in the file.
        self.series = ""
        self._file: IO[bytes] = temporary_file(is_encrypted, directory, _BUFFER_BYTES)
        self._writer = BoltWriter(self._file.write)
        # The value of META_INSTALLED at the start. If it changes, the state was replaced.
        self._installed: bytes | None = None
        self._with_times = kind is not CopyKind.ETCD_MEMBER
        self._for_member = kind is not CopyKind.BACKUP
        self._steps: Iterator[None] = iter(())

    def begin(self, backend: Backend, now_ns: int) -> None:
        """Read everything except revisions, and record up to which revision to copy.

        Args:
            now_ns: the time since 1970, for the remaining TTLs in the v2 store's events.

        Raises:
            BackendError: the v2 store in the database is corrupt.
        """
        records = {bucket: dict(backend.records(bucket)) for bucket in Bucket}
        meta = records.pop(Bucket.META)
        members = Membership.from_records(records[Bucket.MEMBERS], records[Bucket.MEMBERS_REMOVED])
        index, term = (int(meta.get(name, b"0")) for name in (META_APPLIED_INDEX, META_APPLIED_TERM))
        self.meta = SnapshotMeta(index, term, members.conf_state())
        nodes, events = records.pop(Bucket.DIRECTORY), records.pop(Bucket.DIRECTORY_EVENTS)
        version = records[Bucket.CLUSTER].get(CLUSTER_VERSION, b"").decode()
        try:
            v2_store = load_or_create(
                nodes, events, meta.get(META_DIRECTORY_INDEX), members, version, consume=self._for_member
            )
        except ValueError as error:
            raise BackendError(f"the database is damaged: {error}") from error
        self.revision = int(meta.get(META_REVISION, b"1"))
        self.series = meta.get(META_SERIES, b"").decode("latin-1")
        self._installed = meta.get(META_INSTALLED)
        records[Bucket.AUTH].setdefault(_AUTH_REVISION, _FIRST_AUTH_REVISION)
        marks = _etcd_meta(meta, self.meta)
        own = {b"place": marks[b"consistent_index"] + marks[b"term"], b"series": meta.get(META_SERIES, b"")}
        own |= undated_records(undated_in(meta))
        if (major_minor(version) or (0, 0)) >= _STORAGE_VERSION_SINCE:
            if self._for_member:
                marks[b"storageVersion"] = version.encode()
            else:
                own[b"version"] = records[Bucket.CLUSTER].pop(CLUSTER_VERSION)
        buckets = {name: records[bucket] for name, bucket in _BUCKETS.items()} | {"meta": marks}
        if self._for_member:
            self.v2_store = encode(v2_store, now_ns)
            self.v2_cluster = encode(load_or_create({}, {}, None, members, version), now_ns)
        else:
            own[b"v2_index"] = NUMBER.pack(v2_store.index)
            cluster = CLUSTER.encode()
            buckets[V2_NODES] = {key: node for key, node in nodes.items() if not key.startswith(cluster)}
        at_once(v2_store.discard(SLICE))
        self._steps = self._copy(backend, buckets, own)

    def copy_some(self) -> bool:
        """Take the next step after :meth:`begin`; returns whether all is done.

        Raises:
            BackendError: a snapshot from another member has replaced the state.
        """
        return next(self._steps, True) is True

    def read(self, size: int) -> bytes:
        """Read up to ``size`` bytes of the complete file; empty at its end."""
        return self._file.read(size)

    def close(self) -> None:
        """Close and thereby delete the file, which takes long if it is large. May be called twice."""
        self._steps = iter(())
        with suppress(OSError):  # On a full disk, the file fails to write its buffer, but is closed.
            self._file.close()

    def discard(self, database: MemberDatabase) -> None:
        """Call :meth:`close` on the storage thread, after a step that may be running. Does not block."""
        database.open_copies.discard(self)
        database.run(lambda _: self.close()).addErrback(lambda _: self.close())  # The thread may have stopped.

    def _copy(self, backend: Backend, buckets: dict[str, dict[bytes, bytes]], own: dict[bytes, bytes]) -> Steps[None]:
        for name, records in buckets.items():
            yield from self._copy_records(name, records)
        if self._with_times and isinstance(backend, TimedBackend):  # These come first, because compactions delete them.
            yield from self._copy_times(backend)
        if self._with_times and isinstance(backend, AuthoredBackend):
            yield from self._copy_origins(backend)
        if (yield from self._copy_rows(backend)):
            own[b"checked"] = b""
        if self._with_times:
            yield from self._copy_records(OWN, own)
        if backend.records(Bucket.META).get(META_INSTALLED) != self._installed:
            raise BackendError("a snapshot has replaced the state while it was being copied")
        head = self._writer.finish()
        self.size_bytes = self._file.tell()
        self._file.seek(0)
        self._file.write(head)
        if self._for_member:
            self.crc32c = yield from crc32c_of(self._file)
        self._file.seek(0)

    def _copy_records(self, name: str, records: dict[bytes, bytes]) -> Steps[None]:
        self._writer.begin(name.encode())
        ascending = sorted_keys(records)
        while keys := list(islice(ascending, ROWS_AT_A_TIME)):
            self._writer.extend(keys, [records[key] for key in keys])
            if len(keys) == ROWS_AT_A_TIME:
                yield

    def _copy_rows(self, backend: Backend) -> Steps[bool]:
        """Copy revisions to the file. Returns whether the rows were checked for a member, and are valid."""
        self._writer.begin(KEYS.encode())
        first, is_checked = 0, self._for_member
        while True:
            columns, _ = scan_columns(backend, first, last_of(self.revision), ROWS_AT_A_TIME, BYTES_AT_A_TIME)
            if not columns.revisions:
                return is_checked
            self._writer.extend(revision_keys(columns), encode_columns(columns))
            is_checked = is_checked and _are_consistent(columns)
            first = columns.revisions[-1] + 1
            self.copied_revision = main_of(first) - 1
            yield

    def _copy_times(self, backend: TimedBackend) -> Steps[None]:
        first = 0
        while times := backend.scan_times(first, self.revision, ROWS_AT_A_TIME):
            if not first:
                self._writer.begin(TIMES.encode())
                self._writer.extend([NUMBER.pack(0)], [NUMBER.pack(self.revision)])
            revisions, seconds = (list(map(NUMBER.pack, column)) for column in zip(*times, strict=True))
            self._writer.extend(revisions, seconds)
            first = times[-1].revision + 1
            yield

    def _copy_origins(self, backend: AuthoredBackend) -> Steps[None]:
        first = 0
        while records := backend.scan_origins(first, self.revision, ROWS_AT_A_TIME):
            if not first:
                self._writer.begin(ORIGINS.encode())
            keys = [NUMBER.pack(record.last) for record in records]
            self._writer.extend(keys, [NUMBER.pack(record.first) + record.data for record in records])
            first = records[-1].last + 1
            yield


async def copy_state(
    state: MemberState,
    directory: Path,
    wanted: Callable[[], bool],
    kind: CopyKind = CopyKind.BACKUP,
    pause_s: float = 0.0,
) -> StateCopy | None:
    """Copy the current state, or one slightly later.

    Args:
        wanted: called regularly; copying stops if it returns false.
        pause_s: time between two steps, in which requests are served faster.

    Returns:
        The copy, which the caller must discard; None if it is no longer wanted.

    Raises:
        OSError: the disk is full.
        BackendError: the database failed or was stopped, or a snapshot has replaced the state meanwhile.
    """
    copy = StateCopy(directory, kind, is_encrypted=state.database.keyring is not None)
    sweeper = state.sweeper
    try:
        await sweeper.hold_in_turn()
    except BaseException:
        copy.close()  # The storage thread has not used it yet.
        raise
    pin: int | None = None  # This replaces the hold when the copy has passed the compact revision.
    state.database.open_copies.add(copy)
    try:
        await state.database.run_after_flush(copy.begin, int(state.wall_s() * 1e9))
        while wanted():
            is_awaited = sweeper.is_running and copy.copied_revision < sweeper.store.compacted
            if await state.database.run(_copy_steps, copy, AWAITED_STEPS if is_awaited else 1):
                return copy
            if pin is not None or copy.copied_revision >= max(sweeper.store.compacted, 1):
                former, pin = pin, sweeper.pin(copy.copied_revision)
                _release(sweeper, former)
            if pause_s and not is_awaited:
                await deferLater(state.database.clock, pause_s)
    except BaseException as error:
        copy.discard(state.database)
        if isinstance(error, OSError) and error.errno == errno.ENOSPC:
            space = await state.database.run(lambda backend: space_text(directory, backend.size().in_use))
            raise OSError(error.errno, f"{error.strerror}; {space}") from error
        raise
    finally:
        _release(sweeper, pin)
    copy.discard(state.database)
    return None


def _copy_steps(_: Backend, copy: StateCopy, count: int) -> bool:
    return any(copy.copy_some() for _ in range(count))


def _release(sweeper: CompactionSweeper, pin: int | None) -> None:
    if pin is None:
        sweeper.release()
    else:
        sweeper.unpin(pin)


def sorted_keys(records: dict[bytes, bytes]) -> Iterator[bytes]:
    """The keys in ascending order. One call of ``sorted`` for all of them would hold the interpreter lock too long."""
    return merge(*[sorted(keys) for keys in in_slices(list(records), _SORTED_KEYS)])


def crc32c_of(file: IO[bytes]) -> Steps[int]:
    """The CRC-32C of a whole file, as in :attr:`StateCopy.crc32c`. Each step blocks."""
    file.seek(0)
    crc = 0
    while part := file.read(BYTES_AT_A_TIME):
        crc = int(google_crc32c.extend(crc, part))
        yield
    return crc


def _are_consistent(columns: RowColumns) -> bool:
    """Whether each row has a key, and no numbers that contradict each other."""
    rows = zip(columns.revisions, columns.create_revisions, columns.versions, columns.tombstones, strict=True)
    return all(columns.keys) and all(
        revision >> SUB_BITS > 0 if is_deleted else 0 < created <= revision >> SUB_BITS and version > 0
        for revision, created, version, is_deleted in rows
    )


def _etcd_meta(meta: dict[bytes, bytes], applied: SnapshotMeta) -> dict[bytes, bytes]:
    """The ``meta`` bucket as etcd 3.5 writes it."""
    state = applied.conf_state
    fields: dict[str, object] = {}  # As in Go, empty lists are left out, but false values are not.
    if state.voters:
        fields["voters"] = list(state.voters)
    if state.learners:
        fields["learners"] = list(state.learners)
    fields["auto_leave"] = False
    found = {
        b"consistent_index": applied.index.to_bytes(8, "big"),
        b"term": applied.term.to_bytes(8, "big"),
        b"confState": json.dumps(fields, separators=(",", ":")).encode(),
    }
    for ours, theirs in ((META_COMPACTED, b"scheduledCompactRev"), (META_COMPACTION_DONE, b"finishedCompactRev")):
        revision = int(meta.get(ours, b"-1"))
        if revision >= 0:
            found[theirs] = REVISION.pack(revision, b"_", 0)
    return found
