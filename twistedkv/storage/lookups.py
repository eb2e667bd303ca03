"""Optional methods with which a small read of an old revision takes one round trip to the database."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.optional import Exposes, optional

# The row that a key had at a packed revision, or None if the key did not exist then.
FoundRows = dict[tuple[bytes, int], RevisionRow | None]


class FindsRows(Protocol):
    """A backend that looks up many keys in one query. It may leave out either method."""

    @optional(Exposes.FOUND_ROWS)
    def rows_at(self, wanted: Sequence[tuple[bytes, int]], max_value_bytes: int) -> FoundRows:
        """For each ``(key, last)``, the result of ``range_at(key, None, last)``.

        It leaves out rows with a larger value than ``max_value_bytes``, and may leave out others. The member reads
        those one by one.
        """

    @optional(Exposes.NOTHING)
    def compact_revision(self) -> int:
        """The result of :func:`~twistedkv.storage.mvcc.fetching.compacted_in`, from memory."""
