"""The queries for :class:`~twistedkv.storage.changes.FindsChanges`, in portable SQL."""

from functools import cache
from typing import Final

from sqlalchemy import BigInteger, Connection, LargeBinary, bindparam, case, func, select

from twistedkv.storage.backend import FROM_KEY, main_of, pack
from twistedkv.storage.changes import ChangeRow, FoundRevisions
from twistedkv.storage.sql.dialect import Dialect, SeekingDialect, constant
from twistedkv.storage.sql.queries.pages import after_prefix
from twistedkv.storage.sql.schema import key_revisions, revisions

WINDOW_ROWS = 10_000  # One query compares the keys of this many rows.
WINDOW_FACTOR = 30  # A forward search examines this many rows for each one that it may return.
# It gives up on a range with this many entries for each examined row, because counting them costs more than it saves.
ENTRIES_PER_ROW = 3
MIN_ENTRIES = 1_000  # It counts this many in any case.

_row, _entry = revisions.c, key_revisions.c
_first, _last, _limit = (bindparam(name, type_=BigInteger) for name in ("first", "last", "limit"))
_key, _end, _start, _stop = (bindparam(name, type_=LargeBinary) for name in ("key", "end", "start", "stop"))
_between: Final = _row.revision.between(_first, _last)
_earlier_row: Final = select(_row.revision).where(_between).order_by(_row.revision.desc()).limit(1).offset(_limit)
(_next_revision,) = select(_row.revision).where(_between).order_by(_row.revision).limit(_limit).subquery().c
_begins_main: Final = _next_revision % constant(pack(1)) == constant(0)
_predecessor: Final = select(constant(1)).where(_row.revision == _next_revision - constant(1)).scalar_subquery()
# Of the next rows: their number, the last one, those that begin a transaction, and those that continue one.
_window: Final = select(
    func.count(),
    func.max(_next_revision),
    func.count(case((_begins_main, constant(1)))),
    func.count(case((~_begins_main, _predecessor))),
)


class RangeChanges:
    """Finds the changes of ranges. ``key_revisions`` must be complete up to the revisions that are asked for."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._queries = cache(lambda has_end, has_stop: _Queries(dialect, has_end, has_stop))

    def next(
        self, connection: Connection, key: bytes, end: bytes, first: int, last: int, limit: int
    ) -> FoundRevisions | None:
        """Let the database compare the keys of the next rows, and confirm the result with ``key_revisions``.

        No checksum covers a row that is not read. With only one of the tables, a watch would miss an event because of a
        lost row or a corrupt key. If the tables differ, or a row is missing, the caller reads and verifies all rows.
        """
        queries, bounds = self._for_range(key, end)
        window = {"first": first, "last": last, "limit": limit * WINDOW_FACTOR}
        examined, reached, mains, continuing = connection.execute(_window, window).one()
        last = reached if examined == window["limit"] else last
        # Revision 1 has no rows.
        if mains != main_of(last) - max(main_of(first - 1), 1) or mains + continuing != examined:
            return None
        rows = self._dialect.rows(connection, queries.next, {**bounds, "first": first, "last": last, "limit": limit})
        found = [revision for (revision,) in rows]
        last = found[-1] if len(found) == limit else last
        most = max(ENTRIES_PER_ROW * examined, MIN_ENTRIES)
        bounds |= {"first": first, "last": last, "limit": most}
        entries, expected = connection.execute(queries.counts, bounds).one()
        return FoundRevisions(found, last) if entries < most and expected == len(found) else None

    def latest(
        self, connection: Connection, key: bytes, end: bytes, first: int, last: int, limit: int
    ) -> list[ChangeRow]:
        """Look among the newest rows. If they do not fill the page, sort the range's entries, which are usually few."""
        queries, bounds = self._for_range(key, end)
        bounds["first"] = first
        floor = connection.scalar(_earlier_row, {"first": first, "last": last, "limit": WINDOW_ROWS}) or first
        window = {**bounds, "first": floor, "last": last, "limit": limit}
        found = list(map(ChangeRow._make, connection.execute(queries.latest, window)))
        last = floor - 1
        while last >= first and (missing := limit - len(found)):
            wanted = connection.scalars(queries.latest_entries, {**bounds, "last": last, "limit": missing}).all()
            rows = connection.execute(queries.rows.where(_row.revision.in_(wanted)), bounds) if wanted else ()
            found += map(ChangeRow._make, rows)
            last = (wanted[-1] if len(wanted) == missing else first) - 1
        return found

    def _for_range(self, key: bytes, end: bytes) -> tuple[_Queries, dict[str, object]]:
        # The index is sorted by the heads of the keys, so long bounds select some entries outside the range.
        start, head = key[: self._dialect.head_bytes], end[: self._dialect.head_bytes]
        stop = None if end == FROM_KEY else end if head == end else after_prefix(head)
        return self._queries(end != FROM_KEY, stop is not None), {"key": key, "end": end, "start": start, "stop": stop}


class _Queries:
    """The queries for the rows from ``key`` to ``end``, and for the entries from ``start`` to ``stop``."""

    def __init__(self, dialect: Dialect, has_end: bool, has_stop: bool) -> None:
        rows = select(_row.revision).where(_row.key >= _key, *([_row.key < _end] if has_end else []))
        self.next = rows.where(_between).order_by(_row.revision).limit(_limit)
        self.rows = rows.add_columns(_row.key, _row.version).order_by(_row.revision.desc())
        self.latest = self.rows.where(_between).limit(_limit)
        head = dialect.parts(_entry.key)[0] if isinstance(dialect, SeekingDialect) else _entry.key
        entries = select(_entry.revision).where(head >= _start, *([head < _stop] if has_stop else []))
        (revision,) = entries.order_by(head).limit(_limit).subquery().c
        self.counts = select(func.count(), func.count(case((revision.between(_first, _last), constant(1)))))
        entries = entries.where(_entry.revision.between(_first, _last))
        self.latest_entries = entries.order_by(_entry.revision.desc()).limit(_limit)
