"""The queries that read rows with their values, in pages that are limited by bytes."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import BigInteger, Connection, LargeBinary, Text, and_, bindparam, exists, not_, or_, select

from twistedkv.storage.backend import DamagedError, RevisionRow
from twistedkv.storage.checksums import verified_rows, verify_columns
from twistedkv.storage.paging import ColumnPage, Page, RowColumns, take_page
from twistedkv.storage.sql.dialect import NO_LIMIT, Dialect, Query, SeekingDialect, constant
from twistedkv.storage.sql.schema import VERSION, key_revisions, revisions, row_columns

REVISIONS_PER_SELECT = 1_000

_KEY, _VALUE = map(revisions.c.keys().index, ("key", "value"))


class RowPages:
    """The row queries for the functions of :mod:`twistedkv.storage.paging`, built once. They work with every schema."""

    def __init__(self, dialect: SeekingDialect, version: int = VERSION) -> None:
        self._dialect = dialect
        revision = revisions.c.revision
        first, last, compacted, limit = (
            bindparam(name, type_=BigInteger) for name in ("first", "last", "compacted", "limit")
        )
        ascending = select(*row_columns(version)).order_by(revision).limit(limit)
        between = ascending.where(revision >= first, revision <= last)
        newer = key_revisions.c.revision
        is_replaced = exists().where(
            dialect.equal(key_revisions.c.key, revisions.c.key), newer > revision, newer <= last
        )
        is_gone = and_(revision <= compacted, or_(revisions.c.tombstone, is_replaced))
        self._scan = dialect.within_bytes(between)
        self._surviving = dialect.within_bytes(between.where(not_(is_gone)))
        self._rows = dialect.within_bytes(ascending.where(dialect.among(revision, bindparam("wanted", type_=Text))))
        of_key = select(newer).where(dialect.equal(key_revisions.c.key, bindparam("key", type_=LargeBinary)))
        newest = of_key.where(newer <= last).order_by(newer.desc()).limit(constant(1)).offset(constant(0))
        self._key_at = select(revisions).where(revision == newest.scalar_subquery())

    def scan(self, connection: Connection, first: int, last: int, limit: int, limit_bytes: int) -> Page:
        """See :func:`~twistedkv.storage.paging.scan_page`."""
        return self._page(connection, self._scan, limit, limit_bytes, first=first, last=last)

    def surviving(
        self, connection: Connection, first: int, last: int, compacted: int, limit: int, limit_bytes: int
    ) -> Page:
        """See :func:`~twistedkv.storage.paging.surviving_page`, but ``compacted`` is packed."""
        return self._page(connection, self._surviving, limit, limit_bytes, first=first, last=last, compacted=compacted)

    def rows(self, connection: Connection, revisions: Sequence[int], limit_bytes: int) -> Page:
        """See :func:`~twistedkv.storage.paging.rows_page`."""
        wanted = sorted(set(revisions))
        found: list[RevisionRow] = []
        for start in range(0, len(wanted), REVISIONS_PER_SELECT):
            some = ",".join(map(str, wanted[start : start + REVISIONS_PER_SELECT]))
            rows, is_full = self._page(connection, self._rows, NO_LIMIT, limit_bytes, wanted=some)
            found += rows
            if is_full:
                return Page(found, True)
            limit_bytes -= sum(len(row.key) + len(row.value) for row in rows)
        return Page(found, False)

    def key_at(self, connection: Connection, key: bytes, last: int) -> list[RevisionRow]:
        """See :meth:`~twistedkv.storage.backend.Backend.range_at` for a single key."""
        rows = list(verified_rows(self._dialect.rows(connection, self._key_at, {"key": key, "last": last})))
        if rows and rows[0].key != key:
            raise DamagedError("the database is damaged: an entry of key_revisions has the revision of another key")
        return [row for row in rows if not row.tombstone]

    def _page(self, connection: Connection, query: Query, limit: int, limit_bytes: int, **bounds: object) -> Page:
        with self._dialect.streamed(connection, query, {**bounds, "limit": limit, "limit_bytes": limit_bytes}) as rows:
            return take_page(verified_rows(rows), limit, limit_bytes)


def visited_columns(
    dialect: Dialect, connection: Connection, first: int, last: int, limit: int, limit_bytes: int
) -> ColumnPage | None:
    """See :func:`~twistedkv.storage.paging.scan_columns`; None if the dialect cannot :meth:`~Dialect.visit_rows`."""
    fields: list[Any] = []  # The fields of all rows, one row after the other.
    room_rows, room_bytes = limit, limit_bytes

    def visit(*row: Any) -> bool:
        nonlocal room_rows, room_bytes
        fields.extend(row)
        room_rows -= 1
        try:
            room_bytes -= len(row[_KEY]) + len(row[_VALUE])
        except TypeError:  # The driver would hide the reason; verify_columns() reports the corruption.
            return True
        return room_bytes <= 0 or room_rows <= 0

    if not dialect.visit_rows(connection, first, last, visit):
        return None
    width = len(revisions.c)
    stored = [fields[column::width] for column in range(width)]
    verify_columns(stored)
    return ColumnPage(RowColumns._make(stored[:-1]), room_bytes <= 0 or room_rows <= 0)
