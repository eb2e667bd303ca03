"""Encodes many rows at once, as etcd stores them in its bucket ``key``.

Each field is encoded for all rows together, so that most loops run in C, and equal numbers are encoded only once.

HashKV and snapshots also verify checksums by column. Other reads verify row by row, which is faster for a single row.

Source: etcd ``server/storage/mvcc/revision.go`` and ``kvstore_txn.go``.
"""

from collections.abc import Iterable, Sequence
from operator import itemgetter
from struct import Struct
from typing import Final

from twistedkv.pb.encode import prefixed, varint
from twistedkv.storage.backend import SUB_BITS, SUB_MASK, RevisionRow
from twistedkv.storage.paging import RowColumns

REVISION: Final = Struct(">QcQ")  # main, "_", sub


class _Varints(dict[int, bytes]):
    """Encodes each number when it is first needed."""

    def __missing__(self, number: int) -> bytes:
        encoded = self[number] = varint(number)
        return encoded


class _Field:
    """A field of KeyValue that begins with a varint: its number, or its length. Zero is omitted, as in proto3."""

    def __init__(self, tag: int) -> None:
        # The tag and the first byte of the varint, indexed by that byte.
        self._starts = (b"", *(bytes((tag, byte)) for byte in range(1, 256)))

    def of(self, numbers: Sequence[int]) -> Sequence[bytes]:
        """The tag and the varint for each of these numbers."""
        starts, rests = self._starts, _Varints()  # Revisions that are close differ only in their first byte.
        encoded = {
            number: starts[number] if 0 <= number < 0x80 else starts[number & 0x7F | 0x80] + rests[(number & _U64) >> 7]
            for number in set(numbers)
        }
        if len(encoded) <= 1:
            return [*encoded.values()] * len(numbers)
        found: Sequence[bytes] = itemgetter(*numbers)(encoded)
        return found


_U64: Final = (1 << 64) - 1  # A negative number is encoded as its two's complement.
_KEY_TAG: Final = b"\x0a"
_KEY, _CREATED, _MODIFIED, _VERSION, _VALUE, _LEASE = map(_Field, b"\x0a\x10\x18\x20\x2a\x30")


def encode_rows(rows: Iterable[RevisionRow]) -> list[bytes]:
    """See :func:`encode_columns`."""
    return encode_columns(RowColumns.of(rows))


def encode_columns(columns: RowColumns) -> list[bytes]:
    """Encode each row as a KeyValue. A tombstone's KeyValue has only the key, and a row without a key is empty."""
    keys, values = columns.keys, columns.values
    parts = zip(
        _KEY.of(list(map(len, keys))),
        keys,
        _CREATED.of(columns.create_revisions),
        _MODIFIED.of([revision >> SUB_BITS for revision in columns.revisions]),
        _VERSION.of(columns.versions),
        _VALUE.of(list(map(len, values))),
        values,
        _LEASE.of(columns.leases),
        strict=True,
    )
    pairs = list(map(b"".join, parts))
    if any(columns.tombstones) or not all(keys):
        for position, (key, is_deleted) in enumerate(zip(keys, columns.tombstones, strict=True)):
            if is_deleted or not key:
                pairs[position] = key and prefixed(_KEY_TAG, key)
    return pairs


def revision_keys(columns: RowColumns) -> list[bytes]:
    """The key of each row in etcd's database: 8 bytes main, ``_``, 8 bytes sub, and ``t`` for a tombstone."""
    pack = REVISION.pack
    names = [pack(revision >> SUB_BITS, b"_", revision & SUB_MASK) for revision in columns.revisions]
    if any(columns.tombstones):
        return [name + b"t" if is_deleted else name for name, is_deleted in zip(names, columns.tombstones, strict=True)]
    return names


def interleaved(keys: list[bytes], values: list[bytes]) -> list[bytes]:
    """Each key followed by its value, in one list."""
    parts = keys * 2
    parts[::2], parts[1::2] = keys, values
    return parts
