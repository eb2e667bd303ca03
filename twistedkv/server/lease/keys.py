"""Reads the keys of a lease, which may be millions."""

from collections.abc import Iterator
from itertools import batched
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.applyqueue import ApplyQueue

_KEYS_PER_ITEM: Final = 20  # Copying this many keys counts as one item of a slice.


class LeaseKeys:
    """Copies the keys of leases. A set cannot be read in slices while it changes, so log entries wait for the copy."""

    def __init__(self, queue: ApplyQueue, slicer: Slicer) -> None:
        self._applier, self._queue = queue.applier, queue
        self._slicer = slicer

    async def copy(self, lease_id: int) -> list[bytes]:
        """Copy the keys of a lease as they are between two log entries. The list is empty if there is no such lease."""
        limit = self._slicer.size.items * _KEYS_PER_ITEM
        if not self._applier.is_applying and len(self._keys(lease_id)) <= limit:
            return list(self._keys(lease_id))
        copied: Deferred[None] = Deferred()
        try:
            await self._queue.hold(until=copied)
            return await self._slicer.run(_copy(iter(self._keys(lease_id)), limit))
        finally:
            copied.callback(None)

    async def copy_existing(self, lease_id: int) -> list[bytes]:
        """Like :meth:`copy`, but raises LeaseNotFoundError if the lease does not exist when its keys are copied."""
        keys = await self.copy(lease_id)
        self._applier.lessor.get(lease_id)
        return keys

    def _keys(self, lease_id: int) -> set[bytes] | frozenset[bytes]:
        lessor = self._applier.lessor
        return lessor.get(lease_id).keys if lease_id in lessor else frozenset()


def _copy(keys: Iterator[bytes], limit: int) -> Steps[list[bytes]]:
    found: list[bytes] = []
    for some in batched(keys, limit):
        found += some
        yield
    return found
