"""Verifies records. A hidden record has the sum of each table's checksums, which shows if a record is lost."""

from collections import Counter
from collections.abc import Sequence
from functools import cache
from itertools import starmap
from typing import Any, Final

from sqlalchemy import Connection, bindparam, func, select

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import Bucket, DamagedError
from twistedkv.storage.checksums import record_checksum
from twistedkv.storage.mvcc.consistency import MixedStateError
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.dialect import Dialect, Query
from twistedkv.storage.sql.longkeys import restore
from twistedkv.storage.sql.schema import buckets

# The key of the hidden record in Bucket.META. Its value is like "leases=12 meta=34", and does not count the record
# itself.
SUMS: Final = b"checksums"
# This hidden record in Bucket.META has the last packed revision that a compaction has examined, in decimal. Up to it,
# there is no tombstone and at most one row of each key. Releases before 1.1 ignore the record, and only delete more, so
# it stays true.
POSITION: Final = b"compaction_position"
# This name in SUMS has the value 1 once origins are written. If release 1.5.0 replaces the data, perhaps by another
# history, it leaves ``revision_origins`` as it is, but the name is gone.
HAS_ORIGINS: Final = "origins"

_KEYS_PER_SELECT: Final = 500
_meta = buckets[Bucket.META]
_SUMS_ROW: Final = select(*_meta.c["key", "value", "checksum"]).where(_meta.c.key == SUMS)
_POSITION_ROW: Final = select(*_meta.c["key", "value", "checksum"]).where(_meta.c.key == POSITION)


def read_records(dialect: Dialect, connection: Connection, bucket: Bucket) -> dict[bytes, bytes]:
    """All records of a bucket. Those of ``Bucket.META`` are read in one statement, so they need no transaction.

    Raises:
        DamagedError: a record was changed, lost or added.
    """
    rows = dialect.rows(connection, _queries(bucket)[0], {})
    _verify(bucket, rows)
    if bucket is Bucket.META:
        sums = _parse([row for row in rows if row[0] == SUMS])
        rows = [row for row in rows if row[0] not in (SUMS, MARK)]
    else:
        sums = read_sums(dialect, connection)
    _check_sum(bucket, sum(row[2] or 0 for row in rows), sums)
    return dict(starmap(restore, (row[:2] for row in rows if (bucket, row[0]) != (Bucket.META, POSITION))))


def check_records(dialect: Dialect, connection: Connection, bucket: Bucket) -> None:
    """Verify a bucket like :func:`read_records`, without holding all its records in memory."""
    if bucket is Bucket.META:
        read_records(dialect, connection, bucket)
        return
    total = 0
    with dialect.streamed(connection, _queries(bucket)[0], {}) as rows:
        for row in rows:
            _verify(bucket, [row])
            total += row[2] or 0
    _check_sum(bucket, total, read_sums(dialect, connection))


def _check_sum(bucket: Bucket, total: int, sums: Counter[str]) -> None:
    if total != sums[bucket.value]:
        raise MixedStateError(f"{buckets[bucket].name} does not have the records that it had")


def read_position(dialect: Dialect, connection: Connection) -> int:
    """The value of :data:`POSITION`; 0 if there was no compaction since the database was filled."""
    rows = dialect.rows(connection, _POSITION_ROW, {})
    _verify(Bucket.META, rows)
    return max((int(value) for _, value, _ in rows), default=0)


def read_sums(dialect: Dialect, connection: Connection) -> Counter[str]:
    """The recorded sum of each bucket."""
    rows = dialect.rows(connection, _SUMS_ROW, {})
    _verify(Bucket.META, rows)
    return _parse(rows)


def sums_record(sums: Counter[str]) -> tuple[bytes, bytes, int]:
    """The row that records these sums."""
    text = " ".join(f"{name}={total}" for name, total in sorted(sums.items())).encode()
    return SUMS, text, record_checksum(_meta.name, SUMS, text)


def sum_of(connection: Connection, bucket: Bucket, keys: Sequence[bytes]) -> int:
    """The sum of the checksums of those records that exist."""
    parts = in_slices(keys, _KEYS_PER_SELECT)
    return sum(int(connection.execute(_queries(bucket)[1], {"keys": some}).scalar() or 0) for some in parts)


@cache
def _queries(bucket: Bucket) -> tuple[Query, Query]:
    columns = buckets[bucket].c
    of_keys = select(func.sum(columns.checksum)).where(columns.key.in_(bindparam("keys", expanding=True)))
    return select(*columns["key", "value", "checksum"]), of_keys


def _parse(rows: Sequence[Any]) -> Counter[str]:
    parts = (part.split("=") for row in rows for part in row[1].decode().split())
    return Counter({name: int(total) for name, total in parts})


def _verify(bucket: Bucket, rows: Sequence[Any]) -> None:
    table = buckets[bucket].name
    for key, value, checksum in rows:
        is_readable = type(key) is type(value) is bytes
        if not is_readable or checksum not in (None, record_checksum(table, key, value)):
            raise DamagedError(f"the database is damaged: a record in {table} does not match its checksum")
