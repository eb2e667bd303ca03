"""Reads the keys below a prefix like a directory: those that are directly in it, and the names of its folders.

The keys inside a folder are skipped without being read or counted, so a page costs what its entries cost.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from twistedkv.pb.keys import prefix_end, prefix_range
from twistedkv.slices import Steps
from twistedkv.storage.mvcc.chunks import VALUE_BYTES, WIDTH, Chunk
from twistedkv.storage.mvcc.fetching import keys_at
from twistedkv.storage.mvcc.store import Store

SEPARATOR: Final = b"/"

_FEWEST_KEYS: Final = 2  # of one lookup
_NOT_COUNTED: Final = 0  # as the total of a range, this keeps the database from counting it


@dataclass(eq=False)
class Page:
    """One page of a directory.

    Args:
        is_recursive: whether all keys below the prefix are entries, and there are no folders.
        limit: the most entries.
        limit_bytes: the page ends with the entry whose name and value exceed this.

    Attributes:
        folders: their prefixes, each of which ends with the separator.
        next_start: the shortest name from which the next page can be read; None if this is the last page.
    """

    prefix: bytes
    is_recursive: bool
    limit: int
    limit_bytes: int
    folders: list[bytes] = field(default_factory=list)
    next_start: bytes | None = None

    def __post_init__(self) -> None:
        self._places: list[tuple[Chunk, int]] = []
        self._size_bytes = 0
        self._last = b""  # the name of the last entry
        self._folder = b""  # the same if that is a folder

    @property
    def keys(self) -> Chunk:
        """The entries that are keys, in order."""
        return Chunk.gathered(self._places)

    def read(self, store: Store, revision: int, start: bytes) -> Steps[None]:
        """Fill the page with the entries from ``start`` on. At the store's revision, this takes a single step.

        The caller must have checked that the revision can be read.
        """
        is_current = revision == store.revision
        first, end = prefix_range(self.prefix)
        start = max(first, start)
        count = _FEWEST_KEYS
        while True:
            if is_current:
                chunks = store.index.span(start, end, count)
            else:
                chunks, _ = yield from keys_at(start, end, revision, count, _NOT_COUNTED, store.slice)
            before = self._entries
            for chunk, at in _places_in(chunks):
                self._add(chunk, at, max_folders=store.slice.items)
                if self.next_start is not None:
                    return
            if sum(map(len, chunks)) < count:
                return
            start = prefix_end(self._folder) if self._folder else self._last + b"\0"
            # Ask for more at a time as long as most keys are entries, and for fewer if they are inside folders.
            count = max(min(2 * (self._entries - before), self.limit + 1 - self._entries), _FEWEST_KEYS)

    @property
    def _entries(self) -> int:
        return len(self._places) + len(self.folders)

    def _add(self, chunk: Chunk, at: int, max_folders: int) -> None:
        """Add the entry that a key belongs to, or end the page before it. Each folder may need a lookup of its own."""
        key = chunk.keys[at]
        if self._folder and key.startswith(self._folder):
            return
        if self._entries >= self.limit or self._size_bytes > self.limit_bytes or len(self.folders) >= max_folders:
            self.next_start = _shortest_between(self._last, key)
            return
        separator = -1 if self.is_recursive else key.find(SEPARATOR, len(self.prefix))
        if separator < 0:
            self._last, self._folder = key, b""
            self._places.append((chunk, at))
            self._size_bytes += len(key) + chunk.numbers[at * WIDTH + VALUE_BYTES]
        else:
            self._last = self._folder = key[: separator + 1]
            self.folders.append(self._folder)
            self._size_bytes += len(self._folder)


def _places_in(chunks: list[Chunk]) -> Iterator[tuple[Chunk, int]]:
    return ((chunk, at) for chunk in chunks for at in range(len(chunk)))


def _shortest_between(last: bytes, following: bytes) -> bytes:
    """The shortest beginning of ``following`` that comes after ``last``."""
    low, high = 1, len(following)
    while low < high:
        middle = (low + high) // 2
        if following[:middle] > last:
            high = middle
        else:
            low = middle + 1
    return following[:low]
