"""The query for :meth:`~twistedkv.storage.lookups.FindsRows.rows_at`: one statement with a term for each key."""

from collections.abc import Sequence
from functools import cache
from typing import Any

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    LargeBinary,
    bindparam,
    case,
    column,
    func,
    select,
    text,
    union_all,
)

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.checksums import verified_rows, verify_entries
from twistedkv.storage.lookups import FoundRow, FoundRows
from twistedkv.storage.sql.dialect import Dialect, Query, SeekingDialect, constant
from twistedkv.storage.sql.schema import ByteLength, key_revisions, revisions

TERMS = (1, 4, 16, 64)  # The possible numbers of terms. Each needs a statement of its own, which takes long to compile.

_KEY = revisions.c.keys().index("key")


class KeyLookups:
    """Finds the rows of single keys. ``key_revisions`` must be complete up to the revisions that are asked for."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._query = cache(self._build)

    def find(self, connection: Connection, wanted: Sequence[tuple[bytes, int]], max_value_bytes: int) -> FoundRows:
        """If an entry does not match its row, the key is left out. Reading it alone then reports the corruption."""
        found: FoundRows = {}
        for some in in_slices(wanted, TERMS[-1]):
            terms = next(count for count in TERMS if count >= len(some))
            parameters: dict[str, object] = {"max_bytes": max_value_bytes}
            for number in range(terms):  # Spare terms find nothing.
                key, last = some[number] if number < len(some) else (b"\0", 0)
                parameters[f"key_{number}"], parameters[f"last_{number}"] = key, last
            found |= dict.fromkeys(some)
            for number, value_bytes, *stored in self._dialect.rows(connection, self._query(terms), parameters):
                key, last = some[number]
                if stored[_KEY] == key:
                    found[key, last] = _verified(stored, value_bytes)
                else:
                    found.pop((key, last), None)
        return found

    def _build(self, terms: int) -> Query:
        """For each term that has an entry: its number, the length of the value, and the row without a large value."""
        revision = key_revisions.c.revision
        if isinstance(self._dialect, SeekingDialect):  # One subquery serves all terms.
            # This is a text, because SQLAlchemy would compile values() again for each execution.
            listed = text(f"VALUES {', '.join(f'({n}, :key_{n}, :last_{n})' for n in range(terms))}")
            term, key, last = listed.columns(*(column(f"column{n}") for n in (1, 2, 3))).subquery().c
            newest = self._entries(key, last).order_by(revision.desc()).limit(constant(1)).offset(constant(0))
            # The offset keeps the database from copying the subquery to each place that uses it.
            entries = (
                select(term.label("term"), newest.scalar_subquery().label("revision")).offset(constant(0)).subquery()
            )
            joined = self._dialect.join_by_index(entries, revisions, revisions.c.revision == entries.c.revision)
        else:
            highest = func.max(revision).label("revision")
            selects = (
                self._entries(
                    bindparam(f"key_{n}", type_=LargeBinary), bindparam(f"last_{n}", type_=BigInteger)
                ).with_only_columns(constant(n).label("term"), highest)
                for n in range(terms)
            )
            entries = union_all(*selects).subquery()
            joined = entries.outerjoin(revisions, revisions.c.revision == entries.c.revision)
        row = joined.right.c
        small_value = case((ByteLength(row.value) <= bindparam("max_bytes", type_=BigInteger), row.value))
        columns = (small_value if each is row.value else each for each in row)
        found = select(entries.c.term, ByteLength(row.value), *columns).select_from(joined)
        return found.where(entries.c.revision.is_not(None))

    def _entries(self, key: ColumnElement[bytes], last: ColumnElement[int]) -> Query:
        entry = key_revisions.c
        return select(entry.revision).where(self._dialect.equal(entry.key, key), entry.revision <= last)


def _verified(stored: Sequence[Any], value_bytes: int) -> FoundRow | None:
    revision, key, created, version, lease, value, _, checksum = stored
    if value is None:  # The checksum of a row can be verified without its value, like that of its entry.
        verify_entries([(revision, key, created, version, lease, value_bytes, checksum)])
        return FoundRow(RevisionRow(revision, key, created, version, lease, b"", False), value_bytes)
    (row,) = verified_rows([stored])
    return None if row.tombstone else FoundRow(row, len(row.value))
