"""The checksums of rows and records in SQL databases. They are part of the stored format.

:func:`row_checksum` defines the checksum of a row, which has two halves. The upper one covers everything but the bytes
of the value, so that the copy in the row's entry in ``key_revisions`` can be verified without the value. The lower one
covers the value. For example, this row has the revision 5, and creates the key ``k`` with the value ``v``::

    crc32c(_pack(5, 5, 1, 0, 1) + b"k")   0x7E3DEAA2            the upper half, without its highest bit
    crc32c(b"v")                                   0x0544E0B4   the lower half
    checksum                              0x7E3DEAA2_0544E0B4

Each checksum includes the location of the data, so a row that has moved to another key or revision does not match.
Data that an earlier release has written has the checksum None, and is accepted without verification.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from operator import add
from typing import Any, Final

from google_crc32c import extend as extend_crc32c
from google_crc32c import value as crc32c

from twistedkv.storage.backend import DamagedError, RevisionRow, main_of

DELETED: Final = -1  # A tombstone has this in place of the length of the value.

_31_BITS: Final = 0x7FFF_FFFF  # The upper half has only 31 bits, because the integers of databases are signed.
_pack: Final = struct.Struct("<5q").pack  # revision, create revision, version, lease, length of the value
_WRONG_TYPE: Final = (TypeError, struct.error)  # In SQLite, one flipped bit can change the type of a field.


def row_checksum(revision: int, key: bytes, created: int, version: int, lease: int, data: bytes, deleted: bool) -> int:
    """The checksum of a row."""
    length = DELETED if deleted else len(data)
    upper: int = crc32c(_pack(revision, created, version, lease, length) + key)
    lower: int = crc32c(data)
    return (upper & _31_BITS) << 32 | lower


def verified_rows(stored: Iterable[Sequence[Any]]) -> Iterator[RevisionRow]:
    """The stored rows without their checksums. Raises :class:`DamagedError` at the first one that does not match."""
    for revision, key, created, version, lease, data, deleted, checksum in stored:
        try:
            expected = row_checksum(revision, key, created, version, lease, data, deleted)
        except _WRONG_TYPE:
            raise _mismatch("revisions", revision) from None
        if checksum is not None and (checksum != expected or deleted not in (0, 1)):
            raise _mismatch("revisions", revision)
        yield tuple.__new__(RevisionRow, (revision, key, created, version, lease, data, deleted))  # _make() is slower.


def record_checksum(table: str, key: bytes, data: bytes) -> int:
    """The checksum of a record as it is stored. It is never 0, so that each record counts in a sum."""
    return int(extend_crc32c(crc32c(b"%b %d %b" % (table.encode(), len(key), key)), data)) + 1


def _mismatch(table: str, revision: object) -> DamagedError:
    where = f"revision {main_of(revision)}" if isinstance(revision, int) else "a row"
    return DamagedError(f"the database is damaged: {where} in {table} does not match its checksum")


# --- many rows at a time -------------------------------------------------------------------------------------
# These functions are on the hot path, and inline row_checksum to save a call for each row. Tests compare them with it.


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
            (crc32c(_pack(revision, created, version, lease, DELETED if deleted else len(data)) + key) & _31_BITS) << 32
            | crc32c(data),
        )
        for revision, key, created, version, lease, data, deleted in rows
    ]


def tombstone_checksums(tombstones: Iterable[tuple[int, bytes]]) -> list[int]:
    """The checksums of the tombstones with these revisions and keys. The lower half is 0, as for any empty value."""
    return [(crc32c(_pack(revision, 0, 0, 0, DELETED) + key) & _31_BITS) << 32 for revision, key in tombstones]


def verify_columns(columns: Sequence[Sequence[Any]]) -> None:
    """Like :func:`verified_rows`, but faster. There is a column for each field, and a list of the checksums."""
    revisions, keys, created, versions, leases, data, deleted, checksums = columns
    with suppress(*_WRONG_TYPE):
        lengths = list(map(len, data))
        if any(deleted):
            lengths = [DELETED if flag else length for length, flag in zip(lengths, deleted, strict=True)]
        uppers = map(crc32c, map(add, map(_pack, revisions, created, versions, leases, lengths), keys))
        expected = [(upper & _31_BITS) << 32 | lower for upper, lower in zip(uppers, map(crc32c, data), strict=True)]
        if checksums == expected and {0, 1}.issuperset(deleted):
            return
    for _ in verified_rows(zip(*columns, strict=True)):  # This finds the corrupt row, and accepts missing checksums.
        pass


def verify_entries(entries: Iterable[Sequence[Any]]) -> None:
    """Raise :class:`DamagedError` unless all entries of ``key_revisions``, with whole keys, match their upper half."""
    revision = None
    try:
        for revision, key, created, version, lease, length, checksum in entries:
            upper = crc32c(_pack(revision, created, version, lease, length) + key)
            if checksum is not None and checksum >> 32 != upper & _31_BITS:
                raise _mismatch("key_revisions", revision)
    except _WRONG_TYPE:
        raise _mismatch("key_revisions", revision) from None


def verified_entries(entries: Sequence[Sequence[Any]]) -> list[Sequence[Any]]:
    """The entries without their checksums; see :func:`verify_entries`."""
    verify_entries(entries)
    return [entry[:-1] for entry in entries]
