"""Finds where two sequences differ, one hunk at a time.

``difflib`` takes up to cubic time, so it only gets a few items at once. The result is always correct, but for
repetitive input it may not be the shortest.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from typing import Final

_MATCHED_ITEMS: Final = 24  # This many items of each side are passed to difflib.
# The end of a difference is searched within this many items. The first number is usually enough.
_LOOKAHEADS: Final = (50, 2000)


@dataclass(frozen=True, slots=True)
class DiffHunk:
    """Items of the old sequence, and those of the new one that take their place."""

    old_start: int
    old_end: int
    new_start: int
    new_end: int

    def old_of(self, old: list[str]) -> list[str]:
        """The items that are removed."""
        return old[self.old_start : self.old_end]

    def new_of(self, new: list[str]) -> list[str]:
        """The items that are added."""
        return new[self.new_start : self.new_end]

    def moved(self, old_by: int, new_by: int) -> DiffHunk:
        """The same hunk in sequences that have more items in front."""
        return DiffHunk(self.old_start + old_by, self.old_end + old_by, self.new_start + new_by, self.new_end + new_by)


def common_length(old: Sequence[object], new: Sequence[object], old_start: int = 0, new_start: int = 0) -> int:
    """How many items are equal from these positions on. Compares slices, which is much faster than a loop."""
    limit = min(len(old) - old_start, len(new) - new_start)
    length, step = 0, 1
    while step and length < limit:
        end = min(length + step, limit)
        if old[old_start + length : old_start + end] == new[new_start + length : new_start + end]:
            length, step = end, step * 2
        else:
            step = (end - length) // 2
    return length


def narrowed(old: Sequence[object], new: Sequence[object]) -> DiffHunk:
    """The hunk that remains when the common beginning and the common end of two sequences are removed."""
    head = common_length(old, new)
    tail = common_length(old[head:][::-1], new[head:][::-1])
    return DiffHunk(head, len(old) - tail, head, len(new) - tail)


def diff_hunks(old: list[str], new: list[str]) -> Iterator[DiffHunk]:
    """Yield the hunks that differ, in order. Between two of them, at least one item is equal."""
    whole = narrowed(old, new)
    old, new = whole.old_of(old), whole.new_of(new)
    old_at = new_at = 0
    while old_at < len(old) or new_at < len(new):
        hunk = _hunk_at(old, new, old_at, new_at)
        if hunk.old_end > old_at or hunk.new_end > new_at:
            yield hunk.moved(whole.old_start, whole.new_start)
        same = common_length(old, new, hunk.old_end, hunk.new_end)
        old_at, new_at = hunk.old_end + same, hunk.new_end + same


def _hunk_at(old: list[str], new: list[str], old_at: int, new_at: int) -> DiffHunk:
    """The hunk from these positions to the next equal items, or to the end."""
    hunk = DiffHunk(0, len(old) - old_at, 0, len(new) - new_at)
    for count in _LOOKAHEADS:
        nearest = _until_unique(old[old_at : old_at + count], new[new_at : new_at + count])
        if nearest:
            hunk = nearest
            break
    removed = old[old_at : old_at + min(hunk.old_end, _MATCHED_ITEMS)]
    added = new[new_at : new_at + min(hunk.new_end, _MATCHED_ITEMS)]
    match = SequenceMatcher(None, removed, added, autojunk=False).get_matching_blocks()[0]
    if match.size:
        hunk = DiffHunk(0, match.a, 0, match.b)
    return hunk.moved(old_at, new_at)


def _until_unique(old: list[str], new: list[str]) -> DiffHunk | None:
    """The hunk up to the nearest item that occurs once on each side. A frequent one, like "}", often misleads."""
    old_counts, new_counts = Counter(old), Counter(new)
    positions = {item: at for at, item in enumerate(new) if new_counts[item] == 1 and old_counts.get(item) == 1}
    nearest = None
    for at, item in enumerate(old):
        if nearest and at >= nearest.old_end + nearest.new_end:
            break
        if item in positions and (not nearest or at + positions[item] < nearest.old_end + nearest.new_end):
            nearest = DiffHunk(0, at, 0, positions[item])
    return nearest
