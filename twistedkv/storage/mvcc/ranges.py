"""Results of range requests: filtering, sorting, limits and encoding, in slices.

None of this needs a value unless the response has it, or is sorted by it.

Source of the rules: etcd ``server/etcdserver/apply.go`` (Range), which applies the limit before sorting in some cases.
"""

from collections.abc import Sequence
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

from twistedkv.pb.encode import repeated
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.backend import SUB_BITS
from twistedkv.storage.mvcc.chunks import (
    CREATE_REVISION,
    LEASE,
    NUMBERS,
    REVISION,
    VERSION,
    IndexChunk,
    length,
    pieces,
    split,
)
from twistedkv.storage.mvcc.fetching import OldRange, pairs_of

BY_KEY: Final = RangeRequest.KEY

FIELDS: Final = {"mod_revision": REVISION, "create_revision": CREATE_REVISION, "version": VERSION, "lease": LEASE}

_SORTED_FIELDS: Final[dict[int, str]] = {
    RangeRequest.KEY: "key",
    RangeRequest.VERSION: "version",
    RangeRequest.CREATE: "create_revision",
    RangeRequest.MOD: "mod_revision",
    RangeRequest.VALUE: "value",
}
_MAX_LIMIT: Final = 1 << 30  # No member has that many keys, so higher limits have no effect.
_HIGHEST: Final = 1 << 63
_MAX_TOTALS: Final = 1_000
# A total is not remembered if the two keys that identify its page are longer than this together.
_MAX_TOTAL_BYTES: Final = 4_096

_first: Final = itemgetter(0)


class RangeSelection(NamedTuple):
    """The keys that a range request returns, in the order of the response."""

    chunks: list[IndexChunk]
    total: int  # The ``count`` of the response: the number of all keys in the range, whatever the limit.
    more: bool


class PageTotals:
    """How many keys follow each page that was read recently. The next page then needs no count, because the keys of a
    revision never change.
    """

    def __init__(self) -> None:
        self._totals: dict[tuple[bytes, bytes, int], int] = {}

    def add(self, request: RangeRequest, revision: int, page: RangeSelection) -> None:
        """Remember how many keys follow ``page``, which was read at ``revision``."""
        if not page.more or request.sort_target != BY_KEY or not keys_needed(request):
            return
        key = page.chunks[-1].keys[-1] + b"\0"
        if len(key) + len(request.range_end) > _MAX_TOTAL_BYTES:
            return
        self._totals[key, request.range_end, revision] = page.total - request.limit
        if len(self._totals) > _MAX_TOTALS:
            del self._totals[next(iter(self._totals))]

    def total(self, request: RangeRequest) -> int | None:
        """The number of keys in this range at an old revision; ``None`` if it is unknown."""
        return self._totals.get((request.key, request.range_end, request.revision))


def has_filter(request: RangeRequest) -> bool:
    """Whether the request has a bound for revisions."""
    return (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ) != 0


def keys_needed(request: RangeRequest) -> int:
    """How many of the first keys of its range a request has to examine; 0 for all."""
    limit, order = request.limit, request.sort_order
    is_sorted = not order or (order == RangeRequest.ASCEND and request.sort_target == BY_KEY)
    return limit + 1 if 0 < limit < _MAX_LIMIT and is_sorted and not has_filter(request) else 0


def old_range(request: RangeRequest, totals: PageTotals) -> OldRange:
    """What a request for an old revision needs."""
    limit, total = (-1, None) if request.count_only else (keys_needed(request), totals.total(request))
    has_values = not (request.count_only or request.keys_only)
    return OldRange(request.key, request.range_end, request.revision, limit, total, has_values)


def select(request: RangeRequest, chunks: list[IndexChunk], total: int, size: SliceSize) -> Steps[RangeSelection]:
    """Filter, sort and limit, in etcd's order. ``chunks`` has the :func:`keys_needed` of a range of ``total`` keys."""
    if request.count_only:
        return RangeSelection([], total, False)
    if has_filter(request):
        chunks = yield from _filtered(request, chunks, size)
    count = length(chunks)
    more = 0 < request.limit < count
    limit = request.limit if more else count
    order, target = request.sort_order, request.sort_target
    if count > 1 and (order == RangeRequest.DESCEND or (target != BY_KEY and 0 <= order <= RangeRequest.ASCEND)):
        if target == BY_KEY:
            chunks = split(chunks, count - limit)[1]
        chunks = yield from _sorted(chunks, target, order == RangeRequest.DESCEND, limit, size)
    elif more:
        chunks = split(chunks, limit)[0]
    return RangeSelection(chunks, total, more)


def encoded(chunks: Sequence[IndexChunk], field: bytes, size: SliceSize, keys_only: bool = False) -> Steps[list[bytes]]:
    """The pairs as a repeated field with the tag ``field``, in parts. Only a range can ask for ``keys_only``."""
    parts = []
    for piece in pieces(chunks, size, with_values=not keys_only):
        parts.append(_without_values(piece) if keys_only else repeated(field, (yield from pairs_of(piece))))
        yield
    return parts


def column_of(chunk: IndexChunk, name: str) -> Steps[Sequence[Any]]:
    """The field of ``mvccpb.KeyValue`` with this name, for all keys."""
    if name == "value":
        return [KeyValue.FromString(pair).value for pair in (yield from pairs_of(chunk))]
    if name == "mod_revision":
        return [revision >> SUB_BITS for revision in chunk.column(REVISION)]
    return chunk.keys if name == "key" else chunk.column(FIELDS[name])


def _without_values(chunk: IndexChunk) -> bytes:
    response = RangeResponse()  # Encoding one message for all keys saves a quarter of the time.
    add = response.kvs.add
    numbers = NUMBERS.iter_unpack(chunk.numbers)
    for key, (revision, create_revision, version, lease, _) in zip(chunk.keys, numbers, strict=True):
        pair = add()  # Setting the fields takes less time than passing them as arguments.
        pair.key = key
        pair.create_revision = create_revision
        pair.mod_revision = revision >> SUB_BITS
        pair.version = version
        if lease:
            pair.lease = lease
    return response.SerializeToString()


def _filtered(request: RangeRequest, chunks: list[IndexChunk], size: SliceSize) -> Steps[list[IndexChunk]]:
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision or _HIGHEST
    min_create, max_create = request.min_create_revision, request.max_create_revision or _HIGHEST
    kept = []
    for piece in pieces(chunks, size):
        revisions = enumerate(zip(piece.column(REVISION), piece.column(CREATE_REVISION), strict=True))
        positions = [
            (piece, at)
            for at, (packed, created) in revisions
            if min_mod <= packed >> SUB_BITS <= max_mod and min_create <= created <= max_create
        ]
        if positions:
            kept.append(piece if len(positions) == len(piece) else IndexChunk.gathered(positions))
        yield
    return kept


def _sorted(
    chunks: list[IndexChunk], target: int, descending: bool, limit: int, size: SliceSize
) -> Steps[list[IndexChunk]]:
    """The first ``limit`` keys in the order of ``target``. Equal ones stay in the order of their keys."""
    sources: list[IndexChunk] = []
    # Each run is sorted. Its items have the compared value, the number of the source, and the position in it.
    runs: list[list[tuple[Any, int, int]]] = []
    for piece in pieces(chunks, size, with_values=target == RangeRequest.VALUE):
        column = yield from column_of(piece, _SORTED_FIELDS[target])
        best = sorted(range(len(piece)), key=column.__getitem__, reverse=descending)[:limit]
        run = [(column[at], len(sources), at) for at in best]
        if runs and len(runs[-1]) + len(run) <= size.items:  # Merging here lets a small limit keep a single, small run.
            run = sorted(runs.pop() + run, key=_first, reverse=descending)[:limit]
        runs.append(run)
        sources.append(piece)
        yield
    merged = islice(merge(*runs, key=_first, reverse=descending), limit)
    chosen = []
    while chunk := IndexChunk.gathered((sources[number], at) for _, number, at in islice(merged, size.items)):
        chosen.append(chunk)
        yield
    while len(runs) > 1:  # Freeing the runs takes time, too.
        runs.pop()
        yield
    return chosen
