"""Reads etcd's database file and converts it into batches for our database. No I/O, and no writing.

The file is a snapshot, or ``member/snap/db`` in a data directory, written by twistedkv or by etcd 3.4 or later. It has
the keys, leases, alarms and users. The caller provides the log index and the members: for a snapshot from another
member, they are in its message (:mod:`twistedkv.server.etcdfiles.reader`); a restored cluster has new ones
(:mod:`twistedkv.server.snapshot.memberdata`).

We check that pages are inside the file, keys ascend and messages can be decoded. bbolt pages have no checksums, so this
does not detect corrupt values. Source: etcd ``server/storage/schema``.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice, pairwise, starmap
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError

from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.lease_pb2 import Lease
from twistedkv.pb.rpc_pb2 import AlarmMember
from twistedkv.raft.messages import SnapshotMeta
from twistedkv.server.etcdfiles.bbolt import BoltError, BoltReader, ByteSource, Leaf, ascend
from twistedkv.server.integrity.records import DECODERS
from twistedkv.state.apply import (
    CLUSTER_VERSION,
    META_APPLIED_INDEX,
    META_APPLIED_TERM,
    META_INSTALLED,
    META_PARENT,
    META_SERIES,
)
from twistedkv.state.cluster.levels import SERIES_FORMAT
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.records import META_DIRECTORY_INDEX, load_store, records_of
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import (
    MAX_MAIN,
    SUB_BITS,
    SUB_MASK,
    Batch,
    Bucket,
    OriginRecord,
    RevisionRow,
    RevisionTime,
    main_of,
    pack,
)
from twistedkv.storage.mvcc.encoding import REVISION
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION
from twistedkv.storage.mvcc.undated import UndatedRange, undated_in, undated_records

BATCH_ROWS: Final = 2_048  # This is a multiple of the rows in one SQL statement.
BATCH_BYTES: Final = 4 << 20  # A batch ends at either limit.

KEYS: Final = "key"
_META: Final = "meta"
_MEMBERS: Final = "members"
_REMOVED: Final = "members_removed"
RECORDS: Final = {  # The buckets that have the same content as ours.
    "alarm": Bucket.ALARMS,
    "auth": Bucket.AUTH,
    "authRoles": Bucket.AUTH_ROLES,
    "authUsers": Bucket.AUTH_USERS,
    "cluster": Bucket.CLUSTER,
    "lease": Bucket.LEASES,
}

TIMES: Final = "twistedkv_times"
"""A bucket that only twistedkv writes: when revisions were reached.

Each pair is a :class:`~twistedkv.storage.backend.RevisionTime`, as two big-endian numbers of 8 bytes. The first pair is
0 and the last revision for which the bucket is complete. An etcd that was restored from our file keeps the bucket, but
does not continue it. So if the file has a later revision, the bucket is ignored.
"""

ORIGINS: Final = "twistedkv_origins"
"""A bucket that only twistedkv writes: the authors and messages of revisions.

Each pair is an :class:`~twistedkv.storage.backend.OriginRecord`. The key is its last revision, and the value its first
revision and its data. Both numbers are big-endian, in 8 bytes.
"""

OWN: Final = "twistedkv"
"""A bucket that only twistedkv writes. It has these keys:

- ``place``: the values of ``consistent_index`` and ``term`` in the bucket ``meta``. An etcd that was restored from our
  file keeps our buckets, but does not continue them. So if the file has other values, this bucket and the next one are
  ignored.
- ``series``: see :mod:`twistedkv.state.cluster.levels`; may be empty.
- ``checked``: empty; says that the writer has found all rows consistent. Only in a snapshot for a member.
- ``version``: the cluster version, if the bucket ``cluster`` lacks it for the sake of etcd 3.5. Only in a backup.
- ``v2_index``: the index of the v2 store, in 8 bytes. Only in a backup.
- ``undated/…``: see :mod:`twistedkv.storage.mvcc.undated`.
"""
V2_NODES: Final = "twistedkv_v2"
"""Only in a backup: the records of ``Bucket.DIRECTORY``, except the cluster's own nodes."""

NUMBER: Final = Struct(">Q")
_ROW_BYTES: Final = 100  # The approximate memory of a row, in addition to key and value.

_SHOWN: Final = 200  # An error message shows this many bytes of bad input.


class SnapshotCorruptError(Exception):
    """A snapshot is corrupt or inconsistent; the message says why, in one line."""


@dataclass(frozen=True, slots=True)
class ClusterPart:
    """The part of a member's state that is not in etcd's database file."""

    meta: SnapshotMeta  # The state's position in the log.
    membership: Membership
    cluster_version: str  # This is empty if the cluster has not decided on a version yet.
    v2_store: V2Store


class EtcdFile:
    """An open etcd database file. The constructor only reads the small ``meta`` bucket.

    Args:
        data: the whole file; a checksum after the database is ignored.

    Raises:
        SnapshotCorruptError: the file is corrupt or not an etcd database. All methods may raise this.
    """

    def __init__(self, data: ByteSource) -> None:
        try:
            self._bolt = BoltReader(data)
        except BoltError as error:
            raise SnapshotCorruptError(f"the database is damaged: {error}") from error
        missing = sorted({KEYS, _META, _MEMBERS, _REMOVED, *RECORDS} - set(self.buckets))
        if missing:
            raise SnapshotCorruptError(f"the database has no bucket {missing[0]}")
        self._marks = {key.decode("latin-1"): value for key, value in self.items(_META)}
        self.compaction_done, begun = (self._compaction(name) for name in ("finishedCompactRev", "scheduledCompactRev"))
        self.compacted = max(self.compaction_done, begun)  # The compact revision, or -1 if there was no compaction.

    @property
    def buckets(self) -> list[str]:
        """The names of all buckets, ascending; :meth:`items` takes them."""
        return [name.decode("latin-1") for name in self._bolt.buckets]

    @property
    def size_bytes(self) -> int:
        """The size of the database, without a checksum behind it."""
        return self._bolt.size_bytes

    @property
    def index(self) -> int:
        """The index of the last log entry that was applied to the database."""
        return _number(_META, "consistent_index", self._marks.get("consistent_index", b""))

    @property
    def term(self) -> int | None:
        """The term of the last applied entry; None before etcd 3.5."""
        return _number(_META, "term", self._marks["term"]) if "term" in self._marks else None

    @property
    def storage_version(self) -> str:
        """The version of etcd's schema; empty before etcd 3.6."""
        return self._marks.get("storageVersion", b"").decode("latin-1")

    @property
    def cluster_version(self) -> str:
        """The cluster version; empty if it was not decided yet."""
        versions = [value for key, value in self.items("cluster") if key == CLUSTER_VERSION]
        return _parsed("cluster", CLUSTER_VERSION, bytes.decode, versions[0]) if versions else ""

    @property
    def original_version(self) -> str:
        """Like :attr:`cluster_version`, but also if a backup hides the version from etcd."""
        return self._own().get(b"version", b"").decode("latin-1") or self.cluster_version

    @property
    def series(self) -> str:
        """The series of the cluster that has written the file; empty if the file does not say it."""
        series = self._own().get(b"series", b"").decode("latin-1")
        return series if SERIES_FORMAT.fullmatch(series) else ""

    @property
    def has_checked_rows(self) -> bool:
        """Whether the writer has made sure that :meth:`rows` accepts all rows, unless the file was corrupted since."""
        return b"checked" in self._own()

    def v2_store(self) -> V2Store:
        """The v2 keys, users and roles in a backup, without members and events; empty if the file has none."""
        index = self._own().get(b"v2_index")
        if index is None:
            return load_store({}, {}, 0)
        if V2_NODES not in self.buckets:
            raise SnapshotCorruptError(f"the database has no bucket {V2_NODES}")
        try:
            return load_store(dict(self.items(V2_NODES)), {}, _number(OWN, "v2_index", index), consume=True)
        except ValueError as error:
            raise SnapshotCorruptError(f"bucket {V2_NODES} is damaged: {error}") from error

    def members(self) -> dict[int, MemberInfo]:
        """The members in the ``members`` bucket, by id. Some releases of etcd 3.5 leave it incomplete."""
        found: dict[int, MemberInfo] = {}
        for key, value in self.items(_MEMBERS):
            described = _parsed(_MEMBERS, key, MemberInfo.from_json, value)
            if b"%x" % described.id != key:
                raise _corrupt(_MEMBERS, key, f"describes member {described.id:x}")
            found[described.id] = described
        return found

    def removed_members(self) -> set[int]:
        """The ids in the ``members_removed`` bucket."""
        return {_parsed(_REMOVED, key, _id, key) for key, _ in self.items(_REMOVED)}

    def batches(
        self, cluster: ClusterPart, marks: Mapping[bytes, bytes], bump_revision: int = 0, with_rows: bool = True
    ) -> Iterator[Batch]:
        """Yield all rows and records, for :meth:`~twistedkv.storage.backend.Backend.replace`.

        Args:
            marks: additional records for ``Bucket.META``.
            bump_revision: raise the revision by this much, and mark everything before as compacted.
            with_rows: if false, the batches are only good for checking the records.
        """
        batch, size = Batch(), 0
        for bucket, key, value in self._records(cluster):
            batch.records[bucket, key] = value
            size += len(key) + len(value) + _ROW_BYTES
            if len(batch.records) >= BATCH_ROWS or size >= BATCH_BYTES:
                yield batch
                batch, size = Batch(), 0
        last = 0
        for keys, values in self.leaves(KEYS) if with_rows else ():
            batch.rows += parse_rows(keys, values, last)
            last = batch.rows[-1].revision
            size += sum(map(len, values)) + len(values) * _ROW_BYTES
            while len(batch.rows) >= BATCH_ROWS or size >= BATCH_BYTES:
                rest, batch.rows = batch.rows[BATCH_ROWS:], batch.rows[:BATCH_ROWS]
                yield batch
                batch, size = Batch(rest), sum(len(row.key) + len(row.value) + _ROW_BYTES for row in rest)
        compacted = self.compacted
        times = self.times(max(main_of(last), compacted, 1))
        while some := list(islice(times, BATCH_ROWS)):
            yield Batch(times=some)
        origins = starmap(_origin, self.items(ORIGINS) if with_rows and ORIGINS in self.buckets else ())
        while records := list(islice(origins, BATCH_ROWS)):
            yield Batch(origins=records)
        undated = self.undated
        if bump_revision:
            compacted = main_of(last) + bump_revision
            undated = [each._replace(last=compacted) if each.last >= main_of(last) else each for each in undated]
            if compacted > MAX_MAIN:
                raise SnapshotCorruptError(f"revision {compacted} would be too high; the highest is {MAX_MAIN}")
            last = pack(compacted)
            batch.rows.append(_without_key(last))
        meta = meta_records(cluster, main_of(last), compacted, self.compaction_done)
        for name, text in {**meta, **undated_records(undated), **marks}.items():
            batch.records[Bucket.META, name] = text
        if self.series and META_SERIES not in marks:  # The data goes to a new series.
            batch.records[Bucket.META, META_PARENT + self.series.encode()] = b"%d" % self.index
        yield batch

    def rows(self) -> Iterator[RevisionRow]:
        """All revisions, ascending."""
        before = 0
        for keys, values in self.leaves(KEYS):
            rows = parse_rows(keys, values, before)
            before = rows[-1].revision
            yield from rows

    def times(self, last: int) -> Iterator[RevisionTime]:
        """When revisions were reached, ascending; empty if the file does not say it.

        Args:
            last: the last main revision in the file.
        """
        if TIMES not in self.buckets:
            return
        for key, value in self.items(TIMES):
            time = RevisionTime(*(_number(TIMES, key.hex(), field) for field in (key, value)))
            if time.revision:
                yield time
            elif time.second != last:
                return

    @property
    def undated(self) -> list[UndatedRange]:
        """The revisions to which :meth:`times` do not apply."""
        return undated_in(self._own())

    def items(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """The pairs of :meth:`leaves`, one by one."""
        return chain.from_iterable(zip(*leaf, strict=True) for leaf in self.leaves(name))

    def leaves(self, name: str) -> Iterator[Leaf]:
        """The pairs of a bucket as they are, a page at a time; checks that their keys ascend. No page is empty."""
        before = b""
        try:
            for keys, values in self._bolt.leaves(name.encode("latin-1")):
                if not ascend(before, keys):
                    before, key = next(pair for pair in pairwise([before, *keys]) if pair[0] >= pair[1])
                    raise _corrupt(name, key, f"does not come after {before[:_SHOWN].hex()}")
                if keys:
                    before = keys[-1]
                    yield keys, values
        except BoltError as error:
            raise SnapshotCorruptError(f"bucket {name} is damaged: {error}") from error

    def _own(self) -> dict[bytes, bytes]:
        """The bucket :data:`OWN`; empty if it is missing or out of date."""
        own = dict(self.items(OWN)) if OWN in self.buckets else {}
        place = self._marks.get("consistent_index", b"") + self._marks.get("term", b"")
        return own if own.get(b"place") == place else {}

    def _compaction(self, name: str) -> int:
        """Read the main revision of a compaction; -1 if there was none."""
        value = self._marks.get(name)
        if value is None:
            return -1
        if len(value) != REVISION.size or (main := int(REVISION.unpack(value)[0])) > MAX_MAIN:
            raise SnapshotCorruptError(f"bucket {_META}: {name} is not a revision")
        return main

    def _records(self, cluster: ClusterPart) -> Iterator[tuple[Bucket, bytes, bytes]]:
        """All records except those of ``Bucket.META``."""
        for name, bucket in RECORDS.items():
            for key, value in self.items(name):
                match bucket:
                    case Bucket.ALARMS:
                        alarm = _parsed(name, key, AlarmMember.FromString, key)
                        yield bucket, alarm.SerializeToString(deterministic=True), bytes(value)
                        continue
                    case Bucket.LEASES:
                        lease = _parsed(name, key, Lease.FromString, value)
                        if not lease.ID or lease.ID.to_bytes(8, "big", signed=True) != key:
                            raise _corrupt(name, key, f"holds lease {lease.ID:x}")
                    case Bucket.AUTH | Bucket.AUTH_USERS | Bucket.AUTH_ROLES:
                        _parsed(name, key, partial(DECODERS[bucket], key), value)
                    case Bucket.CLUSTER if key == CLUSTER_VERSION:
                        continue
                    case Bucket.CLUSTER:
                        _parsed(name, key, partial(DECODERS[bucket], key), value)
                yield bucket, key, value
        yield from cluster_records(cluster)


def cluster_records(cluster: ClusterPart) -> Iterator[tuple[Bucket, bytes, bytes]]:
    """The records of the cluster version, the members and the v2 store."""
    if cluster.cluster_version:
        yield Bucket.CLUSTER, CLUSTER_VERSION, cluster.cluster_version.encode()
    for member in cluster.membership.listed():
        yield Bucket.MEMBERS, b"%x" % member.id, member.to_json()
    for member_id in sorted(cluster.membership.removed):
        yield Bucket.MEMBERS_REMOVED, b"%x" % member_id, b"removed"
    yield from records_of(cluster.v2_store)


def meta_records(cluster: ClusterPart, last: int, compacted: int, compaction_done: int = -1) -> dict[bytes, bytes]:
    """The records of ``Bucket.META``; ``last`` is the main revision of the last row."""
    index, term, _ = cluster.meta
    marks = {
        META_DIRECTORY_INDEX: cluster.v2_store.index,
        # All rows of the last revisions may have been compacted (etcd mvcc/kvstore.go, restore).
        META_REVISION: max(last, compacted, 1),
        META_APPLIED_INDEX: index,
        META_APPLIED_TERM: term,
        META_INSTALLED: index,
    }
    if compacted >= 0:
        marks[META_COMPACTED] = compacted
    if compaction_done >= 0:
        marks[META_COMPACTION_DONE] = compaction_done
    return {name: b"%d" % value for name, value in marks.items()}


def parse_rows(keys: list[bytes], values: list[bytes], before: int = 0) -> list[RevisionRow]:
    """The rows of a page of the bucket :data:`KEYS`.

    Args:
        before: the packed revision of the previous row.

    Raises:
        SnapshotCorruptError: a row is corrupt.
    """
    pair = KeyValue()  # All rows share one message, because creating it costs as much as parsing.
    parse, unpack, new, size = pair.ParseFromString, REVISION.unpack_from, tuple.__new__, REVISION.size
    rows = []
    for name, value in zip(keys, values, strict=True):
        tombstone = len(name) != size
        if tombstone and name[size:] != b"t":
            raise _corrupt(KEYS, name, "is not a revision")
        main, mark, sub = unpack(name)
        if mark != b"_" or not 0 < main <= MAX_MAIN or sub > SUB_MASK:
            raise _corrupt(KEYS, name, f"is not a valid revision: {main}, {sub}")
        revision = main << SUB_BITS | sub
        if revision <= before:  # This is possible even with ascending keys, because a tombstone's key is longer.
            raise _corrupt(KEYS, name, "is duplicated")
        before = revision
        try:
            parse(value)
        except DecodeError as error:
            raise _corrupt(KEYS, name, f"cannot be read: {str(error)[:_SHOWN]}") from error
        key, created, version = pair.key, pair.create_revision, pair.version
        if not key:
            if value or tombstone:
                raise _corrupt(KEYS, name, "has no key")
            rows.append(_without_key(revision))
        elif tombstone:
            rows.append(RevisionRow(revision, key, 0, 0, 0, b"", True))
        elif pair.mod_revision == main and 0 < created <= main and version > 0:
            rows.append(new(RevisionRow, (revision, key, created, version, pair.lease, pair.value, False)))
        else:
            raise _corrupt(KEYS, name, "contradicts itself")
    return rows


def _origin(key: bytes, value: bytes) -> OriginRecord:
    last, first = (_number(ORIGINS, key.hex(), field) for field in (key, value[: NUMBER.size]))
    if not 0 < first <= last <= MAX_MAIN:
        raise _corrupt(ORIGINS, key, "is not a range of revisions")
    return OriginRecord(last, first, bytes(value[NUMBER.size :]))


def _without_key(revision: int) -> RevisionRow:
    """A row that only raises the revision, as ``snapshot restore --bump-revision`` writes it."""
    return RevisionRow(revision, b"", 0, 0, 0, b"", False)


def _parsed[T](bucket: str, key: bytes, parse: Callable[[bytes], T], value: bytes) -> T:
    try:
        return parse(value)
    except (DecodeError, ValueError, RecursionError) as error:
        raise _corrupt(bucket, key, f"cannot be read: {str(error)[:_SHOWN]}") from error


def _corrupt(bucket: str, key: bytes, what: str) -> SnapshotCorruptError:
    return SnapshotCorruptError(f"bucket {bucket}: {key[:_SHOWN].hex()} {what}")


def _number(bucket: str, key: str, value: bytes) -> int:
    if len(value) != NUMBER.size:
        raise SnapshotCorruptError(f"bucket {bucket}: {key} has {len(value)} bytes")
    return int(NUMBER.unpack(value)[0])


def _id(text: bytes) -> int:
    found = int(text, 16)
    if text != b"%x" % found or not 0 < found < 1 << 64:
        raise ValueError("not a member id")
    return found
