"""Loads the store from its database. All functions block."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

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
from twistedkv.storage.mvcc.chunks import REVISION, VALUE_BYTES
from twistedkv.storage.mvcc.consistency import MixedStateError
from twistedkv.storage.mvcc.encoding import encode_rows
from twistedkv.storage.mvcc.fetching import chunks_of, read_pairs
from twistedkv.storage.mvcc.fetching import compacted_in as compacted_in
from twistedkv.storage.mvcc.index import CHUNK_KEYS, KeyIndex
from twistedkv.storage.mvcc.store import META_REVISION, Store
from twistedkv.storage.paging import exact_columns_at, last_indexed, scan_page

PAGE_CHUNKS: Final = 50  # that one query fills
PAGE_ROWS: Final = 1_000


def load(backend: Backend, limit_bytes: int, chunk_keys: int = CHUNK_KEYS) -> Store:
    """Build the store from the live keys in the database, with as many values as the cache takes.

    Writes nothing, because the disk may be full, and the start may still be refused.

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
        _load_keys_at(backend, loaded, index)
    while loaded < last and (rows := scan_page(backend, loaded + 1, last, PAGE_ROWS).rows):
        replay(index, rows)
        loaded = rows[-1].revision
    return Store(index, revision, compacted)


def replay(index: KeyIndex, rows: Sequence[RevisionRow]) -> None:
    """Apply the next rows of the history to an index."""
    for row, pair in zip(rows, encode_rows(rows), strict=True):
        revision, key, create_revision, version, lease, value, tombstone = row
        if tombstone:
            index.remove(key, b"")
        elif key:  # else it only raises the revision
            number, at, chunk = index.find(key)
            numbers = revision, create_revision, version, lease, len(value)
            index.put(number, at, key if chunk is None else None, pair, numbers)
    index.evict()


def _load_keys_at(backend: PagedBackend, last: int, index: KeyIndex) -> None:
    """Fill an empty index with the keys at a packed revision, without reading their history."""
    size = index.chunk_keys * 3 // 4  # leaves room for new keys
    key, has_room = b"\0", index.limit_bytes > 0
    while True:
        columns = exact_columns_at(backend, key, FROM_KEY, last, size * PAGE_CHUNKS)  # quotas add up the lengths
        for chunk in chunks_of(columns, size):
            has_room = has_room and index.resident_bytes + sum(chunk.column(VALUE_BYTES)) <= index.limit_bytes
            if has_room:
                revisions = chunk.column(REVISION)
                chunk.pairs = list(map(read_pairs(backend, revisions).get, revisions))
                if None in chunk.pairs:
                    raise DamagedError("the database is damaged: the row of a key is missing")
            index.append(chunk)
        if len(columns.keys) < size * PAGE_CHUNKS:
            index.evict()  # the keys count, too
            return
        key = columns.keys[-1] + b"\0"
