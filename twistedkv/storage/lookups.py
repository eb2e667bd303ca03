"""Optional methods with which a small read of an old revision takes one round trip to the database."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.optional import Exposes, optional


class FoundRow(NamedTuple):
    """A row whose value is empty if it was too large to be read, and the real length of its value."""

    row: RevisionRow
    value_bytes: int

    @property
    def has_value(self) -> bool:
        """Whether the value was read."""
        return len(self.row.value) == self.value_bytes


# The row that a key had at a packed revision, or None if the key did not exist then.
FoundRows = dict[tuple[bytes, int], FoundRow | None]


class FindsRows(Protocol):
    """A backend that looks up many keys in one query. It may leave out either method."""

    @optional(Exposes.FOUND_ROWS)
    def rows_at(self, wanted: Sequence[tuple[bytes, int]], max_value_bytes: int) -> FoundRows:
        """For each ``(key, last)``, the result of ``range_at(key, None, last)``.

        It does not read values that are larger than ``max_value_bytes``. It may leave out any key, which the member
        then reads alone.
        """

    @optional(Exposes.NOTHING)
    def compact_revision(self) -> int:
        """The result of :func:`~twistedkv.storage.mvcc.fetching.compacted_in`, from memory."""
