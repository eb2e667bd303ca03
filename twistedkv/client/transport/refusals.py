"""Remembers optional requests that the user may not make, so that they are not refused again and again."""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IReactorTime

REMEMBERED_S: Final = 30.0  # a permission may be granted at any time
MAX_REMEMBERED: Final = 1000


class RefusalCache:
    """Recently refused requests: ``if what not in refusals``. The caller chooses how to name a request."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._until_s: dict[object, float] = {}  # the earliest first

    def __contains__(self, what: object) -> bool:
        return what in self._until_s and self._clock.seconds() < self._until_s[what]

    def add(self, what: object) -> None:
        """Record that a request has just been refused."""
        self._until_s.pop(what, None)
        self._until_s[what] = self._clock.seconds() + REMEMBERED_S
        if len(self._until_s) > MAX_REMEMBERED:
            del self._until_s[next(iter(self._until_s))]
