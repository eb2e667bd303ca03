"""Blocking queries: clients that wait until the index of a list is no longer the one that they have."""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedkv.cli.services.consul.answers import Answers, Topic
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.waiting.deferreds import DeferredGroup


@dataclass(frozen=True, slots=True)
class _Known:
    topic: Topic
    index: int


@dataclass(frozen=True, slots=True)
class _Watch:
    clients: DeferredGroup[None]
    task: Deferred[None]


class BlockingQueries:
    """All clients of one list share one watch, so a change that leaves the list as it is costs nothing for each."""

    def __init__(self, catalog: Catalog, answers: Answers) -> None:
        self._catalog = catalog
        self._answers = answers
        self._watches: dict[_Known, _Watch] = {}

    async def until_changed(self, topic: Topic, index: int) -> None:
        """Wait while the list has this index. May be cancelled.

        Unlike Consul, this does not wait for a higher index than the list has: that is from another process.
        """
        if self._answers.get(topic).index != index:
            return
        known = _Known(topic, index)
        watch = self._watches.get(known) or self._start(known)
        try:
            await watch.clients.add()
        finally:
            if not watch.clients and self._watches.get(known) is watch:
                del self._watches[known]
                watch.task.cancel()

    def _start(self, known: _Known) -> _Watch:
        clients = DeferredGroup[None]()

        def ended(result: Failure | None) -> None:
            if result is None or not result.check(CancelledError):
                del self._watches[known]
                clients.fire(result)

        watch = self._watches[known] = _Watch(clients, Deferred.fromCoroutine(self._follow(known)))
        watch.task.addBoth(ended)
        return watch

    async def _follow(self, known: _Known) -> None:
        while self._answers.get(known.topic).index == known.index:
            await self._catalog.when_changed(known.topic.service)
