"""The query for :meth:`~twistedkv.storage.lookups.FindsRows.rows_at`: one statement with a term for each key."""

from collections.abc import Sequence
from functools import cache
from typing import Any

from sqlalchemy import BigInteger, Connection, LargeBinary, bindparam, case, func, select, union_all

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.checksums import verified_rows, verify_entries
from twistedkv.storage.lookups import FoundRow, FoundRows
from twistedkv.storage.sql.dialect import Dialect, Query, SeekingDialect, constant
from twistedkv.storage.sql.schema import ByteLength, key_revisions, revisions

MAX_TERMS = 64  # PostgreSQL takes about 10 ms to plan a statement with this many terms.

_KEY = revisions.c.keys().index("key")


class KeyLookups:
    """Finds the rows of single keys. ``key_revisions`` must be complete up to the revisions that are asked for."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._query = cache(self._build)

    def find(self, connection: Connection, wanted: Sequence[tuple[bytes, int]], max_value_bytes: int) -> FoundRows:
        """If an entry does not match its row, the key is left out. Reading it alone then reports the corruption."""
        found: FoundRows = {}
        for some in in_slices(wanted, MAX_TERMS):
            terms = 1 << (len(some) - 1).bit_length()  # With powers of two, only a few statements are compiled.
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
        entries = union_all(*map(self._newest_entry, range(terms))).subquery()
        is_its_row = revisions.c.revision == entries.c.revision
        if isinstance(self._dialect, SeekingDialect):
            joined = self._dialect.join_by_index(entries, revisions, is_its_row)
        else:
            joined = entries.outerjoin(revisions, is_its_row)
        row = joined.right.c
        small_value = case((ByteLength(row.value) <= bindparam("max_bytes", type_=BigInteger), row.value))
        columns = (small_value if column is row.value else column for column in row)
        return select(entries.c.term, ByteLength(row.value), *columns).select_from(joined)

    def _newest_entry(self, number: int) -> Query:
        key, last = bindparam(f"key_{number}", type_=LargeBinary), bindparam(f"last_{number}", type_=BigInteger)
        revision = key_revisions.c.revision
        entries = select(revision).where(self._dialect.equal(key_revisions.c.key, key), revision <= last)
        if isinstance(self._dialect, SeekingDialect):
            newest = entries.order_by(revision.desc()).limit(constant(1)).offset(constant(0)).subquery()
        else:
            newest = entries.with_only_columns(func.max(revision).label("revision")).subquery()
        return select(constant(number).label("term"), newest.c.revision).where(newest.c.revision.is_not(None))


def _verified(stored: Sequence[Any], value_bytes: int) -> FoundRow | None:
    revision, key, created, version, lease, value, _, checksum = stored
    if value is None:  # The checksum of a row can be verified without its value, like that of its entry.
        verify_entries([(revision, key, created, version, lease, value_bytes, checksum)])
        return FoundRow(RevisionRow(revision, key, created, version, lease, b"", False), value_bytes)
    (row,) = verified_rows([stored])
    return None if row.tombstone else FoundRow(row, len(row.value))
