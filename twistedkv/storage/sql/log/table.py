"""The WAL in a table of a database server, so that a member needs no disk of its own.

Each record is a row, which is committed before it is acknowledged. The rows are numbered without gaps. As in the files
of :mod:`twistedkv.storage.wal.files`, they form segments that begin with a prologue, so that the oldest ones can be
deleted.

All writes are made in the ``WALSession``. After a lost connection, the table is restored to what this process has
acknowledged: rows whose answer was lost are deleted, and rows that the server lost in a failover are written again.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from time import perf_counter
from typing import Final

from sqlalchemy import Connection, delete, func, insert, inspect, literal_column, select, table
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.errors import MustStopError
from twistedkv.raft.messages import Entry, HardState
from twistedkv.storage.backend import BackendError, Bucket
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.log.rows import WALRow, replay
from twistedkv.storage.sql.log.session import WALSession
from twistedkv.storage.sql.schema import buckets, check_keys, has_schema, raft_log, raft_log_owner
from twistedkv.storage.wal.base import (
    DiskFullError,
    DurableWAL,
    WALLocation,
    WALSegment,
    WALUnavailableError,
    add_segment,
)
from twistedkv.storage.wal.format import (
    RecordType,
    RecoveredLog,
    WALContents,
    encode_append,
    encode_prologue,
    sealed_append,
)

SEGMENT_BYTES: Final = 16 << 20
SEGMENT_ROWS: Final = 10_000  # Deleting this many rows takes about 20 ms, during which nothing is appended.
RECORD_BYTES: Final = 1 << 16  # When a WAL is created, each row gets entries up to this size.
KEPT_BYTES: Final = 16 << 20  # The last rows are kept up to this size, in case the server loses them.

_ROW_BYTES: Final = 200  # The memory that a row takes in addition to its payload.
_ENTRY_BYTES: Final = 32  # In a payload, an entry takes at most this much in addition to its data.


class WALLostError(MustStopError):
    """The server has lost more of the WAL than this process can write again."""

    def __init__(self, database: str) -> None:
        super().__init__(f"{database}: the server has lost a part of the Raft log; restart this member")


@dataclass(slots=True)
class _Segment(WALSegment):
    """Consecutive rows, the first of which is a prologue."""

    first: int  # The number of the segment's first row.
    size_bytes: int = 0


class WALDatabase(WALLocation):
    """The location of a WAL that is stored in a database table."""

    def __init__(self, database: LogDialect, keyring: Keyring | None) -> None:
        self.database = database
        self._keyring = keyring

    def __str__(self) -> str:
        return f"{self.database.display_url}, table raft_log"

    def with_keyring(self, keyring: Keyring | None) -> WALDatabase:
        return WALDatabase(self.database, keyring)

    def exists(self) -> bool:
        with self._connect() as connection:
            return self.database.has_wal(connection)

    def is_missing(self) -> bool:
        """Whether the database has the data of a member, but not its WAL. Blocks."""
        with self._connect() as connection:
            tables = inspect(connection).get_table_names()
            if self.database.has_wal(connection) or not has_schema(connection):
                return False
            members = buckets[Bucket.MEMBERS].name
            if members not in tables:  # The table had this name before version 3 of the schema.
                members = Bucket.MEMBERS.value
            return (
                connection.execute(select(literal_column("1")).select_from(table(members)).limit(1)).first() is not None
            )

    @contextmanager
    def _connect(self) -> Iterator[Connection]:
        try:
            with self.database.engine_with(lambda _: None).connect() as connection:
                yield connection
        except (SQLAlchemyError, ImportError) as error:  # An ImportError means that the driver is not installed.
            raise self.database.failure(error) from error

    def create(self, contents: RecoveredLog) -> None:
        session = WALSession(self.database)
        try:
            connection = session.connect()
            with self.database.transaction(connection):
                if self.database.has_wal(connection):
                    raise FileExistsError(f"{self} already contains a Raft log")
                self.database.create_tables(connection, [raft_log_owner, raft_log])
                _insert(connection, _first_rows(contents, self._keyring))
        except SQLAlchemyError as error:
            raise self.database.failure(error) from error
        finally:
            session.close()

    def open(self) -> tuple[WALTable, RecoveredLog]:
        wal = WALTable(WALSession(self.database), str(self), self._keyring)
        try:
            return wal, wal.recover()
        except SQLAlchemyError as error:
            wal.close()
            raise self.database.failure(error) from error
        except BaseException:
            wal.close()
            raise


class WALTable(DurableWAL):
    """An open WAL, created by :meth:`WALDatabase.open`. No other process can write it until :meth:`close`."""

    is_remote = True

    def __init__(self, session: WALSession, name: str, keyring: Keyring | None) -> None:
        super().__init__(keyring)
        self._session = session
        self._name = name
        self._segments: list[_Segment] = []
        self._released: deque[int] = deque()  # Row numbers, ascending. The rows before each of them can be deleted.
        self._last = 0  # The number of the last acknowledged row.
        self._kept: deque[WALRow] = deque()  # The last acknowledged rows.
        self._kept_bytes = 0
        self._failure = "the write-ahead log has not been read"
        self._stop_reason: MustStopError | None = None  # Why this process cannot write the WAL any more.

    @property
    def is_owned(self) -> bool:
        return self._failure is None and self._session.is_owned

    def confirm_owner(self) -> None:
        super().confirm_owner()
        with self._connected() as session:
            session.confirm()
            if self._released:
                session.execute(delete(raft_log).where(raft_log.c.number < self._released[0]))
                self._released.popleft()

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """See :meth:`DurableWAL.append`. Entries that are too large for one row are appended in several steps.

        After a failure, the first entries may remain. That is as if the leader had sent only those.
        """
        limit_bytes = self._session.dialect.max_append_bytes
        if limit_bytes is not None and len(entries) > 1:
            *earlier, entries = _batches(entries, limit_bytes)
            for batch in earlier:  # The new commit index may be in a later batch.
                state = hard_state and HardState(hard_state.term, hard_state.vote, self._hard_state.commit)
                super().append(state, batch)
        super().append(hard_state, entries)

    def recover(self) -> RecoveredLog:
        """Take over the WAL and read it; see :meth:`WALDatabase.open`."""
        connection, dialect = self._session.connect(), self._session.dialect
        if not dialect.has_wal(connection):
            raise FileNotFoundError(f"{self._name} does not contain a Raft log")
        check_keys(connection)
        self._session.take_over()
        contents = WALContents(self._keyring)
        for row, highest in replay(dialect.wal_rows(connection), self._name, contents):
            if row.kind == RecordType.PROLOGUE:
                add_segment(self._segments, _Segment(row.number), row.last_index)
            else:
                segment = self._segments[-1]
                segment.highest_index = max(segment.highest_index, highest)
                segment.size_bytes += len(row.payload)
            self._keep([row])
        written = select(dialect.unix_time(raft_log.c.written)).where(raft_log.c.number == self._last)
        contents.recovered.written_s = float(connection.execute(written).scalar_one())
        dialect.end_call(connection)
        self._key_ids = contents.key_ids
        self._resume(contents.recovered, contents.last_index)
        self._end_segment_if_replaced()
        self._failure = None
        return contents.recovered

    def release(self, index: int) -> int:
        """See :meth:`DurableWAL.release`.

        Each :meth:`confirm_owner` then deletes the rows of one segment, so that no append has to wait for long.
        """
        self._check_usable()
        index = min(index, self._snapshot.index)
        released = 0
        if self._segments[-1].size_bytes < SEGMENT_BYTES:  # Otherwise a snapshot may have replaced entries.
            while len(self._segments) > released + 1 and self._segments[released].highest_index <= index:
                released += 1
        self._released += [segment.first for segment in self._segments[1 : released + 1]]
        del self._segments[:released]
        self._retired -= released
        return released

    def _retire(self) -> None:
        self.append(None, ())  # A segment does not end right after its prologue.
        self._retired, self._segments[-1].size_bytes = len(self._segments), SEGMENT_BYTES

    @property
    def has_retired_segments(self) -> bool:
        return self._retired > 0 or bool(self._released)

    def _abandon(self) -> None:
        self._session.close()
        self._failure = self._failure or "the write-ahead log is closed"

    def _write(self, kind: RecordType, payload: bytes, highest: int) -> None:
        started = perf_counter()
        segment, rows = self._segments[-1], [WALRow(self._last + 1, int(kind), self._last_index, payload)]
        rows_in_segment = self._last - segment.first
        if rows_in_segment and (segment.size_bytes + len(payload) > SEGMENT_BYTES or rows_in_segment >= SEGMENT_ROWS):
            segment = _Segment(self._last + 1)
            prologue = encode_prologue(self._metadata, self._snapshot, self._durable_state)
            rows = [
                WALRow(segment.first, int(RecordType.PROLOGUE), self._last_index, prologue),
                rows[0]._replace(number=segment.first + 1),
            ]
        with self._connected() as session:
            if len(rows) == 1:
                session.insert(rows[0])
            else:
                session.execute(insert(raft_log).values([row._asdict() for row in rows]))
                add_segment(self._segments, segment, self._last_index)
        segment.highest_index = max(segment.highest_index, highest)
        segment.size_bytes += len(payload)
        self._keep(rows)
        self.bytes_written += len(payload)
        self.sync_s = perf_counter() - started

    def _check_usable(self) -> None:
        if self._stop_reason is not None:
            raise self._stop_reason
        super()._check_usable()

    def _end_segment_if_replaced(self) -> None:
        if self._last_index == self._snapshot.index < max(segment.highest_index for segment in self._segments):
            self._segments[-1].size_bytes = SEGMENT_BYTES

    def _keep(self, rows: Sequence[WALRow]) -> None:
        """Remember the last rows of the table, which are now acknowledged."""
        self._last = rows[-1].number
        self._kept += rows
        self._kept_bytes += sum(len(row.payload) + _ROW_BYTES for row in rows)
        while self._kept_bytes > KEPT_BYTES and len(self._kept) > 2:  # The method _reconnect() always needs two rows.
            self._kept_bytes -= len(self._kept.popleft().payload) + _ROW_BYTES

    @contextmanager
    def _connected(self) -> Iterator[WALSession]:
        """Provide the session, and reconnect first if it was lost.

        Raises:
            WALUnavailableError: the server refuses or does not answer. Nothing has changed.
            MustStopError: this process cannot write the WAL any more.
        """
        session = self._session
        try:
            if not session.is_connected:
                self._reconnect()
            yield session
        except MustStopError as error:
            self._failure, self._stop_reason = str(error), error
            raise
        except BackendError as error:
            session.disconnect()  # The next session may find a better server.
            raise WALUnavailableError(f"the log's database is unavailable: {error}") from error
        except SQLAlchemyError as error:
            session.failed(error)
            reason = session.dialect.explain(error)
            if session.dialect.is_disk_full(error):
                raise DiskFullError(reason) from error
            raise WALUnavailableError(f"the log's database is unavailable: {reason}") from error

    def _reconnect(self) -> None:
        """Begin a new session, and make the table equal to what this process has acknowledged."""
        session = self._session
        try:
            connection = session.connect()
            with session.dialect.transaction(connection):
                session.check_owner(connection)
                # A record whose answer was lost is not acknowledged, and was or will be replaced by another one. After
                # a failover it may be there again, as the last row, or with a prologue, as the last two.
                last = connection.execute(select(func.max(raft_log.c.number))).scalar() or 0
                first = max(min(last, self._last) - 1, 1)
                if first < self._kept[0].number:
                    raise WALLostError(session.dialect.display_url)
                connection.execute(delete(raft_log).where(raft_log.c.number >= first))
                _insert(connection, (row for row in self._kept if row.number >= first))
        except BaseException:
            session.disconnect()
            raise


def _insert(connection: Connection, rows: Iterable[WALRow]) -> None:
    for row in rows:
        connection.execute(insert(raft_log), row._asdict())


def _batches(entries: Iterable[Entry], limit_bytes: int) -> Iterator[list[Entry]]:
    """Split entries into lists that stay within a size, unless they have only one entry."""
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        size += len(entry.data) + _ENTRY_BYTES
        if batch and size > limit_bytes:
            yield batch
            batch, size = [], len(entry.data) + _ENTRY_BYTES
        batch.append(entry)
    if batch:
        yield batch


def _first_rows(contents: RecoveredLog, keyring: Keyring | None) -> Iterator[WALRow]:
    snapshot, state = contents.snapshot, contents.hard_state
    last = snapshot.index
    yield WALRow(1, int(RecordType.PROLOGUE), last, encode_prologue(contents.metadata, snapshot, state))
    for number, batch in enumerate(_batches(contents.entries, RECORD_BYTES), 2):
        kind, payload = sealed_append(keyring, contents.metadata, encode_append(state, batch))
        yield WALRow(number, int(kind), batch[0].index - 1, payload)
