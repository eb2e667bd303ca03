"""Executes range, put, delete and transaction requests on the store. Source: etcd ``server/etcdserver/apply.go``.

A write that may be large has three phases. It is *prepared* in slices, which change no key. Then the last slice
*commits* it, in a time that does not depend on the number of keys. Its *response* is encoded afterwards.
"""

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, compress, repeat
from typing import Any, Final

from twistedkv.errors import CompactedError, FutureRevisionError, KeyNotFoundError, TooManyOpsError
from twistedkv.pb.encode import one_pair_body, revision_header, txn_put
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest
from twistedkv.scheduling.slices import Steps
from twistedkv.state.keyset import KeySet
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Operation, Transaction
from twistedkv.state.responses import (
    SMALL_BYTES,
    ApplyResult,
    Body,
    delete_body,
    put_body,
    range_body,
    txn_body,
    txn_response,
)
from twistedkv.storage.backend import SUB_BITS, SUB_MASK
from twistedkv.storage.mvcc.chunks import LEASE, REVISION, EvictedValue, pieces, split
from twistedkv.storage.mvcc.fetching import pair_of
from twistedkv.storage.mvcc.ranges import FIELDS, column_of, has_filter
from twistedkv.storage.mvcc.sizes import count_response
from twistedkv.storage.mvcc.store import FEW_KEYS, Store

# The most keys that one transaction may delete. The other half of the sub revisions is left for its puts.
MAX_DELETED = SUB_MASK // 2
_QUICK_KEYS: Final = 8

_TARGETS: Final[dict[int, str]] = {  # The field to compare, which has the same name in Compare and KeyValue.
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}
_RESULTS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}


@dataclass(slots=True)
class OperationCounts:
    """How many operations were executed, including those inside transactions."""

    ranges: int = 0
    puts: int = 0
    deletes: int = 0
    txns: int = 0
    put_bytes: int = 0  # The total size of the keys and values that were put.


class RequestExecutor:
    """Executes requests on the store, with the same result on every member. Requests that are refused change nothing.

    No other write may run between the steps of a write. The keys of leases are only correct again when it has ended.
    """

    def __init__(self, store: Store, lessor: Lessor, counts: OperationCounts | None = None) -> None:
        self.store = store
        self.lessor = lessor
        self.counts = counts or OperationCounts()

    def range(self, request: RangeRequest) -> ApplyResult:
        """Execute a range outside a transaction."""
        return ApplyResult(self.store.revision, self._range(request))

    def get(self, request: RangeRequest, max_bytes: int = SMALL_BYTES) -> bytes | None:
        """Execute a range of one key if its pair is in memory and smaller than ``max_bytes``; otherwise return None."""
        if not _is_one_pair(request):
            return None
        pair = self.store.index.get(request.key)
        if pair is None:
            body = b""
        elif type(pair) is bytes and len(pair) < max_bytes:
            body = one_pair_body(pair)
        else:
            return None
        self.counts.ranges += 1
        return body

    def quick_bytes(self, ranges: Sequence[RangeRequest]) -> int | None:
        """The size of the pairs, if these are a few single keys at the current revision, small and in memory."""
        if len(ranges) > _QUICK_KEYS:
            return None
        size_bytes = 0
        for request in ranges:
            if request.range_end or request.revision:
                return None
            pair = self.store.index.get(request.key)
            if type(pair) is bytes and len(pair) < SMALL_BYTES:
                size_bytes += len(pair)
            elif pair is not None:
                return None
        return size_bytes

    def put(self, request: PutRequest) -> ApplyResult | Steps[ApplyResult]:
        """Execute a put outside a transaction."""
        if request.lease:
            self.lessor.check(request.lease)
        if request.ignore_value or request.ignore_lease:
            return self._put_keeping(request)
        self.store.begin()
        body = self._put(request)
        return ApplyResult(self.store.end(), body)

    def delete(self, request: DeleteRangeRequest) -> Steps[ApplyResult]:
        """Execute a delete outside a transaction. The revision stays the same if the range has no live key."""
        self._check_size([request])
        yield from self._detach(request)
        self.store.begin()
        body = self._delete(request)
        return ApplyResult(self.store.end(), body)

    def delete_keys(self, keys: Set[bytes]) -> Steps[int]:
        """Delete the keys of a lease in their order, at one revision; returns the store's revision afterwards.

        If there are more keys than one transaction can delete, several revisions are used, the same on every member.
        Revoking a lease cannot be refused for having too many keys.
        """
        store = self.store
        if len(keys) > min(FEW_KEYS, store.slice.items):
            index, removed = yield from store.index.without(keys, store.slice.items)
            store.switch_to(index)
        else:
            removed = [chunk for key in sorted(keys) for chunk in store.index.remove(key, b"")]
        while removed:
            some, removed = split(removed, MAX_DELETED)
            store.begin()
            store.deleted(some)
            store.end()
        self.counts.deletes += len(keys)
        self.counts.txns += len(keys) > 1
        return store.revision

    def txn(self, txn: Transaction) -> Steps[ApplyResult]:
        """Execute a transaction. All compares are evaluated before the chosen operations run, in their order."""
        path: list[bool] = []
        operations: list[Operation] = []
        yield from self._choose(txn, path, operations)
        deletes, keeping = self._check(operations, txn.has_revision)
        completed = {}
        for put in keeping:
            completed[put.key] = yield from self._completed(put)
        for delete in deletes:
            yield from self._detach(delete)
        self.store.begin()
        body = self._run(txn, iter(path), completed)
        for operation in operations if deletes else ():
            if type(operation) is PutRequest and operation.lease and self.store.index.get(operation.key) is None:
                self.lessor.detach(operation.lease, operation.key)  # The key was put, and then deleted.
        self.counts.txns += 1
        return ApplyResult(self.store.end(), body)

    def read_txn(self, txn: Transaction) -> Steps[ApplyResult]:
        """Execute a transaction without writes, as of its first step. Writes may run between its steps."""
        if _compares_at_once(txn):
            return self.txn(txn)
        return self._frozen_txn(txn)

    def _frozen_txn(self, txn: Transaction) -> Steps[ApplyResult]:
        executor = RequestExecutor(self.store.frozen(ranges_read(txn)), self.lessor, self.counts)
        return (yield from executor.txn(txn))

    def response_bytes(self, request: Operation, as_json: bool) -> Steps[int]:
        """Count the bytes that the ranges and deletes of a request would return now, without executing it."""
        operations: list[Operation] = []
        if isinstance(request, Transaction):
            yield from self._choose(request, [], operations)
        else:
            operations.append(request)
        size_bytes = 0
        deleted: list[tuple[bytes, bytes]] = []
        for operation in operations:
            if isinstance(operation, DeleteRangeRequest):
                read = RangeRequest(key=operation.key, range_end=operation.range_end, count_only=not operation.prev_kv)
            elif isinstance(operation, RangeRequest):
                read = operation
            else:
                continue
            if not read.count_only and (read.revision > 0 or not KeySet(deleted).covers(read.key, read.range_end)):
                with suppress(CompactedError, FutureRevisionError):  # The execution reports errors, in etcd's order.
                    size_bytes += yield from count_response(self.store, read, as_json)
            if isinstance(operation, DeleteRangeRequest):
                deleted.append((read.key, read.range_end))
            yield
        return size_bytes

    # --- preparing ---------------------------------------------------------------------------------

    def _choose(self, txn: Transaction, path: list[bool], operations: list[Operation]) -> Steps[None]:
        """Evaluate the compares, and determine which operations will be executed.

        Args:
            path: receives whether the compares succeed, for the transaction and then for each inner one that will run.
            operations: receives the operations that will run, including those of inner transactions.
        """
        succeeded = True
        for compare in txn.compares:
            if compare.range_end or compare.target == Compare.VALUE:
                succeeded = yield from self._all_hold(compare)
            else:
                succeeded = _holds(compare, self.store.index.number)
            if not succeeded:
                break
        path.append(succeeded)
        for operation in txn.success if succeeded else txn.failure:
            if type(operation) is Transaction:
                yield from self._choose(operation, path, operations)
            else:
                operations.append(operation)

    def _all_hold(self, compare: Compare) -> Steps[bool]:
        """Whether all pairs of a range satisfy ``compare``. Without a pair, a value compare fails."""
        chunks = self.store.index.span(compare.key, compare.range_end)
        name, holds = _TARGETS.get(compare.target), _RESULTS.get(compare.result)
        if not chunks and name == "value":
            return False
        if not chunks or name is None or holds is None:
            return _holds(compare, lambda key, field: 0)
        expected = repeat(getattr(compare, name))
        for piece in pieces(chunks, self.store.slice, with_values=name == "value"):
            if not all(map(holds, (yield from column_of(piece, name)), expected)):
                return False
            yield
        return True

    def _check(
        self, operations: Sequence[Operation], has_revision: bool
    ) -> tuple[list[DeleteRangeRequest], list[PutRequest]]:
        """Raise an error if one of the operations would fail. ``has_revision`` is the field of their transaction.

        etcd checks only the state before the transaction, and panics if an earlier delete removes the key that a put
        with ``ignore_*`` needs.

        Returns:
            The deletes, and the puts with ``ignore_*``.
        """
        deletes: list[DeleteRangeRequest] = []
        keeping: list[PutRequest] = []
        for operation in operations:
            if type(operation) is DeleteRangeRequest:
                deletes.append(operation)
            elif type(operation) is PutRequest:
                if operation.ignore_value or operation.ignore_lease:
                    deleted = KeySet((delete.key, delete.range_end) for delete in deletes)
                    if self.store.index.get(operation.key) is None or deleted.covers(operation.key, b""):
                        raise KeyNotFoundError
                    keeping.append(operation)
                if operation.lease:
                    self.lessor.check(operation.lease)
        for operation in operations if has_revision else ():
            if type(operation) is RangeRequest:
                revision = operation.revision
                if revision > self.store.revision:
                    raise FutureRevisionError
                # A negative revision is refused, too, unlike in a range outside a transaction.
                if revision and revision < self.store.compacted:
                    raise CompactedError
        if deletes:
            self._check_size(deletes)
        return deletes, keeping

    def _check_size(self, deletes: Iterable[DeleteRangeRequest]) -> None:
        index = self.store.index
        if len(index) > MAX_DELETED and sum(index.count(op.key, op.range_end) for op in deletes) > MAX_DELETED:
            raise TooManyOpsError

    def _completed(self, request: PutRequest) -> Steps[PutRequest]:
        """Convert a put with ``ignore_*`` to an ordinary put, with the current value or lease of its key."""
        key, value, lease = request.key, request.value, request.lease
        current = self.store.index.span(key, b"")
        if not current:
            raise KeyNotFoundError
        if request.ignore_value:
            (value,) = yield from column_of(current[0], "value")
        if request.ignore_lease:
            (lease,) = current[0].column(LEASE)
        return PutRequest(key=key, value=value, lease=lease, prev_kv=request.prev_kv)

    def _detach(self, request: DeleteRangeRequest) -> Steps[None]:
        """Detach the keys that are about to be deleted from their leases."""
        index, lessor = self.store.index, self.lessor
        if not request.range_end:
            lessor.detach(index.number(request.key, LEASE), request.key)
        elif lessor:
            for chunk in index.span(request.key, request.range_end):
                leases = chunk.column(LEASE)
                for key, lease in compress(zip(chunk.keys, leases, strict=True), leases):
                    lessor.detach(lease, key)
                yield

    # --- committing --------------------------------------------------------------------------------

    def _put_keeping(self, request: PutRequest) -> Steps[ApplyResult]:
        request = yield from self._completed(request)
        self.store.begin()
        body = self._put(request)
        return ApplyResult(self.store.end(), body)

    def _put(self, request: PutRequest) -> Body:
        store = self.store
        key, value, lease = request.key, request.value, request.lease
        body = put_body(store.index.span(key, b""), store.slice) if request.prev_kv else b""
        old_lease = store.put(key, value, lease)
        self.counts.puts += 1
        self.counts.put_bytes += len(key) + len(value)
        if old_lease != lease:
            if old_lease:
                self.lessor.detach(old_lease, key)
            if lease:
                self.lessor.attach(lease, key)
        return body

    def _delete(self, request: DeleteRangeRequest) -> Body:
        self.counts.deletes += 1
        return delete_body(self.store.delete(request.key, request.range_end), request.prev_kv, self.store.slice)

    def _range(self, request: RangeRequest) -> Body:
        body = self.get(request)
        if body is not None:
            return body
        store = self.store
        pair = store.index.get(request.key) if _is_one_pair(request) else None
        if pair is None:
            steps = range_body(store.range(request), request.keys_only, store.slice)
        else:
            steps = self._large_pair(request.key, pair)
        self.counts.ranges += 1
        return steps

    def _large_pair(self, key: bytes, pair: bytes | EvictedValue) -> Steps[list[bytes]]:
        """The response for a single key. If its value was evicted it is cached again, as it may be read often."""
        if isinstance(pair, EvictedValue):
            revision, pair = pair.revision, (yield from pair_of(pair, key))
            self.store.index.admit(key, revision, pair)
        return [one_pair_body(pair)]

    def _run(self, txn: Transaction, path: Iterator[bool], completed: dict[bytes, PutRequest]) -> Body:
        succeeded = next(path)
        responses: list[Body] = []
        store = self.store
        put_response = txn_put(store.revision + 1)
        for operation in txn.success if succeeded else txn.failure:
            if type(operation) is PutRequest:
                body = self._put(completed.get(operation.key, operation) if completed else operation)
                if not body:
                    responses.append(put_response)
                    continue
                tag = b"\x12"
            elif type(operation) is RangeRequest:
                tag, body = b"\n", self._range(operation)
            elif type(operation) is DeleteRangeRequest:
                tag, body = b"\x1a", self._delete(operation)
            else:
                if type(operation) is Transaction:
                    responses.append(txn_response(b"\x22", b"\n\x00", self._run(operation, path, completed)))
                continue
            responses.append(txn_response(tag, revision_header(store.revision + store.changed), body))
        return txn_body(succeeded, responses)


def ranges_read(txn: Transaction) -> list[RangeRequest]:
    """All that a transaction may read: the ranges of its compares and of both branches, at any depth."""
    ranges = [
        RangeRequest(key=compare.key, range_end=compare.range_end, keys_only=compare.target != Compare.VALUE)
        for compare in txn.compares
    ]
    for operation in chain(txn.success, txn.failure):
        if type(operation) is RangeRequest:
            ranges.append(operation)
        elif type(operation) is Transaction:
            ranges += ranges_read(operation)
    return ranges


def _is_one_pair(request: RangeRequest) -> bool:
    """Whether a request asks for nothing but the current pair of one key."""
    return not (request.range_end or request.revision or request.keys_only or request.count_only or has_filter(request))


def _holds(compare: Compare, number: Callable[[bytes, int], int]) -> bool:
    """Whether a numeric field of a single key satisfies ``compare``. The fields of a missing key are zero.

    If the request sets the expected value of a different target, zero is expected. Source: etcd ``apply.go``,
    applyCompare.
    """
    name, holds = _TARGETS.get(compare.target), _RESULTS.get(compare.result)
    if holds is None:
        return True
    if name is None:
        return holds(0, 0)
    field = FIELDS[name]
    found = number(compare.key, field)
    return holds(found >> SUB_BITS if field == REVISION else found, getattr(compare, name))


def _compares_at_once(txn: Transaction) -> bool:
    """Whether all compares, at any depth, are evaluated in one step."""
    return not any(compare.range_end or compare.target == Compare.VALUE for compare in txn.compares) and all(
        _compares_at_once(op) for op in (*txn.success, *txn.failure) if type(op) is Transaction
    )
