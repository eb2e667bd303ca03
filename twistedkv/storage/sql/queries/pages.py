"""Reads the keys of any revision from ``key_revisions`` alone, at a cost that depends on the keys, not their history.

No single query is fast for all data, so a range is read in parts. Each part begins with a sample of entries, which
shows how many entries a key has there, and so how to go on:

- about one: more entries are read as they are, and the few replaced ones are dropped here;
- several: the database groups the entries by key, so that only the newest ones are converted and sent;
- many: the database seeks the newest entry of each key, and skips the others.

The entries of a part arrive as one row with a text for each column. A row for each entry would cost twice as much, and
sqlite3 would wait for the interpreter lock after each of them.

The *head* of a key is the part that the index has: see :meth:`~twistedkv.storage.sql.dialect.SeekingDialect.parts`.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from operator import itemgetter, lt
from struct import Struct
from typing import Final

from orjson import loads
from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    LargeBinary,
    and_,
    bindparam,
    case,
    func,
    select,
    true,
)

from twistedkv.storage.backend import FROM_KEY, DamagedError
from twistedkv.storage.checksums import verified_entries, verify_entries
from twistedkv.storage.paging import KeyColumns
from twistedkv.storage.sql.dialect import NO_LIMIT, Query, SeekingDialect, constant, highest
from twistedkv.storage.sql.schema import DELETED, key_revisions

SAMPLE_ENTRIES = 128
PART_ENTRIES = 32_768  # Parsing one column of this many entries holds the interpreter lock for about 2 ms.
SEEKS = 256  # One query seeks this many keys.
# The database groups the entries from this many entries per key on, and seeks from SEEK_FROM on.
GROUP_FROM: Final = 1.5
SEEK_FROM: Final = 16
# Keys up to this size are joined into one value. A part with a longer key is read row by row, because that value could
# be huge.
JOINED_KEY_BYTES: Final = 1024

_NAMES: Final = ("revision", "key", "create_revision", "version", "lease", "value_bytes", "checksum")  # See KeyColumns.

_key, _revision = key_revisions.c.key, key_revisions.c.revision
_entries = select(*key_revisions.c[_NAMES])
_start, _end = (bindparam(name, type_=LargeBinary) for name in ("start", "end"))
_last, _limit = (bindparam(name, type_=BigInteger) for name in ("last", "limit"))


class KeyPages:
    """Finds the keys that exist at a revision. ``key_revisions`` must be complete up to that revision."""

    def __init__(self, dialect: SeekingDialect) -> None:
        self._dialect = dialect
        self._queries = cache(partial(_Queries, dialect))
        newest = _entries.where(dialect.equal(_key, _start), _revision <= _last).order_by(_revision.desc())
        self._newest_of_key = newest.limit(constant(1)).offset(constant(0))

    def columns(self, connection: Connection, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
        """See :func:`~twistedkv.storage.paging.columns_at`."""
        if range_end is None:
            rows = self._dialect.rows(connection, self._newest_of_key, {"start": key, "last": last})
            return KeyColumns.of(row for row in verified_entries(rows) if row[-1] != DELETED)
        walk = _Walk(self._dialect, self._queries, connection, key, range_end, last, limit or NO_LIMIT)
        found = KeyColumns.of(())
        for part in walk.parts():
            for column, more in zip(found, part, strict=True):
                column.extend(more)  # type: ignore[attr-defined]
        return found

    def count(self, connection: Connection, key: bytes, range_end: bytes | None, last: int) -> int:
        """See :meth:`~twistedkv.storage.backend.PagedBackend.count_at`."""
        if range_end is None:
            return len(self.columns(connection, key, None, last, 1).keys)
        walk = _Walk(self._dialect, self._queries, connection, key, range_end, last, NO_LIMIT, only_counts=True)
        return sum(len(part.keys) for part in walk.parts()) + walk.counted


@dataclass(eq=False)
class _Walk:
    """One pass over a range. Each method that reads a part moves ``start`` to the first key that it has not read."""

    dialect: SeekingDialect
    queries: Callable[[bool], _Queries]  # The argument is whether the range has no end.
    connection: Connection
    start: bytes
    end: bytes
    last: int
    wanted: int  # How many more keys are wanted. It is 0 at the end of the range.
    only_counts: bool = False
    counted: int = 0  # With only_counts, the number of keys that are in none of the parts.
    # The number of entries that were grouped last. It grows, so that a small range does not pay for a large part.
    span: int = 0

    def parts(self) -> Iterator[KeyColumns]:
        """The live keys, in order."""
        size = min(SAMPLE_ENTRIES, max(SEEK_FROM, 4 * self.wanted))  # A directory asks for two keys of each folder.
        while self.wanted:
            part, keys = self._read_entries(size)
            yield part
            if not self.wanted:
                return
            if size < keys * GROUP_FROM and not self.only_counts:
                size = min(self.wanted + SAMPLE_ENTRIES, PART_ENTRIES)
                continue
            yield self._seek() if size >= keys * SEEK_FROM and not self._is_long(self.start) else self._group()
            size = SAMPLE_ENTRIES

    def _read_entries(self, size: int) -> tuple[KeyColumns, int]:
        """Read ``size`` entries. Returns their live keys, and the number of keys whose entries were all among them."""
        entries = self._fetch(self.queries(self.end == FROM_KEY).entries, self.end, size)
        revisions, keys, *_, value_bytes = entries
        is_end, complete = len(keys) < size, len(keys)
        if not is_end:  # The last head may have more entries.
            head = keys[-1][: self.dialect.head_bytes]
            while complete and keys[complete - 1] >= head:
                complete -= 1
            self.start = max(self.start, head)
            for column in entries:
                del column[complete:]
        if keys and (max(revisions) > self.last or DELETED in value_bytes or not all(map(lt, keys, keys[1:]))):
            complete = len(set(keys))
            newest = {keys[position]: position for position, revision in enumerate(revisions) if revision <= self.last}
            live = [
                position for position in map(newest.__getitem__, sorted(newest)) if value_bytes[position] != DELETED
            ]
            entries = KeyColumns._make([column[position] for position in live] for column in entries)
        return self._take(entries, is_end), complete

    def _group(self) -> KeyColumns:
        """Let the database find the live keys among the next entries."""
        self.span = min(4 * max(self.span, 2 * SAMPLE_ENTRIES), PART_ENTRIES)
        bounds = {"start": self.start, "limit": self.span}
        stop = self.connection.execute(self.queries(True).later_head, bounds).scalar()
        if stop is not None and stop <= self.start:  # All of these entries have the same head.
            stop = after_prefix(stop) if self._is_long(stop) else self.start
        is_end = stop is None or (self.end != FROM_KEY and stop >= self.end)
        stop = self.end if stop is None or is_end else stop
        queries = self.queries(is_end and self.end == FROM_KEY)
        if self.only_counts:
            bounds = {"start": self.start, "end": stop, "last": self.last}
            self.counted += self.connection.execute(queries.count, bounds).scalar_one()
            part = KeyColumns.of(())
        else:
            limit = min(self.wanted, PART_ENTRIES)
            part = self._fetch(queries.live, stop, limit)
            if len(part.keys) == limit:
                stop, is_end = part.keys[-1] + b"\0", False
        self.start = stop
        return self._take(part, is_end)

    def _seek(self) -> KeyColumns:
        """Look up each of the next keys, of which ``start`` is the first."""
        bounds = {"start": self.start, "end": self.end, "last": self.last, "limit": SEEKS}
        rows = self.dialect.rows(self.connection, self.queries(self.end == FROM_KEY).seek, bounds)
        entries = sorted(verified_entries([row[1:] for row in rows if row[1] is not None]), key=itemgetter(1))
        self.start = max(row[0] for row in rows) + b"\0"
        return self._take(KeyColumns.of(entry for entry in entries if entry[-1] != DELETED), False)

    def _take(self, part: KeyColumns, is_end: bool) -> KeyColumns:
        """Shorten ``part`` to the keys that are still wanted, and count them."""
        for column in part:
            del column[self.wanted :]
        self.wanted = 0 if is_end else self.wanted - len(part.keys)
        return part

    def _fetch(self, query: _Joined, end: bytes, limit: int) -> KeyColumns:
        bounds = {"start": self.start, "end": end, "last": self.last, "limit": limit}
        ((joined_keys, lengths, *numbers),) = self.dialect.rows(self.connection, query.joined, bounds)
        if lengths is None:
            return KeyColumns.of(())
        layout = Struct(f"{lengths}s")
        if joined_keys is None or len(joined_keys) != layout.size:
            return KeyColumns.of(verified_entries(self.dialect.rows(self.connection, query.rows, bounds)))
        try:
            revisions, *others, checksums = (loads(f"[{column}]") for column in numbers)
            part = KeyColumns(revisions, list(layout.unpack(joined_keys)), *others)
            verify_entries(zip(*part, [checksum or None for checksum in checksums], strict=True))
        except ValueError:
            raise DamagedError("the database is damaged: key_revisions has a field that is not a number") from None
        return part

    def _is_long(self, key: bytes) -> bool:
        """Whether other keys can have the same head."""
        return self.dialect.head_bytes is not None and len(key) >= self.dialect.head_bytes


class _Joined:
    """A query for entries, and the same with one row: the keys, their lengths, and each of the other columns."""

    def __init__(self, dialect: SeekingDialect, rows: Query) -> None:
        self.rows = rows.limit(_limit)  # A limit also keeps the database from changing the order.
        revision, key, *others, checksum = self.rows.subquery().c
        self.joined = select(
            dialect.joined_bytes(case((func.length(key) <= constant(JOINED_KEY_BYTES), key))),
            dialect.joined(func.length(key), "s"),
            *(dialect.joined(column, ",") for column in (revision, *others, func.coalesce(checksum, constant(0)))),
        )


class _Queries:
    """The queries for the keys from ``start`` on, and before ``end`` unless the range is endless."""

    def __init__(self, dialect: SeekingDialect, is_endless: bool) -> None:
        def head(key: ColumnElement[bytes]) -> ColumnElement[bytes]:
            return dialect.parts(key)[0]

        within = and_(dialect.at_least(_key, _start), true() if is_endless else dialect.before(_key, _end))
        self.entries = _Joined(dialect, _entries.where(within).order_by(head(_key), _revision))
        self.later_head = select(head(_key)).where(within).order_by(head(_key)).limit(constant(1)).offset(_limit)
        old = _entries.where(within, _revision <= _last)
        self.live = _Joined(dialect, dialect.live_entries(old))
        self.count = select(func.count()).select_from(
            dialect.live_entries(old.with_only_columns(_revision, _key, key_revisions.c.value_bytes)).subquery()
        )

        def first_head(condition: ColumnElement[bool]) -> ColumnElement[bytes]:
            found = select(head(_key)).where(condition, true() if is_endless else head(_key) < _end)
            return found.order_by(head(_key)).limit(constant(1)).offset(constant(0)).scalar_subquery()

        def is_key(found: ColumnElement[bytes]) -> ColumnElement[bool]:
            return found.is_not(None) if dialect.head_bytes is None else func.length(found) < dialect.head_bytes

        heads = select(_start.label("head"), constant(1).label("number")).cte("heads", recursive=True)
        following = select(first_head(head(_key) > heads.c.head), heads.c.number + constant(1))
        heads = heads.union_all(following.where(is_key(heads.c.head), heads.c.number < _limit))
        entry = key_revisions.alias("entry")
        newest = highest(_revision).where(head(_key) == heads.c.head, _revision <= _last).correlate(heads)
        is_newest = and_(head(entry.c.key) == heads.c.head, entry.c.revision == newest.scalar_subquery())
        found = dialect.join_by_index(heads, entry, is_newest)
        self.seek = select(heads.c.head, *found.right.c[_NAMES]).select_from(found).where(is_key(heads.c.head))


def after_prefix(prefix: bytes) -> bytes | None:
    """The first key after all keys that begin with ``prefix``, if there is one."""
    rest = prefix.rstrip(b"\xff")
    return rest[:-1] + bytes([rest[-1] + 1]) if rest else None
