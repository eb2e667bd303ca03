"""Finds the changes of a range of keys."""

from collections import deque
from typing import NamedTuple, Protocol

from twistedkv.storage.backend import FROM_KEY, Backend, pack
from twistedkv.storage.optional import Exposes, optional
from twistedkv.storage.paging import scan_page

_WINDOW = 1_000


class ChangeRow(NamedTuple):
    """Some columns of a :class:`~twistedkv.storage.backend.RevisionRow`."""

    revision: int
    key: bytes
    version: int


class FoundRevisions(NamedTuple):
    """The packed revisions at which a range of keys has changed, ascending."""

    revisions: list[int]
    last: int  # The list is complete up to this packed revision.


class FindsChanges(Protocol):
    """A backend that finds the changes of some keys without reading those of all others. Each method is optional."""

    @optional(Exposes.NOTHING)
    def next_changes(self, key: bytes, end: bytes, first: int, last: int, limit: int) -> FoundRevisions | None:
        """Return the first rows of a range of keys with ``first <= revision <= last`` (packed), at most ``limit``.

        To keep the call short, it may stop at any revision from ``first`` on. If it returns None, the member reads all
        rows instead. ``end`` is that of :meth:`latest_changes`.
        """
        return None

    @optional(Exposes.NOTHING)
    def latest_changes(self: Backend, key: bytes, end: bytes, first: int, last: int, limit: int) -> list[ChangeRow]:
        """Return the last ``limit`` rows of a range of keys with ``first <= revision <= last`` (packed), descending.

        Args:
            end: exclusive; ``b"\\0"`` for all keys from ``key`` on.
        """
        found: list[ChangeRow] = []
        while last >= first and len(found) < limit:
            floor = start = max(first, last - pack(_WINDOW))
            window: deque[ChangeRow] = deque(maxlen=limit - len(found))
            while rows := scan_page(self, start, last, _WINDOW).rows:
                window += (ChangeRow(row.revision, row.key, row.version) for row in rows if within(row.key, key, end))
                start = rows[-1].revision + 1
            found += reversed(window)
            last = floor - 1
        return found


def within(name: bytes, key: bytes, end: bytes) -> bool:
    """Whether a key is in a range."""
    return key <= name and (end == FROM_KEY or name < end)
