"""Range, put, delete and transaction requests: what they contain, and checks before they are proposed.

These functions need only the request. They compare types with ``is`` where most operations have a different type,
because ``isinstance`` is slow for protobuf's classes if the answer is no.

Source: etcd ``server/etcdserver/api/v3rpc/key.go``.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Final, NamedTuple

from twistedkv import errors
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from twistedkv.state.keyset import KeySet
from twistedkv.storage.origins import MAX_MESSAGE_BYTES

# The maximum number of multi-key ranges and deletes in a transaction and its inner ones. Each takes up to 60 KB on
# every member while the entry is applied. With the default of --max-txn-ops, only a transaction with three levels can
# have more.
MAX_RANGES: Final = 4_096

_PUT_OVERHEAD_BYTES: Final = 256  # etcd server/etcdserver/quota.go, kvOverhead
_FIRST_TARGET, _LAST_TARGET = RangeRequest.KEY, RangeRequest.VALUE
_FIRST_ORDER, _LAST_ORDER = RangeRequest.NONE, RangeRequest.DESCEND


class Transaction(NamedTuple):
    """A ``TxnRequest`` with its operations as a list, because it is used several times and protobuf is slow to read."""

    compares: Sequence[Compare]
    success: Sequence[Operation]
    failure: Sequence[Operation]
    has_revision: bool  # Whether any range, at any depth, reads at a given revision.

    @classmethod
    def of(cls, request: TxnRequest) -> Transaction:
        """Decode a request."""
        success: list[Operation] = []
        failure: list[Operation] = []
        has_revision = False
        # Slices are lists. Iterating over protobuf's own sequences is slower, because it ends with an IndexError.
        for requests, operations in ((request.success[:], success), (request.failure[:], failure)):
            for op in requests:
                if op.HasField("request_put"):  # HasField is several times as fast as WhichOneof.
                    operations.append(op.request_put)
                elif op.HasField("request_range"):
                    operations.append(op.request_range)
                    has_revision = has_revision or op.request_range.revision != 0
                elif op.HasField("request_delete_range"):
                    operations.append(op.request_delete_range)
                elif op.HasField("request_txn"):
                    inner = cls.of(op.request_txn)
                    operations.append(inner)
                    has_revision = has_revision or inner.has_revision
                else:
                    operations.append(None)
        return cls(request.compare[:], success, failure, has_revision)


type Operation = PutRequest | RangeRequest | DeleteRangeRequest | Transaction | None
"""An operation of a transaction; None if the request does not say which one."""


def check_range(request: RangeRequest) -> None:
    """Check a range request."""
    if not request.key:
        raise errors.EmptyKeyError
    if (
        not _FIRST_TARGET <= request.sort_target <= _LAST_TARGET
        or not _FIRST_ORDER <= request.sort_order <= _LAST_ORDER
    ):
        raise errors.InvalidSortOptionError


def check_put(request: PutRequest) -> None:
    """Check a put request."""
    if not request.key:
        raise errors.EmptyKeyError
    if request.ignore_value and request.value:
        raise errors.ValueProvidedError
    if request.ignore_lease and request.lease:
        raise errors.LeaseProvidedError


def check_delete(request: DeleteRangeRequest) -> None:
    """Check a delete request."""
    if not request.key:
        raise errors.EmptyKeyError


def check_message(message: bytes) -> None:
    """Check the message of a put, a delete or a transaction."""
    if len(message) > MAX_MESSAGE_BYTES or message.decode(errors="ignore").encode() != message:
        text = f"twistedkv: a message must be UTF-8 text of at most {MAX_MESSAGE_BYTES:,} bytes"
        raise errors.RPCError(errors.Code.INVALID_ARGUMENT, text)


def check_lengths(request: TxnRequest, max_ops: int) -> int:
    """Check only the size, like :func:`check_txn`, but without decoding a list that is too long.

    Returns:
        The maximum number of multi-key ranges and deletes that the transaction can execute; see :data:`MAX_RANGES`.
    """
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > max_ops:
        raise errors.TooManyOpsError
    return max(
        sum(
            check_lengths(op.request_txn, max_ops - longest)
            if op.HasField("request_txn")
            else bool(op.request_range.range_end or op.request_delete_range.range_end)
            for op in branch
            if not op.HasField("request_put")
        )
        for branch in (request.success, request.failure)
    )


def check_txn(txn: Transaction, max_ops: int) -> None:
    """Check a transaction: its size, each of its operations, and that it puts no key twice.

    Args:
        max_ops: limit for the longest list of a transaction; its inner transactions get what remains.

    Raises:
        KVError: the same errors as etcd's ``checkTxnRequest`` and ``checkIntervals``.
    """
    _check_operations(txn, max_ops)
    for operations in (txn.success, txn.failure):
        if len(operations) > 1 or (operations and type(operations[0]) is Transaction):
            _puts_and_deletes(operations)


def _check_operations(txn: Transaction, max_ops: int) -> None:
    compares, success, failure, _ = txn
    longest = max(len(compares), len(success), len(failure))
    if longest > max_ops:
        raise errors.TooManyOpsError
    for compare in compares:
        if not compare.key:
            raise errors.EmptyKeyError
    for operation in chain(success, failure):
        if type(operation) is PutRequest:
            check_put(operation)
        elif type(operation) is RangeRequest:
            check_range(operation)
        elif type(operation) is DeleteRangeRequest:
            check_delete(operation)
        elif type(operation) is Transaction:
            _check_operations(operation, max_ops - longest)
        else:
            raise errors.KeyNotFoundError


def _puts_and_deletes(operations: Sequence[Operation]) -> tuple[set[bytes], KeySet]:
    """The keys that one branch puts and deletes, including its inner transactions.

    Raises:
        DuplicateKeyError: a key is put twice, or both put and deleted, on one path. As in etcd, the order of inner
            transactions matters: a put conflicts with the deletes of earlier ones, but not of later ones. A delete
            whose range_end is "\\0" (all keys from one on) conflicts with nothing, because etcd compares that
            range_end as a key and finds the range empty.
    """
    puts: set[bytes] = set()
    deletes = KeySet()
    keys: list[bytes] = []  # The keys of the branch's own puts.
    inner: list[Transaction] = []
    for operation in operations:
        if type(operation) is PutRequest:
            keys.append(operation.key)
        elif type(operation) is DeleteRangeRequest:
            deletes.add(operation.key, operation.range_end or operation.key + b"\0")
        elif type(operation) is Transaction:
            inner.append(operation)
    for txn in inner:
        then_puts, then_deletes = _puts_and_deletes(txn.success)
        else_puts, else_deletes = _puts_and_deletes(txn.failure)
        for key in then_puts:
            if key in puts or deletes.covers(key, b""):
                raise errors.DuplicateKeyError
        for key in else_puts:  # Only one of the two branches runs, so both may put a key.
            if (key in puts and key not in then_puts) or deletes.covers(key, b""):
                raise errors.DuplicateKeyError
        puts |= then_puts | else_puts
        deletes.update(then_deletes)
        deletes.update(else_deletes)
    count = len(puts) + len(keys)
    puts.update(keys)
    has_deletes = deletes.overlaps(b"", None)
    if len(puts) < count or (has_deletes and any(deletes.covers(key, b"") for key in keys)):
        raise errors.DuplicateKeyError
    return puts, deletes


def is_read_only(txn: Transaction) -> bool:
    """Whether the transaction has only ranges, at any depth."""
    return all(
        isinstance(operation, RangeRequest) or (isinstance(operation, Transaction) and is_read_only(operation))
        for operation in chain(txn.success, txn.failure)
    )


def is_serializable(txn: Transaction) -> bool:
    """Whether every range of the transaction is serializable."""
    return all(
        is_serializable(operation)
        if isinstance(operation, Transaction)
        else not isinstance(operation, RangeRequest) or operation.serializable
        for operation in chain(txn.success, txn.failure)
    )


def put_cost(request: PutRequest) -> int:
    """Bytes that a put may add to the database, by etcd's estimate."""
    return _PUT_OVERHEAD_BYTES + len(request.key) + len(request.value)


def txn_cost(txn: Transaction) -> int:
    """Bytes that the larger branch may add. Includes inner transactions, which etcd before 3.7.1 left out."""
    return max(_cost_of(txn.success), _cost_of(txn.failure))


def _cost_of(operations: Sequence[Operation]) -> int:
    cost = 0
    for operation in operations:
        if type(operation) is PutRequest:
            cost += put_cost(operation)
        elif type(operation) is Transaction:
            cost += txn_cost(operation)
    return cost
