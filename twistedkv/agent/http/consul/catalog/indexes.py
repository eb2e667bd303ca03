"""The indexes of the catalog's lists, which are valid at every agent.

An index is a revision, followed by three digits of a checksum. 42317 means that the list has all changes up to revision
42, and the checksum 317. A revision alone does not identify a list: an agent gets the changes of nodes and of services
on separate watches, drops instances by its own clock after an outage, and sees revisions again after a restore.

This is what an agent does with a query for 42317:

=============  ==================================  ================================================
Its own index  Cause                               Response
=============  ==================================  ================================================
42317          Nothing has changed.                At the next change, or after ``wait``: 42317
40317          The other agent has started later.  The same
45nnn          A change, or a later start          At once: 45nnn
40555          It lags, or has another list.       If it does not catch up in about a second: 43555
=============  ==================================  ================================================

It does not try to catch up with a revision far beyond the cluster's, as in another cluster's index. An agent that
is cut off tries until the end of ``wait``, and then returns its own, lower index.
"""

import json
from collections.abc import Callable
from typing import Final, NamedTuple
from zlib import crc32

from twisted.internet.interfaces import IReactorTime

from twistedkv.agent.http.blocking import BlockingQueries, WatchedList
from twistedkv.client.discovery.catalog import Catalog

CATCH_UP_S: Final = 0.5

_SCALE: Final = 1000  # Up to revision 10**11, an index has at most 14 digits, so Lua prints it without an exponent.
_CHECKSUMS: Final = 997  # They count from 1, so that a number that ends in 000 or 999 matches no list.
_MAX_LEAD: Final = 1000  # By how many revisions another agent may be ahead of what this one knows of the cluster.


class Checksums(NamedTuple):
    """What an instance or a node adds to the checksums of lists."""

    definition: int
    with_health: int

    @classmethod
    def of(cls, definition: object, health: object) -> Checksums:
        """Compute the checksums of two JSON values. Agents of all releases must pass the same ones."""
        first = crc32(json.dumps(definition, sort_keys=True).encode())
        return cls(first, crc32(json.dumps(health).encode(), first))


class ListVersion(NamedTuple):
    """When a list last changed, and the sum of the checksums of what it depends on."""

    revision: int = 1
    checksum: int = 0

    def changed(self, revision: int, difference: int = 0) -> ListVersion:
        """The version after a change that adds ``difference`` to the checksum."""
        return ListVersion(revision, self.checksum + difference)


class ListIndexes[L: WatchedList]:
    """Compares the indexes of clients with the versions of lists."""

    def __init__(self, catalog: Catalog, clock: IReactorTime, version_of: Callable[[L], ListVersion]) -> None:
        self._catalog = catalog
        self._clock = clock
        self._version_of = version_of
        self._queries = BlockingQueries(catalog, clock, version_of)

    async def next_index(self, list_key: L, index: int, wait_s: float) -> int:
        """Wait up to ``wait_s`` for a list that is newer than ``index``, and return the index of the response."""
        start_s = self._clock.seconds()
        known, own = ListVersion(*divmod(index, _SCALE)), self._version(list_key)
        while own.revision <= known.revision and self._may_reach(known):
            waited_s = self._clock.seconds() - start_s
            if own.checksum == known.checksum:
                await self._queries.until_changed(list_key, max(0, wait_s - waited_s))
                changed = self._version(list_key)
                return index if changed == own else self._index_after(known, changed)
            if self._catalog.is_current and self._catalog.age_s < waited_s:  # A server has answered meanwhile.
                return self._index_after(known, own)
            if waited_s >= wait_s:
                break
            await self._queries.until_changed(list_key, min(CATCH_UP_S, wait_s))
            own = self._version(list_key)
        return own.revision * _SCALE + own.checksum

    def _may_reach(self, known: ListVersion) -> bool:
        return not self._catalog.is_current or known.revision <= self._catalog.highest_revision + _MAX_LEAD

    def _index_after(self, known: ListVersion, own: ListVersion) -> int:
        """The index of a list that is newer than the client's, even if its revision is not higher."""
        return max(own.revision, known.revision + 1 if self._may_reach(known) else 0) * _SCALE + own.checksum

    def _version(self, list_key: L) -> ListVersion:
        """The two parts of a list's index. Any list may have lost an element just before the catalog was read."""
        revision, checksum = self._version_of(list_key)
        return ListVersion(max(revision, self._catalog.read_revision), checksum % _CHECKSUMS + 1)
