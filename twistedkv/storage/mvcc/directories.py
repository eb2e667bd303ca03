"""Reads the keys below a prefix like a directory: those that are directly in it, and the names of its folders.

The keys inside a folder are skipped without being read or counted, so a page costs what its entries cost.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from twistedkv.pb.keys import prefix_end, prefix_range
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.backend import Backend, last_of
from twistedkv.storage.mvcc.chunks import REVISION, VALUE_BYTES, WIDTH, IndexChunk
from twistedkv.storage.mvcc.fetching import StorageQuery, finder_at
from twistedkv.storage.mvcc.store import Store

SEPARATOR: Final = b"/"

_FEWEST_KEYS: Final = 2  # One lookup asks for at least this many keys.
# One query makes at most this many lookups, because writes and other reads wait for it. Each folder may need a lookup.
_MOST_LOOKUPS: Final = 32


@dataclass(eq=False)
class DirectoryPage:
    """One page of a directory.

    Args:
        is_recursive: whether all keys below the prefix are entries, and there are no folders.
        limit: the maximum number of entries.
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
        self._positions: list[tuple[IndexChunk, int]] = []
        self._size_bytes = 0
        self._last = b""  # The name of the last entry.

    @property
    def keys(self) -> IndexChunk:
        """The entries that are keys, in order."""
        return IndexChunk.gathered(self._positions)

    def read(self, store: Store, revision: int, start: bytes) -> Steps[None]:
        """Fill the page with the entries from ``start`` on. At the store's revision, this takes a single step.

        The caller must have checked that the revision can be read.
        """
        is_current = revision == store.revision
        first, end = prefix_range(self.prefix)
        next_start: bytes | None = max(first, start)
        while next_start is not None and self.next_start is None:
            level = _Level(self.prefix, self.is_recursive, next_start, end, self.limit + 1 - self._entries)
            if is_current:
                found = level.read(store.index.span)
            else:
                found = yield from level.read_old(store, revision)
            next_start = found.next_start
            for entry in found.entries:
                self._add(entry, max_folders=store.slice.items)
                if self.next_start is not None:
                    break

    @property
    def _entries(self) -> int:
        return len(self._positions) + len(self.folders)

    def _add(self, entry: _Entry, max_folders: int) -> None:
        """Add an entry, or end the page before it."""
        key = entry.chunk.keys[entry.at]
        if self._entries >= self.limit or self._size_bytes > self.limit_bytes or len(self.folders) >= max_folders:
            self.next_start = _shortest_between(self._last, key)
            return
        self._last = entry.folder or key
        self._size_bytes += len(self._last)
        if entry.folder:
            self.folders.append(entry.folder)
        else:
            self._positions.append((entry.chunk, entry.at))
            self._size_bytes += entry.chunk.numbers[entry.at * WIDTH + VALUE_BYTES]


class _Entry(NamedTuple):
    """A key of the directory, or the first key of one of its folders."""

    chunk: IndexChunk
    at: int
    folder: bytes  # It is empty for a key that is directly in the directory.


class _Found(NamedTuple):
    entries: list[_Entry]
    next_start: bytes | None  # It is None if the directory has no more keys.


class _Level(NamedTuple):
    """Reads the first ``wanted`` entries of a directory from ``start`` on."""

    prefix: bytes
    is_recursive: bool
    start: bytes
    end: bytes
    wanted: int

    def read_old(self, store: Store, revision: int) -> Steps[_Found]:
        """Read some of the entries of an old revision, from the index if they have not changed since."""
        deletions, last = store.deletions, last_of(revision)
        if revision >= deletions.complete_after and not any(deletions.since(revision, self.start, self.end)):
            found = self.read(store.index.span)
            if all(entry.chunk.numbers[entry.at * WIDTH + REVISION] <= last for entry in found.entries):
                yield
                return found
        stored: _Found = yield StorageQuery(partial(self.read_at, revision, store.slice), revision)
        return stored

    def read_at(self, revision: int, size: SliceSize, backend: Backend) -> _Found:
        """Read some of the entries from the database. Blocks.

        This is a single query, because a query for each folder would spend most of its time switching threads.
        """
        return self.read(finder_at(backend, revision, size))

    def read(self, look_up: Callable[[bytes, bytes, int], list[IndexChunk]]) -> _Found:
        """Read some of the entries with a function that returns the first keys of a range."""
        entries: list[_Entry] = []
        start, folder = self.start, b""
        count = self.wanted if self.is_recursive else _FEWEST_KEYS
        for _ in range(_MOST_LOOKUPS):
            chunks, before = look_up(start, self.end, count), len(entries)
            for chunk in chunks:
                for at, key in enumerate(chunk.keys):
                    if not (folder and key.startswith(folder)):
                        folder = b"" if self.is_recursive else key[: key.find(SEPARATOR, len(self.prefix)) + 1]
                        entries.append(_Entry(chunk, at, folder))
            if sum(map(len, chunks)) < count:
                return _Found(entries, None)
            start = prefix_end(folder) if folder else chunks[-1].keys[-1] + b"\0"
            if len(entries) >= self.wanted:
                break
            # Ask for more at a time as long as most keys are entries, and for fewer if they are inside folders.
            count = max(min(2 * (len(entries) - before), self.wanted - len(entries)), _FEWEST_KEYS)
        return _Found(entries, start)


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
