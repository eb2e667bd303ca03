"""Rows of ``revisions`` in the binary format of PostgreSQL's COPY.

This costs the member about a tenth of the CPU time of an INSERT, for which the driver converts each value.
"""

from collections.abc import Iterable, Iterator
from struct import Struct

from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.checksums import with_checksums

COPIED_BYTES = 1 << 20  # This much data is joined and sent at a time.

# https://www.postgresql.org/docs/current/sql-copy.html, "Binary Format": a length precedes each column.
_COPY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_COPY_TRAILER = b"\xff\xff"
_BEFORE_KEY = Struct(">hiqi")  # number of columns, revision, length of the key
_BEFORE_VALUE = Struct(">iqiqiqi")  # create revision, version, lease, length of the value
_AFTER_VALUE = Struct(">i?iq")  # tombstone, checksum


def copied(rows: Iterable[RevisionRow]) -> Iterator[bytes]:
    """The rows in the binary format of COPY, in parts."""
    data = bytearray(_COPY_HEADER)
    for revision, key, create_revision, version, lease, value, tombstone, checksum in with_checksums(rows):
        data += _BEFORE_KEY.pack(8, 8, revision, len(key))
        data += key
        data += _BEFORE_VALUE.pack(8, create_revision, 8, version, 8, lease, len(value))
        data += value
        data += _AFTER_VALUE.pack(1, tombstone, 8, checksum)
        if len(data) >= COPIED_BYTES:
            yield bytes(data)
            data.clear()
    yield bytes(data + _COPY_TRAILER)
