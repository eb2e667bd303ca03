"""The query for :class:`~twistedkv.storage.changes.FindsChanges`, in portable SQL.

Keys that change often are found among the newest rows. If those do not fill the page, the keys change rarely, so they
have few entries in ``key_revisions``, which are then sorted. Only a range that has changed very often, but not lately,
costs as much as its entries.
"""

from typing import Final

from sqlalchemy import BigInteger, Connection, LargeBinary, literal, select

from twistedkv.storage.backend import FROM_KEY
from twistedkv.storage.changes import ChangeRow
from twistedkv.storage.sql.dialect import Dialect, SeekingDialect
from twistedkv.storage.sql.queries.pages import after_prefix
from twistedkv.storage.sql.schema import key_revisions, revisions

WINDOW_ROWS: Final = 10_000

_row, _entry = revisions.c, key_revisions.c


def latest_changes(
    dialect: Dialect, connection: Connection, key: bytes, end: bytes, first: int, last: int, limit: int
) -> list[ChangeRow]:
    """``key_revisions`` must be complete up to ``last``."""
    in_range = [_row.key >= key, *([] if end == FROM_KEY else [_row.key < end])]
    rows = select(*_row["revision", "key", "version"]).where(*in_range).order_by(_row.revision.desc())
    newest = select(_row.revision).where(_row.revision.between(first, last)).order_by(_row.revision.desc())
    floor = connection.scalar(newest.offset(WINDOW_ROWS).limit(1)) or first
    found = list(connection.execute(rows.where(_row.revision.between(floor, last)).limit(limit)))

    # The index is sorted by the heads of the keys, so long bounds select some entries outside the range.
    head = dialect.parts(_entry.key)[0] if isinstance(dialect, SeekingDialect) else _entry.key
    start, stop = key[: dialect.head_bytes], end[: dialect.head_bytes]
    bound = None if end == FROM_KEY else end if stop == end else after_prefix(stop)
    near = [head >= literal(start, LargeBinary), *([] if bound is None else [head < literal(bound, LargeBinary)])]
    entries = select(_entry.revision).where(*near).order_by(_entry.revision.desc())
    while floor > first and (missing := limit - len(found)):
        earlier = _entry.revision.between(literal(first, BigInteger), literal(floor - 1, BigInteger))
        wanted = connection.scalars(entries.where(earlier).limit(missing)).all()
        found += connection.execute(rows.where(_row.revision.in_(wanted))) if wanted else ()
        floor = wanted[-1] if len(wanted) == missing else first
    return [ChangeRow(*row) for row in found]
