"""The revisions whose times are unknown, as records in ``Bucket.META``.

A :class:`~twistedkv.storage.backend.RevisionTime` covers all revisions up to the next one, and cannot have a gap. So
these records name the revisions to which it does not apply. The key is :data:`PREFIX` and the first revision. The value
is the last revision in :data:`DIGITS` digits, a space, and the second. All numbers are decimal, for the SQL views.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

PREFIX: Final = b"undated/"
DIGITS: Final = 19
MAX_RANGES: Final = 100  # Beyond this number, the oldest two are merged with the revisions between them.

_RECORD: Final = re.compile(PREFIX + rb"([0-9]{1,19}) ([0-9]{19}) ([0-9]{1,19})")


class UndatedRange(NamedTuple):
    """Consecutive main revisions whose times are unknown."""

    first: int
    last: int
    reached_by: int  # A second by whose end the store had reached the last one; 0 if none is known yet.

    def is_over(self, second: int) -> bool:
        """Whether all its revisions are known to have been reached by the end of this second."""
        return 0 < self.reached_by <= second


def undated_in(meta: Mapping[bytes, bytes]) -> list[UndatedRange]:
    """The ranges among these records, ascending."""
    found = (_RECORD.fullmatch(b"%s %s" % record) for record in meta.items())
    return sorted(UndatedRange(*map(int, match.groups())) for match in found if match)


def undated_records(ranges: Iterable[UndatedRange]) -> dict[bytes, bytes]:
    """The records of these ranges."""
    return {b"%s%d" % (PREFIX, each.first): b"%0*d %d" % (DIGITS, each.last, each.reached_by) for each in ranges}


def range_of(ranges: Iterable[UndatedRange], revision: int) -> UndatedRange | None:
    """The range that contains a revision; None if there is none."""
    return next((each for each in ranges if each.first <= revision <= each.last), None)


def add_range(ranges: list[UndatedRange], new: UndatedRange) -> dict[bytes, bytes | None]:
    """Add a range, which absorbs all that touch it or follow it. Returns the changed records; None deletes one."""
    removed = []
    while ranges and ranges[-1].last + 1 >= new.first:
        removed.append(old := ranges.pop())
        new = new._replace(first=min(old.first, new.first), last=max(old.last, new.last))
    ranges.append(new)
    changed = [new]
    if len(ranges) > MAX_RANGES:
        removed.append(ranges[1])
        ranges[:2] = [ranges[1]._replace(first=ranges[0].first)]
        changed.append(ranges[0])
    return {**dict.fromkeys(undated_records(removed)), **undated_records(changed)}
