"""Copies a member's whole database to another one, of the same or another kind."""

import struct
from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import starmap
from typing import Final

from twistedkv.storage.backend import MAX_MAIN, Backend, Batch, Bucket, RevisionRow, TimedBackend, last_of, main_of
from twistedkv.storage.mvcc.store import META_REVISION
from twistedkv.storage.origins import AuthoredBackend
from twistedkv.storage.paging import scan_page

OnRow = Callable[[int, int], None]  # A progress callback, which gets the revision reached so far and the last revision.

_LAST: Final = last_of(MAX_MAIN)
_ROWS_AT_A_TIME: Final = 2_000
_RECORDS_AT_A_TIME: Final = 10_000
_TIMES_AT_A_TIME: Final = 10_000
_ROW: Final = struct.Struct(">QQQqII?")  # revision, create revision, version, lease, two lengths, tombstone
_RECORD: Final = struct.Struct(">II")  # lengths of key and value
_TIME: Final = struct.Struct(">Qq")  # revision, second


def copy_database(source: Backend, target: Backend, progress: OnRow) -> bytes:
    """Copy between two open databases in one transaction, which is durable on return, or changes nothing.

    Returns:
        The hash of what was read, to be compared with :func:`hash_database` of the target.
    """
    content = _Content(source, progress, target)
    target.replace(content.batches())
    target.sync()
    return content.digest()


def hash_database(backend: Backend, progress: OnRow, target: Backend | None = None) -> bytes:
    """The SHA-256 of the content, or of the part that ``target`` can store. It is the same in each kind of database."""
    content = _Content(backend, progress, target)
    for _ in content.batches():
        pass
    return content.digest()


def batches_of(backend: Backend) -> Iterator[Batch]:
    """The whole content of a database, as :meth:`Backend.replace` takes it."""
    return _Content(backend, lambda done, total: None).batches()


def is_empty(backend: Backend) -> bool:
    """Whether a database has no records and no rows."""
    return not backend.scan(0, _LAST, 1) and not any(backend.records(bucket) for bucket in Bucket)


class _Content:
    """Reads a whole database in a fixed order, and hashes it."""

    def __init__(self, backend: Backend, progress: OnRow, target: Backend | None = None) -> None:
        self._backend = backend
        self._progress = progress
        self._target = backend if target is None else target
        self._hash = sha256()

    def digest(self) -> bytes:
        """The hash of everything that :meth:`batches` has returned."""
        return self._hash.digest()

    def batches(self) -> Iterator[Batch]:
        """The whole content of the database, in batches that together may be larger than memory."""
        for bucket in Bucket:
            yield from self._records(bucket)
        last = int(self._backend.records(Bucket.META).get(META_REVISION, b"0"))
        rows = scan_page(self._backend, 0, _LAST, _ROWS_AT_A_TIME).rows
        while rows:
            self._hash.update(b"".join(map(_encode, rows)))
            # SQLite returns tombstones as 0 and 1, which PostgreSQL does not accept as a boolean.
            yield Batch([RevisionRow(*row[:-1], bool(row[-1])) for row in rows])
            self._progress(main_of(rows[-1].revision), last)
            rows = scan_page(self._backend, rows[-1].revision + 1, _LAST, _ROWS_AT_A_TIME).rows
        if isinstance(self._target, TimedBackend) and isinstance(self._backend, TimedBackend):
            yield from self._times(self._backend)
        if isinstance(self._target, AuthoredBackend) and isinstance(self._backend, AuthoredBackend):
            yield from self._origins(self._backend)

    def _records(self, bucket: Bucket) -> Iterator[Batch]:
        records = self._backend.records(bucket)
        batch = Batch()
        for key in sorted(records):
            value = records[key]
            self._hash.update(b"".join((bucket.value.encode(), _RECORD.pack(len(key), len(value)), key, value)))
            batch.records[bucket, key] = value
            if len(batch.records) == _RECORDS_AT_A_TIME:
                yield batch
                batch = Batch()
        yield batch

    def _times(self, backend: TimedBackend) -> Iterator[Batch]:
        times = backend.scan_times(0, MAX_MAIN, _TIMES_AT_A_TIME)
        while times:
            self._hash.update(b"".join(starmap(_TIME.pack, times)))
            yield Batch(times=times)
            times = backend.scan_times(times[-1].revision + 1, MAX_MAIN, _TIMES_AT_A_TIME)

    def _origins(self, backend: AuthoredBackend) -> Iterator[Batch]:
        first = 0
        while records := backend.scan_origins(first, MAX_MAIN, _ROWS_AT_A_TIME):
            self._hash.update(b"".join(b"%d %d %b" % record for record in records))
            yield Batch(origins=records)
            first = records[-1].last + 1


def _encode(row: RevisionRow) -> bytes:
    revision, key, create_revision, version, lease, value, tombstone = row
    head = _ROW.pack(revision, create_revision, version, lease, len(key), len(value), tombstone)
    return b"".join((head, key, value))
