"""An index of key ranges: finds all ranges that contain a given key.

Nearly all watches are for single keys or prefixes. These are looked up in dictionaries, in constant time.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any

from twistedkv.pb.keys import FROM_KEY, prefix_end

_COMPARISONS_PER_ITEM = 8  # This many comparisons take as long as one item of a slice.

_by_start, _by_range = itemgetter(0), itemgetter(0, 1)


class RangeIndex[T]:
    """Maps key ranges to items. An item may have several ranges.

    Ranges are written as in etcd: ``range_end`` is exclusive; empty means the single key, :data:`FROM_KEY` means every
    key from ``key`` on; any other value must be greater than ``key``.

    Attributes:
        lookup_items: the most that a lookup costs apart from its result, in items of a slice.
    """

    def __init__(self) -> None:
        self._keys: dict[bytes, list[T]] = {}
        # The items by the length of the prefix, and then by the prefix.
        self._prefixes: dict[int, dict[bytes, list[T]]] = {}
        self._from_keys: list[bytes] = []  # The sorted starts of the ranges without an end.
        self._from_key_items: list[T] = []  # The items of those ranges, in the same order.
        # All other ranges with their items: by the length of the common prefix of their keys, then by that prefix, and
        # then sorted by start.
        self._others: dict[int, dict[bytes, list[tuple[bytes, bytes, T]]]] = {}
        self._other_count = 0
        self.lookup_items = 1

    def add(self, key: bytes, range_end: bytes, item: T) -> None:
        """Add ``item`` for a range of keys."""
        if range_end == FROM_KEY:
            at = bisect_right(self._from_keys, key)
            self._from_keys.insert(at, key)
            self._from_key_items.insert(at, item)
            return
        entries, lookup_key, entry = self._locate(key, range_end, item)
        if entry is item:
            entries.setdefault(lookup_key, []).append(item)
        else:
            insort(entries.setdefault(lookup_key, []), entry, key=_by_range)
            self._other_count += 1
        self._estimate()

    def discard(self, key: bytes, range_end: bytes, item: T) -> None:
        """Undo one :meth:`add` with the same arguments."""
        if range_end == FROM_KEY:
            at = self._from_key_items.index(item, bisect_left(self._from_keys, key))
            del self._from_keys[at], self._from_key_items[at]
            return
        entries, lookup_key, entry = self._locate(key, range_end, item)
        found = entries[lookup_key]
        if entry is item:
            found.remove(item)
        else:
            del found[found.index(entry, bisect_left(found, (key, range_end), key=_by_range))]
            self._other_count -= 1
        if not entries[lookup_key]:
            del entries[lookup_key]
            for by_length in (self._prefixes, self._others):
                if not by_length.get(len(lookup_key), True):
                    del by_length[len(lookup_key)]
        self._estimate()

    def matching(self, key: bytes) -> list[T]:
        """The items whose range contains ``key``, in no particular order. The list is new."""
        found = [*self._keys.get(key, ())]
        for length, prefixes in self._prefixes.items():
            if more := prefixes.get(key[:length]):  # A key that is shorter than ``length`` never matches.
                found += more
        if self._from_keys:
            found += self._from_key_items[: bisect_right(self._from_keys, key)]
        for length, ranges in self._others.items():
            if entries := ranges.get(key[:length]):
                started = entries[: bisect_right(entries, key, key=_by_start)]
                found += [item for _, end, item in started if key < end]
        return found

    def near(self, keys: Sequence[bytes]) -> list[T]:
        """The items whose range contains one of these ascending keys, and maybe others; once for each range."""
        found = [item for key in filter(self._keys.__contains__, keys) for item in self._keys[key]]
        for length, prefixes in self._prefixes.items():
            found += [item for head in _heads(keys, length) for item in prefixes.get(head, ())]
        found += self._from_key_items[: bisect_right(self._from_keys, keys[-1])]
        for length, ranges in self._others.items():
            found += [item for head in _heads(keys, length) for _, _, item in ranges.get(head, ())]
        return found

    def _estimate(self) -> None:
        self.lookup_items = 1 + (len(self._prefixes) + self._other_count) // _COMPARISONS_PER_ITEM

    def _locate(self, key: bytes, range_end: bytes, item: T) -> tuple[dict[bytes, list[Any]], bytes, Any]:
        """Where the entry for this range is: the dictionary, the key in it, and the entry."""
        if not range_end:
            return self._keys, key, item
        if range_end == prefix_end(key):
            return self._prefixes.setdefault(len(key), {}), key, item
        common = next((at for at, pair in enumerate(zip(key, range_end, strict=False)) if pair[0] != pair[1]), len(key))
        return self._others.setdefault(common, {}), key[:common], (key, range_end, item)


def positions_in(keys: Sequence[bytes], key: bytes, range_end: bytes) -> range:
    """The positions of those ascending keys that are in a range."""
    end = len(keys) if range_end == FROM_KEY else bisect_left(keys, range_end or key + b"\0")
    return range(bisect_left(keys, key), end)


def _heads(keys: Sequence[bytes], length: int) -> Iterable[bytes]:
    """The distinct prefixes of ``length`` bytes that the ascending ``keys`` have."""
    first = keys[0][:length]
    return (first,) if first == keys[-1][:length] else dict.fromkeys([key[:length] for key in keys])
