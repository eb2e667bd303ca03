"""The set of queries that a dialect gets. The backend and the reader use it without knowing which one it is.

Each query is built when it is first needed, because building all would take 20 ms, and most commands need few of them.
"""

from functools import cached_property

from sqlalchemy import Select, select

from twistedkv.storage.sql.dialect import Dialect, SeekingDialect, highest
from twistedkv.storage.sql.queries.compaction import CompactionQueries
from twistedkv.storage.sql.queries.pages import KeyPages
from twistedkv.storage.sql.queries.plain import (
    PlainCompaction,
    PlainKeyPages,
    PlainPreviousRows,
    PlainRevisionTimes,
    PlainRowPages,
)
from twistedkv.storage.sql.queries.previous import PreviousRows
from twistedkv.storage.sql.queries.rows import RowPages
from twistedkv.storage.sql.queries.times import RevisionTimes
from twistedkv.storage.sql.schema import VERSION, key_revisions, revisions


class PlainQueries:
    """The queries that any SQL database answers from its indexes.

    Args:
        version: the version of the schema, which decides which columns a row has.
    """

    def __init__(self, dialect: Dialect, version: int) -> None:
        self._dialect = dialect
        self._version = version

    @cached_property
    def rows(self) -> PlainRowPages:
        return PlainRowPages(self._dialect, self._version)

    @cached_property
    def keys(self) -> PlainKeyPages:
        return PlainKeyPages(self._dialect)

    @cached_property
    def previous(self) -> PlainPreviousRows:
        return PlainPreviousRows(self._dialect)

    @cached_property
    def compaction(self) -> PlainCompaction:
        return PlainCompaction(self._dialect)

    @cached_property
    def times(self) -> PlainRevisionTimes:
        return PlainRevisionTimes()

    @cached_property
    def newest_indexed(self) -> Select[int]:
        return _newest_indexed(self._dialect)


class SeekingQueries:
    """The same queries as :class:`PlainQueries`, with fewer round trips."""

    def __init__(self, dialect: SeekingDialect, version: int) -> None:
        self._dialect = dialect
        self._version = version

    @cached_property
    def rows(self) -> RowPages:
        return RowPages(self._dialect, self._version)

    @cached_property
    def keys(self) -> KeyPages:
        return KeyPages(self._dialect)

    @cached_property
    def previous(self) -> PreviousRows:
        return PreviousRows(self._dialect)

    @cached_property
    def compaction(self) -> CompactionQueries:
        return CompactionQueries(self._dialect)

    @cached_property
    def times(self) -> RevisionTimes:
        return RevisionTimes()

    @cached_property
    def newest_indexed(self) -> Select[int]:
        return _newest_indexed(self._dialect)


def queries_of(dialect: Dialect, version: int = VERSION) -> PlainQueries | SeekingQueries:
    """The fastest set of queries that a dialect supports.

    This is not a method of the dialect, because the queries import the dialect's module.
    """
    if isinstance(dialect, SeekingDialect):
        return SeekingQueries(dialect, version)
    return PlainQueries(dialect, version)


def _newest_indexed(dialect: Dialect) -> Select[int]:
    """Finds the last revision in ``key_revisions``. Asking for the maximum would read the whole table."""
    entry, row = key_revisions.c, revisions.c
    of_row = select(entry.revision).where(dialect.equal(entry.key, row.key), entry.revision == row.revision).limit(1)
    # This avoids EXISTS, which the database may turn into a join that reads all entries.
    return highest(row.revision).where(of_row.scalar_subquery().is_not(None))
