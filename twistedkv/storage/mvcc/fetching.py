"""Reads what the store does not keep in memory: evicted values, and the keys of old revisions.

The functions return :data:`~twistedkv.scheduling.slices.Steps` that yield a :class:`StorageQuery` to wait for the
database.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, cast

from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.backend import FROM_KEY, Backend, Bucket, DamagedError, PagedBackend, last_of, main_of
from twistedkv.storage.mvcc.chunks import (
    KEY_BYTES,
    PAIR_BYTES,
    REVISION,
    VALUE_BYTES,
    WIDTH,
    EvictedValue,
    IndexChunk,
    split,
)
from twistedkv.storage.mvcc.encoding import encode_rows
from twistedkv.storage.optional import overrides
from twistedkv.storage.paging import UNKNOWN, KeyColumns, columns_at, rows_page

# This record has the compact revision, in decimal. Revisions below it cannot be read.
META_COMPACTED: Final = b"compact_revision"

# One query reads at most this many keys of an old revision, because writes and other reads wait for it.
PAGE_KEYS: Final = 10_000
_ASSUMED_BYTES: Final = 32 << 10  # The length that is assumed for a value if a plugin does not report it.
_SMALL_BYTES: Final = 32 << 10  # A value up to this size may be read before memory is reserved for it.
_KEYS_PER_LOOKUP: Final = 32  # Reading this many keys of a range takes as long as looking up a single key.


class StorageQuery(NamedTuple):
    """A call on the storage thread, which needs all changes up to a main revision in the database."""

    run: Callable[[Backend], Any]
    revision: int
    size_bytes: int = 0  # About how much memory the result takes. Only the reads of clients need this.
    # A short query reads one key and at most a small value, so it may share a call with other queries.
    is_short: bool = False


class OldRange(NamedTuple):
    """The keys that a request needs of an old revision."""

    key: bytes
    range_end: bytes
    revision: int
    limit: int  # A limit of 0 means all keys, and a negative limit means that the keys are only counted.
    total: int | None  # The number of keys in the range, if it is known.
    has_values: bool  # Whether the response includes the values.


class RowsGoneError(Exception):
    """Rows that a read needs are missing, and the database does not show that it is corrupt.

    A compaction or a snapshot has deleted them after the read began. If the caller can rule out both, it is corruption.
    """


class RevisionGoneError(RowsGoneError):
    """The old revision that a read asks for has been compacted after the read began."""


def compacted_in(backend: Backend) -> int:
    """Return the compact revision stored in the database; -1 if there never was a compaction.

    Older revisions may already be incomplete. The store's own compact revision is not lower, except after a snapshot
    was written to the database and before the store has switched to it.
    """
    return int(backend.records(Bucket.META).get(META_COMPACTED, b"-1"))


def read_pairs(backend: Backend, revisions: Iterable[int]) -> dict[int, bytes]:
    """The encoded pairs by packed revision; rows that do not exist are left out. Blocks."""
    wanted = sorted(revisions)
    found: dict[int, bytes] = {}
    while wanted:
        rows, more = rows_page(backend, wanted)
        found.update(zip((row[0] for row in rows), encode_rows(rows), strict=True))
        wanted = [revision for revision in wanted if revision > rows[-1][0]] if more else []
    return found


def pairs_of(chunk: IndexChunk) -> Steps[list[bytes]]:
    """The encoded pairs of all keys in ``chunk``, evicted or not.

    Raises:
        RowsGoneError: an evicted pair has been replaced, and its row is compacted.
    """
    pairs = chunk.pairs[:]  # This is a copy, because more pairs may be evicted during the query.
    if not all(pairs):
        missing = {chunk.numbers[at * WIDTH + REVISION]: at for at, pair in enumerate(pairs) if pair is None}
        size_bytes = len(chunk) * PAIR_BYTES + sum(map(len, chunk.keys)) + sum(chunk.column(VALUE_BYTES))
        found = yield from _read({revision: chunk.keys[at] for revision, at in missing.items()}, size_bytes)
        for revision, at in missing.items():
            pairs[at] = found[revision]
    return pairs  # type: ignore[return-value]


def pair_of(evicted: EvictedValue, key: bytes) -> Steps[bytes]:
    """Like :func:`pairs_of`, for one evicted pair."""
    found = yield from _read({evicted.revision: key}, PAIR_BYTES + len(key) + evicted.value_bytes)
    return found[evicted.revision]


def _read(keys: Mapping[int, bytes], size_bytes: int) -> Steps[dict[int, bytes]]:
    is_short = len(keys) == 1 and size_bytes <= _SMALL_BYTES
    query = StorageQuery(partial(read_unless_compacted, keys), main_of(max(keys)), size_bytes, is_short)
    found: dict[int, bytes] = yield query
    if len(found) < len(keys):
        raise RowsGoneError
    return found


def read_unless_compacted(keys: Mapping[int, bytes | None], backend: Backend) -> dict[int, bytes]:
    """Like :func:`read_pairs`, but check why a row is missing. ``keys`` has the key of each revision, or None.

    Raises:
        DamagedError: a row is missing, and no compaction has deleted it: that would have deleted its entry, too.
    """
    found = read_pairs(backend, keys)
    if len(found) < len(keys):
        compacted, paged = compacted_in(backend), _paged(backend)
        for revision in keys.keys() - found.keys():
            key = keys[revision]
            if main_of(revision) > compacted or (
                key and paged and revision in columns_at(paged, key, None, revision, 1).revisions
            ):
                raise DamagedError("the database is damaged: the row of a key is missing")
    return found


def chunks_of(columns: KeyColumns, size: int) -> Iterator[IndexChunk]:
    """Convert a page of keys to chunks of ``size`` keys."""
    revisions, keys, create_revisions, versions, leases, value_bytes = columns
    if value_bytes and value_bytes[0] == UNKNOWN:
        value_bytes = [_ASSUMED_BYTES] * len(keys)
    numbers = revisions, create_revisions, versions, leases, value_bytes
    for first in range(0, len(keys), size):
        part = slice(first, first + size)
        yield IndexChunk.of_columns(keys[part], [column[part] for column in numbers])


def key_at(wanted: OldRange) -> Steps[list[IndexChunk]]:
    """A single key at an old revision, if it existed. A small value comes with it, which saves a second query.

    Raises:
        RevisionGoneError: the revision has been compacted.
    """
    chunks: list[IndexChunk] = yield StorageQuery(partial(_read_key, wanted), wanted.revision, is_short=True)
    return chunks


def _read_key(wanted: OldRange, backend: Backend) -> list[IndexChunk]:
    chunks, _, _ = _kept_page(wanted.key, b"", wanted.revision, 1, False, 1, backend)
    if not chunks:  # A compaction deletes older rows first, so it can hide the key, but cannot reveal an earlier value.
        _check_kept(backend, wanted.revision)
    for chunk in chunks:
        if wanted.has_values and chunk.numbers[VALUE_BYTES] <= _SMALL_BYTES:
            revision = chunk.numbers[REVISION]
            chunk.pairs = [read_pairs(backend, [revision]).get(revision)]
    return chunks


def rewind(chunk: IndexChunk, revision: int) -> Steps[None]:
    """Reset the numbers of the keys that were put after ``revision`` to what they were then, and drop their pairs.

    The chunk must have all keys of that revision from its first to its last one.

    Raises:
        RowsGoneError: the revision has been compacted, or the database lacks one of the keys.
    """
    last = last_of(revision)
    positions = [at for at, packed in enumerate(chunk.column(REVISION)) if packed > last]
    if not positions:
        return
    keys = [chunk.keys[at] for at in positions]
    old: dict[bytes, array[int]] = yield StorageQuery(
        partial(_numbers_at, keys, positions[-1] + 1 - positions[0], revision), revision
    )
    for at, key in zip(positions, keys, strict=True):
        if key not in old:
            raise RowsGoneError
        chunk.pairs[at] = None
        chunk.numbers[at * WIDTH : (at + 1) * WIDTH] = old[key]


def _numbers_at(keys: list[bytes], span: int, revision: int, backend: Backend) -> dict[bytes, array[int]]:
    """The numbers of at least these keys. From the first to the last one, the revision has ``span`` keys."""
    _check_kept(backend, revision)
    if (len(keys) - 1) * _KEYS_PER_LOOKUP < span:
        pages = [_kept_page(key, b"", revision, 1, False, 1, backend) for key in keys]
    else:
        pages = [_kept_page(keys[0], keys[-1] + b"\0", revision, span, False, span, backend)]
    return {
        key: chunk.numbers[at * WIDTH : (at + 1) * WIDTH]
        for chunks, _, _ in pages
        for chunk in chunks
        for at, key in enumerate(chunk.keys)
    }


def keys_at(wanted: OldRange, size: SliceSize) -> Steps[tuple[list[IndexChunk], int]]:
    """The first keys of a range at an old revision, and the number of keys in the range.

    Raises:
        RevisionGoneError: the revision has been compacted.
    """
    key, range_end, revision, limit, total, _ = wanted
    chunks: list[IndexChunk] = []
    found = 0
    # The size of a page is not known before it is read, so each query states the size of the previous page.
    page_bytes = 0
    while True:
        page_keys = min(limit - found, PAGE_KEYS) if limit else PAGE_KEYS
        counts = total is None and found + page_keys == limit
        read_page = partial(_page, key, range_end, revision, page_keys, counts, size.items)
        page, count, rest = yield StorageQuery(read_page, revision, page_bytes)
        page_bytes = sum(len(chunk) * (KEY_BYTES + len(chunk.keys[0])) for chunk in page)
        chunks += page
        found += count
        if rest is not None:
            return split(chunks, limit)[0] if limit > 0 else chunks, found + rest
        if found >= limit != 0:
            assert total is not None
            return chunks, total
        key = page[-1].keys[-1] + b"\0"


def finder_at(backend: Backend, revision: int, size: SliceSize) -> Callable[[bytes, bytes, int], list[IndexChunk]]:
    """Like ``KeyIndex.span`` at an old revision, for use within one query. Without pages, a backend returns all keys.

    Raises:
        RevisionGoneError: the revision has been compacted.
    """
    _check_kept(backend, revision)

    def find(key: bytes, range_end: bytes, limit: int) -> list[IndexChunk]:
        if range_end != FROM_KEY and range_end <= key:
            return []
        chunks, _, _ = _kept_page(key, range_end, revision, limit, False, size.items, backend)
        return chunks

    return find


def _paged(backend: Backend) -> PagedBackend | None:
    """The backend, if it reads pages. isinstance() with a protocol would take as long as a query."""
    return cast(PagedBackend, backend) if overrides(backend, PagedBackend.keys_at) else None


def _check_kept(backend: Backend, revision: int) -> None:
    if revision < compacted_in(backend):
        raise RevisionGoneError


def _page(
    key: bytes, range_end: bytes, revision: int, limit: int, counts: bool, chunk_keys: int, backend: Backend
) -> tuple[list[IndexChunk], int, int | None]:
    """Read up to ``limit`` keys. Returns them, their number, and how many follow if that is known or ``counts``."""
    _check_kept(backend, revision)
    return _kept_page(key, range_end, revision, limit, counts, chunk_keys, backend)


def _kept_page(
    key: bytes, range_end: bytes, revision: int, limit: int, counts: bool, chunk_keys: int, backend: Backend
) -> tuple[list[IndexChunk], int, int | None]:
    end, last = range_end or None, last_of(revision)
    rest: int | None = 0
    paged = _paged(backend)
    if paged is None:  # Without paging, each page would cost as much as the whole range.
        columns = KeyColumns.of((*row[:5], len(row.value)) for row in backend.range_at(key, end, last))
    elif limit < 0:
        return [], 0, paged.count_at(key, end, last)
    else:
        columns = columns_at(paged, key, end, last, limit)
        if len(columns.keys) == limit and end is not None:
            rest = paged.count_at(columns.keys[-1] + b"\0", end, last) if counts else None
    return list(chunks_of(columns, chunk_keys)), len(columns.keys), rest
