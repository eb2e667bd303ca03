"""Estimates the memory that a read needs before it begins, and counts its response if that is in doubt.

A read shares the chunks of its range with the index. But writes may replace all of them while it runs, so they count.
"""

from collections.abc import Iterable
from copy import copy
from typing import Final

from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.slices import Steps
from twistedkv.storage.mvcc.chunks import KEY_BYTES, PAIR_BYTES, pieces
from twistedkv.storage.mvcc.index import KeyIndex, RangeSize
from twistedkv.storage.mvcc.ranges import keys_needed
from twistedkv.storage.mvcc.store import Store

_FROZEN_CHUNK_BYTES: Final = 32  # The lists of a frozen index take this much memory for each chunk of the store.
_FIELDS_BYTES: Final = 20  # The size of a pair in a response, without its key and value.
_JSON_FIELDS_BYTES: Final = 100
_KEYS_PER_ITEM: Final = 20  # Measuring this many keys counts as one item of a slice.


def bytes_to_read(store: Store, requests: Iterable[RangeRequest]) -> Steps[int]:
    """The memory for the keys of these ranges and for their responses. Old revisions count like the current one."""
    size_bytes = 0
    items = 0
    for request in requests:
        if request.count_only:
            continue
        if items >= store.slice.items:
            items = 0
            yield
        size = store.index.estimate_size(request.key, request.range_end, keys_needed(request))
        size_bytes += _bytes_to_keep(store.index, size) + _bytes_to_respond(request, size)
        if request.range_end and 0 < request.revision < store.revision:
            deleted = store.deletions.estimate_size(
                request.revision, request.key, request.range_end, keys_needed(request)
            )
            size_bytes += _bytes_to_keep(store.index, deleted) + _bytes_to_respond(request, deleted)
            items += store.slice.items  # Each search of the deletions may take a millisecond.
        items += 1 + size.keys // _KEYS_PER_ITEM
    return size_bytes


def count_response(store: Store, request: RangeRequest, as_json: bool) -> Steps[int]:
    """The size of the pairs that a range returns, after its filters, order and limit. See :meth:`Store.range`."""
    if request.limit <= 0:  # The order does not change the size, and sorting by value would hold all values.
        request = copy(request)
        request.sort_order, request.sort_target = RangeRequest.NONE, RangeRequest.KEY
    pairs = size_bytes = 0
    for piece in pieces((yield from store.range(request)).chunks, store.slice):
        pairs += len(piece)
        size_bytes += sum(map(len, piece.keys)) if request.keys_only else piece.size_bytes(0, len(piece))
        yield
    if as_json:
        return pairs * _JSON_FIELDS_BYTES + size_bytes * 4 // 3  # Keys and values are in Base64.
    return pairs * _FIELDS_BYTES + size_bytes


def bytes_to_freeze(index: KeyIndex, request: RangeRequest) -> int:
    """The memory that a frozen store for the whole range of ``request`` may keep."""
    size = index.estimate_size(request.key, request.range_end)
    return len(index.chunks) * _FROZEN_CHUNK_BYTES + _bytes_to_keep(index, size)


def _bytes_to_keep(index: KeyIndex, size: RangeSize) -> int:
    """The memory for the chunks with these keys, and for their pairs as far as those can be in memory."""
    pair_bytes = size.key_bytes + size.value_bytes
    return size.keys * (KEY_BYTES + PAIR_BYTES) + size.key_bytes + min(pair_bytes, index.resident_bytes)


def _bytes_to_respond(request: RangeRequest, size: RangeSize) -> int:
    size_bytes = size.keys * PAIR_BYTES + size.key_bytes
    if not request.keys_only:
        size_bytes += size.value_bytes
    if 0 < request.limit < size.keys:
        return size_bytes * request.limit // size.keys
    return size_bytes
