"""A backend on SQLAlchemy Core. The differences between databases are in :mod:`twistedkv.storage.sql.dialect`.

Every row is written to ``revisions`` immediately, and to ``key_revisions``, the index by key, later in bulk (see
:mod:`twistedkv.storage.sql.schema`). So every query by key first calls :meth:`SQLBackend._catch_up`.

A lost connection is replaced only at the start of the next call, never within one, because what this object knows about
the tables has to be checked first: see :meth:`SQLBackend._connect`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import starmap
from operator import attrgetter

from sqlalchemy import (
    URL,
    Connection,
    Engine,
    LargeBinary,
    Select,
    bindparam,
    delete,
    func,
    inspect,
    make_url,
    select,
    update,
)
from sqlalchemy.exc import ArgumentError, SQLAlchemyError

from twistedkv.errors import InvariantError
from twistedkv.scheduling.slices import SLICE, in_slices
from twistedkv.storage.backend import (
    FROM_KEY,
    MAX_MAIN,
    Batch,
    Bucket,
    OriginRecord,
    RevisionRow,
    RevisionTime,
    Size,
    last_of,
    main_of,
)
from twistedkv.storage.changes import ChangeRow, FoundRevisions
from twistedkv.storage.lookups import FoundRows
from twistedkv.storage.mvcc.fetching import META_COMPACTED, compacted_in, read_compacted
from twistedkv.storage.paging import PAGE_BYTES, ColumnPage, KeyColumns, Page, SizedBackend
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.sql.checks.consistency import check_counts
from twistedkv.storage.sql.checks.records import (
    HAS_ORIGINS,
    POSITION,
    check_records,
    read_position,
    read_records,
    read_sums,
)
from twistedkv.storage.sql.checks.rows import (
    HistoryGapCheck,
    add_checksums,
    check_entries,
    check_exist,
    check_previous,
    unchecked,
)
from twistedkv.storage.sql.checks.tables import recreate_tables
from twistedkv.storage.sql.commits import MARK, CommitTracker, DatabaseChangedError
from twistedkv.storage.sql.dialect import NO_LIMIT, Dialect, disconnect, highest
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.sql.longkeys import restore
from twistedkv.storage.sql.queries.changes import RangeChanges
from twistedkv.storage.sql.queries.lookups import KeyLookups
from twistedkv.storage.sql.queries.origins import drop_unused_origins, origins_at, scan_origins
from twistedkv.storage.sql.queries.rows import visited_columns
from twistedkv.storage.sql.queries.sets import queries_of
from twistedkv.storage.sql.reader import SQLReader
from twistedkv.storage.sql.schema import (
    STATE,
    authority,
    bring_up_to_date,
    buckets,
    index_rows,
    key_revisions,
    raft_log,
    revision_origins,
    revisions,
)
from twistedkv.storage.sql.usage import SpaceUsage
from twistedkv.storage.sql.views.queries import update_views
from twistedkv.storage.sql.writer import BatchWriter
from twistedkv.storage.wal.base import WALStorage

INDEX_EVERY_ROWS = 50_000  # The table key_revisions lags by at most this many rows. Catching up takes about 150 ms.
_KEY_BYTES_PER_ROW = 256
SCRUB_ROWS = 1_000  # One step of the background scan reads this many rows, which takes about 10 ms.
QUICK_CHECK_ROWS = 20_000  # The quick check covers this many rows, which takes about 40 ms.
# The sqlite3 module raises UnicodeDecodeError for a message that quotes a corrupt schema.
_FAILURES = (SQLAlchemyError, UnicodeDecodeError)
_LAST = last_of(MAX_MAIN)


class SQLBackend:
    """A :class:`~twistedkv.storage.backend.TimedBackend` and :class:`~twistedkv.storage.paging.SizedBackend` in an SQL
    database; see there for what its methods promise.
    """

    def __init__(self, dialect: Dialect, wal_location: WALStorage | None = None) -> None:
        self.is_remote = dialect.is_remote
        self.takes_lazy_batches = True
        self.wal_location = wal_location
        if wal_location is None and isinstance(dialect, LogDialect):
            self.wal_location = WALDatabase(dialect, keyring=None)
        self.use_password_command = dialect.use_password_command if dialect.is_remote else None
        self.size_refusal = dialect.size_refusal
        self.files = dialect.files
        self.has_several_primaries = dialect.has_several_primaries
        self.recreate_tables = partial(recreate_tables, dialect) if dialect.is_remote else None
        self._dialect = dialect
        self._gaps = HistoryGapCheck(lambda: self.records(Bucket.META))
        self._queries = queries_of(dialect)
        self._lookups = KeyLookups(dialect)
        self._changes = RangeChanges(dialect)
        self._writer = BatchWriter(dialect)
        self._usage = SpaceUsage(dialect)
        self._index_rows = index_rows(dialect)
        self._engine: Engine | None = None
        self._connection: Connection | None = None
        self._commits: CommitTracker | None = None  # Only a database on a server has a tracker.
        self._newest = 0  # The last revision written.
        self._indexed = 0  # The table key_revisions is complete up to this revision.
        self._unindexed_rows = 0  # The number of rows after _indexed.
        self._compacted: int | None = None  # The stored compact revision; None if it has to be read again.

    def open(self) -> None:
        """Connect, lock, migrate, and check how far ``key_revisions`` lags behind."""
        self._newest = 0
        try:
            self._engine = self._dialect.engine()
            self._commits = CommitTracker(self._dialect.display_url) if self.is_remote else None
            self._connect(self._engine, is_first=True)
        except (*_FAILURES, ImportError) as error:  # An ImportError means that the driver is missing.
            self.close()
            raise self._dialect.failure(error) from error
        except BaseException:
            self.close()
            raise

    def interrupt(self) -> None:
        """See :class:`~twistedkv.storage.capabilities.Capabilities`."""
        self._dialect.interrupt()

    @contextmanager
    def reading(self) -> Iterator[SQLReader]:
        """Read the tables without a lock or a migration. Needs no :meth:`open`, and works while a member runs.

        Raises:
            BackendError: the database cannot be read. Database errors in the block become this error, too.
        """
        try:
            engine = self._dialect.reading_engine()
        except ImportError as error:
            raise self._dialect.failure(error) from error
        try:
            with engine.connect() as connection:
                yield SQLReader(connection, self._dialect)
        except _FAILURES as error:
            raise self._dialect.failure(error) from error
        finally:
            engine.dispose()

    @property
    def dialect(self) -> Dialect:
        """The type and location of the database, for reading the tables of other programs."""
        return self._dialect

    def close(self) -> None:
        """Disconnect and release the lock. May be called twice."""
        self._disconnect()
        engine, self._engine = self._engine, None
        if engine is not None:
            engine.dispose()

    def write(self, batch: Batch) -> None:
        """Apply ``batch`` in one transaction, and update ``key_revisions`` if it lags too far behind."""
        rows = batch.rows
        if (Bucket.META, META_COMPACTED) in batch.records:
            self._compacted = None
        with self._connected() as connection:
            if self._commits is not None and self._commits.has(batch):
                return
            # A long key counts as several rows, because SQLite sorts them in a temporary file, which may be in memory.
            weight = len(rows) + sum(map(len, map(attrgetter("key"), rows))) // _KEY_BYTES_PER_ROW
            due = self._unindexed_rows + weight >= INDEX_EVERY_ROWS
            with self._transaction(connection, batch):
                self._writer.write(connection, batch)
                if due:
                    connection.execute(self._index_rows, {"after": self._indexed, "last": _LAST})
        self._newest = rows[-1].revision if rows else self._newest
        self._unindexed_rows += weight
        self._usage.written(batch)
        if due:
            self._mark_indexed()

    def replace(self, batches: Iterable[Batch]) -> None:
        """Empty the tables and fill them again, in one transaction.

        ``key_revisions`` is filled last and sorted, so that its pages are written in order.
        """
        newest, self._compacted = 0, None
        self._usage.reset()
        with self._connected() as connection:
            with self._dialect.replacing(connection), self._transaction(connection):
                self._dialect.empty(connection, STATE)
                if self._commits is not None:
                    self._commits.emptied(connection)
                for batch in batches:
                    self._writer.write(connection, batch)
                    newest = batch.rows[-1].revision if batch.rows else newest
                connection.execute(self._index_rows, {"after": 0, "last": _LAST})
            if self._commits is not None:
                self._commits.replaced()
        self._newest = newest
        self._mark_indexed()

    def sync(self) -> None:
        with self._connected() as connection:
            self._dialect.sync(connection)

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        with self._connected() as connection:
            return read_records(self._dialect, connection, bucket)

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        return self.scan_page(first, last, limit, NO_LIMIT).rows

    def scan_page(self, first: int, last: int, limit: int, limit_bytes: int) -> Page:
        with self._connected() as connection:
            page = self._queries.rows.scan(connection, first, last, limit, limit_bytes)
        self._gaps.check(first, [row.revision for row in page.rows], 0 if page.more else min(last, self._newest))
        return page

    def scan_columns(self, first: int, last: int, limit: int, limit_bytes: int) -> ColumnPage:
        with self._connected() as connection:
            page = visited_columns(self._dialect, connection, first, last, limit, limit_bytes)
        if page is None:
            return SizedBackend.scan_columns(self, first, last, limit, limit_bytes)
        self._gaps.check(first, page.columns.revisions, 0 if page.more else min(last, self._newest))
        return page

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        return self.rows_page(revisions, NO_LIMIT).rows

    def rows_page(self, revisions: Sequence[int], limit_bytes: int) -> Page:
        with self._connected() as connection:
            return self._queries.rows.rows(connection, revisions, limit_bytes)

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        with self._connected() as connection:
            self._catch_up(connection, last)
            if range_end is None:
                return self._queries.rows.key_at(connection, key, last)
            live = self._queries.keys.columns(connection, key, range_end, last, 0)
            found: list[RevisionRow] = []
            for some in in_slices(live.revisions, SLICE.items):
                found += sorted(self._queries.rows.rows(connection, some, NO_LIMIT).rows, key=attrgetter("key"))
            return found

    def rows_at(self, wanted: Sequence[tuple[bytes, int]], max_value_bytes: int) -> FoundRows:
        with self._connected() as connection:
            self._catch_up(connection, max((last for _, last in wanted), default=0))
            return self._lookups.find(connection, wanted, max_value_bytes)

    def compact_revision(self) -> int:
        if self._compacted is None:
            self._compacted = read_compacted(self)
        return self._compacted

    def keys_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> list[RevisionRow]:
        entries = zip(*self.columns_at(key, range_end, last, limit), strict=True)
        return [
            RevisionRow(revision, name, created, version, lease, b"", False)
            for revision, name, created, version, lease, _ in entries
        ]

    def columns_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
        with self._connected() as connection:
            self._catch_up(connection, last)
            return self._queries.keys.columns(connection, key, range_end, last, limit)

    def last_indexed(self) -> int:
        with self._connected():
            return self._indexed

    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        with self._connected() as connection:
            self._catch_up(connection, last)
            return self._queries.keys.count(connection, key, range_end, last)

    def surviving(self, first: int, last: int, compacted: int, limit: int) -> list[RevisionRow]:
        return self.surviving_page(first, last, compacted, limit, NO_LIMIT).rows

    def surviving_page(self, first: int, last: int, compacted: int, limit: int, limit_bytes: int) -> Page:
        bound = last_of(compacted)
        if first > bound:
            return self.scan_page(first, last, limit, limit_bytes)
        with self._connected() as connection:
            self._catch_up(connection, last)
            return self._queries.rows.surviving(connection, first, last, bound, limit, limit_bytes)

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        bound = last_of(compacted)
        self._usage.compacting()
        with self._connected() as connection:
            self._catch_up(connection, bound)
            with self._transaction(connection):
                # The argument ``after`` is not used. The position is stored with the deletions, so it is lost if they
                # are.
                position = read_position(self._dialect, connection)
                deleted, stop, earlier = self._queries.compaction.step(
                    connection, bound, position, limit, usage=self._usage
                )
                if stop:
                    mains = sorted(set(map(main_of, earlier)))
                    self._queries.times.drop_unused(connection, main_of(position), main_of(stop))
                    self._queries.times.drop_unused_at(connection, mains)
                    drop_unused_origins(connection, main_of(position), main_of(stop), mains)
                    self._writer.write(connection, Batch(records={(Bucket.META, POSITION): b"%d" % stop}))
                return deleted, stop

    def compact_replaced(self, revision: int, after: int, limit: int) -> tuple[int, int]:
        before, bound = last_of(revision - 1), last_of(revision)
        with self._connected() as connection:
            self._catch_up(connection, bound)
            with self._transaction(connection):
                step = self._queries.compaction.step(
                    connection, bound, max(after, before), limit, usage=self._usage, keeps_after=before
                )
                mains = sorted(set(map(main_of, step.earlier)))
                self._queries.times.drop_unused_at(connection, mains)
                drop_unused_origins(connection, revision, revision, mains)
                return step.deleted, step.stop

    def previous_rows(self, revisions: Sequence[int]) -> dict[int, PreviousRow]:
        with self._connected() as connection:
            self._catch_up(connection, max(revisions, default=0))
            found, unconfirmed = self._queries.previous.find(connection, revisions)
            check_previous(self._dialect, connection, unconfirmed, found, lambda: compacted_in(self))
            return found

    def last_time(self) -> RevisionTime | None:
        with self._connected() as connection:
            return self._queries.times.last(connection)

    def times(self, revisions: Sequence[int]) -> list[int]:
        with self._connected() as connection:
            return self._queries.times.seconds(connection, revisions)

    def first_after(self, seconds: Sequence[int]) -> list[int]:
        with self._connected() as connection:
            return self._queries.times.first_after(connection, seconds)

    def scan_times(self, first: int, last: int, limit: int) -> list[RevisionTime]:
        with self._connected() as connection:
            return self._queries.times.scan(connection, first, last, limit)

    def replace_times(self, first: int, times: list[RevisionTime]) -> None:
        with self._connected() as connection, self._transaction(connection):
            self._queries.times.drop_from(connection, first)
            self._writer.write(connection, Batch(times=times))

    def scan_origins(self, first: int, last: int, limit: int) -> list[OriginRecord]:
        with self._connected() as connection:
            return scan_origins(connection, first, last, limit)

    def origins_at(self, revisions: Sequence[int]) -> list[OriginRecord]:
        with self._connected() as connection:
            return origins_at(connection, revisions)

    def latest_changes(self, key: bytes, end: bytes, first: int, last: int, limit: int) -> list[ChangeRow]:
        with self._connected() as connection:
            self._catch_up(connection, last)
            return self._changes.latest(connection, key, end, first, last, limit)

    def next_changes(self, key: bytes, end: bytes, first: int, last: int, limit: int) -> FoundRevisions | None:
        with self._connected() as connection:
            self._catch_up(connection, last)
            return self._changes.next(connection, key, end, first, last, limit)

    def size(self) -> Size:
        with self._connected() as connection:
            size = self._usage.measure(connection, self._newest)
            if self._commits is not None:  # An idle member has no other occasion to notice a restore.
                self._commits.verify(connection)
                check_entries(self._dialect, connection, self._indexed, self._indexed)
            return size

    def defragment(self) -> bool:
        with self._connected() as connection, self._dialect.maintenance(connection):
            is_done = self._usage.count_rows(connection, self._newest) and self._dialect.defragment(connection)
            if is_done and self._dialect.keeps_dead_rows:
                self._dialect.check_defragmented(connection, self._usage.measure(connection, self._newest))
            return is_done

    def volume_bytes(self) -> int:
        return self._dialect.volume_bytes()

    def oldest_transaction(self) -> str:
        with self._connected() as connection:
            return self._dialect.oldest_transaction(connection)

    @property
    def newest(self) -> int:
        """See :class:`~twistedkv.storage.encryption.database.RewritableBackend`, also for the next two methods."""
        return self._newest

    def overwrite(self, batch: Batch) -> None:
        entry, dialect = key_revisions.c, self._dialect
        is_chosen = revisions.c.revision.in_([row.revision for row in batch.rows])
        with self._connected() as connection, self._transaction(connection):
            self._usage.subtract(connection, is_chosen, {})
            connection.execute(delete(revisions).where(is_chosen))
            if batch.origins:
                ends = revision_origins.c.last_revision.between(batch.origins[0].last, batch.origins[-1].last)
                connection.execute(delete(revision_origins).where(ends))
            self._writer.write(connection, batch)
            self._usage.add(connection, is_chosen)
            self._usage.written(batch)
            indexed = [{"name": row.key, "at": row.revision} for row in batch.rows if row.revision <= self._indexed]
            if indexed:
                same = dialect.equal(entry.key, bindparam("name", type_=LargeBinary))
                connection.execute(delete(key_revisions).where(same, entry.revision == bindparam("at")), indexed)
                connection.execute(index_rows(dialect, is_chosen), {"after": 0, "last": self._indexed})

    def erase(self, convert: Callable[[bytes], bytes]) -> bool:
        with self._connected() as connection:
            with self._transaction(connection):
                tables = [table.name for table in (raft_log, authority) if inspect(connection).has_table(table.name)]
                stored = connection.scalar(select(authority.c.key)) if authority.name in tables else None
                converted = None if stored is None else convert(stored)
                if converted != stored:
                    connection.execute(update(authority).where(authority.c.key == stored).values(key=converted))
            with self._dialect.maintenance(connection):
                return self._dialect.erase(connection, tables)

    def quick_check(self) -> None:
        """Compare the newest rows with their entries. A read by key cannot verify an entry that it does not find."""
        revision = revisions.c.revision
        with self._connected() as connection:
            newest = select(revision).where(revision <= self._indexed).order_by(revision.desc())
            first = connection.execute(newest.offset(QUICK_CHECK_ROWS).limit(1)).scalar() or 0
            check_entries(self._dialect, connection, first, self._indexed)
            # A file is copied as a whole, so counting its rows is not worth a slower start.
            if self.is_remote or not first:
                check_counts(connection, read_records(self._dialect, connection, Bucket.META), self._indexed)

    def scrub(self) -> Iterator[None]:
        """Verify all records, rows and entries, and add the checksums that earlier releases did not write.

        Other calls may run between the steps. Rows that are written meanwhile are left to the next pass.
        """
        yield from self._scrub_records()
        yield from self._scrub_rows()
        yield from self._scrub_entries()

    def _scrub_records(self) -> Iterator[None]:
        for bucket, table in buckets.items():
            with self._connected() as connection:
                check_records(self._dialect, connection, bucket)
            old = select(*table.c["key", "value"]).where(table.c.checksum.is_(None), table.c.key != MARK)
            while self._renew(bucket, old.limit(SCRUB_ROWS)):
                yield

    def _scrub_rows(self) -> Iterator[None]:
        """Verify each row, and that it has its entry."""
        first, end = 0, self._newest
        while True:
            rows = self.scan_page(first, end, SCRUB_ROWS, PAGE_BYTES).rows
            if not rows:
                return
            with self._connected() as connection:
                check_entries(self._dialect, connection, first, min(rows[-1].revision, self._indexed))
                old_rows = unchecked(connection, rows)
                if old_rows:
                    with self._transaction(connection):
                        add_checksums(self._dialect, connection, old_rows)
            first = rows[-1].revision + 1
            yield

    def _scrub_entries(self) -> Iterator[None]:
        """Verify the entry of each live key, and that it has its row."""
        key = b"\0"
        while True:
            live = self.columns_at(key, FROM_KEY, self._indexed, SCRUB_ROWS)
            if not live.keys:
                return
            with self._connected() as connection:
                check_exist(connection, live.revisions)
            key = live.keys[-1] + b"\0"
            yield

    def _renew(self, bucket: Bucket, query: Select[bytes, bytes]) -> bool:
        """Write the records of ``query`` again. Returns whether there were any."""
        with self._connected() as connection:
            found = self._dialect.rows(connection, query, {})
            if found:
                with self._transaction(connection):
                    records = {(bucket, key): value for key, value in starmap(restore, found)}
                    self._writer.write(connection, Batch(records={**records}))
        return bool(found)

    def _find_ends(self, connection: Connection) -> None:
        self._newest = connection.execute(highest(revisions.c.revision)).scalar() or 0
        # Compaction may have deleted the last indexed rows, so this may be too low; but no row after it is indexed.
        self._indexed = connection.execute(self._queries.newest_indexed).scalar() or 0
        behind = select(func.count()).where(revisions.c.revision > self._indexed)
        self._unindexed_rows = connection.execute(behind).scalar_one()

    def _catch_up(self, connection: Connection, last: int) -> None:
        """Complete ``key_revisions`` at least up to ``last``, before a query by key on the same connection."""
        if self._unindexed_rows and last > self._indexed:
            with self._transaction(connection):
                connection.execute(self._index_rows, {"after": self._indexed, "last": _LAST})
            self._mark_indexed()

    def _mark_indexed(self) -> None:
        self._indexed, self._unindexed_rows = self._newest, 0

    @contextmanager
    def _transaction(self, connection: Connection, batch: Batch | None = None) -> Iterator[None]:
        """Run the block, which writes ``batch`` or only makes changes that may get lost, in one transaction."""
        with self._usage.transaction(), self._dialect.transaction(connection):
            if self._commits is not None:
                self._commits.begin(connection, batch)
            yield
            if self._commits is not None:
                self._commits.committing()
        if self._commits is not None:
            self._commits.committed()

    def _connect(self, engine: Engine, is_first: bool = False) -> Connection:
        """Open a connection, write again what the server has lost since, and find the ends of the tables."""
        connection, self._compacted = engine.connect(), None
        self._usage.reset()
        try:
            with self._dialect.transaction(connection):
                bring_up_to_date(connection)
            with self._dialect.transaction(connection):  # Creating a table may have ended the first one.
                if self._commits is not None:
                    for batch in self._commits.resume(connection):
                        self._writer.write(connection, batch)
                    # The mark is set before the first read, so that a loss of data or a former owner's write is
                    # detected.
                    if is_first:
                        self._commits.begin(connection, None)
                known = self._newest
                self._find_ends(connection)
                if self._newest < known:  # A compaction never deletes the newest row.
                    self._newest = known
                    raise DatabaseChangedError(self._dialect.display_url)
                self._drop_foreign_origins(connection)
                update_views(connection, self._dialect)
            if self._commits is not None and is_first:
                self._commits.committed()
        except BaseException:
            disconnect(connection)
            raise
        self._connection = connection
        return connection

    def _drop_foreign_origins(self, connection: Connection) -> None:
        """Delete the origins that do not belong to the rows, because the other tables were replaced."""
        valid = main_of(self._newest) if read_sums(self._dialect, connection)[HAS_ORIGINS] else 0
        if scan_origins(connection, valid + 1, MAX_MAIN, 1):
            connection.execute(delete(revision_origins).where(revision_origins.c.last_revision > valid))

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            disconnect(connection)

    @contextmanager
    def _connected(self) -> Iterator[Connection]:
        """Provide the connection, and reconnect first if it was lost.

        Errors in the block roll back; database errors become :class:`BackendError`.
        """
        if self._engine is None:
            raise InvariantError(f"{self._dialect.display_url} is not open")
        try:
            connection = self._connection or self._connect(self._engine)
            yield connection
            self._dialect.end_call(connection)
        except BaseException as error:
            self._roll_back()
            if isinstance(error, _FAILURES):
                raise self._dialect.failure(error) from error
            raise

    def _roll_back(self) -> None:
        connection = self._connection
        if connection is None:
            return
        with suppress(SQLAlchemyError):  # If the connection was lost, so was the transaction.
            connection.rollback()
        if connection.invalidated:
            self._disconnect()


def parse_url(url: str) -> URL:
    """Parse ``url`` with SQLAlchemy.

    Raises:
        ValueError: the URL is invalid. The message does not contain the URL, which may have a password.
    """
    try:
        return make_url(url)
    except ArgumentError, ValueError:  # A ValueError means that the port is not a number.
        raise ValueError("it cannot be parsed") from None
