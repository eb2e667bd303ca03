"""Reads the tables of an SQL database without a lock, while a member may be using them."""

from itertools import starmap
from operator import ne
from typing import NamedTuple

from sqlalchemy import ColumnElement, Connection, LargeBinary, Table, column, func, inspect, not_, or_, select, table

from twistedkv.storage.backend import BackendError, Bucket, RevisionRow, RevisionTime
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.paging import PAGE_BYTES, Page
from twistedkv.storage.sql.checks.records import POSITION, SUMS, read_records
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.dialect import NO_LIMIT, Dialect, constant
from twistedkv.storage.sql.longkeys import restore
from twistedkv.storage.sql.queries.sets import queries_of
from twistedkv.storage.sql.schema import (
    buckets,
    check_version,
    entries_of_rows,
    has_schema,
    key_revisions,
    metadata,
    missing_keys,
    raft_log,
    raft_log_owner,
    revision_origins,
    revision_times,
    revisions,
    stored_version,
)
from twistedkv.storage.wal.format import RecoveredLog

WAL_TABLE = raft_log.name  # This table exists if the member keeps its WAL in the database.
_ROWS_AT_A_TIME = 1_000
_CHECKSUMS_VERSION = 6  # The first schema with checksums.


class IndexGaps(NamedTuple):
    """How ``key_revisions`` differs from ``revisions``, up to the last revision that it has."""

    missing: int  # The number of rows without an entry.
    first_missing: int  # The packed revision of the first row without an entry.
    surplus: int  # The number of entries without a row.


class SQLReader:
    """Reads all tables in one transaction, which sees them as they were when this object was created.

    Tables of an earlier schema are read as they are. :meth:`records`, :meth:`scan` and :meth:`scan_times` are those of
    a :class:`~twistedkv.storage.backend.TimedBackend`.

    Raises:
        BackendError: no member has used this database, or a newer release has written it.
        DamagedError: the version of the tables is missing.
    """

    def __init__(self, connection: Connection, dialect: Dialect) -> None:
        self._connection = connection
        self._dialect = dialect
        if not has_schema(connection):
            raise BackendError(f"{dialect.display_url}: no member has its data here")
        # Before schema 3, the tables of records had no prefix bucket_.
        known = {*metadata.tables, *(bucket.value for bucket in Bucket), WAL_TABLE}
        self._tables = known.intersection(inspect(connection).get_table_names())
        dialect.begin_reading(connection, sorted(self._tables))
        self.version = stored_version(connection, dialect.display_url)
        check_version(dialect.display_url, self.version)
        self._queries = queries_of(dialect, _CHECKSUMS_VERSION - 1)  # These queries ignore the checksums; see verify().

    def missing_tables(self) -> list[str]:
        """The tables of this schema that do not exist. Without them, the other methods fail."""
        if self.version >= 3:  # Later versions have the same tables. A start creates that of the origins.
            return sorted(metadata.tables.keys() - self._tables - {revision_origins.name})
        return sorted({revisions.name, key_revisions.name, self._table_of(Bucket.META)} - self._tables)

    def missing_keys(self) -> list[str]:
        """See :func:`~twistedkv.storage.sql.schema.missing_keys`. Without them, the other methods can take hours."""
        return list(missing_keys(self._connection))

    def wal(self, keyring: Keyring | None) -> RecoveredLog | None:
        """The member's WAL, if it is in this database.

        Raises:
            WALCorruptError: rows are missing or corrupt.
        """
        if WAL_TABLE not in self._tables:
            return None
        return self._dialect.read_wal(self._connection, f"{self._dialect.display_url}, table {WAL_TABLE}", keyring)

    def has_lost_wal(self) -> bool:
        """Whether a member has used the table of the WAL, and that is empty now.

        An interrupted creation may leave it empty, too, but then it has no owner yet.
        """
        if WAL_TABLE not in self._tables or self._has_rows(raft_log):
            return False
        return inspect(self._connection).has_table(raft_log_owner.name) and self._has_rows(raft_log_owner)

    def damage(self) -> list[str]:
        """See :meth:`Dialect.damage`. After such corruption, the methods below may fail."""
        return self._dialect.damage(self._connection, sorted(self._tables - {WAL_TABLE}))

    def stored_bytes(self) -> int:
        """The size of the tables and indexes."""
        return int(self._dialect.stored_bytes(self._connection))

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        """All records of one bucket."""
        name = self._table_of(bucket)
        if name not in self._tables:  # Schema 1 had no v2 store.
            return {}
        stored = table(name, column("key", LargeBinary), column("value", LargeBinary))
        rows = self._dialect.rows(self._connection, select(stored), {})
        found = dict(starmap(restore, rows))
        if bucket is Bucket.META:
            for hidden in (MARK, SUMS, POSITION):
                found.pop(hidden, None)
        return found

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        """Up to ``limit`` rows with ``first <= revision <= last`` (packed, both inclusive), ascending."""
        return self.scan_page(first, last, limit, NO_LIMIT).rows

    def scan_page(self, first: int, last: int, limit: int, limit_bytes: int) -> Page:
        """See :func:`~twistedkv.storage.paging.scan_page`."""
        return self._queries.rows.scan(self._connection, first, last, limit, limit_bytes)

    def scan_times(self, first: int, last: int, limit: int) -> list[RevisionTime]:
        """Up to ``limit`` times with ``first <= revision <= last`` (main, both inclusive), ascending."""
        if revision_times.name not in self._tables:  # The table did not exist before schema 3.
            return []
        return self._queries.times.scan(self._connection, first, last, limit)

    def verify(self) -> None:
        """Compare all records and rows with their checksums, which the other methods ignore.

        Raises:
            DamagedError: a record or row does not match its checksum.
        """
        if self.version < _CHECKSUMS_VERSION:
            return
        for bucket in Bucket:
            read_records(self._dialect, self._connection, bucket)
        verifying = queries_of(self._dialect, self.version).rows
        first = 0
        while True:
            rows = verifying.scan(self._connection, first, NO_LIMIT, _ROWS_AT_A_TIME, PAGE_BYTES).rows
            if not rows:
                return
            first = rows[-1].revision + 1

    def index_gaps(self) -> IndexGaps:
        """Compare ``key_revisions`` with the rows. Rows after its last entry do not count, because it may lag."""
        revision, indexed = revisions.c.revision, key_revisions.c.revision
        same = _has_row(self._dialect.equal(key_revisions.c.key, revisions.c.key), indexed == revision)
        last = select(func.max(indexed)).scalar_subquery()
        missing = select(func.count(), func.min(revision)).where(revision <= last, not_(same))
        surplus = select(func.count()).select_from(key_revisions).where(not_(same))
        lacking, first = self._connection.execute(missing).one()
        return IndexGaps(lacking, first or 0, self._connection.execute(surplus).scalar_one())

    def wrong_entries(self) -> int:
        """Count the entries of ``key_revisions`` that describe their row incorrectly. A start would trust them."""
        if self.version < 4:
            return 0
        entry = key_revisions.c
        end = None if self.version >= _CHECKSUMS_VERSION else -1  # Earlier schemas have no checksum column.
        differs = or_(*map(ne, entry[2:end], entries_of_rows.selected_columns[2:end]))
        is_same = self._dialect.indexed(revisions.c.key) == entry.key
        row = _has_row(revisions.c.revision == entry.revision, is_same, differs)
        return self._connection.execute(select(func.count()).select_from(key_revisions).where(row)).scalar_one()

    def _has_rows(self, stored: Table) -> bool:
        return self._connection.execute(select(stored.c[0]).limit(1)).first() is not None

    def _table_of(self, bucket: Bucket) -> str:
        return buckets[bucket].name if self.version >= 3 else bucket.value


def _has_row(*conditions: ColumnElement[bool]) -> ColumnElement[bool]:
    """Whether a row matches. This avoids EXISTS, which with wrong statistics compares all pairs of rows in a join."""
    return select(constant(1)).where(*conditions).limit(1).scalar_subquery().is_not(None)
