"""Turns a batch into statements: its rows, its records with their checksums, its times and origins.

Each statement writes many rows at once. For a :class:`~twistedkv.storage.sql.dialect.DirectDialect`, it also bypasses
SQLAlchemy's handling of parameters.

``executemany`` is at least five times as slow in SQLite while the reactor is busy. Moving this work to another process
would gain little: a member that writes no rows at all handles only 15% more puts.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import chain, cycle
from operator import itemgetter
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Delete, Executable, LargeBinary, Table, bindparam, delete, insert, text

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import Batch, Bucket, RevisionRow
from twistedkv.storage.checksums import record_checksum, with_checksums
from twistedkv.storage.columns import FIELDS
from twistedkv.storage.sql.checks.records import HAS_ORIGINS, read_sums, sum_of, sums_record
from twistedkv.storage.sql.deletions import clear_prefixes, insert_with_tombstones
from twistedkv.storage.sql.dialect import Dialect, DirectDialect
from twistedkv.storage.sql.longkeys import shorten
from twistedkv.storage.sql.schema import buckets, revision_origins, revision_times, revisions

# Rows or records per statement, largest first. The driver releases the interpreter lock for each statement, which costs
# more than a row while the reactor is busy. 120 rows are 960 parameters; SQLite before 3.32 allowed 999.
ROWS_PER_STATEMENT = (120, 32, 8, 1)
# The keys and values of a statement have at most this size, unless it has only one row. The driver copies them in one
# call.
STATEMENT_BYTES = 4 << 20
SORTED_RECORDS = 10_000  # This many records are sorted at a time, which holds the interpreter lock for about 3 ms.

# The positions of the columns that count towards STATEMENT_BYTES.
_ROW_BLOBS: Final = (RevisionRow._fields.index("key"), RevisionRow._fields.index("value"))
_RECORD_BLOBS: Final = (0, 1)  # key and value
_KEY_BLOBS: Final = (0,)

_key_of: Final = itemgetter(0)  # This gets the key from the columns of a record.
_checksum_of: Final = itemgetter(-1)


class _Statement(NamedTuple):
    table: Table
    deletes: bool  # Whether the statement deletes records by their keys. Otherwise it inserts rows.
    rows: int


class BatchWriter:
    """Writes batches within the caller's transaction."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._texts: dict[_Statement, str] = {}  # The statements as text for the driver.
        self._portable: dict[_Statement, Executable] = {}

    def write(self, connection: Connection, batch: Batch) -> None:
        """Write ``batch``, but no entries of ``key_revisions``."""
        if not self._dialect.bulk_insert(connection, batch.rows):
            insert_with_tombstones(self._dialect, connection, batch.rows, self._insert_rows)
        if batch.records or batch.origins:
            self._write_records(connection, batch)
        self._insert(connection, revision_origins, batch.origins, blobs=())
        self._insert(connection, revision_times, batch.times, blobs=())

    def _insert_rows(self, connection: Connection, rows: Sequence[RevisionRow]) -> None:
        for group in _groups(rows, _ROW_BLOBS):
            statement = _Statement(revisions, deletes=False, rows=len(group))
            self._run(connection, statement, self._dialect.flatten(with_checksums(group)))

    def _write_records(self, connection: Connection, batch: Batch) -> None:
        """Write or delete records, and update the sum of the checksums of each bucket."""
        deleted: defaultdict[Bucket, list[bytes]] = defaultdict(list)
        written: defaultdict[Bucket, list[tuple[bytes, bytes]]] = defaultdict(list)
        sums = read_sums(self._dialect, connection)
        if batch.origins:
            sums[HAS_ORIGINS] = 1
        for (bucket, key), value in clear_prefixes(self._dialect, connection, batch.records, sums).items():
            if len(key) > self._dialect.max_key_bytes:
                deleted[bucket].append(key)  # Earlier releases stored a long key as it is if it could be compressed.
                key, value = shorten(key, value)
            if value is None:
                deleted[bucket].append(key)
            else:
                written[bucket].append((key, value))

        for bucket, keys in deleted.items():
            sums[bucket.value] -= sum_of(connection, bucket, keys)
            self._delete(connection, buckets[bucket], keys)
        for bucket, pairs in written.items():
            sums[bucket.value] -= sum_of(connection, bucket, [key for key, _ in pairs])
            for some in in_slices(pairs, SORTED_RECORDS):
                rows = _record_rows(bucket, some)
                sums[bucket.value] += sum(map(_checksum_of, rows))
                self._upsert(connection, buckets[bucket], rows)
        self._upsert(connection, buckets[Bucket.META], [sums_record(sums)])

    def _upsert(self, connection: Connection, table: Table, rows: Sequence[tuple[Any, ...]]) -> None:
        if not self._dialect.or_replace(["value"]):
            self._delete(connection, table, list(map(_key_of, rows)))
        self._insert(connection, table, sorted(rows, key=_key_of), _RECORD_BLOBS)  # Sorting halves the cost in SQLite.

    def _insert(self, connection: Connection, table: Table, rows: Sequence[Any], blobs: Sequence[int]) -> None:
        for group in _groups(rows, blobs):
            statement = _Statement(table, deletes=False, rows=len(group))
            self._run(connection, statement, tuple(chain.from_iterable(group)))

    def _delete(self, connection: Connection, table: Table, keys: Sequence[bytes]) -> None:
        for some in in_slices(keys, SORTED_RECORDS):
            rows = [(key,) for key in sorted(some)]
            for group in _groups(rows, _KEY_BLOBS):
                statement = _Statement(table, deletes=True, rows=len(group))
                self._run(connection, statement, tuple(chain.from_iterable(group)))

    def _run(self, connection: Connection, statement: _Statement, parameters: tuple[object, ...]) -> None:
        if not isinstance(self._dialect, DirectDialect):
            self._run_portably(connection, statement, parameters)
            return
        if statement not in self._texts:
            self._texts[statement] = self._compile(connection, statement)
        connection.exec_driver_sql(self._texts[statement], parameters)

    def _run_portably(self, connection: Connection, statement: _Statement, parameters: tuple[object, ...]) -> None:
        width = len(parameters)
        if not statement.deletes and not connection.dialect.supports_multivalues_insert:
            width //= statement.rows
            statement = statement._replace(rows=1)
        if statement not in self._portable:
            self._portable[statement] = self._build(connection, statement)
        named = [dict(zip(_names(width), some, strict=True)) for some in in_slices(parameters, width)]
        connection.execute(self._portable[statement], named)

    def _build(self, connection: Connection, statement: _Statement) -> Executable:
        """The statement with the parameters :func:`_names`, for which SQLAlchemy chooses placeholders and types."""
        table = statement.table
        if statement.deletes:
            return _delete_of(statement)
        # The statement is a text, because SQLAlchemy would compile an insert() of many rows again for each execution.
        names = _names(statement.rows * len(table.c))
        rows = ", ".join(f"(:{', :'.join(row)})" for row in in_slices(names, len(table.c)))
        preparer = connection.dialect.identifier_preparer
        columns = ", ".join(map(preparer.format_column, table.c))
        inserting = text(f"INSERT INTO {preparer.format_table(table)} ({columns}) VALUES {rows}{self._ending(table)}")
        return inserting.bindparams(
            *(bindparam(name, type_=column.type) for name, column in zip(names, cycle(table.c)))
        )

    def _compile(self, connection: Connection, statement: _Statement) -> str:
        table = statement.table
        if statement.deletes:
            return str(_delete_of(statement).compile(connection))
        # The text for one row is repeated, because SQLAlchemy would take 15 ms to compile the largest statement.
        one_row = str(insert(table).values([dict.fromkeys(table.c.keys())]).compile(connection))
        start, _, placeholders = one_row.partition(" VALUES ")
        return f"{start} VALUES {', '.join([placeholders] * statement.rows)}{self._ending(table)}"

    def _ending(self, table: Table) -> str:
        """What follows the values of an INSERT."""
        if table in (revisions, revision_times, revision_origins):  # Their rows are never replaced.
            return ""
        replaced = [column.name for column in table.c if column.name != "key"]
        return f" {self._dialect.or_replace(replaced)}"


@cache
def _names(count: int) -> tuple[str, ...]:
    return tuple(f"p{number}" for number in range(count))


def _delete_of(statement: _Statement) -> Delete:
    keys = [bindparam(name, type_=LargeBinary) for name in _names(statement.rows)]
    return delete(statement.table).where(statement.table.c.key.in_(keys))


def _record_rows(bucket: Bucket, pairs: Sequence[tuple[bytes, bytes]]) -> list[tuple[Any, ...]]:
    """All columns of these records: key, value, the fields for the views, and the checksum."""
    name, fields = buckets[bucket].name, FIELDS.get(bucket)
    if fields is None:
        return [(key, value, record_checksum(name, key, value)) for key, value in pairs]
    return [(key, value, *fields.of(value), record_checksum(name, key, value)) for key, value in pairs]


def _groups(rows: Sequence[Any], blobs: Sequence[int]) -> Iterator[Sequence[Any]]:
    """Divide rows into groups for one statement each, as large as ROWS_PER_STATEMENT and STATEMENT_BYTES allow."""
    start = 0
    while start < len(rows):
        for count in ROWS_PER_STATEMENT:
            group = rows[start : start + count]
            if len(group) == count and _bytes_in(group, blobs) <= STATEMENT_BYTES:
                break
        yield group  # If no group fits, this is a single row.
        start += len(group)


def _bytes_in(rows: Sequence[Any], columns: Sequence[int]) -> int:
    return sum(sum(map(len, map(itemgetter(column), rows))) for column in columns)
