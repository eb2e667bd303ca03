"""The catalog: an in-memory copy of the instances of services, which a watch keeps current."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.client.awaitable import returns_deferred
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.entries import CatalogEntries
from twistedkv.client.discovery.instances import SERVICES, Instance, InstanceIdentity, is_service_name
from twistedkv.client.discovery.mergedwatch import MergedWatch
from twistedkv.client.discovery.nodes import NODES
from twistedkv.client.discovery.outages import GRACE_S, OutageDetector, ProbeReply, ServerProbe
from twistedkv.client.discovery.statuses import STATUSES, Status, passing
from twistedkv.client.kv.rangereader import RangeReader, quorum_error
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError, KVError, PermissionDeniedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.deferreds import DeferredGroup, first_of

# The catalog remembers the last index of at most this many services without instances.
MAX_EMPTY_SERVICES: Final = 10_000
# The interval at which the catalog checks whether it has been granted the permission to read the statuses.
PERMISSION_CHECK_S: Final = 30.0

# The new status of each instance that has changed; None if it is gone. A node's own status has no service.
StatusChanges = Mapping[InstanceIdentity, Status | None]

_log = Logger()


@dataclass(slots=True)
class _Service:
    """The instances of one service. Its sequences are built on demand, so a change costs the same at any size."""

    index: int = 0
    by_identity: dict[InstanceIdentity, Status] = field(default_factory=dict)
    _statuses: Sequence[Status] | None = None
    _instances: Sequence[Instance] | None = None

    def statuses(self) -> Sequence[Status]:
        if self._statuses is None:
            self._statuses = tuple(self.by_identity[identity] for identity in sorted(self.by_identity))
        return self._statuses

    def instances(self) -> Sequence[Instance]:
        if self._instances is None:
            self._instances = tuple(passing(self.statuses()))
        return self._instances

    def update(self, identity: InstanceIdentity, status: Status | None) -> bool:
        """Set an instance's status, and return whether it changed. A new lease alone, after an outage, is no change."""
        before = self.by_identity.get(identity)
        if status == before and _times(status) == _times(before):
            return False
        if status is None:
            del self.by_identity[identity]
        else:
            self.by_identity[identity] = status
        self._statuses = self._instances = None
        return True


class Catalog(PersistentTask):
    """The instances of one service or of all, kept up to date until the end of the ``async with`` block.

    During an outage it keeps the last state. Afterwards, an instance whose lease expired during the outage has up to 20
    seconds to register again before it is dropped. One that fails, was stopped or was disabled is dropped immediately.

    Args:
        name: follow only this service, which needs only the permissions for its keys.
        probe: to share with other catalogs of the channel.
        with_nodes: also follow the nodes of agents, if the user may read them. Only :meth:`subscribe` reports them.
        allow_stale: start even without a quorum, with one member's data, which is not current.

    Attributes:
        is_loaded: whether the services have been read. Until then, the catalog is empty.

    Raises:
        ValueError: the name is not a valid service name, or you ask for a service that the catalog does not follow.
        RuntimeError: you read the catalog before its block.
    """

    def __init__(
        self,
        channel: Channel,
        name: str = "",
        *,
        probe: ServerProbe | None = None,
        with_nodes: bool = False,
        allow_stale: bool = False,
    ) -> None:
        if name and not is_service_name(name):
            raise ValueError(f"{name!r} cannot be the name of a service; use lower-case letters, digits, _ and -")
        super().__init__(channel, f"follow the service {name}" if name else "follow the services")
        self.is_loaded = False
        self._name = name
        self._allow_stale = allow_stale
        folder = name.encode() + b"/" if name else b""
        self._listed, self._reported = SERVICES + folder, STATUSES + folder
        self._probe = probe or ServerProbe(channel)
        self._outages = OutageDetector(channel)
        self._entries = CatalogEntries(self._outages)
        self._watch: MergedWatch | None = None
        self._has_statuses = True
        self._has_nodes = with_nodes
        self._is_keeping = False  # Whether the catalog is keeping instances whose leases have expired.
        self._revision = 0  # The revision of the latest change.
        self._read_revision = self._probed_revision = self._connections = 0
        self._publishing: IDelayedCall | None = None
        self._services: dict[str, _Service] = {}
        self._nodes = _Service()
        self._subscribers: list[Callable[[StatusChanges], object]] = []
        self._emptied: dict[str, int] = {}  # The indexes of services without instances, lowest first.
        self._forgotten_index = 0  # The highest index that was dropped from `_emptied`.
        self._index = 1
        self._waiting_by_service: dict[str, DeferredGroup[None]] = {}

    @property
    def is_current(self) -> bool:
        """Whether the catalog is in sync with the cluster. If not, it holds the last known state."""
        return self._watch is not None and self._watch.is_connected and not self._outages.is_lost

    @property
    def age_s(self) -> float:
        """How long ago a server last confirmed that the catalog is in sync. That happens once a second."""
        return float(self._channel.reactor.seconds() - self._outages.answered_s)

    @property
    def has_statuses(self) -> bool:
        """Whether the user may read ``service-status/``. If not, the catalog knows only passing instances."""
        return self._has_statuses

    def names(self) -> list[str]:
        """The services that have instances in any state."""
        self._check_known()
        return sorted(self._services)

    def instances(self, service: str) -> Sequence[Instance]:
        """The passing instances of a service, sorted by address. It is the same object until the service changes."""
        self._check_known(service)
        return self._services[service].instances() if service in self._services else ()

    def statuses(self, service: str) -> Sequence[Status]:
        """All instances of a service in any state, by address. It is the same object until the service changes."""
        self._check_known(service)
        return self._services[service].statuses() if service in self._services else ()

    def status(self, identity: InstanceIdentity) -> Status | None:
        """The status of the instance with an ``identity``; None if there is no such instance."""
        service = self._services.get(identity.service) if identity.service else self._nodes
        return None if service is None else service.by_identity.get(identity)

    def subscribe(self, subscriber: Callable[[StatusChanges], object]) -> None:
        """Call a function now with all statuses by identity, and later with those that change. None means removal."""
        self._subscribers.append(subscriber)
        services = (*self._services.values(), self._nodes)
        subscriber({identity: status for service in services for identity, status in service.by_identity.items()})

    def index(self, service: str) -> int:
        """A number that grows with each change of a service, even the removal of its last instance; 0 if unknown."""
        if service in self._services:
            return self._services[service].index
        return self._emptied.get(service, self._forgotten_index)

    @property
    def latest_index(self) -> int:
        """A number above 0 that grows with each change of any service. No service has a higher index."""
        return self._index

    @property
    def read_revision(self) -> int:
        """The revision at which all services were last read. The catalog does not know what was removed before it."""
        return self._read_revision

    @property
    def connections(self) -> int:
        """How often the watches have started or resumed. Each time, the cluster may have been restored."""
        return self._connections

    @property
    def highest_revision(self) -> int:
        """The cluster's revision as of about a second ago, or :attr:`latest_index` if that is higher."""
        return max(self._index, self._revision, self._probed_revision)

    @returns_deferred
    async def when_changed(self, service: str = "", *, index: int | None = None) -> bool:
        """Wait for the next change of a service, or without a name, of any service, and return True.

        Args:
            index: an earlier result of :meth:`index`, or of :attr:`latest_index` without a name. If there has been a
                change since then, the call returns immediately.
        """
        self._check_known(service)
        if index is not None and index != (self.index(service) if service else self._index):
            return True
        group = self._waiting_by_service.setdefault(service, DeferredGroup())
        try:
            await group.add()
        finally:
            # Clients choose the names, so empty groups must not pile up.
            if not group and self._waiting_by_service.get(service) is group:
                del self._waiting_by_service[service]
        return True

    def spared(self, read_at: int) -> dict[bytes, Instance]:
        """Return the instances that count as present even if an outage has left their keys missing at ``read_at``.

        ``tkv render`` uses this.
        """
        return self._entries.spared(read_at)

    def _check_known(self, service: str = "") -> None:
        """Refuse a read whose empty result would not mean that there are no instances."""
        if self._work is None:
            raise RuntimeError("this catalog has not read the services yet; use it in an `async with` block")
        if service and self._name and service != self._name:
            raise ValueError(f"this catalog follows only {self._name!r}; for other services, make one without a name")

    # --- following the cluster ---------------------------------------------------------------------------------------

    async def _attempt(self) -> None:
        try:
            await self._read()
            prefixes = [self._listed, self._reported] if self._has_statuses else [self._listed]
            # The nodes have a separate watch. If it were merged, each change would wait for the progress of that watch.
            start = partial(
                MergedWatch, self._channel, revision=self._revision, on_events=self._apply, on_resumed=self._connected
            )
            with ExitStack() as stack:
                watches = [start(prefixes), start([NODES], is_quiet=True)] if self._has_nodes else [start(prefixes)]
                await self._follow(*map(stack.enter_context, watches))
        except CompactedError:  # This is also raised if a backup was restored, which lacks the latest registrations.
            self._outages.interrupt()
        except PermissionDeniedError:
            if self._watch is None:  # If the watch was running, the next attempt shows which permission was withdrawn.
                raise
        finally:
            self._watch = None

    async def _read(self) -> None:
        # Only the first read may be stale. A later one could go back in time.
        outage = await quorum_error(self._channel, self._listed) if self._allow_stale and not self._begun else None
        reader = partial(RangeReader, self._channel, serializable=outage is not None)
        listed = reader(self._listed)
        pairs = await _pairs_of(listed)
        try:
            pairs += await _pairs_of(reader(self._reported, listed.revision))
        except PermissionDeniedError:
            if self._has_statuses:
                advice = "to see failing and disabled instances, grant the permission to read the prefix {prefix}"
                _log.warn(advice, prefix=self._reported.decode())
            self._has_statuses = False
        else:
            self._has_statuses = True
        try:
            if self._has_nodes:
                pairs += await _pairs_of(reader(NODES, listed.revision))
        except PermissionDeniedError:
            self._has_nodes = False
            advice = "to see nodes without services, grant the permission to read the prefix {prefix}, and restart"
            _log.info(advice, prefix=NODES.decode())
        self._entries.replace(pairs)
        self._revision = listed.revision
        if outage is not None:
            self.is_loaded, self._read_revision = True, self._revision
            self._publish()
            self._begin_despite(outage)
        self._publish_soon()

    async def _follow(self, watch: MergedWatch, *others: MergedWatch) -> None:
        for each in (watch, *others):
            await each.create()
        self._watch = watch
        self._connected()
        self._outages.confirm(ProbeReply(self._channel.reactor.seconds(), self._revision))
        self.is_loaded, self._read_revision = True, self._revision
        self._publish()
        self._succeeded()
        work = [watch.follow(), self._probe_server(watch), *([] if self._has_statuses else [self._until_permitted()])]
        work += [other.follow() for other in others]
        await first_of(*map(Deferred.fromCoroutine, work))

    def _connected(self) -> None:
        self._connections += 1

    async def _probe_server(self, watch: MergedWatch) -> None:
        while True:
            reply = await self._probe.next_reply(self._listed)
            self._probed_revision = reply.revision
            if watch.is_connected:
                self._outages.confirm(reply)
                self._entries.expire()
                self._log_grace()
                self._publish_soon()

    def _log_grace(self) -> None:
        count = self._entries.kept_instances
        if count and not self._is_keeping:
            text = "after an outage, waiting up to {grace_s:g} s for instances to register again: {count}"
            _log.info(text, grace_s=GRACE_S, count=count)
        self._is_keeping = count > 0

    async def _until_permitted(self) -> None:
        start, end = prefix_range(self._reported)
        while True:
            await deferLater(self._channel.reactor, PERMISSION_CHECK_S)
            try:
                await self._channel.unary(RANGE, RangeRequest(key=start, range_end=end, count_only=True))
            except KVError:
                continue
            return

    def _apply(self, events: list[Event]) -> None:
        for event in events:
            if event.type == Event.DELETE:
                self._entries.delete(event.kv.key)
            else:
                self._entries.put(event.kv)
        self._revision = max(self._revision, events[-1].kv.mod_revision)
        self._publish_soon()

    async def _clean_up(self) -> None:
        if self._publishing is not None and self._publishing.active():
            self._publishing.cancel()

    # --- publishing changes ------------------------------------------------------------------------------------------

    def _publish_soon(self) -> None:
        """Publish changes in a later turn: a program that waits for one may end the block, and so cancel our caller."""
        if self._publishing is None or not self._publishing.active():
            self._publishing = self._channel.reactor.callLater(0, self._publish)

    def _publish(self) -> None:
        changes = {}
        for identity, status in self._entries.take_changes().items():
            service = self._services.setdefault(identity.service, _Service()) if identity.service else self._nodes
            if service.update(identity, status):
                changes[identity] = status
            if not service.by_identity:
                self._services.pop(identity.service, None)
        if not changes:
            return
        changed = {identity.service for identity in changes} - {""}
        # With the revision, an index is still valid after a restart of the program. A restored backup has a lower one.
        self._index = max(self._index + 1, self._revision)
        for name in changed:
            self._set_index(name)
        for subscriber in self._subscribers:
            subscriber(changes)
        for group in [self._waiting_by_service.pop(name, None) for name in (*sorted(changed), "")]:
            if group is not None:
                group.fire(None)

    def _set_index(self, name: str) -> None:
        self._emptied.pop(name, None)
        if name in self._services:
            self._services[name].index = self._index
            return
        self._emptied[name] = self._index
        if len(self._emptied) > MAX_EMPTY_SERVICES:
            self._forgotten_index = self._emptied.pop(next(iter(self._emptied)))


def _times(status: Status | None) -> list[datetime | None]:
    """The timestamps in a status, which comparing two statuses ignores."""
    if status is None:
        return []
    return [record.since for record in (status.instance, status.maintenance, *status.checks) if record is not None]


async def _pairs_of(reader: RangeReader) -> list[KeyValue]:
    return [pair async for page in reader.pages() for pair in page]
