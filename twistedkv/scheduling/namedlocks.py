"""Locks within one process, which exist only while they are held."""

from bisect import insort
from collections.abc import Callable
from weakref import WeakKeyDictionary

from twisted.internet.defer import DeferredLock


class _OwnedLock(DeferredLock):
    owner: object = None


class NamedLocks:
    """Locks that are identified by a group and a name. Waiting callers get a lock in the order of their ranks."""

    def __init__(self) -> None:
        self._groups: dict[object, dict[bytes, _OwnedLock]] = {}
        self._ranks = WeakKeyDictionary[object, int]()  # The keys are the Deferreds of the waiting callers.

    def owner(self, group: object, name: bytes) -> object:
        """The owner of a lock, or None if it is free."""
        lock = self._groups.get(group, {}).get(name)
        return lock and lock.owner

    async def acquire(self, group: object, name: bytes, owner: object, rank: int = 0) -> Callable[[], None]:
        """Wait for a lock, and return the function that releases it."""
        locks = self._groups.setdefault(group, {})
        lock = locks.setdefault(name, _OwnedLock())
        acquiring = lock.acquire()
        if not acquiring.called:
            self._ranks[acquiring] = rank
            insort(lock.waiting, lock.waiting.pop(), key=self._ranks.__getitem__)
        await acquiring
        lock.owner = owner

        def release() -> None:
            if not lock.waiting:
                del locks[name]
                if not locks and self._groups.get(group) is locks:
                    del self._groups[group]
            lock.release()

        return release

    def discard(self, group: object, error: Callable[[], Exception]) -> None:
        """Forget the locks of a group, and raise an error in the callers that wait for them."""
        for lock in list(self._groups.pop(group, {}).values()):
            while lock.waiting:
                lock.waiting.pop(0).errback(error())
