"""Finds tables that are incomplete, or from another point in time than ``bucket_meta``, without reading their rows.

See :mod:`twistedkv.storage.mvcc.consistency` for the checks that all backends share. The other tables of records need
none, because ``bucket_meta`` has the sums of their checksums.
"""

from collections.abc import Mapping
from typing import Final

from sqlalchemy import BigInteger, Connection, ScalarSelect, bindparam, case, func, literal_column, select

from twistedkv.storage.backend import MAX_MAIN, Bucket, last_of, main_of, pack
from twistedkv.storage.mvcc.consistency import MixedStateError, check_end
from twistedkv.storage.mvcc.store import META_COMPACTED, META_REVISION
from twistedkv.storage.sql.dialect import highest, lowest
from twistedkv.storage.sql.schema import buckets, key_revisions, revision_times, revisions

COUNTED_REVISIONS: Final = 100_000  # One query counts this many revisions, so that no query runs into a time limit.

_meta = buckets[Bucket.META].c
_revision = revisions.c.revision


def _record(name: bytes) -> ScalarSelect[bytes]:
    return select(_meta.value).where(_meta.key == name).scalar_subquery()


_ENDS: Final = select(
    _record(META_REVISION).label("recorded"),
    _record(META_COMPACTED).label("compacted"),
    highest(_revision).scalar_subquery().label("last_row"),
    highest(revision_times.c.revision).scalar_subquery().label("last_time"),
)

_first, _last, _indexed, _border = (
    bindparam(name, type_=BigInteger) for name in ("first", "last", "indexed", "border")
)
_begins_revision = _revision % literal_column(str(pack(1)), BigInteger) == 0
_NEXT_ROW: Final = lowest(_revision).where(_revision > _last)
_COUNTS: Final = select(
    func.count(case((_revision <= _indexed, _revision))).label("indexed_rows"),
    func.count(case(((_revision > _border) & _begins_revision, _revision))).label("later_revisions"),
).where(_revision >= _first, _revision <= _last)


def check_ends(connection: Connection) -> None:
    """Raise :class:`MixedStateError` unless rows and times end where the records say. Takes a few index lookups."""
    ends = connection.execute(_ENDS).one()
    if ends.recorded is None or not ends.recorded.isdigit():  # A corrupt record is reported when the records are read.
        return
    recorded = int(ends.recorded)
    compacted = int(ends.compacted) if ends.compacted and ends.compacted.isdigit() else 0
    check_end(max(main_of(ends.last_row or 0), compacted, 1), recorded)
    if (ends.last_time or 0) > recorded:
        raise MixedStateError(f"revision {ends.last_time} has a time, but the last one is {recorded}")


def check_counts(connection: Connection, meta: Mapping[bytes, bytes], indexed: int) -> None:
    """Raise :class:`MixedStateError` if revisions are missing, or if the numbers of rows and index entries differ.

    Args:
        indexed: the packed revision up to which each row must have an entry.
    """
    if META_REVISION not in meta:
        return
    compacted = max(int(meta.get(META_COMPACTED, b"1")), 1)  # The empty store has revision 1.
    bounds = {"indexed": indexed, "border": last_of(compacted), "last": 0}
    indexed_rows = later_revisions = 0
    while True:
        first = connection.execute(_NEXT_ROW, {"last": bounds["last"]}).scalar()
        if first is None:
            break
        bounds["last"] = last_of(min(main_of(first) + COUNTED_REVISIONS, MAX_MAIN))
        counts = connection.execute(_COUNTS, {**bounds, "first": first}).one()
        indexed_rows += counts.indexed_rows
        later_revisions += counts.later_revisions
    expected = int(meta[META_REVISION]) - compacted
    if later_revisions < expected:
        raise MixedStateError(f"it lacks {expected - later_revisions:,} of the revisions after {compacted}")
    entries = connection.execute(select(func.count()).select_from(key_revisions)).scalar_one()
    if entries != indexed_rows:
        raise MixedStateError(f"key_revisions has {entries:,} entries for {indexed_rows:,} rows of revisions")
