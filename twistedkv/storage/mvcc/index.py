"""The live keys in bytewise order, each with its newest key-value pair. Deleted keys have no entry.

The index is a list of chunks, which are copied on write. A reader gets the chunks of its range, which then never
change, so it can take its time. Counting and deleting a range cost a step for each chunk instead of each key, and no
table ever has to be rebuilt as a whole, as a ``dict`` would when it grows.

The index limits the memory for values: the pair of a key may be *evicted*, and must then be read from the database.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from copy import copy
from itertools import batched, chain, compress, count
from typing import Final, NamedTuple

from mypy_extensions import mypyc_attr

from twistedkv.scheduling.slices import Steps
from twistedkv.storage.backend import FROM_KEY
from twistedkv.storage.mvcc.chunks import (
    INDEXED_KEY_BYTES,
    LEASE,
    NUMBERS,
    REVISION,
    VALUE_BYTES,
    WIDTH,
    EvictedValue,
    IndexChunk,
)

CHUNK_KEYS: Final = 512  # A chunk with more keys is split. With 4 KB of pointers, an insertion moves little memory.
# A read of more chunks than this makes all chunks copy-on-write, which takes no time, instead of marking each.
_MARKED_CHUNKS: Final = 8
_EVICTED_PAIRS: Final = 2_000  # One call evicts at most this many pairs, which takes about a millisecond.
_SEARCHED_CHUNKS: Final = 1_000  # One call searches at most this many chunks for pairs to evict.
# The size of a range is estimated from at most this many chunks, which takes about 0.1 ms.
_MEASURED_CHUNKS: Final = 16
_SHRINK_KEYS: Final = 16  # A chunk frees unused memory each time that it has lost this many keys.
_TESTS_PER_FIND: Final = 8  # Testing whether this many keys are in a set takes as long as finding one key in the index.

Position = tuple[int, int]
"""The number of a chunk, and a position in it."""


class RangeSize(NamedTuple):
    """The size of a range."""

    keys: int
    key_bytes: int
    value_bytes: int  # This includes the values that are not in memory.


@mypyc_attr(allow_interpreted_subclasses=True)  # Without this, copy() would call __init__.
class KeyIndex:
    """Ordered map of the live keys, in memory. Callers that change it must also write the rows to the database.

    In all methods, ``range_end`` is exclusive; empty for the single key; :data:`FROM_KEY` for all keys from ``key`` on.

    Args:
        limit_bytes: how many bytes of encoded pairs may stay in memory; :meth:`evict` removes the rest.
    """

    def __init__(self, limit_bytes: int, chunk_keys: int = CHUNK_KEYS) -> None:
        self.limit_bytes = limit_bytes
        self.chunk_keys = chunk_keys
        self.resident_bytes = 0
        self.chunks: list[IndexChunk] = []  # No chunk is empty, unless it is the only one.
        self._firsts: list[bytes] = []  # For each chunk but the first, a key that separates it from the previous chunk.
        self._sizes: list[int] = []  # The number of keys in each chunk.
        self._sums: list[int] = []  # The sum of the revisions in each chunk.
        # The bytes of the keys and values in each chunk, whether the values are in memory or not.
        self._bytes: list[int] = []
        self._length = 0
        self._key_bytes = 0
        self._epoch = 0  # Chunks of other epochs are shared with readers.
        self._next_eviction = 0  # The number of the chunk at which the next eviction starts.
        self._replace(0, 0, [])

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(chunk.keys for chunk in self.chunks)

    @property
    def revision_sum(self) -> int:
        """The sum of the packed revisions of all keys. It differs if a key is missing, outdated or revived."""
        return sum(self._sums)

    @property
    def key_memory_bytes(self) -> int:
        """The memory of the keys without their values."""
        return self._length * INDEXED_KEY_BYTES + self._key_bytes

    # --- reading -----------------------------------------------------------------------------------

    def find(self, key: bytes) -> tuple[int, int, IndexChunk | None]:
        """The position where ``key`` is or belongs, and its chunk if it exists. Valid until the next change."""
        number = bisect_right(self._firsts, key, 1) - 1
        chunk = self.chunks[number]
        keys = chunk.keys
        at = bisect_left(keys, key)
        return number, at, chunk if at < len(keys) and keys[at] == key else None

    def get(self, key: bytes) -> bytes | EvictedValue | None:
        """The encoded pair of ``key``, or where to find it; None if the key does not exist."""
        _, at, chunk = self.find(key)
        return None if chunk is None else chunk.pairs[at] or chunk.entry(at)

    def number(self, key: bytes, field: int) -> int:
        """One of the numbers of ``key``; 0 if the key does not exist."""
        _, at, chunk = self.find(key)
        return 0 if chunk is None else chunk.numbers[at * WIDTH + field]

    def count(self, key: bytes, range_end: bytes) -> int:
        """Count the keys of a range."""
        (first, start), (last, end) = self._bounds(key, range_end)
        return sum(self._sizes[first:last]) - start + end

    def size(self, key: bytes, range_end: bytes) -> tuple[int, int]:
        """The number of keys in a range, and the exact bytes of these keys and their values."""
        (first, start), (last, end) = self._bounds(key, range_end)
        if first == last:
            return end - start, self.chunks[first].size_bytes(start, end)
        size_bytes = sum(self._bytes[first:last]) - self._bytes_before(first, start) + self._bytes_before(last, end)
        return sum(self._sizes[first:last]) - start + end, size_bytes

    def _bytes_before(self, number: int, at: int) -> int:
        """The bytes of a chunk's keys and values before a position. Only the shorter side is measured."""
        chunk, length = self.chunks[number], self._sizes[number]
        return chunk.size_bytes(0, at) if 2 * at <= length else self._bytes[number] - chunk.size_bytes(at, length)

    def digest(self, key: bytes, range_end: bytes) -> tuple[int, int]:
        """The number of keys in a range, and the sum of their packed revisions.

        Two states of a store have equal digests only if they have equal keys in the range: the later state has as
        many keys only if it has a new revision for each one that it lacks, and each new revision is higher.

        The highest revision alone would miss deletions. Using the store's revision would require the history, which a
        compaction deletes.
        """
        (first, start), (last, end) = self._bounds(key, range_end)
        before = sum(self.chunks[first].numbers[REVISION : start * WIDTH : WIDTH])
        after = sum(self.chunks[last].numbers[REVISION : end * WIDTH : WIDTH])
        return sum(self._sizes[first:last]) - start + end, sum(self._sums[first:last]) - before + after

    def span(self, key: bytes, range_end: bytes, limit: int = 0) -> list[IndexChunk]:
        """The keys of a range as they are now, whatever changes later; at most ``limit`` unless it is 0."""
        first, last = self._limited_bounds(key, range_end, limit)
        if last[0] - first[0] > _MARKED_CHUNKS:
            self._epoch += 1
        else:
            for chunk in self.chunks[first[0] + 1 : last[0]]:
                chunk.epoch = -1
        return self._between(first, last)

    def estimate_size(self, key: bytes, range_end: bytes, limit: int = 0) -> RangeSize:
        """The size of what :meth:`span` would return. The lengths of the keys are estimated from a sample."""
        if not range_end:
            _, at, chunk = self.find(key)
            return (
                RangeSize(0, 0, 0) if chunk is None else RangeSize(1, len(key), chunk.numbers[at * WIDTH + VALUE_BYTES])
            )
        (first, start), (last, end) = self._limited_bounds(key, range_end, limit)
        measured = key_bytes = value_bytes = 0
        for number in range(first, last + 1, 1 + (last - first) // _MEASURED_CHUNKS):
            chunk = self.chunks[number]
            low = start if number == first else 0
            high = end if number == last else len(chunk)
            measured += high - low
            if low < high:
                key_bytes += (high - low) * len(chunk.keys[(low + high) // 2])
            value_bytes += sum(chunk.numbers[low * WIDTH + VALUE_BYTES : high * WIDTH : WIDTH])
        keys = sum(self._sizes[first:last]) - start + end
        if measured == keys:
            return RangeSize(keys, key_bytes, value_bytes)
        size_bytes = sum(self._bytes[first:last]) - self._bytes_before(first, start) + self._bytes_before(last, end)
        key_bytes = min(key_bytes * keys // max(measured, 1), size_bytes)
        return RangeSize(keys, key_bytes, size_bytes - key_bytes)

    def frozen_within(self, ranges: Iterable[tuple[bytes, bytes]]) -> KeyIndex:
        """Like :meth:`frozen`, for reading only inside these ranges. It keeps no other chunks in memory."""
        frozen = self.frozen()
        frozen.chunks = [IndexChunk([], [], array("q"))] * len(self.chunks)
        for key, range_end in ranges:
            (first, _), (last, _) = self._bounds(key, range_end)
            frozen.chunks[first : last + 1] = self.chunks[first : last + 1]
        return frozen

    def frozen(self) -> KeyIndex:
        """A copy for reading, which later changes do not affect. It shares the chunks."""
        frozen = copy(self)
        frozen.chunks, frozen._firsts, frozen._sizes = self.chunks[:], self._firsts[:], self._sizes[:]
        frozen._sums, frozen._bytes = self._sums[:], self._bytes[:]
        frozen.limit_bytes = 0  # This keeps admit() from adding pairs to the copy.
        self._epoch += 1
        return frozen

    def leased(self) -> Iterator[tuple[bytes, int]]:
        """Each key that has a lease, with that lease."""
        for chunk in self.chunks:
            leases = chunk.column(LEASE)
            yield from compress(zip(chunk.keys, leases, strict=True), leases)

    def _bounds(self, key: bytes, range_end: bytes) -> tuple[Position, Position]:
        """Where a range begins, and where it ends, exclusive."""
        number, at, chunk = self.find(key)
        if not range_end:
            return (number, at), (number, at + (chunk is not None))
        if range_end == FROM_KEY:
            return (number, at), (len(self.chunks) - 1, self._sizes[-1])
        return (number, at), max((number, at), self.find(range_end)[:2])

    def _limited_bounds(self, key: bytes, range_end: bytes, limit: int) -> tuple[Position, Position]:
        """Like :meth:`_bounds`, for the first ``limit`` keys of a range, or all if it is 0."""
        first, last = self._bounds(key, range_end)
        if not limit:
            return first, last
        (number, start), (last_number, _) = first, last
        at = start + limit
        while number < last_number and at > self._sizes[number]:
            at -= self._sizes[number]
            number += 1
        return first, min(last, (number, at))

    def _between(self, first: Position, last: Position) -> list[IndexChunk]:
        """The chunks between two positions; those at the ends are copies."""
        start, end = self.chunks[first[0]], self.chunks[last[0]]
        if start is end:
            return [start.part(first[1], last[1])] if first < last else []
        head, tail = start.part(first[1], len(start)), end.part(0, last[1])
        return [*filter(None, [head]), *self.chunks[first[0] + 1 : last[0]], *filter(None, [tail])]

    # --- writing -----------------------------------------------------------------------------------

    def put(self, number: int, at: int, new_key: bytes | None, pair: bytes, numbers: Sequence[int]) -> None:
        """Set the pair at a position that :meth:`find` has returned. ``new_key`` is None if the key exists."""
        chunk = self.chunks[number]
        if chunk.epoch != self._epoch:
            chunk = self._writable(number)
        pairs, added = chunk.pairs, len(pair)
        if new_key is None:
            added -= len(pairs[at] or b"")
            pairs[at] = pair
            self._sums[number] += numbers[REVISION] - chunk.numbers[at * WIDTH + REVISION]
            self._bytes[number] += numbers[VALUE_BYTES] - chunk.numbers[at * WIDTH + VALUE_BYTES]
            NUMBERS.pack_into(chunk.numbers, at * NUMBERS.size, *numbers)
        else:
            chunk.keys.insert(at, new_key)
            pairs.insert(at, pair)
            chunk.numbers[at * WIDTH : at * WIDTH] = array("q", numbers)
            self._sizes[number] += 1
            self._sums[number] += numbers[REVISION]
            self._bytes[number] += len(new_key) + numbers[VALUE_BYTES]
            self._length += 1
            chunk.key_bytes += len(new_key)
            self._key_bytes += len(new_key)
        chunk.resident_bytes += added
        self.resident_bytes += added
        if len(pairs) > self.chunk_keys:
            half = len(pairs) // 2
            self._replace(number, number + 1, [chunk.part(0, half), chunk.part(half, len(pairs))])

    def append(self, chunk: IndexChunk) -> None:
        """Add new keys that are higher than all others; for loading. The chunk must not be used afterwards."""
        end = len(self.chunks)
        self._replace(end if self._length else 0, end, [chunk])

    def remove(self, key: bytes, range_end: bytes) -> list[IndexChunk]:
        """Remove the keys of a range, and return them."""
        first, last = self._bounds(key, range_end)
        removed = self._between(first, last)
        (number, start), (other, end) = first, last
        if not removed:
            return removed
        if number == other and self._sizes[number] - (end - start) > self.chunk_keys // 8:
            chunk = self._writable(number)
            freed, key_bytes = _resident_bytes(removed[0]), sum(map(len, removed[0].keys))
            del chunk.keys[start:end], chunk.pairs[start:end], chunk.numbers[start * WIDTH : end * WIDTH]
            chunk.resident_bytes -= freed
            self.resident_bytes -= freed
            self._sizes[number] -= end - start
            self._sums[number] -= sum(removed[0].column(REVISION))
            self._bytes[number] -= key_bytes + sum(removed[0].column(VALUE_BYTES))
            self._length -= end - start
            chunk.key_bytes -= key_bytes
            self._key_bytes -= key_bytes
            if self._sizes[number] % _SHRINK_KEYS < end - start:  # An array keeps its memory after small deletions.
                chunk.numbers = chunk.numbers[:]
        else:
            head, tail = self.chunks[number].part(0, start), self.chunks[other].part(end, self._sizes[other])
            if number and self._sizes[number - 1] + len(head) + len(tail) <= self.chunk_keys // 2:
                number -= 1  # Otherwise, deletions in ascending order would leave tiny chunks.
                head = self.chunks[number] + head
            self._replace(number, other + 1, (head, tail))
        return removed

    def without(self, keys: Set[bytes], per_slice: int) -> Steps[tuple[KeyIndex, list[IndexChunk]]]:
        """A new index without these live keys, which may be anywhere, and the keys in order.

        This index must not change meanwhile, and only one of the two may change afterwards.
        """
        positions = yield from self._positions(keys, per_slice)
        new, removed = self.frozen(), []
        new._epoch, new.limit_bytes = self._epoch, self.limit_bytes
        # Going backwards keeps the numbers of the remaining chunks valid.
        for number in sorted(positions, reverse=True):
            chunk, gone = self.chunks[number], sorted(positions[number])
            if len(gone) == len(chunk):
                removed.append(chunk)
                kept = []
            else:
                removed.append(IndexChunk.gathered((chunk, at) for at in gone))
                kept = [rest := chunk.part(0, len(chunk))]
                for at in reversed(gone):
                    del rest.keys[at], rest.pairs[at], rest.numbers[at * WIDTH : (at + 1) * WIDTH]
            new._replace(number, number + 1, kept)
            yield
        new.resident_bytes = sum(chunk.resident_bytes for chunk in new.chunks)  # Pairs may have been evicted meanwhile.
        return new, removed[::-1]

    def _positions(self, keys: Set[bytes], per_slice: int) -> Steps[Mapping[int, Sequence[int]]]:
        """Where these live keys are: their positions, by the number of each chunk that has any."""
        positions: defaultdict[int, array[int]] = defaultdict(lambda: array("q"))
        first, last = len(self.chunks), 0  # The chunks of the lowest and the highest key.
        for some in batched(keys, per_slice):
            first, last = min(first, self.find(min(some))[0]), max(last, self.find(max(some))[0])
            yield
        if sum(self._sizes[first : last + 1]) <= _TESTS_PER_FIND * len(keys):
            for number in range(first, last + 1):
                found = array("q", compress(count(), map(keys.__contains__, self.chunks[number].keys)))
                if found:
                    positions[number] = found
                yield
        else:
            for some in batched(keys, per_slice):
                for number, at, _ in map(self.find, some):
                    positions[number].append(at)
                yield
        return positions

    def _writable(self, number: int) -> IndexChunk:
        """The chunk with this number, which is first replaced by a copy if a reader may have it."""
        chunk = self.chunks[number]
        if chunk.epoch != self._epoch:
            shared, chunk = chunk, chunk.part(0, len(chunk))
            chunk.epoch, chunk.key_bytes, chunk.resident_bytes = self._epoch, shared.key_bytes, shared.resident_bytes
            chunk.hide_from_collector()
            self.chunks[number] = chunk
        return chunk

    def _replace(self, first: int, end: int, new: Iterable[IndexChunk]) -> None:
        """Replace chunks by new ones. Joins a small rest with the next chunk, so that deletions leave no tiny ones."""
        chunks = list(filter(None, new))
        if len(chunks) == 2 and len(chunks[0]) + len(chunks[1]) <= self.chunk_keys:
            chunks = [chunks[0] + chunks[1]]
        if chunks and end < len(self.chunks) and len(chunks[-1]) + self._sizes[end] <= self.chunk_keys // 2:
            chunks[-1] += self.chunks[end]
            end += 1
        if not chunks and end - first == len(self.chunks):
            chunks = [IndexChunk([], [], array("q"))]
        for chunk in chunks:
            chunk.epoch, chunk.resident_bytes = self._epoch, _resident_bytes(chunk)
            chunk.key_bytes = sum(map(len, chunk.keys))
            chunk.hide_from_collector()
            self.resident_bytes += chunk.resident_bytes
            self._key_bytes += chunk.key_bytes
        self._key_bytes -= sum(chunk.key_bytes for chunk in self.chunks[first:end])
        self.resident_bytes -= sum(chunk.resident_bytes for chunk in self.chunks[first:end])
        sizes = list(map(len, chunks))
        self._length += sum(sizes) - sum(self._sizes[first:end])
        self.chunks[first:end] = chunks
        self._firsts[first:end] = [chunk.keys[0] if chunk else b"" for chunk in chunks]
        self._sizes[first:end] = sizes
        self._sums[first:end] = [sum(chunk.column(REVISION)) for chunk in chunks]
        self._bytes[first:end] = [chunk.key_bytes + sum(chunk.column(VALUE_BYTES)) for chunk in chunks]

    # --- the cache of values -----------------------------------------------------------------------

    def admit(self, key: bytes, revision: int, pair: bytes) -> None:
        """Keep a pair that was read from the database, unless its key has changed since the packed ``revision``."""
        _, at, chunk = self.find(key)
        if chunk is None or chunk.pairs[at] or len(pair) > self.limit_bytes:
            return
        if chunk.numbers[at * WIDTH + REVISION] == revision:
            chunk.pairs[at] = pair
            chunk.resident_bytes += len(pair)
            self.resident_bytes += len(pair)
            self.evict()

    def evict(self) -> None:
        """Evict pairs until the limit is met, in key order from where the last call stopped.

        Each call is short, so the caller has to repeat it.
        """
        left = _EVICTED_PAIRS
        for _ in range(min(len(self.chunks), _SEARCHED_CHUNKS)):
            self._next_eviction %= len(self.chunks)
            chunk = self.chunks[self._next_eviction]
            if chunk.resident_bytes:
                pairs = chunk.pairs
                for at in compress(count(), pairs):
                    if self.resident_bytes <= self.limit_bytes or not left:
                        return
                    freed, pairs[at] = len(pairs[at]), None  # type: ignore[arg-type]
                    chunk.resident_bytes -= freed
                    self.resident_bytes -= freed
                    left -= 1
            self._next_eviction += 1


def _resident_bytes(chunk: IndexChunk) -> int:
    return sum(map(len, filter(None, chunk.pairs)))
