"""The reference implementation of a backend, with plain lists and dictionaries. Tests compare others with it.

All data is lost on :meth:`MemoryBackend.close`. The backend is for tests, and for members whose data may be lost.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, pairwise

from sortedcontainers import SortedDict

from twistedkv.storage.backend import (
    FROM_KEY,
    MAX_MAIN,
    BackendError,
    Batch,
    Bucket,
    OriginRecord,
    RevisionRow,
    RevisionTime,
    Size,
    last_of,
    main_of,
    pack,
)
from twistedkv.storage.paging import KeyColumns


class MemoryBackend:
    """A :class:`~twistedkv.storage.backend.TimedBackend` and :class:`~twistedkv.storage.backend.PagedBackend` in the
    memory of this process; see there for their methods.
    """

    def __init__(self) -> None:
        self._revisions: list[int] = []  # The keys of _rows, ascending.
        self._rows: dict[int, RevisionRow] = {}
        self._by_key: SortedDict[bytes, list[int]] = SortedDict()  # Each key's revisions, ascending. No list is empty.
        self._records: dict[Bucket, dict[bytes, bytes]] = {bucket: {} for bucket in Bucket}
        self._times: SortedDict[int, int] = SortedDict()  # The seconds by revision. Both ascend.
        self._origins: SortedDict[int, OriginRecord] = SortedDict()  # By their last revisions.
        self._data_bytes = 0
        self._held_bytes = 0  # The maximum of _data_bytes since the last defragmentation.

    def open(self) -> None:
        """Do nothing."""

    def close(self) -> None:
        """Do nothing: the data is lost with this object."""

    def write(self, batch: Batch) -> None:
        """Apply ``batch``, or reject it if its revisions do not ascend from the newest one written so far."""
        newest = self._revisions[-1:] + [row.revision for row in batch.rows]
        if any(later <= earlier for earlier, later in pairwise(newest)):
            raise BackendError("memory: revisions must ascend")
        for row in batch.rows:
            self._revisions.append(row.revision)
            self._rows[row.revision] = row
            self._by_key.setdefault(row.key, []).append(row.revision)
            self._data_bytes += _bytes_of(row)
        for (bucket, key), value in batch.records.items():
            if value is None:
                self._records[bucket].pop(key, None)
            else:
                self._records[bucket][key] = value
        self._times.update(batch.times)
        self._origins.update((record.last, record) for record in batch.origins)
        self._held_bytes = max(self._held_bytes, self._data_bytes)

    def replace(self, batches: Iterable[Batch]) -> None:
        """Collect the new state separately, and switch to it when it is complete."""
        new = MemoryBackend()
        for batch in batches:
            new.write(batch)
        self._revisions, self._rows, self._by_key, self._origins = new._revisions, new._rows, new._by_key, new._origins
        self._records, self._times, self._data_bytes = new._records, new._times, new._data_bytes
        self._held_bytes = max(self._held_bytes, self._data_bytes)

    def sync(self) -> None:
        """Do nothing: no data survives a power failure."""

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        return dict(self._records[bucket])

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        return list(islice(self._between(first, last), limit))

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        return [self._rows[revision] for revision in sorted(set(revisions)) if revision in self._rows]

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        return list(self._live_at(key, range_end, last))

    def keys_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> list[RevisionRow]:
        return [row._replace(value=b"") for row in islice(self._live_at(key, range_end, last), limit or None)]

    def columns_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
        """See :func:`~twistedkv.storage.paging.columns_at`."""
        rows = self.keys_at(key, range_end, last, limit)
        return KeyColumns.of((*row[:5], len(self._rows[row.revision].value)) for row in rows)

    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        return sum(1 for _ in self._live_at(key, range_end, last))

    def surviving(self, first: int, last: int, compacted: int, limit: int) -> list[RevisionRow]:
        bound = last_of(compacted)
        kept = (row for row in self._between(first, last) if row.revision > bound or not self._dropped(row, last))
        return list(islice(kept, limit))

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        bound = last_of(compacted)
        examined = list(islice(self._between(after + 1, bound), limit))
        kept = []
        for row in examined:
            if self._dropped(row, bound):
                self._delete(row)
            else:
                kept.append(row.revision)
        start = bisect_right(self._revisions, after)
        self._revisions[start : start + len(examined)] = kept
        if examined:
            self._drop_times(main_of(after), main_of(examined[-1].revision))
        for row in examined:
            self._drop_origins(main_of(row.revision))
        return len(examined) - len(kept), examined[-1].revision if examined else 0

    def compact_replaced(self, revision: int, after: int, limit: int) -> tuple[int, int]:
        examined = list(islice(self._between(max(after + 1, pack(revision)), last_of(revision)), limit))
        deleted = 0
        for row in examined:
            if replaced := self._newest(row.key, last_of(revision - 1)):
                self._delete(replaced)
                del self._revisions[bisect_left(self._revisions, replaced.revision)]
                self._drop_times(main_of(replaced.revision), main_of(replaced.revision))
                self._drop_origins(main_of(replaced.revision))
                deleted += 1
        return deleted, examined[-1].revision if examined else 0

    def last_time(self) -> RevisionTime | None:
        return RevisionTime(*self._times.peekitem()) if self._times else None

    def times(self, revisions: Sequence[int]) -> list[int]:
        return [self._time_of(revision) for revision in revisions]

    def first_after(self, seconds: Sequence[int]) -> list[int]:
        revisions, reached = self._times.keys(), self._times.values()
        positions = [bisect_right(reached, second) for second in seconds]
        return [revisions[position] if position < len(revisions) else 0 for position in positions]

    def scan_times(self, first: int, last: int, limit: int) -> list[RevisionTime]:
        return [RevisionTime(main, self._times[main]) for main in islice(self._times.irange(first, last), limit)]

    def replace_times(self, first: int, times: list[RevisionTime]) -> None:
        for revision in list(self._times.irange(first)):
            del self._times[revision]
        self._times.update(times)

    def scan_origins(self, first: int, last: int, limit: int) -> list[OriginRecord]:
        return [self._origins[main] for main in islice(self._origins.irange(first, last), limit)]

    def size(self) -> Size:
        """The bytes of all keys and values: their maximum since the last :meth:`defragment`, and now."""
        return Size(self._held_bytes, self._data_bytes)

    def defragment(self) -> bool:
        """Reset the maximum size."""
        self._held_bytes = self._data_bytes
        return True

    def _delete(self, row: RevisionRow) -> None:
        """Delete a row. The caller removes it from ``_revisions``."""
        del self._rows[row.revision]
        revisions = self._by_key[row.key]
        revisions.remove(row.revision)
        if not revisions:
            del self._by_key[row.key]
        self._data_bytes -= _bytes_of(row)

    def _between(self, first: int, last: int) -> Iterator[RevisionRow]:
        start, stop = bisect_left(self._revisions, first), bisect_right(self._revisions, last)
        return (self._rows[self._revisions[position]] for position in range(start, stop))

    def _live_at(self, key: bytes, range_end: bytes | None, last: int) -> Iterator[RevisionRow]:
        if range_end is None:
            keys = iter([key] if key in self._by_key else [])
        elif range_end == FROM_KEY:
            keys = self._by_key.irange(key)
        else:
            keys = self._by_key.irange(key, range_end, inclusive=(True, False))
        newest = (self._newest(key, last) for key in keys)
        return (row for row in newest if row is not None and not row.tombstone)

    def _newest(self, key: bytes, last: int) -> RevisionRow | None:
        revisions = self._by_key[key]
        position = bisect_right(revisions, last)
        return self._rows[revisions[position - 1]] if position else None

    def _has_rows(self, first: int, end: int) -> bool:
        """Whether there are rows from main revision ``first`` to before ``end``."""
        return any(self._between(pack(first), pack(end) - 1))

    def _time_of(self, revision: int) -> int:
        position = self._times.bisect_right(revision)
        return self._times.values()[position - 1] if position and self._has_rows(revision, revision + 1) else 0

    def _drop_times(self, after: int, last: int) -> None:
        """Delete the times without rows, after a compaction step has examined the rows from ``after`` to ``last``."""
        start, end = self._times.bisect_right(after), self._times.bisect_right(last)
        for revision, following in pairwise(self._times.keys()[max(start - 1, 0) : end + 1]):
            if not self._has_rows(revision, following):
                del self._times[revision]

    def _drop_origins(self, main: int) -> None:
        for record in self.scan_origins(main, MAX_MAIN, 1):
            if not self._has_rows(record.first, record.last + 1):
                del self._origins[record.last]

    def _dropped(self, row: RevisionRow, last: int) -> bool:
        """Whether compaction up to packed revision ``last`` drops this row, which must not be newer."""
        return row.tombstone or self._newest(row.key, last) is not row


def _bytes_of(row: RevisionRow) -> int:
    return len(row.key) + len(row.value)
