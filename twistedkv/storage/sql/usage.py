"""Estimates how much of a database counts against the quota.

A server's files also have dead rows, which it keeps while any transaction may see them, and the free space that these
leave. The server cannot report either without reading all pages, so the member counts its rows instead: once after it
has connected, and from then on only those that it adds or deletes. The count is not stored, because an earlier release
would not update it.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from time import monotonic
from typing import Final

from sqlalchemy import BigInteger, ColumnElement, Connection, bindparam, case, func, select

from twistedkv.storage.backend import Batch, Bucket, Size, last_of, pack
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE
from twistedkv.storage.sql.checks.records import read_records
from twistedkv.storage.sql.dialect import Dialect, constant
from twistedkv.storage.sql.schema import ByteLength, buckets, revisions

COUNT_S: Final = 0.1  # One call stops counting rows after this time.
# The limits of one query. It is also limited by bytes, because MySQL reads a value to find its length.
FIRST_ROWS: Final = 100
MAX_ROWS: Final = 50_000
MAX_BYTES: Final = 64 << 20
# Records change in place, so all of a bucket are counted again. The pause is this many times as long as the count.
PAUSE_FACTOR: Final = 50
MIN_ROW_BYTES: Final = 27  # The space of a row or of its entry without key and value, as measured in SQLite.

_revision = revisions.c.revision
_after, _limit, _counted = (bindparam(name, type_=BigInteger) for name in ("after", "limit", "counted"))


class SpaceUsage:
    """The space of the rows and records. They are counted only if the dialect sets ``keeps_dead_rows``."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        # Each row also has an entry in key_revisions.
        self._row_size = dialect.row_bytes(*revisions.c["key", "value"]) + dialect.row_bytes(revisions.c.key)
        sizes = select(_revision, self._row_size.label("size")).where(_revision > _after)
        part = sizes.order_by(_revision).limit(_limit).subquery()
        self._next_rows = select(func.count(), func.max(part.c.revision), func.sum(part.c.size))
        self.reset()

    def reset(self) -> None:
        """Count everything again, because the tables may not be as they were counted."""
        self._counted = 0  # The last revision that _rows_bytes includes.
        self._rows_bytes = 0
        self._limit = FIRST_ROWS
        self._records_bytes: dict[Bucket, int] = {}
        self._changed = set(Bucket)
        self._records_due_s = 0.0
        self._tombstones_bytes: int | None = None

    def compacting(self) -> None:
        """Note that a compaction may delete the tombstones of the previous one, and leave its own."""
        self._tombstones_bytes = None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Undo :meth:`subtract` and :meth:`add` if the block fails, as the database does."""
        rows_bytes = self._rows_bytes
        try:
            yield
        except BaseException:
            self._rows_bytes = rows_bytes
            raise

    def written(self, batch: Batch) -> None:
        """Note which buckets a batch has changed."""
        if self._dialect.keeps_dead_rows:
            self._changed.update(bucket for bucket, _ in batch.records)

    def subtract(self, connection: Connection, rows: ColumnElement[bool], parameters: Mapping[str, object]) -> None:
        """Subtract the rows with this condition, right before they are deleted."""
        self._rows_bytes -= self._counted_bytes(connection, rows, parameters)

    def add(self, connection: Connection, rows: ColumnElement[bool]) -> None:
        """Add rows that were subtracted, and have been inserted again."""
        self._rows_bytes += self._counted_bytes(connection, rows, {})

    def count_rows(self, connection: Connection, newest: int) -> bool:
        """Count rows for a short time. Returns whether all up to the revision ``newest`` are counted."""
        end_s = monotonic() + COUNT_S
        while self._dialect.keeps_dead_rows and self._counted < newest:
            bounds = {"after": self._counted, "limit": self._limit}
            rows, last, size_bytes = connection.execute(self._next_rows, bounds).one()
            if not rows:
                break
            self._counted = last
            self._rows_bytes += int(size_bytes)
            self._limit = max(1, min(8 * self._limit, MAX_ROWS, rows * MAX_BYTES // int(size_bytes)))
            if monotonic() >= end_s:
                return self._counted >= newest
        return True

    def measure(self, connection: Connection, newest: int) -> Size:
        """The size of the files, of which everything is ``held`` that is not known to be needed."""
        size = self._dialect.size(connection)
        if self._tombstones_bytes is None:
            self._tombstones_bytes = self._count_tombstones(connection)
        if not self._dialect.keeps_dead_rows:
            return size._replace(held=min(size.held + self._tombstones_bytes, size.total))
        is_complete = self.count_rows(connection, newest)
        self._count_records(connection)
        stored = self._rows_bytes + sum(self._records_bytes.values())
        needed = max(stored - self._tombstones_bytes, 0)
        return Size(size.total, min(stored, size.total) if is_complete else size.total, max(size.total - needed, 0))

    def _count_tombstones(self, connection: Connection) -> int:
        """The space of the tombstones that the last compaction has kept, and that one in progress will keep.

        They must not count against the quota. If small values have filled it, their tombstones fill it again, and only
        a compaction after another put could delete those.
        """
        meta = read_records(self._dialect, connection, Bucket.META)
        mains = {int(meta[name]) for name in (META_COMPACTED, META_COMPACTION_DONE) if meta.get(name, b"").isdigit()}
        portable_size = (ByteLength(revisions.c.key) + constant(MIN_ROW_BYTES)) * constant(2)
        total = func.sum(self._row_size if self._dialect.keeps_dead_rows else portable_size)
        query = select(total).where(revisions.c.version == constant(0))
        sizes = (connection.scalar(query.where(_revision.between(pack(main), last_of(main)))) for main in mains)
        return sum(int(size or 0) for size in sizes)

    def _counted_bytes(
        self, connection: Connection, rows: ColumnElement[bool], parameters: Mapping[str, object]
    ) -> int:
        if not self._counted:
            return 0
        # As a condition, the bound could make the database read all rows up to it.
        query = select(func.sum(case((_revision <= _counted, self._row_size)))).where(rows)
        return int(connection.scalar(query, {**parameters, "counted": self._counted}) or 0)

    def _count_records(self, connection: Connection) -> None:
        # META changes with every batch, but keeps its size.
        is_stale = self._changed - {Bucket.META}
        began_s = monotonic()
        if not is_stale or began_s < self._records_due_s:
            return
        changed = [bucket for bucket in Bucket if bucket in self._changed]
        sizes = (self._dialect.row_bytes(*buckets[bucket].c["key", "value"]) for bucket in changed)
        totals = connection.execute(select(*(select(func.sum(size)).scalar_subquery() for size in sizes))).one()
        self._records_bytes |= {bucket: int(total or 0) for bucket, total in zip(changed, totals, strict=True)}
        self._changed.clear()
        self._records_due_s = began_s + PAUSE_FACTOR * (monotonic() - began_s)
