"""Finds the rows that other rows have replaced, for watchers that want the previous pairs of old events."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from twistedkv.storage.backend import Backend, RevisionRow, main_of, pack
from twistedkv.storage.optional import Exposes, method_of, optional, overrides


class PreviousRow(NamedTuple):
    """Where a row is, and how large it is."""

    revision: int  # The packed revision.
    value_bytes: int


class FindsPrevious(Protocol):
    """A backend that finds many previous rows in one query. Other backends are asked once for each row."""

    @optional(Exposes.PREVIOUS_ROWS)
    def previous_rows(self, revisions: Sequence[int]) -> dict[int, PreviousRow]:
        """See :func:`previous_rows`; gets the packed revisions of the rows."""


def previous_rows(backend: Backend, rows: Sequence[RevisionRow]) -> dict[int, PreviousRow]:
    """For each row, the newest row of its key before its transaction, unless that is a tombstone. Blocks.

    Returns:
        The rows that were found, by the packed revision of the later row.
    """
    if overrides(backend, FindsPrevious.previous_rows):
        return method_of(backend, FindsPrevious.previous_rows)([row.revision for row in rows])
    return {
        row.revision: PreviousRow(old.revision, len(old.value))
        for row in rows
        for old in backend.range_at(row.key, None, pack(main_of(row.revision)) - 1)
    }
