"""A base class for backends on databases that keep pairs of bytes in the order of their keys, such as LMDB or RocksDB.

The first byte of a pair's key tells the kind:

- ``b``, the name of a bucket and the hash of a key: a record.
- ``c``: the last revision that a compaction has examined. Up to it, each key has at most one row, which is a put.
- ``k``, the name of a key and a revision: the index by key. The newest revision comes first, and the value is empty.
- ``o`` and a main revision: the first revision and the data of the origins that end with it.
- ``t`` and a main revision: the second of a time. The newest time comes first.
- ``u`` and a second: the main revision of the same time.
- ``v`` and a revision: a row. These pairs are the last ones, so that new rows are added at the end.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from hashlib import sha256
from itertools import islice, takewhile
from struct import Struct
from typing import Final, Protocol

from twistedkv.storage.backend import (
    FROM_KEY,
    MAX_MAIN,
    BackendError,
    Batch,
    Bucket,
    OriginRecord,
    RevisionRow,
    RevisionTime,
    last_of,
    main_of,
    pack,
)

_NAME_BYTES: Final = 400  # A key's name is cut to this length. A name that was longer then gets a hash appended.
_POSITION: Final = b"c"
_LAST: Final = 2**63 - 1
_NUMBER: Final = Struct(">Q")
_ROW: Final = Struct(">qqq?I")  # create_revision, version, lease, tombstone, length of the key; key and value follow


class OrderedTransaction(Protocol):
    """Reads and changes the pairs of a database. Their keys have at most 450 bytes."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""

    def put(self, key: bytes, value: bytes) -> object:
        """Add a pair, or replace the one with this key."""

    def append(self, key: bytes, value: bytes) -> bool:
        """Add a pair after all others. Returns False if one of them has the same key or a higher one."""

    def delete(self, key: bytes) -> object:
        """Delete the pair with this key, if there is one."""

    def clear(self) -> None:
        """Delete all pairs."""

    def items(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs from the key ``first`` on, in bytewise order. Nothing is changed meanwhile."""


class OrderedBackend(ABC):
    """The part of a :class:`~twistedkv.storage.backend.TimedBackend` that all ordered databases have in common.

    A subclass adds :meth:`transaction`, and the methods ``open``, ``close``, ``sync``, ``size`` and ``defragment``.
    """

    @abstractmethod
    def transaction(self, writes: bool = False) -> AbstractContextManager[OrderedTransaction]:
        """Run the block in a transaction, which is rolled back if the block raises an error.

        Raises:
            BackendError: the database has failed. Errors of the block are passed on unchanged.
        """

    def write(self, batch: Batch) -> None:
        with self.transaction(writes=True) as txn:
            _put(txn, batch)

    def replace(self, batches: Iterable[Batch]) -> None:
        with self.transaction(writes=True) as txn:
            txn.clear()
            for batch in batches:
                _put(txn, batch)

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        start = _name_of_records(bucket)
        with self.transaction() as txn:
            found = takewhile(lambda pair: pair[0].startswith(start), txn.items(start))
            return {row.key: row.value for row in (_decode(0, data) for _, data in found)}

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        with self.transaction() as txn:
            return list(islice(_between(txn, first, last), limit))

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        with self.transaction() as txn:
            found = [(revision, txn.get(_name_of_row(revision))) for revision in sorted(set(revisions))]
        return [_decode(revision, data) for revision, data in found if data is not None]

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        end = key + b"\0" if range_end is None else range_end
        is_endless = range_end == FROM_KEY
        position = _name_of_key(key)[:_NAME_BYTES]  # The hashes that follow do not sort like the keys.
        stop = b"l" if is_endless else _name_of_key(end)[:_NAME_BYTES]  # All names begin with k.
        revisions = []
        with self.transaction() as txn:
            while True:
                found, _ = next(txn.items(position), (None, None))
                if found is None or found[:_NAME_BYTES] > stop:
                    break
                name = found[: -_NUMBER.size]  # This removes the revision.
                revisions.append(_newest(txn, name, last))
                position = name + b"\xff"  # This is after all revisions of the key.
        rows = [row for row in self.rows(revisions) if key <= row.key and (is_endless or row.key < end)]
        return sorted((row for row in rows if not row.tombstone), key=lambda row: row.key)

    def surviving(self, first: int, last: int, compacted: int, limit: int) -> list[RevisionRow]:
        bound = last_of(compacted)
        with self.transaction() as txn:
            rows = _between(txn, first, last)
            return list(islice((row for row in rows if row.revision > bound or not _is_old(txn, row, last)), limit))

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        """Do one step of a compaction, from where the last step stopped, even if that was in an earlier compaction."""
        examined = 0
        old: dict[int, bytes] = {}  # The keys of the rows to delete, by revision.
        with self.transaction(writes=True) as txn:
            (position,) = _NUMBER.unpack(txn.get(_POSITION) or _NUMBER.pack(0))
            for row in islice(_between(txn, position + 1, last_of(compacted)), limit):
                examined = row.revision
                if earlier := _newest(txn, _name_of_key(row.key), position):
                    old[earlier] = row.key
                if _is_old(txn, row, last_of(compacted)):
                    old[row.revision] = row.key
            _delete(txn, old, position)
            if examined:
                _drop_times(txn, main_of(position), main_of(examined))
                txn.put(_POSITION, _NUMBER.pack(examined))
        return len(old), examined

    def compact_replaced(self, revision: int, after: int, limit: int) -> tuple[int, int]:
        """See :class:`~twistedkv.storage.capabilities.Capabilities`."""
        examined, before = 0, last_of(revision - 1)
        old: dict[int, bytes] = {}
        with self.transaction(writes=True) as txn:
            for row in islice(_between(txn, max(after, before) + 1, last_of(revision)), limit):
                examined = row.revision
                if earlier := _newest(txn, _name_of_key(row.key), before):
                    old[earlier] = row.key
            _delete(txn, old, before)
        return len(old), examined

    def last_time(self) -> RevisionTime | None:
        with self.transaction() as txn:
            return _time_of(txn, MAX_MAIN)

    def times(self, revisions: Sequence[int]) -> list[int]:
        with self.transaction() as txn:
            times = [_time_of(txn, main) if _has_rows(txn, main, main) else None for main in revisions]
        return [time.second if time else 0 for time in times]

    def first_after(self, seconds: Sequence[int]) -> list[int]:
        with self.transaction() as txn:
            times = [next(_times_after(txn, second), None) for second in seconds]
        return [time.revision if time else 0 for time in times]

    def scan_times(self, first: int, last: int, limit: int) -> list[RevisionTime]:
        with self.transaction() as txn:
            earlier = _time_of(txn, first - 1)
            times = _times_after(txn, earlier.second if earlier else 0)
            return list(islice(takewhile(lambda time: time.revision <= last, times), limit))

    def scan_origins(self, first: int, last: int, limit: int) -> list[OriginRecord]:
        with self.transaction() as txn:
            return list(islice(takewhile(lambda record: record.last <= last, _origins_from(txn, first)), limit))


def _put(txn: OrderedTransaction, batch: Batch) -> None:
    for row in batch.rows:
        if not txn.append(_name_of_row(row.revision), _encode(row)):
            raise BackendError(f"revision {row.revision} is not higher than all others in the database")
        txn.put(_name_in_index(row.key, row.revision), b"")
    for (bucket, key), value in batch.records.items():
        name = _name_of_records(bucket) + sha256(key).digest()
        if value is None:
            txn.delete(name)
        else:
            txn.put(name, _encode(RevisionRow(0, key, 0, 0, 0, value, False)))
    for time in batch.times:
        txn.put(_name_of_time(time.revision), _NUMBER.pack(time.second))
        txn.put(_name_of_second(time.second), _NUMBER.pack(time.revision))
    for record in batch.origins:
        txn.put(_name_of_origins(record.last), _NUMBER.pack(record.first) + record.data)


def _delete(txn: OrderedTransaction, keys: dict[int, bytes], last: int) -> None:
    """Delete the rows with these revisions and keys. For those up to ``last``, also delete the times without rows."""
    for revision, key in keys.items():
        txn.delete(_name_of_row(revision))
        txn.delete(_name_in_index(key, revision))
    for main in {main_of(revision) for revision in keys if revision <= last}:
        _drop_times(txn, main, main)
    for main in set(map(main_of, keys)):
        record = next(_origins_from(txn, main), None)
        if record and not _has_rows(txn, record.first, record.last):
            txn.delete(_name_of_origins(record.last))


def _origins_from(txn: OrderedTransaction, main: int) -> Iterator[OriginRecord]:
    """The records that end with this main revision or a later one."""
    for name, value in takewhile(lambda pair: pair[0].startswith(b"o"), txn.items(_name_of_origins(main))):
        yield OriginRecord(_NUMBER.unpack_from(name, 1)[0], _NUMBER.unpack_from(value)[0], value[_NUMBER.size :])


def _between(txn: OrderedTransaction, first: int, last: int) -> Iterator[RevisionRow]:
    """The rows between two revisions, including both."""
    for name, data in txn.items(_name_of_row(first)):
        revision = _NUMBER.unpack_from(name, 1)[0]
        if revision > last:
            return
        yield _decode(revision, data)


def _newest(txn: OrderedTransaction, name: bytes, last: int) -> int:
    """The newest revision up to ``last`` of the key with this name, or 0."""
    found, _ = next(txn.items(name + _NUMBER.pack(_LAST - last)), (b"", b""))
    return _LAST - _NUMBER.unpack_from(found, len(name))[0] if found.startswith(name) else 0


def _is_old(txn: OrderedTransaction, row: RevisionRow, last: int) -> bool:
    """Whether a compaction at revision ``last`` drops a row up to it."""
    return row.tombstone or _newest(txn, _name_of_key(row.key), last) != row.revision


def _has_rows(txn: OrderedTransaction, first: int, last: int) -> bool:
    """Whether there are rows between two main revisions, including both."""
    return next(_between(txn, pack(first), last_of(last)), None) is not None


def _time_of(txn: OrderedTransaction, main: int) -> RevisionTime | None:
    """The last time up to a main revision."""
    name, second = next(txn.items(_name_of_time(main)), (b"", b""))
    if not name.startswith(b"t"):
        return None
    return RevisionTime(_LAST - _NUMBER.unpack_from(name, 1)[0], *_NUMBER.unpack(second))


def _times_after(txn: OrderedTransaction, second: int) -> Iterator[RevisionTime]:
    """All times after the end of a second, ascending."""
    for name, main in txn.items(_name_of_second(max(second + 1, 0))):
        if not name.startswith(b"u"):
            return
        yield RevisionTime(*_NUMBER.unpack(main), *_NUMBER.unpack_from(name, 1))


def _drop_times(txn: OrderedTransaction, first: int, last: int) -> None:
    """Delete the times without rows, after rows between these main revisions were deleted."""
    time = _time_of(txn, first) or next(_times_after(txn, 0), None)
    while time and time.revision <= last:
        following = next(_times_after(txn, time.second), None)
        if following is None:  # The last time always stays.
            return
        if not _has_rows(txn, time.revision, following.revision - 1):
            txn.delete(_name_of_time(time.revision))
            txn.delete(_name_of_second(time.second))
        time = following


def _name_of_row(revision: int) -> bytes:
    return b"v" + _NUMBER.pack(revision)


def _name_of_key(key: bytes) -> bytes:
    """The name of a key in the index. Names sort like their keys, and none is a prefix of another."""
    name = b"k" + key.replace(b"\0", b"\0\1") + b"\0\0"
    return name if len(name) <= _NAME_BYTES else name[:_NAME_BYTES] + sha256(key).digest()


def _name_in_index(key: bytes, revision: int) -> bytes:
    return _name_of_key(key) + _NUMBER.pack(_LAST - revision)


def _name_of_time(main: int) -> bytes:
    return b"t" + _NUMBER.pack(_LAST - main)


def _name_of_origins(main: int) -> bytes:
    return b"o" + _NUMBER.pack(main)


def _name_of_second(second: int) -> bytes:
    return b"u" + _NUMBER.pack(second)


def _name_of_records(bucket: Bucket) -> bytes:
    return b"b" + bucket.value.encode() + b"/"


def _encode(row: RevisionRow) -> bytes:
    numbers = _ROW.pack(row.create_revision, row.version, row.lease, row.tombstone, len(row.key))
    return b"".join((numbers, row.key, row.value))


def _decode(revision: int, data: bytes) -> RevisionRow:
    create_revision, version, lease, tombstone, key_bytes = _ROW.unpack_from(data)
    end = _ROW.size + key_bytes
    return RevisionRow(revision, data[_ROW.size : end], create_revision, version, lease, data[end:], tombstone)
