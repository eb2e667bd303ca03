"""The queries of the table ``revision_origins``, in portable SQL; see :mod:`twistedkv.storage.origins`."""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from sqlalchemy import ColumnElement, Connection, bindparam, delete, func, select

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import OriginRecord, pack
from twistedkv.storage.sql.queries.plain import ROWS_PER_SELECT, TERMS, Repeated, among, row_between, scalar
from twistedkv.storage.sql.schema import revision_origins

_last, _first = revision_origins.c.last_revision, revision_origins.c.first_revision
_wanted: ColumnElement[int] = bindparam("wanted", expanding=True)
_next_end: Final = Repeated("main", lambda main: scalar(func.min(_last), _last >= main))


def scan_origins(connection: Connection, first: int, last: int, limit: int) -> list[OriginRecord]:
    """See :meth:`~twistedkv.storage.origins.AuthoredBackend.scan_origins`."""
    found = select(revision_origins).where(_last.between(first, last)).order_by(_last).limit(limit)
    return [OriginRecord(*row) for row in connection.execute(found)]


def origins_at(connection: Connection, mains: Sequence[int]) -> list[OriginRecord]:
    """See :meth:`~twistedkv.storage.origins.FindsOrigins.origins_at`."""
    found = among(connection, select(revision_origins).where(_last.in_(_wanted)), _ends(connection, mains))
    return [OriginRecord(*row) for row in found.values()]


def drop_unused_origins(connection: Connection, first: int, last: int, others: Sequence[int]) -> None:
    """Delete the records without rows, after those of a range of main revisions, and of some others, were deleted."""
    spans = select(_last, _first)
    found = dict(connection.execute(spans.where(_last.between(first, last))).tuples().all())
    found.update(
        among(connection, spans.where(_last.in_(_wanted)), _ends(connection, sorted({*others, last}))).values()
    )
    rows = row_between.run(connection, [(pack(begin), pack(end + 1)) for end, begin in found.items()])
    for some in in_slices([end for end, row in zip(found, rows, strict=True) if row is None], ROWS_PER_SELECT):
        connection.execute(delete(revision_origins).where(_last.in_(some)))


def _ends(connection: Connection, mains: Sequence[int]) -> list[int | None]:
    """The ends of the records that have or follow these ascending main revisions."""
    ends: list[int | None] = []
    at = 0
    while at < len(mains):
        ends += _next_end.run(connection, [(main,) for main in mains[at : at + TERMS[-1]]])
        at = len(mains) if ends[-1] is None else bisect_right(mains, ends[-1])
    return ends
