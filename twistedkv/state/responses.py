"""The responses to range, put, delete and transaction requests, without their header.

A small response is ready when its request has been executed. A large one, or one that needs the database, is encoded
later and in slices, from chunks that no longer change; and only on the member whose client waits for it.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from twistedkv.pb.encode import (
    DELETED_PAIRS,
    PREVIOUS_PAIR,
    RANGE_PAIRS,
    SUCCEEDED,
    deleted_count,
    prefixed,
    range_end,
    txn_response_head,
)
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.storage.mvcc.chunks import IndexChunk, length
from twistedkv.storage.mvcc.ranges import RangeSelection, encoded

# A larger key-value pair is not copied at once, because a reactor turn may have thousands of requests.
SMALL_BYTES: Final = 32 << 10

type Body = bytes | Steps[list[bytes]]
"""An encoded message, or the steps that return its parts."""


class ApplyResult(NamedTuple):
    """The result of a request: the revision for the response's header, and the response without its header."""

    revision: int
    body: Body


def range_body(selecting: Steps[RangeSelection], keys_only: bool, size: SliceSize) -> Steps[list[bytes]]:
    """A ``RangeResponse``."""
    chunks, total, more = yield from selecting
    return [*(yield from encoded(chunks, RANGE_PAIRS, size, keys_only)), range_end(total, more)]


def put_body(previous: Sequence[IndexChunk], size: SliceSize) -> Body:
    """A ``PutResponse`` with the previous pair, if there was one."""
    if not previous:
        return b""
    pair = _small_pair(previous)
    return prefixed(PREVIOUS_PAIR, pair) if pair else encoded(previous, PREVIOUS_PAIR, size)


def delete_body(removed: Sequence[IndexChunk], prev_kv: bool, size: SliceSize) -> Body:
    """A ``DeleteRangeResponse``."""
    count = deleted_count(length(removed))
    if not prev_kv or not removed:
        return count
    pair = _small_pair(removed)
    return count + prefixed(DELETED_PAIRS, pair) if pair else _joined([count, encoded(removed, DELETED_PAIRS, size)])


def txn_response(tag: bytes, header: bytes, body: Body) -> Body:
    """A response within a transaction; ``tag`` is that of its field in ``etcdserverpb.ResponseOp``."""
    if isinstance(body, bytes):
        return b"".join((txn_response_head(tag, len(header) + len(body)), header, body))
    return _large_txn_response(tag, header, body)


def txn_body(succeeded: bool, responses: list[Body]) -> Body:
    """A ``TxnResponse``, from the results of :func:`txn_response`."""
    bodies = [SUCCEEDED, *responses] if succeeded else responses
    for body in responses:
        if type(body) is not bytes:
            return _joined(bodies)
    return b"".join(bodies)  # type: ignore[arg-type]


def _small_pair(chunks: Sequence[IndexChunk]) -> bytes | None:
    """The only pair in ``chunks``, if it is small and in memory."""
    pair = chunks[0].pairs[0]
    return pair if len(chunks) == len(chunks[0]) == 1 and pair and len(pair) < SMALL_BYTES else None


def _large_txn_response(tag: bytes, header: bytes, body: Steps[list[bytes]]) -> Steps[list[bytes]]:
    parts = yield from body
    return [txn_response_head(tag, len(header) + sum(map(len, parts))) + header, *parts]


def _joined(bodies: Sequence[Body]) -> Steps[list[bytes]]:
    parts = []
    for body in bodies:
        parts += [body] if isinstance(body, bytes) else (yield from body)
    return parts
