"""Statements for large deletions, which would be slow if each key were handled like any other."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import batched, chain, groupby
from typing import Final

from sqlalchemy import Connection, and_, bindparam, delete, func, select

from twistedkv.pb.keys import prefix_end
from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.checksums import tombstone_checksums
from twistedkv.storage.mvcc.cleared import BUCKET, MAX_KEY_BYTES, ClearingRecords, RecordKey
from twistedkv.storage.mvcc.spliced import Insertion, SplicedSequence
from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import buckets, key_revisions, revisions

TOMBSTONES_PER_STATEMENT = 320  # This makes 960 parameters. SQLite before 3.32 allowed 999.
STATEMENT_BYTES = 4 << 20  # The keys in one statement have at most this size.
KEYS_PER_STATEMENT = 250  # A statement of delete_entries() has two parameters for each key.
_COLLECTED_ROWS: Final = 2_000  # The rows for `insert_rows` are inserted once this many have been collected.
_INSERT: Final = f"INSERT INTO {revisions.name} ({', '.join(revisions.c.keys())}) VALUES "

_table: Final = buckets[BUCKET]
_has_prefix: Final = and_(_table.c.key >= bindparam("start"), _table.c.key < bindparam("end"))
_SUM: Final = select(func.sum(_table.c.checksum)).where(_has_prefix)
_CLEAR: Final = delete(_table).where(_has_prefix)


def insert_with_tombstones(
    dialect: Dialect,
    connection: Connection,
    rows: Sequence[RevisionRow],
    insert_rows: Callable[[Connection, Sequence[RevisionRow]], None],
) -> None:
    """Insert rows in order: the tombstones of large deletes straight from their keys, the others by ``insert_rows``."""
    if not (isinstance(rows, SplicedSequence) and dialect.tombstone_row):
        insert_rows(connection, rows)
        return
    statement = _INSERT + ", ".join([dialect.tombstone_row] * TOMBSTONES_PER_STATEMENT)
    others: list[RevisionRow] = []
    for are_deletions, parts in groupby(rows.parts, lambda part: bool(part.deleted_keys)):
        if not are_deletions:
            others += chain.from_iterable(part.make() for part in parts)
            continue
        for tombstones in _groups(parts):
            parameters = _parameters(tombstones)
            if not parameters:
                others += [RevisionRow(revision, key, 0, 0, 0, b"", True) for revision, key in tombstones]
            if parameters or len(others) >= _COLLECTED_ROWS:
                insert_rows(connection, others)
                others = []
            if parameters:
                connection.exec_driver_sql(statement, parameters)
    insert_rows(connection, others)


def clear_prefixes(
    dialect: Dialect, connection: Connection, records: Mapping[RecordKey, bytes | None], sums: Counter[str]
) -> Mapping[RecordKey, bytes | None]:
    """Delete the records that a batch deletes by their prefix. Returns the records that are still to be written.

    Args:
        sums: the sum of the checksums in each bucket, which this function updates.
    """
    # A database with a lower limit stores some keys as hashes, which do not have the prefix.
    if not isinstance(records, ClearingRecords) or dialect.max_key_bytes < MAX_KEY_BYTES:
        return records
    for prefix in records.prefixes:
        bounds = {"start": prefix, "end": prefix_end(prefix)}
        sums[BUCKET.value] -= int(connection.execute(_SUM, bounds).scalar() or 0)
        connection.execute(_CLEAR, bounds)
    return records.others


def delete_entries(connection: Connection, keys: Iterable[tuple[bytearray, int]], after: int, last: int) -> int:
    """Delete the entries of keys from the revision ``after``, exclusive, to ``last``. Returns their number.

    This is for a dialect with ``deletes_listed_keys``.

    Args:
        keys: each key, with the revision to keep, or 0.
    """
    marks = ", ".join("?" * KEYS_PER_STATEMENT)
    statement = (
        f"DELETE FROM {key_revisions.name}"
        f" WHERE key IN ({marks}) AND revision NOT IN ({marks}) AND revision > ? AND revision <= ?"
    )
    deleted = 0
    for some in batched(keys, KEYS_PER_STATEMENT):
        padding = some[-1:] * (KEYS_PER_STATEMENT - len(some))  # The driver then has to cache only one statement.
        names, kept = zip(*some, *padding, strict=True)
        deleted += connection.exec_driver_sql(statement, (*names, *kept, after, last)).rowcount
    return deleted


def _groups(parts: Iterable[Insertion[RevisionRow]]) -> Iterator[Sequence[tuple[int, bytes]]]:
    """The revision and key of each tombstone, in groups for one statement each."""
    tombstones = chain.from_iterable(enumerate(part.deleted_keys, part.revision) for part in parts)
    return batched(tombstones, TOMBSTONES_PER_STATEMENT)


def _parameters(tombstones: Sequence[tuple[int, bytes]]) -> tuple[object, ...]:
    """The parameters of the statement; none if the tombstones are too few or too large for it."""
    numbers, keys = zip(*tombstones, strict=True)
    if len(keys) < TOMBSTONES_PER_STATEMENT or sum(map(len, keys)) > STATEMENT_BYTES:
        return ()
    # sqlite3 searches for an adapter for each bytes, which takes longer than converting it.
    return tuple(chain.from_iterable(zip(numbers, map(bytearray, keys), tombstone_checksums(tombstones), strict=True)))
