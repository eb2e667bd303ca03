"""Finds the latest changes of a range of keys."""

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


class FindsChanges(Protocol):
    """A backend that finds the latest changes of some keys without reading those of all others."""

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
