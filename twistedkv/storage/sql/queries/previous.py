"""The query for :class:`~twistedkv.storage.previous.FindsPrevious`."""

from collections.abc import Sequence

from sqlalchemy import BigInteger, Connection, bindparam, func, literal_column, not_, or_, select

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import pack
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.sql.dialect import SeekingDialect, constant
from twistedkv.storage.sql.schema import key_revisions, revisions

_REVISIONS_PER_SELECT = 500  # SQLite before 3.32 allowed 999 parameters.


class PreviousRows:
    """Finds the previous row of each row with one seek in ``key_revisions``, which must be up to date."""

    def __init__(self, dialect: SeekingDialect) -> None:
        later, indexed, old = revisions.alias("later"), key_revisions.c, revisions.c
        transaction = later.c.revision - later.c.revision % literal_column(str(pack(1)), BigInteger)
        newest_before = (
            select(indexed.revision)
            .where(dialect.equal(indexed.key, later.c.key), indexed.revision < transaction)
            .order_by(indexed.revision.desc())
            .limit(1)
            .correlate(later)
        )
        length = func.length(old.value)
        # SQLite would visit all pages of the value to read the column tombstone.
        is_put = or_(length > 0, not_(old.tombstone))
        pairs = (
            select(later.c.revision, newest_before.scalar_subquery().label("previous"))
            .where(later.c.revision.in_(bindparam("wanted", expanding=True)))
            .offset(constant(0))  # This keeps the database from copying newest_before to each place that uses it.
            .subquery()
        )
        self._query = select(pairs, select(length).where(old.revision == pairs.c.previous, is_put).scalar_subquery())

    def find(self, connection: Connection, wanted: Sequence[int]) -> dict[int, PreviousRow]:
        """See :func:`~twistedkv.storage.previous.previous_rows`."""
        return {
            later: PreviousRow(revision, value_bytes)
            for some in in_slices(wanted, _REVISIONS_PER_SELECT)
            for later, revision, value_bytes in connection.execute(self._query, {"wanted": some}).cursor.fetchall()
            if value_bytes is not None
        }
