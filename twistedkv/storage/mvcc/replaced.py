"""A cache of the pairs that recent writes have replaced or deleted, for a member whose database is on a server.

Kubernetes reads the later pages of a list at a revision that is only milliseconds old. Without the cache, a page with a
changed key would wait until that revision is written to the database and indexed, which takes about 30 round trips.

Each item is a fact on its own: the key had this pair from its ``mod_revision`` until before the revision that replaced
it. So the cache may lack any item, and is never wrong.
"""

from array import array
from bisect import bisect_right
from collections import deque
from operator import attrgetter
from typing import Final, NamedTuple

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.storage.backend import last_of
from twistedkv.storage.mvcc.chunks import REVISION, WIDTH, IndexChunk

REPLACED_BYTES = 16 << 20  # Beyond this size, the oldest pairs are dropped.

_ITEM_BYTES: Final = 400  # The memory of an item, without its key and its pair.


class _Item(NamedTuple):
    replaced_at: int  # The main revision of the write that replaced the pair.
    numbers: array[int]
    pair: bytes | None  # This is None if the value was evicted.


_replaced_at: Final = attrgetter("replaced_at")


class ReplacedPairs:
    """The most recently replaced pairs, by key."""

    def __init__(self, memory: MemoryLimit = UNLIMITED) -> None:
        self._memory = memory
        self.size_bytes = 0
        self._items: dict[bytes, list[_Item]] = {}  # The oldest item of a key comes first.
        self._order: deque[bytes] = deque()  # The key of each item, oldest first.

    def add(self, chunk: IndexChunk, at: int, revision: int) -> None:
        """Remember the key at a position of a chunk, before this main revision changes or deletes it."""
        key, pair = chunk.keys[at], chunk.pairs[at]
        self._items.setdefault(key, []).append(_Item(revision, chunk.numbers[at * WIDTH : (at + 1) * WIDTH], pair))
        self._order.append(key)
        self.size_bytes += _size_bytes(key, pair)
        while self.size_bytes > self._memory.scaled(REPLACED_BYTES):
            oldest = self._order.popleft()
            self.size_bytes -= _size_bytes(oldest, self._items[oldest].pop(0).pair)
            if not self._items[oldest]:
                del self._items[oldest]

    def key_at(self, key: bytes, revision: int) -> list[IndexChunk]:
        """A key as it was at a main revision; empty if the cache does not know that."""
        item = self._find(key, revision)
        return [] if item is None else [IndexChunk([key], [item.pair], item.numbers)]

    def rewind(self, chunk: IndexChunk, revision: int) -> None:
        """Reset the keys of a chunk to what they were at a main revision, as far as the cache knows that."""
        for at, key in enumerate(chunk.keys):
            if key in self._items and (item := self._find(key, revision)):
                chunk.pairs[at] = item.pair
                chunk.numbers[at * WIDTH : (at + 1) * WIDTH] = item.numbers

    def _find(self, key: bytes, revision: int) -> _Item | None:
        items = self._items.get(key, ())
        position = bisect_right(items, revision, key=_replaced_at)
        is_found = position < len(items) and items[position].numbers[REVISION] <= last_of(revision)
        return items[position] if is_found else None


def _size_bytes(key: bytes, pair: bytes | None) -> int:
    return _ITEM_BYTES + len(key) + len(pair or b"")
