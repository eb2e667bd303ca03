"""Derives the keys of a recent revision from the index, and from the keys that were deleted since.

A key existed at a revision if it was created by then, and either is still in the index or was deleted afterwards. So
a count needs no database, and a page needs it only for the keys that were put again, and for values that are not in
memory. A put has nothing to record for this.
"""

from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Any, Final, NamedTuple

from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.backend import FROM_KEY, last_of
from twistedkv.storage.mvcc.chunks import CREATE_REVISION, KEY_BYTES, REVISION, WIDTH, IndexChunk, length
from twistedkv.storage.mvcc.fetching import OldRange, key_at, keys_at, rewind
from twistedkv.storage.mvcc.index import KeyIndex, RangeSize
from twistedkv.storage.mvcc.replaced import ReplacedPairs

# Beyond this size, the oldest deletions are forgotten, and reads of their revisions use the database.
DELETED_BYTES = 64 << 20
# At most this many runs are kept. A read examines all runs that are newer than its revision, in about a millisecond.
DELETED_RUNS = 10_000

# This many keys of a delete are measured. The size of the others is estimated, so that the delete remains a short step.
_MEASURED_KEYS: Final = 2_000
_SAMPLED_KEYS: Final = 16  # That estimate uses about this many keys of each run.
_FREED_KEYS: Final = 16  # A run with more keys is freed later.
# A page merges at most this many runs per key. Merging more takes longer than reading the page from the database.
_RUNS_PER_KEY: Final = 2


class _Run(NamedTuple):
    """Keys that one revision has deleted, in order, with the numbers that they had."""

    revision: int
    keys: list[bytes]
    numbers: array[int]
    key_bytes: int

    @property
    def size_bytes(self) -> int:
        return len(self.keys) * KEY_BYTES + self.key_bytes

    def overlaps(self, key: bytes, range_end: bytes) -> bool:
        return self.keys[-1] >= key and (range_end == FROM_KEY or self.keys[0] < range_end)

    def within(self, key: bytes, range_end: bytes) -> IndexChunk:
        """The keys of this run that are in a range."""
        first = bisect_left(self.keys, key)
        end = len(self.keys) if range_end == FROM_KEY else bisect_left(self.keys, range_end)
        whole = IndexChunk(self.keys, [None] * len(self.keys), self.numbers)
        return whole if end - first == len(whole) else whole.part(first, end)


class RecentDeletions:
    """The keys that were deleted last, without their values.

    Args:
        complete_after: all deletions after this revision are here.
        trash: gets what would take too long to free at once.
    """

    def __init__(self, complete_after: int, trash: list[Any]) -> None:
        self.complete_after = complete_after
        self.size_bytes = 0
        self._trash = trash
        self._runs: deque[_Run] = deque()  # The oldest run comes first.

    def add(self, revision: int, removed: Iterable[IndexChunk]) -> None:
        """Remember keys that were removed from the index, and forget the oldest ones above the limits."""
        count = 0
        for chunk in filter(None, removed):
            count += len(chunk)
            sample = chunk.keys if count <= _MEASURED_KEYS else chunk.keys[:: len(chunk) // _SAMPLED_KEYS + 1]
            run = _Run(revision, chunk.keys, chunk.numbers, sum(map(len, sample)) * len(chunk) // len(sample))
            self._runs.append(run)
            self.size_bytes += run.size_bytes
        while self.size_bytes > DELETED_BYTES or len(self._runs) > DELETED_RUNS:
            self.forget(self._runs[0].revision)

    def forget(self, revision: int) -> None:
        """Forget the deletions up to a revision. Earlier revisions are then read from the database."""
        self.complete_after = max(self.complete_after, revision)
        while self._runs and self._runs[0].revision <= revision:
            run = self._runs.popleft()
            self.size_bytes -= run.size_bytes
            if len(run.keys) > _FREED_KEYS:
                self._trash.append(run)

    def since(self, revision: int, key: bytes, range_end: bytes) -> Iterator[_Run]:
        """The runs after a revision that may have keys in a range, newest first."""
        for run in reversed(self._runs):
            if run.revision <= revision:
                break
            if run.overlaps(key, range_end):
                yield run

    def estimate_size(self, revision: int, key: bytes, range_end: bytes, limit: int) -> RangeSize:
        """Like :meth:`KeyIndex.estimate_size`, for the deleted keys that a read of this revision may return."""
        if revision < self.complete_after:
            return RangeSize(0, 0, 0)
        runs = list(islice(self.since(revision, key, range_end), limit if limit > 0 else None))
        keys, key_bytes = sum(len(run.keys) for run in runs), sum(run.key_bytes for run in runs)
        return RangeSize(limit, key_bytes * limit // keys, 0) if 0 < limit < keys else RangeSize(keys, key_bytes, 0)


def old_keys(
    wanted: OldRange,
    index: KeyIndex,
    newest: int,
    deletions: RecentDeletions,
    replaced: ReplacedPairs | None,
    size: SliceSize,
) -> Steps[tuple[list[IndexChunk], int]]:
    """The first keys of a range at an old revision, and the number of keys in the range.

    Args:
        newest: the revision of the index, which must not change before the first step.

    Raises:
        RowsGoneError: the revision has been compacted.
    """
    if not wanted.range_end:
        found = index.span(wanted.key, b"")
        if not found or found[0].numbers[REVISION] > last_of(wanted.revision):
            found = (replaced and replaced.key_at(wanted.key, wanted.revision)) or (yield from key_at(wanted))
        return found, len(found)
    if wanted.range_end != FROM_KEY and wanted.range_end <= wanted.key:
        return [], 0
    if wanted.revision < deletions.complete_after or _has_many_runs(wanted, index, deletions):
        return (yield from keys_at(wanted, size))
    chunks, total = yield from _existing(wanted, index, newest, deletions, size)
    for chunk in chunks:
        if replaced is not None:
            replaced.rewind(chunk, wanted.revision)
            yield
        yield from rewind(chunk, wanted.revision, with_values=wanted.has_values and len(chunks) == 1)
    return chunks, total


def _has_many_runs(wanted: OldRange, index: KeyIndex, deletions: RecentDeletions) -> bool:
    """Whether a page that needs no count would have to merge many more runs than it has keys."""
    if wanted.total is None or wanted.limit <= 0:
        return False
    live = index.span(wanted.key, wanted.range_end, wanted.limit)
    end = live[-1].keys[-1] + b"\0" if length(live) == wanted.limit else wanted.range_end
    return any(islice(deletions.since(wanted.revision, wanted.key, end), _RUNS_PER_KEY * wanted.limit, None))


def _existing(
    wanted: OldRange, index: KeyIndex, newest: int, deletions: RecentDeletions, size: SliceSize
) -> Steps[tuple[list[IndexChunk], int]]:
    """Like :func:`old_keys`, but each key has the last numbers and pair that it had since. The chunks are new."""
    key, range_end, revision, limit = wanted.key, wanted.range_end, wanted.revision, wanted.limit
    runs = [run for run in deletions.since(revision, key, range_end) if run.revision <= newest]
    if wanted.total is not None and limit > 0:  # With a known total, the rest of the range need not be examined.
        most_created = index.count(key, range_end) + sum(len(run.keys) for run in runs) - wanted.total
        live = index.span(key, range_end, limit + most_created)
        if length(live) == limit + most_created:
            runs = [run for run in runs if run.overlaps(key, live[-1].keys[-1] + b"\0")]
    else:
        live = index.span(key, range_end)
    yield  # Searching the deletions takes time even for an empty range, and a transaction may have many ranges.

    sources: list[IndexChunk] = []
    total = 0
    for chunk in live:
        if limit and total >= limit:
            total += _count_created(chunk, revision)
        else:
            sources.append(_created(chunk, revision))
            total += len(sources[-1])
        yield
    examined = 0
    for run in runs:
        if limit < 0:
            total += _count_created(run.within(key, range_end), revision)
        else:
            sources.append(_created(run.within(key, range_end), revision))
            total += len(sources[-1])
        examined += len(run.keys)
        if examined >= size.items:
            examined = 0
            yield
    if wanted.total is not None:
        total = wanted.total
    chunks = yield from _merged(sources, min(limit or total, length(sources)), size)
    return chunks, total


def _count_created(chunk: IndexChunk, revision: int) -> int:
    """How many of the keys were created up to a revision."""
    created = chunk.column(CREATE_REVISION)
    return len(created) if max(created, default=0) <= revision else sum(map(revision.__ge__, created))


def _created(chunk: IndexChunk, revision: int) -> IndexChunk:
    """The keys that were created up to a revision."""
    created = chunk.column(CREATE_REVISION)
    if max(created, default=0) <= revision:
        return chunk
    return IndexChunk.gathered((chunk, at) for at, created_at in enumerate(created) if created_at <= revision)


def _merged(sources: list[IndexChunk], count: int, size: SliceSize) -> Steps[list[IndexChunk]]:
    """New chunks with the first ``count`` keys of all sources, of which no two have the same key."""
    # Each head has the next key of a source, the number of the source, and the position of the key.
    heads = [(source.keys[0], number, 0) for number, source in enumerate(sources) if source]
    heapify(heads)
    chunks = []
    while count > 0:
        chunk, room = IndexChunk([], [], array("q")), min(count, size.items)
        while len(chunk) < room:
            _, number, first = heappop(heads)
            source = sources[number]
            end = min(len(source), first + room - len(chunk))
            if heads:
                next_key, _, _ = heads[0]
                end = bisect_left(source.keys, next_key, first + 1, end)
            chunk.keys += source.keys[first:end]
            chunk.pairs += source.pairs[first:end]
            chunk.numbers += source.numbers[first * WIDTH : end * WIDTH]
            if end < len(source):
                heappush(heads, (source.keys[end], number, end))
        chunks.append(chunk)
        count -= room
        yield
    return chunks
