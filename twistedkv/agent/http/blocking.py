"""Blocking queries, also known as long polls: clients that wait until a list changes."""

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from twisted.internet import defer
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedkv.client.discovery.catalog import Catalog
from twistedkv.scheduling.deferreds import DeferredGroup

MAX_WAIT_S: Final = 600.0  # Consul has the same limit.


class WatchedList(Hashable, Protocol):
    @property
    def service(self) -> str:
        """The name of the list's service; empty if the list is about all services."""


@dataclass(frozen=True, slots=True)
class _Known[L: WatchedList]:
    list_key: L
    version: Hashable


@dataclass(frozen=True, slots=True)
class _Watch:
    clients: DeferredGroup[None]
    task: Deferred[None]


class BlockingQueries[L: WatchedList]:
    """Lets clients wait for changes of lists. They share one watch per list, so other changes cost nothing per client.

    Args:
        version_of: gives a value that changes when a list does.
    """

    def __init__(self, catalog: Catalog, clock: IReactorTime, version_of: Callable[[L], Hashable]) -> None:
        self._catalog = catalog
        self._clock = clock
        self._version_of = version_of
        self._watches: dict[_Known[L], _Watch] = {}

    async def until_changed(self, list_key: L, wait_s: float) -> None:
        """Wait until the list changes, or the time is over. May be cancelled."""
        known = _Known(list_key, self._version_of(list_key))
        watch = self._watches.get(known) or self._start(known)
        try:
            with suppress(defer.TimeoutError):
                await watch.clients.add().addTimeout(wait_s, self._clock)
        finally:
            if not watch.clients and self._watches.get(known) is watch:
                del self._watches[known]
                watch.task.cancel()

    def _start(self, known: _Known[L]) -> _Watch:
        clients = DeferredGroup[None]()

        def ended(result: Failure | None) -> None:
            if result is None or not result.check(CancelledError):
                del self._watches[known]
                clients.fire(result)

        watch = self._watches[known] = _Watch(clients, Deferred.fromCoroutine(self._follow(known)))
        watch.task.addBoth(ended)
        return watch

    async def _follow(self, known: _Known[L]) -> None:
        while self._version_of(known.list_key) == known.version:
            await self._catalog.when_changed(known.list_key.service)
