"""The checksums of rows and records in SQL databases. They are part of the stored format.

A row's checksum has two halves. The upper one covers everything but the bytes of the value, so that the copy in the
row's entry in ``key_revisions`` can be verified without the value. The lower one covers the value. Each checksum
includes the location of the data, so a row that has moved to another key or revision does not match.

Data that an earlier release has written has the checksum None, and is accepted without verification.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from operator import add
from typing import Any, Final

from google_crc32c import extend, value

from twistedkv.storage.backend import DamagedError, RevisionRow, main_of

DELETED: Final = -1  # A tombstone has this in place of the length of the value.

_HALF: Final = 0x7FFF_FFFF  # The upper half has only 31 bits, because the integers of databases are signed.
_numbers: Final = struct.Struct("<5q").pack  # revision, create revision, version, lease, length of the value


def with_checksums(rows: Iterable[Sequence[Any]]) -> list[tuple[Any, ...]]:
    """The fields of each row, followed by its checksum."""
    return [
        (
            revision,
            key,
            created,
            version,
            lease,
            data,
            deleted,
            (value(_numbers(revision, created, version, lease, DELETED if deleted else len(data)) + key) & _HALF) << 32
            | value(data),
        )
        for revision, key, created, version, lease, data, deleted in rows
    ]


def tombstone_checksums(tombstones: Iterable[tuple[int, bytes]]) -> list[int]:
    """The checksums that :func:`with_checksums` gives the tombstones with these revisions and keys.

    The lower half is always 0, which is the checksum of an empty value.
    """
    return [(value(_numbers(revision, 0, 0, 0, DELETED) + key) & _HALF) << 32 for revision, key in tombstones]


def verify_row(
    revision: int, key: bytes, created: int, version: int, lease: int, data: bytes, deleted: bool, checksum: int | None
) -> None:
    """Raise :class:`DamagedError` unless a stored row matches its checksum."""
    try:
        head = value(_numbers(revision, created, version, lease, DELETED if deleted else len(data)) + key)
        if (checksum == (head & _HALF) << 32 | value(data) and deleted in (0, 1)) or checksum is None:
            return
    except TypeError, struct.error:  # In SQLite, one flipped bit can change the type of a field.
        pass
    raise _mismatch("revisions", revision)


def verified_rows(stored: Iterable[Sequence[Any]]) -> Iterator[RevisionRow]:
    """The stored rows without their checksums; see :func:`verify_row`."""
    for row in stored:
        verify_row(*row)
        yield tuple.__new__(RevisionRow, row[:-1])  # This is faster than _make().


def verify_columns(columns: Sequence[Sequence[Any]]) -> None:
    """Like :func:`verify_row` for many rows, in half the time. There is a column for each of its arguments."""
    revisions, keys, created, versions, leases, data, deleted, checksums = columns
    with suppress(TypeError, struct.error):
        lengths = list(map(len, data))
        if any(deleted):
            lengths = [DELETED if flag else length for length, flag in zip(lengths, deleted, strict=True)]
        heads = map(value, map(add, map(_numbers, revisions, created, versions, leases, lengths), keys))
        expected = [(head & _HALF) << 32 | rest for head, rest in zip(heads, map(value, data), strict=True)]
        if checksums == expected and {0, 1}.issuperset(deleted):
            return
    for row in zip(*columns, strict=True):  # This finds the corrupt row, and accepts rows without a checksum.
        verify_row(*row)


def verify_entries(entries: Iterable[Sequence[Any]]) -> None:
    """Raise :class:`DamagedError` unless all entries of ``key_revisions``, with whole keys, match their checksums."""
    revision = None
    try:
        for revision, key, created, version, lease, length, checksum in entries:
            head = value(_numbers(revision, created, version, lease, length) + key)
            if checksum is not None and checksum >> 32 != head & _HALF:
                raise _mismatch("key_revisions", revision)
    except TypeError, struct.error:
        raise _mismatch("key_revisions", revision) from None


def verified_entries(entries: Sequence[Sequence[Any]]) -> list[Sequence[Any]]:
    """The entries without their checksums; see :func:`verify_entries`."""
    verify_entries(entries)
    return [entry[:-1] for entry in entries]


def record_checksum(table: str, key: bytes, data: bytes) -> int:
    """The checksum of a record as it is stored. It is never 0, so that each record counts in a sum."""
    return int(extend(value(b"%b %d %b" % (table.encode(), len(key), key)), data)) + 1


def _mismatch(table: str, revision: object) -> DamagedError:
    where = f"revision {main_of(revision)}" if isinstance(revision, int) else "a row"
    return DamagedError(f"the database is damaged: {where} in {table} does not match its checksum")
