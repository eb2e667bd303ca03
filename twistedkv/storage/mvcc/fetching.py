"""Reads what the store does not keep in memory: evicted values, and the keys of old revisions.

The functions return :data:`~twistedkv.scheduling.slices.Steps` that yield a :class:`StorageQuery` to wait for the
database.
"""

from array import array
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, cast

from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.backend import FROM_KEY, Backend, Bucket, DamagedError, PagedBackend, last_of, main_of
from twistedkv.storage.lookups import FindsRows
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
from twistedkv.storage.optional import method_of, overrides
from twistedkv.storage.paging import UNKNOWN, KeyColumns, columns_at, rows_page

# This record has the compact revision, in decimal. Revisions below it cannot be read.
META_COMPACTED: Final = b"compact_revision"

# One query reads at most this many keys of an old revision, because writes and other reads wait for it.
PAGE_KEYS: Final = 10_000
_ASSUMED_BYTES: Final = 32 << 10  # The length that is assumed for a value if a plugin does not report it.
_SMALL_BYTES: Final = 32 << 10  # A value up to this size may be read before memory is reserved for it.
LOOKUP_KEYS = 64  # Up to this many keys of an old revision are looked up together. More are read as a range.


class StorageQuery(NamedTuple):
    """A call on the storage thread, which needs all changes up to a main revision in the database."""

    run: Callable[[Backend], Any]
    revision: int
    size_bytes: int = 0  # About how much memory the result takes. Only the reads of clients need this.


@dataclass(frozen=True, slots=True)
class Lookup:
    """The ``run`` of a query for a few keys with small values.

    Lookups with the same ``find`` may be combined into one. Each of them then gets the results of all.
    """

    find: Callable[[Collection[Any], Backend], Mapping[Any, Any]]
    wanted: Collection[Any]

    def __call__(self, backend: Backend) -> Mapping[Any, Any]:
        return self.find(self.wanted, backend)


class _OldKey(NamedTuple):
    """A key as it was at an old revision."""

    numbers: array[int]
    pair: bytes | None  # This is None if the value was not read.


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
    if overrides(backend, FindsRows.compact_revision):
        return method_of(backend, FindsRows.compact_revision)()
    return read_compacted(backend)


def read_compacted(backend: Backend) -> int:
    """Like :func:`compacted_in`, but always reads the record."""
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
    run = Lookup(_find_pairs, keys.items()) if size_bytes <= _SMALL_BYTES else partial(read_unless_compacted, keys)
    found: dict[int, bytes] = yield StorageQuery(run, main_of(max(keys)), size_bytes)
    if not keys.keys() <= found.keys():
        raise RowsGoneError
    return found


def _find_pairs(wanted: Collection[tuple[int, bytes]], backend: Backend) -> dict[int, bytes]:
    return read_unless_compacted(dict(wanted), backend)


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
    (old,) = yield from _look_up([wanted.key], wanted.revision)
    return [] if old is None else [IndexChunk([wanted.key], [old.pair], old.numbers)]


def rewind(chunk: IndexChunk, revision: int, with_values: bool) -> Steps[None]:
    """Reset the numbers and pairs of the keys that were put after ``revision`` to what they were then.

    The chunk must have all keys of that revision from its first to its last one.

    Args:
        with_values: if few pairs are missing, read the small ones now, which saves a second query. The pairs that are
            not read are None.

    Raises:
        RowsGoneError: the revision has been compacted, or the database lacks one of the keys.
    """
    last = last_of(revision)
    positions = [at for at, packed in enumerate(chunk.column(REVISION)) if packed > last]
    if not positions:
        return
    for at in positions:
        chunk.pairs[at] = None
    if with_values and chunk.pairs.count(None) <= LOOKUP_KEYS:
        positions = [at for at, pair in enumerate(chunk.pairs) if pair is None]
    keys = [chunk.keys[at] for at in positions]
    if len(keys) <= LOOKUP_KEYS:
        found = yield from _look_up(keys, revision, len(keys) * _SMALL_BYTES if with_values else 0)
    else:
        found = yield StorageQuery(partial(_read_span, keys, positions[-1] + 1 - positions[0], revision), revision)
    for at, old in zip(positions, found, strict=True):
        if old is None:
            raise RowsGoneError
        chunk.pairs[at] = old.pair if with_values else None
        chunk.numbers[at * WIDTH : (at + 1) * WIDTH] = old.numbers


def _look_up(keys: list[bytes], revision: int, size_bytes: int = 0) -> Steps[list[_OldKey | None]]:
    """Each of a few keys at an old revision, or None if it did not exist."""
    wanted = [(key, last_of(revision)) for key in keys]
    found = yield StorageQuery(Lookup(_find_keys, wanted), revision, size_bytes)
    if wanted[0] not in found:
        raise RevisionGoneError
    return [found[key_and_last] for key_and_last in wanted]


def _find_keys(wanted: Collection[tuple[bytes, int]], backend: Backend) -> dict[tuple[bytes, int], _OldKey | None]:
    """The keys at these packed revisions. Compacted revisions are left out. Blocks."""
    compacted = compacted_in(backend)
    kept = [(key, last) for key, last in wanted if main_of(last) >= compacted]
    rows = method_of(backend, FindsRows.rows_at)(kept, _SMALL_BYTES) if overrides(backend, FindsRows.rows_at) else {}
    found: dict[tuple[bytes, int], _OldKey | None] = dict.fromkeys(kept)
    live = {key_and_last: stored for key_and_last, stored in rows.items() if stored is not None}
    pairs = encode_rows(stored.row for stored in live.values())
    for (key_and_last, stored), pair in zip(live.items(), pairs, strict=True):
        row = stored.row
        numbers = array("q", (row.revision, row.create_revision, row.version, row.lease, stored.value_bytes))
        found[key_and_last] = _OldKey(numbers, pair if stored.has_value else None)
    for key, last in kept:
        if (key, last) not in rows:
            found[key, last] = _read_key(key, main_of(last), backend)
    return found


def _read_key(key: bytes, revision: int, backend: Backend) -> _OldKey | None:
    chunks, _, _ = _kept_page(key, b"", revision, 1, False, 1, backend)
    if not chunks:
        return None
    numbers = chunks[0].numbers
    is_small = numbers[VALUE_BYTES] <= _SMALL_BYTES
    return _OldKey(numbers, read_pairs(backend, [numbers[REVISION]]).get(numbers[REVISION]) if is_small else None)


def _read_span(keys: list[bytes], span: int, revision: int, backend: Backend) -> list[_OldKey | None]:
    """Like :func:`_look_up`, without values. From the first to the last key, the revision has ``span`` keys. Blocks."""
    chunks, _, _ = _page(keys[0], keys[-1] + b"\0", revision, span, False, span, backend)
    found = {
        key: _OldKey(chunk.numbers[at * WIDTH : (at + 1) * WIDTH], None)
        for chunk in chunks
        for at, key in enumerate(chunk.keys)
    }
    return [found.get(key) for key in keys]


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
