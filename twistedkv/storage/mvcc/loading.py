"""Loads the store from its database. All functions block."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate, chain, islice
from typing import Final

from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import (
    FROM_KEY,
    MAX_MAIN,
    Backend,
    Bucket,
    DamagedError,
    PagedBackend,
    RevisionRow,
    last_of,
    pack,
)
from twistedkv.storage.mvcc.chunks import INDEXED_KEY_BYTES, REVISION, IndexChunk
from twistedkv.storage.mvcc.consistency import MixedStateError
from twistedkv.storage.mvcc.encoding import encode_rows
from twistedkv.storage.mvcc.fetching import chunks_of, read_pairs
from twistedkv.storage.mvcc.fetching import compacted_in as compacted_in
from twistedkv.storage.mvcc.index import CHUNK_KEYS, KeyIndex
from twistedkv.storage.mvcc.store import META_REVISION, Store
from twistedkv.storage.paging import exact_columns_at, last_indexed, scan_page

PAGE_CHUNKS: Final = 50  # One query fills this many chunks.
PAGE_ROWS: Final = 1_000
_ENCODING_BYTES: Final = 10  # An encoded pair has at least this many bytes besides its key and value.


def load(
    backend: Backend, limit_bytes: int, chunk_keys: int = CHUNK_KEYS, cache_beside: Callable[[int], int] | None = None
) -> Store:
    """Build the store from the live keys in the database, with as many values as the cache takes.

    Writes nothing, because the disk may be full, and the start may still be refused.

    Args:
        cache_beside: called with the memory of the keys so far, and returns a new ``limit_bytes``. It may raise an
            error to end the loading.

    Raises:
        BackendError: the database cannot be read.
        DamagedError: rows are missing or corrupt.
    """
    compacted, recorded = compacted_in(backend), int(backend.records(Bucket.META).get(META_REVISION, b"1"))
    last = last_of(MAX_MAIN)
    newest = bisect_left(range(MAX_MAIN + 1), True, key=lambda main: not backend.scan(pack(main), last, 1)) - 1
    revision = max(newest, compacted, 1)
    if revision < recorded:
        raise MixedStateError(f"it has lost rows, and ends at revision {revision} instead of {recorded}")
    index, loaded = KeyIndex(limit_bytes, chunk_keys), -1
    if isinstance(backend, PagedBackend):
        loaded = last_indexed(backend)
        _load_keys_at(backend, loaded, index, cache_beside)
    while loaded < last and (rows := scan_page(backend, loaded + 1, last, PAGE_ROWS).rows):
        replay(index, rows)
        loaded = rows[-1].revision
        if cache_beside is not None:
            index.limit_bytes = cache_beside(index.key_memory_bytes)
    return Store(index, revision, compacted)


def replay(index: KeyIndex, rows: Sequence[RevisionRow]) -> None:
    """Apply the next rows of the history to an index."""
    for row, pair in zip(rows, encode_rows(rows), strict=True):
        revision, key, create_revision, version, lease, value, tombstone = row
        if tombstone:
            index.remove(key, b"")
        elif key:  # A row without a key only raises the revision.
            number, at, chunk = index.find(key)
            numbers = revision, create_revision, version, lease, len(value)
            index.put(number, at, key if chunk is None else None, pair, numbers)
    index.evict()


def _load_keys_at(backend: PagedBackend, last: int, index: KeyIndex, cache_beside: Callable[[int], int] | None) -> None:
    """Fill an empty index with the keys at a packed revision, without reading their history."""
    size = index.chunk_keys * 3 // 4  # This leaves room for new keys.
    chunks: list[IndexChunk] = []
    key, key_bytes = b"\0", 0
    while True:
        # The lengths must be exact, because quotas add them up.
        columns = exact_columns_at(backend, key, FROM_KEY, last, size * PAGE_CHUNKS)
        chunks += chunks_of(columns, size)
        if cache_beside is not None:
            key_bytes += INDEXED_KEY_BYTES * len(columns.keys) + sum(map(len, columns.keys))
            index.limit_bytes = cache_beside(key_bytes)
        if len(columns.keys) < size * PAGE_CHUNKS:
            break
        key = columns.keys[-1] + b"\0"
    totals = accumulate(chunk.size_bytes(0, len(chunk)) + _ENCODING_BYTES * len(chunk) for chunk in chunks)
    _load_pairs(backend, chunks[: bisect_right(list(totals), index.limit_bytes)])
    for chunk in chunks:
        index.append(chunk)
    while index.resident_bytes > index.limit_bytes:
        index.evict()


def _load_pairs(backend: Backend, chunks: Sequence[IndexChunk]) -> None:
    """Read the values of these chunks in the order of their revisions, in which the database stores them.

    In the order of the keys, a database that is larger than its cache would read a page from disk for each value.
    """
    revisions = array("q", chain.from_iterable(chunk.column(REVISION) for chunk in chunks))
    positions = array("q", sorted(range(len(revisions)), key=revisions.__getitem__))
    pairs: list[bytes | None] = [None] * len(revisions)
    for some in in_slices(positions, PAGE_ROWS):
        found = read_pairs(backend, map(revisions.__getitem__, some))
        if len(found) < len(some):
            raise DamagedError("the database is damaged: the row of a key is missing")
        for position in some:
            pairs[position] = found[revisions[position]]
    unused = iter(pairs)
    for chunk in chunks:
        chunk.pairs = list(islice(unused, len(chunk)))
