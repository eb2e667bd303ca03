"""Conditions and operations for :meth:`Client.txn <twistedkv.client.client.Client.txn>`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf
from typing import Final, Protocol

from twistedkv.pb.keys import as_bytes
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnResponse

_MAX_TXN_BYTES: Final = 1 << 20  # Servers accept 1.5 MiB by default.
_OPERATION_BYTES: Final = 24  # The most that an operation adds to its key or its change: tags, lengths and a revision.
_FIELDS: Final = {
    Compare.VALUE: "value",
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.LEASE: "lease",
}


class GrantedLease(Protocol):
    """The type of ``lease`` arguments: a :class:`Lease` or :class:`BlockingLease` that has been granted."""

    @property
    def id(self) -> int:
        """The ID of the lease; 0 until it is granted."""


def granted_id(lease: GrantedLease | None) -> int:
    """The ID for a key that is to be deleted with ``lease``; 0 if there is none.

    Raises:
        ValueError: the lease has not been granted. Its ID is still 0, so the key would never be deleted.
    """
    if lease is None:
        return 0
    if isinstance(lease, int | float):
        raise TypeError("this argument is a lease; pass seconds as ttl_s")
    if not lease.id:
        raise ValueError("the lease has not been granted; use it in a `with` block, or call its grant() first")
    return lease.id


def _refuse_truth_test(_: object) -> bool:
    """Refuse ``if lock.held``, which would always be true, and ``first and second``, which would drop a condition."""
    advice = "pass it to txn(when=[first, second]), or use get(), is_held, is_leader or `is None`"
    raise TypeError(f"a condition has no truth value in Python; {advice}")


class Field:
    """A property of a :class:`Key`. Comparing it with ``==``, ``!=``, ``<`` or ``>`` builds a condition, not a bool."""

    __hash__ = None  # type: ignore[assignment]

    def __init__(self, key: bytes, target: Compare.CompareTarget) -> None:
        self._key = key
        self._target = target

    def __eq__(self, other: object) -> Compare:  # type: ignore[override]
        return self._compare(Compare.EQUAL, other)

    def __ne__(self, other: object) -> Compare:  # type: ignore[override]
        return self._compare(Compare.NOT_EQUAL, other)

    def __lt__(self, other: str | bytes | int) -> Compare:
        return self._compare(Compare.LESS, other)

    def __gt__(self, other: str | bytes | int) -> Compare:
        return self._compare(Compare.GREATER, other)

    __bool__ = _refuse_truth_test

    def _compare(self, result: Compare.CompareResult, other: object) -> Compare:
        operand = other if isinstance(other, int) else as_bytes(other)  # type: ignore[arg-type]
        compare = Compare(key=self._key, target=self._target, result=result)
        setattr(compare, _FIELDS[self._target], operand)  # This raises TypeError if the operand has the wrong type.
        return compare


class Key:
    """A key in a transaction. Builds conditions and operations for :meth:`Client.txn`.

    ``Key("stock").value == "1"`` is a condition, and ``Key("stock").put("0")`` is an operation.

    Attributes:
        value: the value, to compare with bytes or a string. If the key does not exist, every comparison is false.
        version: the number of puts since the key was created; 0 if it does not exist.
        create_revision: the revision at which the key was created; 0 if it does not exist.
        mod_revision: the revision of the last put; 0 if the key does not exist.
        lease: the ID of the key's lease; 0 if it has none.
    """

    def __init__(self, name: str | bytes) -> None:
        self.name = as_bytes(name)
        self.value = Field(self.name, Compare.VALUE)
        self.version = Field(self.name, Compare.VERSION)
        self.create_revision = Field(self.name, Compare.CREATE)
        self.mod_revision = Field(self.name, Compare.MOD)
        self.lease = Field(self.name, Compare.LEASE)

    def __repr__(self) -> str:
        return f"Key({self.name!r})"

    @property
    def exists(self) -> Compare:
        """The condition that the key exists."""
        return self.version > 0

    @property
    def is_missing(self) -> Compare:
        """The condition that the key does not exist."""
        return self.version == 0

    def get(self) -> RequestOp:
        """Return the operation that reads the key. Its result is in :attr:`Outcome.found`."""
        return RequestOp(request_range=RangeRequest(key=self.name))

    def put(self, value: str | bytes, lease: GrantedLease | None = None) -> RequestOp:
        """Return the operation that sets the key. With ``lease``, the key is deleted when that lease ends."""
        return RequestOp(request_put=put_request(self.name, value, lease))

    def delete(self) -> RequestOp:
        """Return the operation that deletes the key, if it exists."""
        return RequestOp(request_delete_range=DeleteRangeRequest(key=self.name))


def put_request(
    key: str | bytes, value: str | bytes, lease: GrantedLease | None, message: str | bytes = ""
) -> PutRequest:
    """The request to set a key, which is deleted with its lease."""
    return PutRequest(key=as_bytes(key), value=as_bytes(value), lease=granted_id(lease), message=as_bytes(message))


class Outcome:
    """The result of a transaction. It is true if the conditions held.

    Attributes:
        succeeded: True if the conditions held, so that ``then`` was executed; False if ``otherwise`` was.
        revision: the revision of the transaction's changes, or the current one if there were none.
        found: one entry for each :meth:`Key.get` that was executed, which is None if the key does not exist.
    """

    def __init__(self, response: TxnResponse) -> None:
        self.succeeded = response.succeeded
        self.revision: int = response.header.revision
        ranges = (result.response_range for result in response.responses if result.HasField("response_range"))
        self.found: Sequence[KeyValue | None] = [result.kvs[0] if result.kvs else None for result in ranges]

    def __repr__(self) -> str:
        return f"<transaction that {'succeeded' if self else 'did not succeed'} at revision {self.revision}>"

    def __bool__(self) -> bool:
        return self.succeeded


def split_into_txns[T](
    changes: Iterable[T], size_of: Callable[[T], int], max_changes: int, max_request_bytes: float = inf
) -> Iterator[list[T]]:
    """Group changes so that each group fits into one transaction. ``size_of`` returns their sizes in bytes."""
    group: list[T] = []
    group_bytes = 0
    for change in changes:
        change_bytes = size_of(change)
        total_bytes = group_bytes + change_bytes
        request_bytes = total_bytes + _OPERATION_BYTES * (len(group) + 1)
        if group and (len(group) == max_changes or total_bytes > _MAX_TXN_BYTES or request_bytes > max_request_bytes):
            yield group
            group, group_bytes = [], 0
        group.append(change)
        group_bytes += change_bytes
    if group:
        yield group


# A message cannot have a subclass. The class is from our own descriptor pool, so other libraries are not affected.
Compare.__bool__ = _refuse_truth_test  # type: ignore[attr-defined]
