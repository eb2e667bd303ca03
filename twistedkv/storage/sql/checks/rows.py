"""Finds lost rows and index entries, and adds checksums to those that earlier releases have written."""

from collections.abc import Callable, Mapping, Sequence
from functools import cache

from sqlalchemy import BigInteger, Connection, LargeBinary, bindparam, func, select, update

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import SUB_MASK, DamagedError, RevisionRow, last_of, main_of, pack
from twistedkv.storage.checksums import with_checksums
from twistedkv.storage.mvcc.store import META_COMPACTED, META_LIVE
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import entries_of_rows, key_revisions, revisions

_REVISIONS_PER_SELECT = 500
_row, _entry = revisions.c, key_revisions.c


class HistoryGapCheck:
    """Checks that a member's history has every revision after the last compaction.

    Args:
        meta: reads ``Bucket.META``; only called if there is a gap.
    """

    def __init__(self, meta: Callable[[], Mapping[bytes, bytes]]) -> None:
        self._meta = meta

    def check(self, first: int, found: Sequence[int], end: int) -> None:
        """Raise :class:`DamagedError` unless ``found`` has all packed revisions from ``first`` to ``end``."""
        before, missing = max(first - 1, last_of(1)), 0
        for revision in found:
            if revision != before + 1 and revision != (before | SUB_MASK) + 1:
                missing = max(missing, revision - 1, before if revision < before else 0)
            before = revision
        if main_of(before) < main_of(end):
            missing = max(missing, end)
        if main_of(missing) > 1:
            meta = self._meta()
            if META_LIVE in meta and main_of(missing) > int(meta.get(META_COMPACTED, b"0")):
                raise DamagedError(
                    f"the database is damaged: rows are missing, the last at revision {main_of(missing)}"
                )


def check_entries(dialect: Dialect, connection: Connection, first: int, last: int) -> None:
    """Raise :class:`DamagedError` unless each row in this range can be found by its key, and equals its entry.

    This reads no values, and therefore also skips the checksums, which are stored after the values.
    """
    same = [
        column == of_row for column, of_row in zip(_entry[1:-1], entries_of_rows.selected_columns[1:-1], strict=True)
    ]
    entry = select(_entry.revision).where(dialect.equal(_entry.key, _row.key), *same).limit(1).scalar_subquery()
    lacking = select(func.min(_row.revision)).where(_row.revision.between(first, last), entry.is_(None))
    if (revision := connection.execute(lacking).scalar()) is not None:
        raise DamagedError(f"the database is damaged: key_revisions lacks revision {main_of(revision)}")


def check_exist(connection: Connection, wanted: Sequence[int]) -> None:
    """Raise :class:`DamagedError` unless these rows exist."""
    for some in in_slices(wanted, _REVISIONS_PER_SELECT):
        if connection.execute(select(func.count()).where(_row.revision.in_(some))).scalar_one() != len(some):
            raise DamagedError("the database is damaged: the row of a key is missing")


def check_previous(
    dialect: Dialect,
    connection: Connection,
    wanted: Sequence[int],
    found: Mapping[int, PreviousRow],
    compacted: Callable[[], int],
) -> None:
    """Raise :class:`DamagedError` if the rows contradict what ``key_revisions`` has given as their previous rows.

    A checksum would not show that the right entry was passed over, but the versions do, except before a deletion.
    """
    query = select(*_row["revision", "key", "version"]).where(_row.revision.in_(bindparam("some", expanding=True)))
    earlier = (found[later].revision for later in wanted if later in found)
    parts = in_slices(sorted({*wanted, *earlier}), _REVISIONS_PER_SELECT)
    heads = {row[0]: row[1:] for some in parts for row in dialect.rows(connection, query, {"some": some})}
    compacted = cache(compacted)
    for later in heads.keys() & wanted:
        key, version = heads[later]
        old = found[later].revision if later in found else None
        if old is None:
            is_plausible = version == 1 or main_of(later) <= compacted()
        else:
            is_plausible = old in heads and heads[old][0] == key and version in (0, 1, heads[old][1] + 1)
        if not is_plausible:  # A transaction may have changed the key twice, so search without the index.
            before = select(_row.revision, _row.tombstone).where(_row.key == key, _row.revision < pack(main_of(later)))
            row = connection.execute(before.order_by(_row.revision.desc()).limit(1)).first()
            if old != (row.revision if row and not row.tombstone else None):
                raise DamagedError(f"the database is damaged: key_revisions is wrong before revision {main_of(later)}")


def unchecked(connection: Connection, rows: Sequence[RevisionRow]) -> list[RevisionRow]:
    """The rows without a checksum among these consecutive ones."""
    query = select(_row.revision).where(_row.revision.between(rows[0].revision, rows[-1].revision))
    found = set(connection.execute(query.where(_row.checksum.is_(None))).scalars())
    return [row for row in rows if row.revision in found]


def add_checksums(dialect: Dialect, connection: Connection, rows: Sequence[RevisionRow]) -> None:
    """Write the checksums of rows and of their entries, in the caller's transaction."""
    changes = [{"at": row[0], "name": row[1], "sum": row[-1]} for row in with_checksums(rows)]
    at, checksum = bindparam("at", type_=BigInteger), bindparam("sum", type_=BigInteger)
    connection.execute(update(revisions).where(_row.revision == at).values(checksum=checksum), changes)
    of_key = dialect.equal(_entry.key, bindparam("name", type_=LargeBinary))
    connection.execute(update(key_revisions).where(of_key, _entry.revision == at).values(checksum=checksum), changes)
