"""A sequence in which the items for deleted keys are created only when they are read.

A delete that removes a million keys from the index has to give the database a row for each, and watchers an event.
With this, it is still a single, short step.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate, chain
from typing import Any, NamedTuple, overload


class Insertion[T](NamedTuple):
    """``size`` items that belong before the item at ``position`` of a list."""

    position: int
    size: int
    make: Callable[[], list[T]]
    deleted_keys: Sequence[bytes] = ()  # If the items are deletions, this has the key of each item, ascending.
    revision: int = 0  # The packed revision of the first deletion.


class SplicedSequence[T](Sequence[T]):
    """The items of a list with insertions, which ascend. Reading in order creates each item once.

    Args:
        trash: gets the insertions when the sequence is dropped, because freeing all their keys at once takes too long.

    Attributes:
        parts: the insertions, and the runs of other items between them, in order.
    """

    def __init__(self, items: list[T], insertions: Sequence[Insertion[T]], trash: list[Any]) -> None:
        self._trash = trash
        self.parts: list[Insertion[T]] = []
        done = 0
        for insertion in (*insertions, Insertion[T](len(items), 0, list)):
            if insertion.position > done:
                self.parts.append(Insertion(done, insertion.position - done, items[done : insertion.position].copy))
                done = insertion.position
            self.parts.append(insertion)
        self._starts = list(accumulate((part.size for part in self.parts), initial=0))
        self._last: tuple[int, list[T]] = -1, []  # The part that was read last.

    def __del__(self) -> None:
        self._trash.extend(self.parts)

    def __len__(self) -> int:
        return self._starts[-1]

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(part.make() for part in self.parts)

    @overload
    def __getitem__(self, at: int) -> T: ...

    @overload
    def __getitem__(self, at: slice) -> list[T]: ...

    def __getitem__(self, at: int | slice) -> T | list[T]:
        positions = range(len(self))[at]
        if isinstance(positions, int):
            return self._run(positions, positions + 1)[0]
        if positions.step != 1:
            return [self[position] for position in positions]
        found: list[T] = []
        while len(found) < len(positions):
            found += self._run(positions.start + len(found), positions.stop)
        return found

    def _run(self, first: int, end: int) -> list[T]:
        """The items from ``first`` to ``end``, or to the end of the first one's part."""
        number = bisect_right(self._starts, first) - 1
        if number != self._last[0]:
            self._last = number, self.parts[number].make()
        return self._last[1][first - self._starts[number] : end - self._starts[number]]
