"""Checks that the rows and times of a database are from the same point in time as its records. The checks block.

A member writes all tables in one transaction, but a dump may read and restore them one by one. ``Bucket.META`` has the
applied index, from which the log is replayed, so it defines the point in time, and everything else is compared with it.

No record here has to exist, and each names the revision that it describes. So it stays true while an earlier release,
which does not update it, uses the database.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import google_crc32c

from twistedkv.storage.backend import Backend, Batch, Bucket, DamagedError, RevisionRow, RevisionTime, main_of
from twistedkv.storage.mvcc.store import META_LIVE, META_REVISION, Store

# This record has a packed revision, and the checksum of its row without the value, in decimal.
META_LAST_ROW: Final = b"last_row"
# The same for the row's value. It is not written with encryption, where it could reveal the value.
META_LAST_VALUE: Final = b"last_value"
# This record has the revision and the second of the last RevisionTime, in decimal.
META_LAST_TIME: Final = b"last_time"

_VALUE_BYTES: Final = 4096  # The checksum of a value covers this many bytes at its beginning.

Meta = Mapping[bytes, bytes]


class MixedStateError(DamagedError):
    """The tables contradict each other, although each may be intact."""

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"the database is damaged: {problem}, as after a dump that was inconsistent or restored only in part",
            advice="restore all tables from one consistent dump, or restore a backup",
        )


class TimesRepair(NamedTuple):
    """How to make the times fit the other tables: the arguments of ``Capabilities.replace_times``, and the reason.

    The revisions from ``first`` up to these times become undated.
    """

    first: int
    times: list[RevisionTime]
    reason: str


class _Mark(NamedTuple):
    revision: int
    number: int

    def encoded(self) -> bytes:
        return b"%d %d" % self


def add_marks(batch: Batch, *, is_encrypted: bool) -> None:
    """Record the last row and the last time of a batch in that batch."""
    if batch.rows:
        row = batch.rows[-1]
        batch.records[Bucket.META, META_LAST_ROW] = _row_mark(row).encoded()
        if not is_encrypted:
            batch.records[Bucket.META, META_LAST_VALUE] = _value_mark(row).encoded()
    if batch.times:
        batch.records[Bucket.META, META_LAST_TIME] = _Mark(*batch.times[-1]).encoded()


def check_store(backend: Backend, store: Store, *, returns_ciphertext: bool = False) -> None:
    """Raise :class:`MixedStateError` unless the store, as loaded from the rows, is the one that the records name."""
    meta = backend.records(Bucket.META)
    check_end(store.revision, int(meta.get(META_REVISION, b"1")))
    check_live_keys(meta, store.revision, store.index.revision_sum)
    check_last_row(backend, meta, returns_ciphertext=returns_ciphertext)


def check_end(found: int, recorded: int) -> None:
    """Raise :class:`MixedStateError` unless the rows end at the recorded main revision.

    With later rows, the log would be applied to keys that have its changes already, and have other results.
    """
    if found != recorded:
        raise MixedStateError(f"its rows end at revision {found}, but its applied index belongs to revision {recorded}")


def check_live_keys(meta: Meta, revision: int, revision_sum: int) -> None:
    """Raise :class:`MixedStateError` if another ``KeyIndex.revision_sum`` was recorded for this main revision."""
    mark = _read_mark(meta, META_LIVE)
    if mark is not None and mark.revision == revision and mark.number != revision_sum:
        raise MixedStateError(f"it does not have the keys that it had at revision {revision}")


def check_last_row(backend: Backend, meta: Meta, *, returns_ciphertext: bool = False) -> None:
    """Raise :class:`MixedStateError` if the rows are from another history, which may have just as many revisions."""
    checksums = {META_LAST_ROW: _row_mark}
    if not returns_ciphertext:
        checksums[META_LAST_VALUE] = _value_mark
    for name, mark_of in checksums.items():
        mark = _read_mark(meta, name)
        if mark is None:
            continue
        # There is no row if an earlier release has compacted it.
        for row in backend.scan(mark.revision, mark.revision, 1):
            if mark_of(row) != mark:
                raise MixedStateError(f"revision {main_of(mark.revision)} is not the one that this member has written")


def times_repair(meta: Meta, last: RevisionTime | None) -> TimesRepair | None:
    """What to change if the times, which end with ``last``, are from another point in time. No key depends on them."""
    if last is None:  # The operator may delete all times.
        return None
    recorded = meta.get(META_REVISION, b"")
    revision = int(recorded) if recorded.isdigit() else 1
    if last.revision > revision:  # Replaying the log would fail to insert its times.
        return TimesRepair(revision + 1, [], f"revision {last.revision} has a time, but the last one is {revision}")
    mark = _read_mark(meta, META_LAST_TIME)
    if mark is None or last.revision >= mark.revision or last.second >= mark.number:
        return None
    return TimesRepair(
        last.revision + 1, [RevisionTime(*mark)], f"the times after revision {last.revision} are missing"
    )


def _read_mark(meta: Meta, name: bytes) -> _Mark | None:
    revision, _, number = meta.get(name, b"").partition(b" ")
    return _Mark(int(revision), int(number)) if revision.isdigit() and number.isdigit() else None


def _row_mark(row: RevisionRow) -> _Mark:
    numbers = b"%d %d %d " % (row.create_revision, row.version, row.lease)
    return _Mark(row.revision, google_crc32c.value(numbers + row.key))


def _value_mark(row: RevisionRow) -> _Mark:
    return _Mark(row.revision, google_crc32c.value(row.value[:_VALUE_BYTES]))
