"""Chunks: the runs of adjacent keys that the index consists of, and that it gives to readers.

A chunk has no object for a key besides the key itself and its encoded pair, so a key without its value takes about 100
bytes, and work on many keys is work on lists.
"""

from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain
from operator import add
from struct import Struct
from typing import Final, NamedTuple

from twistedkv.scheduling.slices import SliceSize

# The numbers of a key, in this order. Its revision is packed, and is that of the row with its value.
REVISION, CREATE_REVISION, VERSION, LEASE, VALUE_BYTES = range(5)
WIDTH: Final = 5
NUMBERS: Final = Struct(f"{WIDTH}q")

KEY_BYTES: Final = 100  # The memory that a key takes in a chunk, not counting its text and its pair.
INDEXED_KEY_BYTES: Final = 115  # The same in the index, whose chunks have room to grow.
PAIR_BYTES: Final = 70  # The memory that a pair, or its part of a response, takes in addition to the key and the value.

try:
    import ctypes  # noqa: TID251 - one documented function of CPython, called with the GIL and a list of bytes

    _untrack: Callable[[object], object] = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
        ("PyObject_GC_UnTrack", ctypes.pythonapi)
    )
except ImportError, AttributeError:  # This Python was built without ctypes; garbage collections then take longer.
    _untrack = id


class EvictedValue(NamedTuple):
    """A key-value pair whose value is only in the database."""

    revision: int  # The packed revision of the row that has the value.
    value_bytes: int


class IndexChunk:
    """Keys, each with its numbers and, unless it is evicted, its encoded ``mvccpb.KeyValue``.

    Only the index changes a chunk. Once a reader may have the chunk, the index only evicts and restores its pairs.
    """

    __slots__ = ("epoch", "key_bytes", "keys", "numbers", "pairs", "resident_bytes")

    def __init__(self, keys: list[bytes], pairs: list[bytes | None], numbers: array[int]) -> None:
        self.keys = keys
        self.pairs = pairs
        self.numbers = numbers
        self.epoch = -1  # The index may change the chunk while this equals the index's own epoch.
        # The sizes of the keys and of the pairs. They are kept up to date only while the chunk is in the index.
        self.key_bytes = self.resident_bytes = 0

    @classmethod
    def of_columns(cls, keys: list[bytes], columns: Sequence[Sequence[int]]) -> IndexChunk:
        """A chunk without pairs, from one sequence for each of the numbers."""
        numbers = array("q", bytes(NUMBERS.size * len(keys)))
        for field, column in enumerate(columns):
            numbers[field::WIDTH] = array("q", column)
        return cls(keys, [None] * len(keys), numbers)

    @classmethod
    def gathered(cls, positions: Iterable[tuple[IndexChunk, int]]) -> IndexChunk:
        """A chunk with the keys at these positions of other chunks."""
        new = cls([], [], array("q"))
        for chunk, at in positions:
            new.keys.append(chunk.keys[at])
            new.pairs.append(chunk.pairs[at])
            new.numbers += chunk.numbers[at * WIDTH : (at + 1) * WIDTH]
        return new

    def __len__(self) -> int:
        return len(self.keys)

    def __add__(self, other: IndexChunk) -> IndexChunk:
        return IndexChunk(self.keys + other.keys, self.pairs + other.pairs, self.numbers + other.numbers)

    def part(self, first: int, end: int) -> IndexChunk:
        """A copy of the keys from position ``first`` to ``end``, exclusive."""
        return IndexChunk(self.keys[first:end], self.pairs[first:end], self.numbers[first * WIDTH : end * WIDTH])

    def column(self, field: int) -> array[int]:
        """One of the numbers, such as REVISION or LEASE, for each key of the chunk."""
        return self.numbers[field::WIDTH]

    def size_bytes(self, first: int, end: int) -> int:
        """The bytes of the keys and values from position ``first`` to ``end``, exclusive."""
        value_bytes = self.numbers[first * WIDTH + VALUE_BYTES : end * WIDTH : WIDTH]
        return sum(map(len, self.keys[first:end])) + sum(value_bytes)

    def entry(self, at: int) -> bytes | EvictedValue:
        """The encoded pair at a position, or where to find it."""
        numbers = self.numbers
        return self.pairs[at] or EvictedValue(numbers[at * WIDTH + REVISION], numbers[at * WIDTH + VALUE_BYTES])

    def hide_from_collector(self) -> None:
        """Exclude the lists of keys and pairs from garbage collection.

        Lists of bytes are in no cycle, yet a full collection would visit each of their millions of items.
        """
        _untrack(self.keys)
        _untrack(self.pairs)


def length(chunks: Iterable[IndexChunk]) -> int:
    """The number of keys."""
    return sum(len(chunk.keys) for chunk in chunks)


def split(chunks: Sequence[IndexChunk], count: int) -> tuple[list[IndexChunk], list[IndexChunk]]:
    """The first ``count`` keys, and the others."""
    for number, chunk in enumerate(chunks):
        if count < len(chunk):
            border = [chunk.part(0, count)] if count else []
            return [*chunks[:number], *border], [chunk.part(count, len(chunk)), *chunks[number + 1 :]]
        count -= len(chunk)
    return list(chunks), []


def pieces(chunks: Iterable[IndexChunk], size: SliceSize, with_values: bool = False) -> Iterator[IndexChunk]:
    """Divide chunks into parts that are one slice of work each. Values count for the size if ``with_values``."""
    return chain.from_iterable(_pieces(chunk, size, with_values) for chunk in chunks)


def _pieces(chunk: IndexChunk, size: SliceSize, with_values: bool) -> Iterator[IndexChunk]:
    sizes: Iterable[int] = map(len, chunk.keys)
    if with_values:
        sizes = map(add, sizes, chunk.column(VALUE_BYTES))
    before = list(accumulate(sizes, initial=0))
    first, count = 0, len(chunk)
    while first < count:
        end = min(max(bisect_right(before, before[first] + size.bytes) - 1, first + 1), first + size.items)
        yield chunk if end - first == count else chunk.part(first, end)
        first = end
