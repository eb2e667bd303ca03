"""The queries of the table ``revision_times``, for the methods of :class:`~twistedkv.storage.backend.TimedBackend`."""

from collections.abc import Sequence

from sqlalchemy import (
    BigInteger,
    Connection,
    ScalarSelect,
    Select,
    bindparam,
    delete,
    exists,
    func,
    literal_column,
    select,
    union_all,
)

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import RevisionTime, pack
from twistedkv.storage.sql.dialect import highest, lowest
from twistedkv.storage.sql.schema import revision_times, revisions

# One query takes this many revisions or seconds, because each query has a fixed cost, above all on a database server.
NUMBERS_PER_SELECT = 50

_first, _second = revision_times.c.revision, revision_times.c.second
_row = revisions.c.revision  # This revision is packed.
_ONE = literal_column(str(pack(1)), BigInteger)  # The distance between two packed main revisions.


class RevisionTimes:
    """The queries of the table ``revision_times``, built once."""

    def __init__(self) -> None:
        self._last = select(revision_times).order_by(_first.desc()).limit(1)
        first, last = bindparam("first", type_=BigInteger), bindparam("last", type_=BigInteger)
        in_range = select(revision_times).where(_first >= first, _first <= last).order_by(_first)
        self._scan = in_range.limit(bindparam("limit", type_=BigInteger))
        self._seconds = select(_number, _second_of_revision())
        self._first_after = select(_number, _first_revision_after())

        # These subqueries use the primary keys; NOT EXISTS could become a join that reads all rows.
        earlier, later = revision_times.alias("earlier"), revision_times.alias("later")
        begin = highest(earlier.c.revision).where(earlier.c.revision <= first).scalar_subquery()
        end = lowest(later.c.revision).where(later.c.revision > _first).correlate(revision_times).scalar_subquery()
        # Without the upper bound, each lookup would visit all rows after it that this transaction has deleted.
        row_of_time = lowest(_row).where(_row >= _first * _ONE, _row < end * _ONE).scalar_subquery()
        unused = delete(revision_times).where(end.is_not(None), row_of_time.is_(None))
        self._drop_unused = unused.where(_first >= func.coalesce(begin, 0), _first <= last)
        self._drop_listed = unused.where(_first.in_(bindparam("listed", expanding=True)))
        time_of_number = highest(_first).where(_first <= _number).correlate(_asked).scalar_subquery()
        self._times_of = select(_number, time_of_number)

    def last(self, connection: Connection) -> RevisionTime | None:
        """The time with the highest revision."""
        found = connection.execute(self._last).one_or_none()
        return None if found is None else RevisionTime(*found)

    def seconds(self, connection: Connection, revisions: Sequence[int]) -> list[int]:
        """When each of the main revisions was reached."""
        return _ask(connection, self._seconds, revisions)

    def first_after(self, connection: Connection, seconds: Sequence[int]) -> list[int]:
        """The first main revision after each second."""
        return _ask(connection, self._first_after, seconds)

    def scan(self, connection: Connection, first: int, last: int, limit: int) -> list[RevisionTime]:
        """The times of a range of main revisions."""
        found = connection.execute(self._scan, {"first": first, "last": last, "limit": limit})
        return [RevisionTime(*row) for row in found]

    def drop_from(self, connection: Connection, first: int) -> None:
        """Delete the times from this main revision on."""
        connection.execute(delete(revision_times).where(_first >= first))

    def drop_unused(self, connection: Connection, first: int, last: int) -> None:
        """Delete the times without rows, after rows between these main revisions were deleted."""
        connection.execute(self._drop_unused, {"first": first, "last": last})

    def drop_unused_at(self, connection: Connection, revisions: Sequence[int]) -> None:
        """Like :meth:`drop_unused`, after rows of these main revisions were deleted, which may be far apart."""
        for some in in_slices(sorted(set(_ask(connection, self._times_of, revisions))), NUMBERS_PER_SELECT):
            connection.execute(self._drop_listed, {"listed": some})


# The requested revisions or seconds, as a table. One subquery for all is planned much faster than one for each.
_asked = union_all(
    *(
        select(bindparam(f"asked_{position}", type_=BigInteger).label("number"))
        for position in range(NUMBERS_PER_SELECT)
    )
).subquery("asked")
_number = _asked.c.number


def _second_of_revision() -> ScalarSelect[int]:
    has_rows = exists().where(_row >= _number * _ONE, _row < _number * _ONE + _ONE).correlate(_asked)
    found = select(_second).where(_first <= _number, has_rows).order_by(_first.desc()).limit(1)
    return found.correlate(_asked).scalar_subquery()


def _first_revision_after() -> ScalarSelect[int]:
    return select(_first).where(_second > _number).order_by(_second).limit(1).correlate(_asked).scalar_subquery()


def _ask(connection: Connection, query: Select[int, int], numbers: Sequence[int]) -> list[int]:
    """The result of ``query`` for each of ``numbers``, in their order; 0 where there is none."""
    answers: dict[int, int] = {}
    for start in range(0, len(numbers), NUMBERS_PER_SELECT):
        some = numbers[start : start + NUMBERS_PER_SELECT]
        parameters = {f"asked_{position}": some[position % len(some)] for position in range(NUMBERS_PER_SELECT)}
        answers.update((row[0], row[1]) for row in connection.execute(query, parameters).all())
    return [answers[number] or 0 for number in numbers]
