"""Counts the work of a slice across the nested loops of a delivery: over changes, groups, events and watches."""

from typing import Any

from twistedkv.scheduling.slices import SliceSize, Steps


class SliceBudget:
    """The work left in the current slice. The code that runs the slices calls :meth:`refill` before each slice."""

    __slots__ = ("_bytes", "_items", "size")

    def __init__(self, size: SliceSize) -> None:
        self.size = size
        self._items, self._bytes = size

    def refill(self, divisor: int = 1) -> None:
        """Begin a slice, with the full budget divided by ``divisor``."""
        items, size_bytes = self.size
        self._items = items // divisor or 1
        self._bytes = size_bytes // divisor or 1

    def spend(self, items: int, copied_bytes: int = 0) -> bool:
        """Count work that was done. Returns whether the slice is over, so that the caller must yield."""
        self._items -= items
        self._bytes -= copied_bytes
        return self._items <= 0 or self._bytes <= 0

    def empty(self, items: list[Any]) -> Steps[None]:
        """Empty a list in slices. Freeing a million objects at once would take a tenth of a second."""
        while items:
            count = min(len(items), self.size.items)
            del items[-count:]
            if self.spend(count):
                yield
