"""Sets of keys as sorted ranges: what a user may access, and what a transaction deletes."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from twistedkv.storage.backend import FROM_KEY


def _end_of(key: bytes, range_end: bytes) -> bytes | None:
    if not range_end:
        return key + b"\0"
    return None if range_end == FROM_KEY else range_end


class KeySet:
    """A set of keys, given by ranges that may overlap. Their ``range_end`` is as in a RangeRequest."""

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._starts: list[bytes] = []  # The starts are ascending, and no range overlaps or touches the next one.
        self._ends: list[bytes | None] = []  # The ends are exclusive; None means that a range has no end.
        for key, range_end in ranges:
            self.add(key, _end_of(key, range_end))

    def add(self, start: bytes, end: bytes | None) -> None:
        """Add the keys from ``start`` to ``end``, exclusive, or all from ``start`` on; nothing if that is empty."""
        if end is not None and end <= start:
            return
        starts, ends = self._starts, self._ends
        first = bisect_left(starts, start)
        if first and ((before := ends[first - 1]) is None or before >= start):
            first -= 1
            start = starts[first]
        last = first
        while last < len(starts) and (end is None or starts[last] <= end):
            other = ends[last]
            end = None if end is None or other is None else max(end, other)
            last += 1
        starts[first:last] = [start]
        ends[first:last] = [end]

    def update(self, other: KeySet) -> None:
        """Add all keys of ``other``."""
        for start, end in zip(other._starts, other._ends, strict=True):
            self.add(start, end)

    def subtract(self, other: KeySet) -> None:
        """Remove all keys of ``other``. Each of them must be in this set."""
        for start, end in zip(other._starts, other._ends, strict=True):
            at = bisect_right(self._starts, start) - 1
            first, last = self._starts.pop(at), self._ends.pop(at)
            self.add(first, start)
            if end is not None:
                self.add(end, last)

    def overlaps(self, start: bytes, end: bytes | None) -> bool:
        """Whether the set has any of the keys that :meth:`add` would add."""
        at = len(self._starts) if end is None else bisect_left(self._starts, end)
        if not at or (end is not None and end <= start):
            return False
        limit = self._ends[at - 1]
        return limit is None or start < limit

    def covers(self, key: bytes, range_end: bytes) -> bool:
        """Whether all keys of a request's range are in the set."""
        at = bisect_right(self._starts, key) - 1
        if at < 0:
            return False
        limit = self._ends[at]
        if not range_end:  # Most requests are for a single key.
            return limit is None or key < limit
        end = _end_of(key, range_end)
        return limit is None or (end is not None and key < limit and end <= limit)
