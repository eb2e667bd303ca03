"""All instances of all services in memory."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Self

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.instances import SERVICES, Instance, log_malformed
from twistedkv.client.kv.statuses import STATUSES, Entry, Status, parse_entry, passing, statuses_of
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.keys import as_bytes
from twistedkv.waiting.deferreds import DeferredGroup


@dataclass(slots=True)
class _Service:
    entries: dict[bytes, Entry] = field(default_factory=dict)
    statuses: Sequence[Status] = ()
    instances: Sequence[Instance] = ()
    index: int = 0


class Catalog:
    """Follows the cluster inside ``async with``, and keeps the last state through an outage.

    Attributes:
        is_loaded: whether the services have been read. Before that, there seem to be none.
    """

    def __init__(self, channel: Channel) -> None:
        self.is_loaded = False
        self._clock = channel.reactor
        self._listed = Mirror(channel, SERVICES, self._changed)
        self._reported = Mirror(channel, STATUSES, self._changed)
        self._services: dict[str, _Service] = {}
        self._stale: set[str] = set()
        self._index = 1
        self._waiting: dict[str, DeferredGroup[None]] = {}  # by service

    async def __aenter__(self) -> Self:
        mirrors = [await self._listed.__aenter__()]
        with suppress(PermissionDeniedError):
            mirrors.append(await self._reported.__aenter__())
        self.is_loaded = True
        for mirror in mirrors:
            for key, value in mirror.items():
                self._changed(Change(as_bytes(key), value, mirror.revision, None))
        self._refresh()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._reported.__aexit__()
        await self._listed.__aexit__()

    @property
    def is_current(self) -> bool:
        """Whether it follows the cluster. If not, it has the last known state."""
        return self._listed.is_current

    def names(self) -> list[str]:
        """The services that have instances in any state."""
        return sorted(self._services)

    def instances(self, service: str) -> Sequence[Instance]:
        """The passing instances of a service, sorted by address. It is the same object until the service changes."""
        return self._services[service].instances if service in self._services else ()

    def statuses(self, service: str) -> Sequence[Status]:
        """All instances of a service, sorted by address. It is the same object until the service changes."""
        return self._services[service].statuses if service in self._services else ()

    def index(self, service: str) -> int:
        """A number that grows with each change of a service; 0 while it has no instances."""
        return self._services[service].index if service in self._services else 0

    @property
    def latest_index(self) -> int:
        """A number above 0 that grows with each change of any service. No service has a higher index."""
        return self._index

    def when_changed(self, service: str = "") -> Deferred[None]:
        """Fires after the next change of a service, or without a name, of any service. May be cancelled."""
        group = self._waiting.setdefault(service, DeferredGroup())

        def forget(cancellation: Failure) -> Failure:
            """Clients choose the names, so empty groups must not pile up."""
            if not group and self._waiting.get(service) is group:
                del self._waiting[service]
            return cancellation

        return group.add().addErrback(forget)

    def _changed(self, change: Change) -> None:
        if not self.is_loaded:
            return
        name = change.key.split(b"/")[1].decode(errors="replace")
        entries = self._services.setdefault(name, _Service()).entries
        entries.pop(change.key, None)
        if change.value is not None:
            try:
                entries[change.key] = parse_entry(change.key, change.value)
            except ValueError as error:
                log_malformed(change.key, error)
        if not self._stale:
            self._clock.callLater(0, self._refresh)  # after the other changes of this transaction
        self._stale.add(name)

    def _refresh(self) -> None:
        stale, self._stale = self._stale, set()
        index = max(self._index + 1, self._listed.revision, self._reported.revision)
        changed = []
        for name in sorted(stale):
            service = self._services[name]
            statuses = tuple(statuses_of(service.entries))
            if statuses != service.statuses:  # after an outage, an instance is put again with a new lease
                service.statuses, service.instances = statuses, passing(statuses)
                service.index = self._index = index
                changed.append(name)
            if not statuses:
                del self._services[name]
        for name in [*changed, ""] if changed else []:
            self._waiting.pop(name, DeferredGroup[None]()).fire(None)
