"""The queries that any SQL database answers from its indexes: every bound in them is a parameter.

Many databases read a whole table when the bound of a subquery comes from an outer row. So where the queries for a
:class:`~twistedkv.storage.sql.dialect.SeekingDialect` have such a subquery, these ask twice and decide in Python.
Each class has the methods of its namesake without "Plain". Keys in ``key_revisions`` are compared in the form that
:meth:`~twistedkv.storage.sql.dialect.Dialect.indexed` gives them.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from itertools import pairwise
from operator import itemgetter
from typing import Any, NamedTuple

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Executable,
    and_,
    bindparam,
    case,
    delete,
    func,
    literal,
    or_,
    select,
)
from sqlalchemy.types import UserDefinedType

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import FROM_KEY, MAX_MAIN, DamagedError, RevisionRow, main_of, pack
from twistedkv.storage.checksums import verified_entries, verified_rows
from twistedkv.storage.paging import KeyColumns, Page, take_page
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.sql.dialect import NO_LIMIT, Dialect, Query, constant
from twistedkv.storage.sql.queries import compaction
from twistedkv.storage.sql.queries.compaction import CompactionStep
from twistedkv.storage.sql.queries.pages import PART_ENTRIES, SAMPLE_ENTRIES, after_prefix
from twistedkv.storage.sql.queries.times import RevisionTimes
from twistedkv.storage.sql.schema import (
    DELETED,
    VERSION,
    ByteLength,
    key_revisions,
    revision_times,
    revisions,
    row_columns,
)
from twistedkv.storage.sql.usage import SpaceUsage

ROWS_PER_SELECT = 500
FIRST_ROWS = 64  # The first query of a page reads only this many rows, because a few large rows may fill the page.
SMALL_BYTES = 32 << 10  # A larger row gets a query of its own, because drivers receive all rows of a query at once.
SPARE_ENTRIES = 6  # The first part of a page of keys has this many entries beyond the page's limit.
GROUP_FROM = 4  # From this many entries per key on, the database selects the newest one.
TERMS = (1, 8, 64)  # The possible numbers of terms in a statement; see Repeated.

_row, _entry, _time = revisions.c, key_revisions.c, revision_times.c
_first, _last, _limit = (bindparam(name, type_=BigInteger) for name in ("first", "last", "limit"))
_no_limit = literal(NO_LIMIT, BigInteger)  # Some drivers would cast a plain number to 32 bits.
_wanted: ColumnElement[Any] = bindparam("wanted", expanding=True)
_size = ByteLength(_row.key) + ByteLength(_row.value)
# Both fields are checked, so that one corrupt field does not drop a row.
_is_tombstone = and_(_row.tombstone, _row.version == constant(0))
_revision_of, _key_of = itemgetter(0), itemgetter(1)  # All rows of the driver begin with these columns.
_value_bytes_of = itemgetter(5)  # This gets the length of the value from an entry.


class _IntegerList(UserDefinedType[Sequence[int]]):
    """Writes a list of integers into the statement. A parameter for each would cost as much as reading its row."""

    cache_ok = True

    def literal_processor(self, dialect: object) -> Callable[[Any], str]:
        return lambda numbers: f"({','.join(f'{number:d}' for number in numbers)})"


class Repeated:
    """A statement with the same term for each of many tuples of parameters, which saves round trips."""

    def __init__(self, names: str, term: Callable[..., Any], statement: Callable[..., Executable] = select) -> None:
        self._names = names.split()
        self._statement = cache(
            lambda count: statement(*(term(*(bindparam(f"{name}_{n}") for name in self._names)) for n in range(count)))
        )

    def run(self, connection: Connection, asked: Sequence[tuple[object, ...]]) -> list[Any]:
        """Run the statement for all tuples.

        Returns each term's value for a query, or else each statement's row count.
        """
        answers: list[Any] = []
        for some in in_slices(asked, TERMS[-1]):
            count = next(count for count in TERMS if count >= len(some))
            values = {
                f"{name}_{n}": some[n % len(some)][at] for n in range(count) for at, name in enumerate(self._names)
            }
            statement = self._statement(count)
            with connection.execute(statement, values) as result:
                answers += result.one()[: len(some)] if statement.is_select else [result.rowcount]
        return answers


def scalar(value: ColumnElement[Any], *conditions: ColumnElement[bool]) -> ColumnElement[Any]:
    return select(value).where(*conditions).scalar_subquery()


def _in_span(key: ColumnElement[bytes], last: ColumnElement[int]) -> ColumnElement[bool]:
    return and_(_entry.key == key, _entry.revision <= last)


_newest = Repeated("k last", lambda *span: scalar(func.max(_entry.revision), _in_span(*span)))
_unindex = Repeated("k last", _in_span, lambda *terms: delete(key_revisions).where(or_(*terms)))
_count_entries = Repeated("k last", lambda *span: scalar(func.count(), _in_span(*span)))
_next_row = Repeated("first", lambda first: scalar(func.min(_row.revision), _row.revision >= first))
row_between = Repeated(
    "first end", lambda first, end: scalar(func.min(_row.revision), _row.revision >= first, _row.revision < end)
)
_time_before = Repeated("last", lambda last: scalar(func.max(_time.revision), _time.revision <= last))
_time_after = Repeated("after", lambda after: scalar(func.min(_time.revision), _time.revision > after))
_second_after = Repeated("after", lambda after: scalar(func.min(_time.second), _time.second > after))


def among(connection: Connection, query: Query, wanted: Iterable[int | None]) -> dict[int, Any]:
    """The rows of ``query`` for the numbers in its parameter ``wanted``, by their first column."""
    numbers = sorted({number for number in wanted if number is not None})
    parts = (connection.execute(query, {"wanted": some}) for some in in_slices(numbers, ROWS_PER_SELECT))
    return {row[0]: row for part in parts for row in part.all()}


def _in_order(query: Query) -> Query:
    return query.where(_row.revision >= _first, _row.revision <= _last).order_by(_row.revision).limit(_limit)


class _RangeQueries(NamedTuple):
    """The queries for the entries from the parameter ``start`` on."""

    later_key: Query  # The key of the entry that follows ``limit`` others.
    entries: Query  # All entries up to the revision ``last``.
    live: Query  # The newest of those entries for each key, except tombstones.
    live_count: Query  # The number of live entries.


class _Part(NamedTuple):
    """How to read one part of a range."""

    queries: _RangeQueries | None  # This is None if the part is a single key.
    bounds: dict[str, object]
    following: bytes | None  # Where the next part starts, or None after the last part.
    is_unlimited: bool = False  # Whether the part may have many more entries than were asked for.


class PlainKeyPages:
    """Reads a range in parts of a limited number of entries, and skips the history of a key that fills a part."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._head_bytes = dialect.head_bytes or NO_LIMIT
        entries = select(*_entry["revision", "key", "create_revision", "version", "lease", "value_bytes", "checksum"])
        puts = entries.where(_entry.value_bytes != constant(DELETED))
        of_key = _entry.key == bindparam("start")
        newest = select(func.max(_entry.revision)).where(of_key, _entry.revision <= _last).correlate(None)
        self._of_key = puts.where(of_key, _entry.revision == newest.scalar_subquery())
        self._whole_keys = select(_row.revision, _row.key).where(_row.revision.in_(_wanted))
        self._queries: dict[bool, _RangeQueries] = {}  # The queries, by whether the range has no end.
        for is_endless in (False, True):
            within = [_entry.key >= bindparam("start"), *([] if is_endless else [_entry.key < bindparam("end")])]
            later = select(_entry.key).where(*within).order_by(_entry.key).limit(1).offset(_limit)
            groups = select(_entry.key, func.max(_entry.revision).label("revision"))
            # The limit keeps the database from running the subquery again for each entry.
            found = groups.where(*within, _entry.revision <= _last).group_by(_entry.key).limit(_no_limit).subquery()
            live = puts.join(found, and_(_entry.key == found.c.key, _entry.revision == found.c.revision))
            live = live.where(*within)
            old = entries.where(*within, _entry.revision <= _last)
            self._queries[is_endless] = _RangeQueries(later, old, live, live.with_only_columns(func.count()))

    def columns(self, connection: Connection, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
        found = KeyColumns.of(())
        wanted = limit or NO_LIMIT
        span = min(limit + SPARE_ENTRIES, PART_ENTRIES) if limit else SAMPLE_ENTRIES  # A directory asks for two keys.
        entries_per_key = 1.0  # The ratio in the previous part.
        start: bytes | None = key
        while wanted and start is not None:
            part = self._part(connection, start, key, range_end, last, span)
            entries = self._live(connection, part, key, range_end, has_history=entries_per_key >= GROUP_FROM)
            live = KeyColumns.of(verified_entries(entries[:wanted]))
            for column, more in zip(found, live, strict=True):
                column.extend(more)  # type: ignore[attr-defined]
            wanted -= len(live.keys)
            entries_per_key = span / max(len(entries), 1)
            # A part that is larger than the rest of the page would be read again for the next page.
            span = min(_next_span(part, span), int(wanted * entries_per_key) + SPARE_ENTRIES)
            start = part.following
        return found

    def count(self, connection: Connection, key: bytes, range_end: bytes | None, last: int) -> int:
        # The index has only the heads of long keys, so the database cannot count between long bounds.
        is_exact = max(len(key), len(range_end or b"")) < self._head_bytes
        total, span = 0, SAMPLE_ENTRIES
        start: bytes | None = key
        while start is not None:
            part = self._part(connection, start, key, range_end, last, span)
            if is_exact and part.queries is not None:
                total += connection.execute(part.queries.live_count, part.bounds).scalar_one()
            else:
                total += len(self._live(connection, part, key, range_end, has_history=True))
            start, span = part.following, _next_span(part, span)
        return total

    def _part(
        self, connection: Connection, start: bytes, key: bytes, range_end: bytes | None, last: int, span: int
    ) -> _Part:
        """The part of a range with about ``span`` entries from ``start`` on. It has all keys with the same head."""
        head_bytes = self._head_bytes
        if range_end is None and len(key) <= head_bytes:
            return _Part(None, {"start": key, "last": last}, None)
        start = start[:head_bytes]
        end = _end_of(key, range_end)
        if end is not None and len(end) > head_bytes:
            end = after_prefix(end[:head_bytes])
        query = self._queries[end is None].later_key
        later_key = connection.execute(query, {"start": start, "end": end, "limit": span}).scalar()
        stop = end if later_key is None else later_key[:head_bytes]
        is_one_head = later_key is not None and stop == start
        if is_one_head and len(start) < head_bytes:  # The history of one key fills the part.
            return _Part(None, {"start": start, "last": last}, start + b"\0")
        if is_one_head:  # Long keys with the same head fill the part.
            stop = after_prefix(start)
        bounds: dict[str, object] = {"start": start, "end": stop, "last": last}
        return _Part(self._queries[stop is None], bounds, None if stop == end else stop, is_one_head)

    def _live(
        self, connection: Connection, part: _Part, key: bytes, range_end: bytes | None, *, has_history: bool
    ) -> list[tuple[Any, ...]]:
        """The entries of a part that are in the range, with their whole keys, in order."""
        if part.queries is None:
            entries = self._dialect.rows(connection, self._of_key, part.bounds)
        elif has_history or part.is_unlimited:
            entries = self._dialect.many_rows(connection, part.queries.live, part.bounds)
        else:  # It takes the database longer to leave out a few replaced entries than to send them.
            entries = self._dialect.many_rows(connection, part.queries.entries, part.bounds)
            newest = {_key_of(entry): entry for entry in sorted(entries, key=_revision_of)}
            entries = [entry for entry in newest.values() if _value_bytes_of(entry) != DELETED]
        shortened = [_revision_of(entry) for entry in entries if len(_key_of(entry)) >= self._head_bytes]
        whole_keys = among(connection, self._whole_keys, shortened)
        if whole_keys:
            end = _end_of(key, range_end)
            in_range = []
            for revision, indexed_key, *others in entries:
                whole_key = whole_keys[revision].key if revision in whole_keys else indexed_key
                if key <= whole_key and (end is None or whole_key < end):
                    in_range.append((revision, whole_key, *others))
            entries = in_range
        return sorted(entries, key=_key_of)


def _next_span(part: _Part, span: int) -> int:
    """The number of entries in the next part.

    Parts grow, so that a small range does not pay for a large part. After a long history, they are small again.
    """
    return SAMPLE_ENTRIES if part.queries is None else min(2 * span, PART_ENTRIES)


def _end_of(key: bytes, range_end: bytes | None) -> bytes | None:
    """The exclusive end of a range as the API gives it; None if it has no end."""
    if range_end is None:
        return key + b"\0"
    return None if range_end == FROM_KEY else range_end


class PlainRowPages:
    """Reads rows a few at a time, and large ones singly, so that little is read beyond the end of a page."""

    def __init__(self, dialect: Dialect, version: int = VERSION) -> None:
        self._dialect = dialect
        self._keys = cache(lambda: PlainKeyPages(dialect))
        is_small = _size <= constant(SMALL_BYTES)
        small = select(
            *(case((is_small, col)) if col.name in ("key", "value") else col for col in row_columns(version))
        )
        self._scan = _in_order(small)
        listed = bindparam("wanted", type_=_IntegerList(), literal_execute=True)
        self._rows = small.where(_row.revision.bool_op("IN")(listed))
        self._large = select(*row_columns(version)).where(_row.revision == _first)
        self._heads = _in_order(select(_row.revision, dialect.indexed(_row.key), _is_tombstone))
        self._keys_of = _keys_of(dialect)

    def scan(self, connection: Connection, first: int, last: int, limit: int, limit_bytes: int) -> Page:
        parts = self._parts(connection, self._scan, first, last, limit)
        return take_page((row for part in parts for row in self._verified(connection, part)), limit, limit_bytes)

    def surviving(
        self, connection: Connection, first: int, last: int, compacted: int, limit: int, limit_bytes: int
    ) -> Page:
        def rows() -> Iterator[RevisionRow]:
            for part in self._parts(connection, self._heads, first, last, NO_LIMIT):
                old = [head for head in part if _revision_of(head) <= compacted]
                kept = _kept(connection, self._keys_of, old, last)
                wanted = [revision for revision in map(_revision_of, part) if revision > compacted or revision in kept]
                yield from self._read(connection, wanted)

        return take_page(rows(), limit, limit_bytes)

    def rows(self, connection: Connection, revisions: Sequence[int], limit_bytes: int) -> Page:
        return take_page(self._read(connection, sorted(set(revisions))), NO_LIMIT, limit_bytes)

    def key_at(self, connection: Connection, key: bytes, last: int) -> list[RevisionRow]:
        return list(self._read(connection, self._keys().columns(connection, key, None, last, 1).revisions))

    def _parts(
        self, connection: Connection, query: Query, first: int, last: int, limit: int
    ) -> Iterator[list[tuple[Any, ...]]]:
        count = min(limit, FIRST_ROWS)
        while count > 0:
            part = self._dialect.rows(connection, query, {"first": first, "last": last, "limit": count})
            yield part
            if len(part) < count:
                return
            reached, *_ = part[-1]
            if reached == last:
                return
            first = reached + 1
            limit -= count
            count = min(limit, ROWS_PER_SELECT)

    def _read(self, connection: Connection, wanted: Sequence[int]) -> Iterator[RevisionRow]:
        for some in filter(None, (wanted[:FIRST_ROWS], *in_slices(wanted[FIRST_ROWS:], ROWS_PER_SELECT))):
            found = self._dialect.many_rows(connection, self._rows, {"wanted": some})
            yield from self._verified(connection, sorted(found, key=_revision_of))

    def _verified(self, connection: Connection, rows: Iterable[tuple[Any, ...]]) -> Iterator[RevisionRow]:
        """Check the rows of a query, and complete those whose key and value it has left out because they are large."""
        return verified_rows(self._large_row(connection, row[0]) if row[1] is None else row for row in rows)

    def _large_row(self, connection: Connection, revision: int) -> tuple[Any, ...]:
        (row,) = self._dialect.rows(connection, self._large, {"first": revision})
        return row


def _keys_of(dialect: Dialect) -> Query:
    return select(_row.revision, dialect.indexed(_row.key)).where(_row.revision.in_(_wanted))


def _kept(connection: Connection, keys_of: Query, heads: Sequence[tuple[Any, ...]], last: int) -> set[int]:
    """The puts among these rows (revision, key, tombstone) that no row up to ``last`` has replaced."""
    latest = {key: (revision, is_tombstone) for revision, key, is_tombstone, *_ in heads}
    puts = {key: revision for key, (revision, is_tombstone) in latest.items() if not is_tombstone}
    newest = _newest.run(connection, [(key, last) for key in puts])
    replacing = {key: found for key, found in zip(puts, newest, strict=True) if (found or 0) > puts[key]}
    # An entry is a reason to drop a row only if its own row confirms it, because nothing could verify a deleted row.
    confirming = among(connection, keys_of, replacing.values())
    if {key: revision for revision, key in confirming.values()} != replacing:
        raise DamagedError(compaction.MISMATCH)
    return {revision for key, revision in puts.items() if key not in replacing}


def _delete_entries(connection: Connection, spans: Sequence[tuple[object, ...]]) -> int:
    """Delete each key's rows in ``key_revisions`` up to a revision, given as (key, last). Returns the row count."""
    if connection.dialect.supports_sane_rowcount:
        return sum(_unindex.run(connection, spans))
    count: int = sum(_count_entries.run(connection, spans))
    _unindex.run(connection, spans)
    return count


class PlainCompaction:
    """The portable compaction queries: they look up each key of a step once, and delete by primary key."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._heads = _in_order(select(_row.revision, dialect.indexed(_row.key), _is_tombstone, _size))
        self._keys = _keys_of(dialect)
        is_earlier = _entry.revision <= bindparam("after", type_=BigInteger)
        entries = select(*_entry["revision", "key", "value_bytes"]).where(_entry.key.in_(_wanted))
        self._entries = entries.where(or_(is_earlier, _entry.revision.between(_first, _last)))
        self._drop = delete(revisions).where(_row.revision.in_(_wanted))

    def step(
        self,
        connection: Connection,
        compacted: int,
        after: int,
        limit: int,
        *,
        usage: SpaceUsage,
        keeps_after: int | None = None,
    ) -> CompactionStep:
        last_earlier = after if keeps_after is None else keeps_after
        heads: list[tuple[Any, ...]] = []
        earlier: dict[int, bytes] = {}  # The keys, by revision.
        stop = after  # The last revision examined.
        size_bytes = 0
        limit = min(limit, compaction.STEP_KEYS)
        while len(heads) < limit and size_bytes < compaction.STEP_BYTES:
            count = min(limit - len(heads), ROWS_PER_SELECT if heads else FIRST_ROWS)
            part = self._dialect.rows(connection, self._heads, {"first": stop + 1, "last": compacted, "limit": count})
            heads += part
            for revision, _, _, row_bytes in part:
                stop = revision
                size_bytes += row_bytes
            for revision, key, value_bytes in self._earlier_entries(connection, part, last_earlier):
                size_bytes += 0 if revision in earlier else value_bytes
                earlier[revision] = key
            if len(part) < count or stop == compacted:
                break
        if dict(among(connection, self._keys, earlier).values()) != earlier:
            raise DamagedError(compaction.MISMATCH)
        dropped = dict(earlier)
        if keeps_after is None:
            kept = _kept(connection, self._keys, heads, compacted)
            dropped |= {revision: key for revision, key, *_ in heads if revision not in kept}
        last_dropped = {key: revision for revision, key in sorted(dropped.items())}
        if _delete_entries(connection, list(last_dropped.items())) != len(dropped):
            raise DamagedError(compaction.MISMATCH)
        for some in in_slices(sorted(dropped), ROWS_PER_SELECT):
            usage.subtract(connection, _row.revision.in_(_wanted), {"wanted": some})
            connection.execute(self._drop, {"wanted": some})
        return CompactionStep(len(dropped), stop if heads else 0, list(earlier))

    def _earlier_entries(self, connection: Connection, heads: Sequence[Any], after: int) -> list[Any]:
        """The entries up to ``after`` that these rows have replaced. The entries of these rows must confirm that."""
        if not heads:
            return []
        bounds = {"after": after, "first": _revision_of(heads[0]), "last": _revision_of(heads[-1])}
        entries = connection.execute(self._entries, {**bounds, "wanted": sorted(set(map(_key_of, heads)))}).all()
        earlier = [entry for entry in entries if _revision_of(entry) <= after]
        if set(map(_key_of, earlier)) - {key for revision, key, _ in entries if revision > after}:
            raise DamagedError(compaction.MISMATCH)
        return earlier


class PlainPreviousRows:
    """The portable queries for previous rows: first the keys, then their previous entries, then their lengths."""

    def __init__(self, dialect: Dialect) -> None:
        self._keys = _keys_of(dialect)
        self._puts = select(_row.revision, ByteLength(_row.value)).where(_row.revision.in_(_wanted), ~_row.tombstone)

    def find(self, connection: Connection, wanted: Sequence[int]) -> tuple[dict[int, PreviousRow], Sequence[int]]:
        later = among(connection, self._keys, wanted)
        before = _newest.run(connection, [(key, pack(main_of(revision)) - 1) for revision, key in later.values()])
        puts = among(connection, self._puts, before)
        found = {revision: PreviousRow(*puts[old]) for revision, old in zip(later, before, strict=True) if old in puts}
        return found, wanted


class PlainRevisionTimes(RevisionTimes):
    """The portable queries for ``revision_times``, without a subquery for each row."""

    def seconds(self, connection: Connection, revisions: Sequence[int]) -> list[int]:
        rows = _next_row.run(connection, [(pack(min(main, MAX_MAIN)),) for main in revisions])
        firsts = _time_before.run(connection, [(main,) for main in revisions])
        times = among(connection, select(revision_times).where(_time.revision.in_(_wanted)), firsts)
        return [
            times[first].second if first in times and row is not None and main_of(row) == main else 0
            for main, row, first in zip(revisions, rows, firsts, strict=True)
        ]

    def first_after(self, connection: Connection, seconds: Sequence[int]) -> list[int]:
        later = _second_after.run(connection, [(second,) for second in seconds])
        times = among(connection, select(_time.second, _time.revision).where(_time.second.in_(_wanted)), later)
        return [times[second].revision if second in times else 0 for second in later]

    def drop_unused(self, connection: Connection, first: int, last: int) -> None:
        (begin,) = _time_before.run(connection, [(first,)])
        (end,) = _time_after.run(connection, [(last,)])
        spans = list(pairwise(time.revision for time in self.scan(connection, begin or 0, end or last, NO_LIMIT)))
        # A lookup for each time would visit all rows after it that this transaction has deleted.
        between = select(_row.revision).where(_row.revision >= pack(first + 1), _row.revision < pack(last))
        around = _next_row.run(connection, [(pack(begin or 0),), (pack(last),)])
        rows = sorted([*connection.scalars(between), *(row for row in around if row is not None)])
        unused = [main for main, stop in spans if bisect_left(rows, pack(main)) == bisect_left(rows, pack(stop))]
        _delete_times(connection, unused)

    def drop_unused_at(self, connection: Connection, revisions: Sequence[int]) -> None:
        begins = sorted(set(_time_before.run(connection, [(main,) for main in revisions])) - {None})
        ends = _time_after.run(connection, [(begin,) for begin in begins])
        spans = [(begin, end) for begin, end in zip(begins, ends, strict=True) if end is not None]
        rows = row_between.run(connection, [(pack(begin), pack(end)) for begin, end in spans])
        _delete_times(connection, [begin for (begin, _), row in zip(spans, rows, strict=True) if row is None])


def _delete_times(connection: Connection, revisions: Sequence[int]) -> None:
    for some in in_slices(revisions, ROWS_PER_SELECT):
        connection.execute(delete(revision_times).where(_time.revision.in_(some)))
