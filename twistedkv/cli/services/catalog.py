"""All instances of all services in memory, for DNS and HTTP."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.instances import SERVICES, Instance, log_malformed
from twistedkv.client.transport.channel import Channel
from twistedkv.pb.keys import as_bytes
from twistedkv.waiting.deferreds import DeferredGroup


class Catalog:
    """Follows the cluster from :meth:`load` on, and keeps the last state through an outage.

    Attributes:
        mirror: ``async with`` it, and then call :meth:`load`.
    """

    def __init__(self, channel: Channel) -> None:
        self.mirror = Mirror(channel, SERVICES, self._changed)
        self.is_loaded = False
        self._clock = channel.reactor
        self._services: dict[str, dict[bytes, Instance]] = {}
        self._sorted: dict[str, Sequence[Instance]] = {}
        self._indexes: dict[str, int] = {}
        self._waiting: dict[str, DeferredGroup[None]] = {}  # by service

    def load(self) -> None:
        """Take over what the mirror has read first."""
        self.is_loaded = True
        for key, value in self.mirror.items():
            self._changed(Change(as_bytes(key), value, self.mirror.revision, None))

    def names(self) -> list[str]:
        """The services that have instances."""
        return sorted(self._services)

    def instances(self, service: str) -> Sequence[Instance]:
        """The instances of a service, sorted by address. It is the same object until they change."""
        if service in self._services and service not in self._sorted:
            self._sorted[service] = sorted(self._services[service].values(), key=lambda each: each.address)
        return self._sorted.get(service, ())

    def index(self, service: str) -> int:
        """The revision at which the instances were last seen to change; 0 while there are none."""
        return self._indexes.get(service, 0)

    def when_changed(self, service: str) -> Deferred[None]:
        """Fires after the next change of a service. May be cancelled."""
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
        key, new = change.key, None
        if change.value is not None:
            try:
                new = Instance.parse(key, change.value)
            except ValueError as error:
                log_malformed(key, error)
        service = key.removeprefix(SERVICES).partition(b"/")[0].decode(errors="replace")
        instances = self._services.setdefault(service, {})
        old = instances.pop(key, None)
        self._sorted.pop(service, None)
        if new is not None:
            instances[key] = new
        if new != old:  # after an outage, an instance is put again with a new lease
            self._indexes[service] = change.revision
            waiting = self._waiting.pop(service, None)
            if waiting:
                self._clock.callLater(0, waiting.fire, None)  # after the other changes of this transaction
        if not instances:
            del self._services[service]
            self._indexes.pop(service, None)
