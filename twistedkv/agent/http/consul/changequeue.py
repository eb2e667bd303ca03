"""Runs changes concurrently unless they concern the same thing, so that none waits for unrelated round trips."""

from collections.abc import Callable, Coroutine, Hashable, Set
from typing import Any

from twisted.internet.defer import Deferred

from twistedkv.scheduling.deferreds import shielded

Names = Set[Hashable]


class ChangeQueue:
    """Changes that have a name in common run in the order of their arrival.

    Args:
        related: returns the given names, and those of all that a change of them would affect now.
    """

    def __init__(self, related: Callable[[Names], Names]) -> None:
        self._related = related
        self._running: set[Hashable] = set()  # The names of the running changes.
        self._waiting: dict[Deferred[Names], Names] = {}  # The oldest change comes first.
        self._is_starting = False

    def run[T](self, names: Names, change: Callable[[], Coroutine[Any, Any, T]]) -> Deferred[T]:
        """Run a change in its turn. It goes on if the result is cancelled, because it may have been stored already."""
        turn: Deferred[Names] = Deferred()
        self._waiting[turn] = names
        result = shielded(Deferred.fromCoroutine(self._run(turn, change)))
        self._start_next()
        return result

    async def _run[T](self, turn: Deferred[Names], change: Callable[[], Coroutine[Any, Any, T]]) -> T:
        held = await turn
        try:
            return await change()
        finally:
            self._running -= held
            self._start_next()

    def _start_next(self) -> None:
        if self._is_starting:  # A change has ended at once. The loop below continues, and the stack does not grow.
            return
        self._is_starting = True
        try:
            while found := self._next():
                turn, held = found
                del self._waiting[turn]
                self._running |= held
                turn.callback(held)
        finally:
            self._is_starting = False

    def _next(self) -> tuple[Deferred[Names], Names] | None:
        """The oldest change that has no name in common with a running or an earlier one, and all its names."""
        earlier: set[Hashable] = set()
        for turn, names in self._waiting.items():
            if self._running.isdisjoint(names) and earlier.isdisjoint(names):
                related = self._related(names)
                if self._running.isdisjoint(related) and earlier.isdisjoint(related):
                    return turn, related
            earlier |= names
        return None
