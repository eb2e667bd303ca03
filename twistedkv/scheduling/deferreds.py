"""Many callers that wait for one event, and one caller that waits for many events."""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, FirstError, gatherResults
from twisted.python.failure import Failure


class DeferredGroup[T]:
    """Deferreds that wait for the same event. A Deferred that is cancelled leaves the group."""

    def __init__(self) -> None:
        self._waiting: dict[Deferred[T], None] = {}  # The dict serves as an ordered set.

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self) -> Deferred[T]:
        """Return a new Deferred, which the next :meth:`fire` fires."""
        waiting: Deferred[T] = Deferred(lambda cancelled: self._waiting.pop(cancelled, None))
        self._waiting[waiting] = None
        return waiting

    def fire(self, result: T | Failure) -> None:
        """Fire all Deferreds in the order of their creation.

        Deferreds that their callbacks add wait for the next call.
        """
        for waiting in list(self._waiting):
            self.fire_one(waiting, result)

    def fire_one(self, waiting: Deferred[T], result: T | Failure) -> None:
        """Fire one Deferred of the group, unless it has fired or was cancelled."""
        if waiting in self._waiting:
            del self._waiting[waiting]
            waiting.callback(result)


def shielded[T](work: Deferred[T]) -> Deferred[T]:
    """Return a Deferred for the result of ``work``. If it is cancelled, ``work`` goes on and keeps its result."""
    waiting: Deferred[T] = Deferred()
    work.addBoth(lambda result: result if waiting.called else waiting.callback(result))
    return waiting


async def all_of[T](waiting: Sequence[Deferred[T]]) -> list[T]:
    """Wait for all results.

    Unlike ``gatherResults``, this raises the first error without a wrapper, even if it is a cancellation.
    """
    try:
        return await gatherResults(waiting, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()


async def first_of(*waiting: Deferred[Any]) -> int:
    """Wait until one of the Deferreds has fired, and cancel the others. Returns its position, or raises its error."""
    try:
        _, position = await DeferredList(waiting, fireOnOneCallback=True, fireOnOneErrback=True, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
    finally:
        for deferred in waiting:
            deferred.cancel()
    return int(position)
