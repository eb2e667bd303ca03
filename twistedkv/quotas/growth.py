"""Estimates how much a write can add to the prefixes that it touches.

Which branch of a transaction runs is only known when it is applied, so the branch that adds more counts. A key that is
replaced or deleted makes room, but only once, also if several operations or transactions name it.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from twistedkv.pb.keys import FROM_KEY, prefix_range
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest
from twistedkv.state.keyset import KeySet
from twistedkv.state.operations import Operation, Transaction
from twistedkv.storage.mvcc.chunks import VALUE_BYTES, WIDTH
from twistedkv.storage.mvcc.index import KeyIndex

# At most this many pairs of a prefix and a deleted range are measured in one write, as each takes up to 50 µs. Further
# deletions make no room.
MAX_MEASURED = 256


class PrefixSize(NamedTuple):
    """The bytes and keys below a prefix, or a change of them. The names are those of ``Quota``."""

    size_bytes: int = 0
    keys: int = 0

    def plus(self, other: PrefixSize) -> PrefixSize:
        """The sum of two sizes."""
        return PrefixSize(self.size_bytes + other.size_bytes, self.keys + other.keys)

    def minus(self, other: PrefixSize) -> PrefixSize:
        """The difference of two sizes."""
        return PrefixSize(self.size_bytes - other.size_bytes, self.keys - other.keys)

    def at_least(self, other: PrefixSize) -> PrefixSize:
        """The larger number of bytes, and the larger number of keys."""
        return PrefixSize(max(self.size_bytes, other.size_bytes), max(self.keys, other.keys))


NOTHING: Final = PrefixSize()


def size_of_range(index: KeyIndex, key: bytes, range_end: bytes) -> PrefixSize:
    """What the keys of a range use now."""
    keys, size_bytes = index.size(key, range_end)
    return PrefixSize(size_bytes, keys)


def growth_of_key(index: KeyIndex, key: bytes, value_bytes: int) -> PrefixSize:
    """What a put would add now; negative if it makes the value shorter."""
    _, at, chunk = index.find(key)
    if chunk is None:
        return PrefixSize(len(key) + value_bytes, 1)
    return PrefixSize(value_bytes - chunk.numbers[at * WIDTH + VALUE_BYTES], 0)


def puts_in(operations: Sequence[Operation]) -> Iterator[PutRequest]:
    """The puts that may change a size, in both branches and at any depth."""
    for operation in operations:
        if type(operation) is PutRequest:
            if not operation.ignore_value:
                yield operation
        elif type(operation) is Transaction:
            yield from puts_in(operation.success)
            yield from puts_in(operation.failure)


@dataclass(kw_only=True, eq=False)
class GrowthEstimator:
    """Measures one write against the current keys. Use each object once.

    Args:
        prefixes: the prefixes to measure.
        prefixes_of: returns the prefixes with a quota that a key has.
        spent: keys whose room other writes in flight already count on.
        reserved_for: returns the room that is already reserved for a key, which need not be added again.

    Attributes:
        freed: the keys that make room for this write, in any branch.
        needs_room: whether any of its puts adds something.
    """

    index: KeyIndex
    prefixes: Collection[bytes]
    prefixes_of: Callable[[bytes], Sequence[bytes]]
    spent: KeySet
    reserved_for: Callable[[bytes], PrefixSize] = lambda key: NOTHING

    def __post_init__(self) -> None:
        self.freed = KeySet()
        self.needs_room = False
        self._to_measure = MAX_MEASURED

    def of(self, operations: Sequence[Operation]) -> dict[bytes, PrefixSize]:
        """The most that these operations can add to each prefix; those that they leave alone may be missing."""
        return self._of_branch(operations, [self.spent, KeySet()])

    def _of_branch(self, operations: Sequence[Operation], gone: list[KeySet]) -> dict[bytes, PrefixSize]:
        """The most that one branch can add to each prefix.

        ``gone`` has the keys that cannot make room again. Its last set receives such keys from this branch.
        """
        total: dict[bytes, PrefixSize] = {}
        for operation in operations:
            if type(operation) is PutRequest:
                added = self._of_put(operation, gone)
            elif type(operation) is DeleteRangeRequest:
                added = self._of_delete(operation, gone)
            elif type(operation) is Transaction:
                added = self._of_txn(operation, gone)
            else:
                continue
            for prefix, size in added.items():
                total[prefix] = size.plus(total.get(prefix, NOTHING))
        return total

    def _of_txn(self, txn: Transaction, gone: list[KeySet]) -> dict[bytes, PrefixSize]:
        gone_then, gone_else = KeySet(), KeySet()
        then = self._of_branch(txn.success, [*gone, gone_then])
        otherwise = self._of_branch(txn.failure, [*gone, gone_else])
        gone[-1].update(gone_then)
        gone[-1].update(gone_else)
        return {
            prefix: then.get(prefix, NOTHING).at_least(otherwise.get(prefix, NOTHING)) for prefix in then | otherwise
        }

    def _of_put(self, put: PutRequest, gone: list[KeySet]) -> dict[bytes, PrefixSize]:
        key = put.key
        prefixes = [prefix for prefix in self.prefixes_of(key) if prefix in self.prefixes]
        if put.ignore_value or not prefixes:
            return {}
        value_bytes, end = len(put.value), key + b"\0"
        if any(keys.overlaps(key, end) for keys in gone):
            self.needs_room = True
            return dict.fromkeys(prefixes, PrefixSize(len(key) + value_bytes, 1))
        gone[-1].add(key, end)
        size = growth_of_key(self.index, key, value_bytes)
        if size.size_bytes < 0:
            self.freed.add(key, end)
        elif size.size_bytes > 0:
            self.needs_room = True
            size = size.minus(self.reserved_for(key)).at_least(NOTHING)
        return dict.fromkeys(prefixes, size)

    def _of_delete(self, delete: DeleteRangeRequest, gone: list[KeySet]) -> dict[bytes, PrefixSize]:
        key, range_end = delete.key, delete.range_end
        end = None if range_end == FROM_KEY else range_end or key + b"\0"
        if any(keys.overlaps(key, end) for keys in gone):
            return {}
        added = {}
        for prefix in self.prefixes if range_end else self.prefixes_of(key):
            if range_end:
                if not self._to_measure:
                    break
                self._to_measure -= 1
            first, last = prefix_range(prefix)
            if end is not None:
                last = end if last == FROM_KEY else min(end, last)
            size = size_of_range(self.index, max(key, first), last)
            if size.keys and prefix in self.prefixes:
                added[prefix] = NOTHING.minus(size)
        if added:
            gone[-1].add(key, end)
            self.freed.add(key, end)
        return added
