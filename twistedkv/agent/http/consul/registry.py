"""The services that applications have registered with this agent.

Their instances are ordinary registrations, which end with the agent's lease. Applications register only once, so each
definition is also stored in a key without a lease, and read at the next start:

- ``consul/agents/NODE/services/ID`` is a :class:`ServiceDefinition`.
- ``consul/agents/NODE/maintenance`` exists while the whole node is in maintenance, and holds the reason.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Final

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.http.consul.changequeue import ChangeQueue, Names
from twistedkv.agent.http.consul.checks import AgentCheck
from twistedkv.agent.http.consul.definitions import CRITICAL, PASSING, CheckDefinition, ServiceDefinition
from twistedkv.agent.http.consul.details import NODE_MAINTENANCE, CheckLabel
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.pending import PendingWrites
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.records import is_shown
from twistedkv.agent.messages import say
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration import RegistrationSet, RegistrationSpec
from twistedkv.client.discovery.statuses import Maintenance, State, Status, maintenance_key, report_key
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.keyspace.printable import printable
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.scheduling.deferreds import all_of

AGENTS: Final = b"consul/agents/"
MAX_SERVICES: Final = 1000
LEASE_TTL_S: Final = 10

_LOAD_TIMEOUT_S: Final = 5.0
_CATALOG_TIMEOUT_S: Final = 1.0
_UPKEEP_INTERVAL_S: Final = 1.0

_Changes = Mapping[str, ServiceDefinition | None]  # The new definitions by service ID. None removes a service.


@dataclass(frozen=True, slots=True)
class LocalService:
    """A registered service, and the states of its checks."""

    definition: ServiceDefinition
    checks: tuple[AgentCheck, ...]
    spec: RegistrationSpec
    names: Names  # See _names_of().

    def check(self, check_id: str) -> AgentCheck:
        """The check with an ID, which must exist."""
        return next(check for check in self.checks if check.definition.id == check_id)


class _LastingRegistrations(RegistrationSet):
    """A set of registrations that leaves its keys to expire, as applications keep running while the agent restarts."""

    async def inherit_lease_of(self, instance: Instance) -> None:
        """Take over the keys that an earlier process has left, which all have the lease of this instance's report."""
        with suppress(PermissionDeniedError):
            for pair in (await self._channel.unary(RANGE, RangeRequest(key=report_key(instance)))).kvs:
                self._writer.inherit(pair.lease)

    async def _clean_up(self) -> None:
        self._halt()
        self._writer.lease.abandon()


class AgentRegistry(PersistentTask):
    """Keeps the services of one node registered during its block. The catalog must be loaded when the block begins.

    A change raises KVError, and has no effect, if the cluster rejects it. As in Consul, the call returns when this
    agent's catalog shows the change, or at once during an outage.

    Attributes:
        address: the address of the services that are registered without one.
        services: the registered services, by ID.
        node_maintenance: the reason; None unless the node is in maintenance.
    """

    def __init__(self, channel: Channel, catalog: Catalog, node: str, address: str) -> None:
        super().__init__(channel, f"maintain the services of the node {node}")
        self.node = node
        self.address = address
        self.prefix = AGENTS + node.encode() + b"/"
        self.services: dict[str, LocalService] = {}
        self.node_maintenance: str | None = None
        self._catalog = catalog
        self._owners: dict[str, LocalService] = {}  # The service to which each check belongs, by check ID.
        self._registrations = _LastingRegistrations(channel, "register the services", (), LEASE_TTL_S, drain_s=0)
        self._writes = PendingWrites(channel, catalog)
        self._changes = ChangeQueue(self._related)
        self._arriving: set[str] = set()  # The IDs of the new services that are being stored.

    async def until_loaded(self) -> None:
        """Wait for the stored definitions, because applications may start with the agent. Raises ConsulRequestError."""
        try:
            loading = Deferred.fromCoroutine(self._until(lambda: self.has_begun))
            await loading.addTimeout(_LOAD_TIMEOUT_S, self._channel.reactor)
        except defer.TimeoutError:
            reason = "the registered services have not been read yet"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.SERVICE_UNAVAILABLE) from None

    def service(self, service_id: str) -> LocalService:
        """The service with an ID. Raises ConsulRequestError."""
        if service_id not in self.services:
            raise ConsulRequestError(f"Unknown service ID {service_id!r}", HTTPStatus.NOT_FOUND)
        return self.services[service_id]

    def status(self, instance: Instance) -> Status | None:
        """What the catalog has at the name and address of an instance."""
        statuses = self._catalog.statuses(instance.service)
        position = bisect_left(statuses, instance.address, key=lambda status: status.instance.address)
        is_found = position < len(statuses) and statuses[position].instance.address == instance.address
        return statuses[position] if is_found else None

    async def register(self, definition: ServiceDefinition, *, replaces_checks: bool) -> None:
        """Add or change a service. It replaces another one that has its name and address."""

        def changes() -> _Changes:
            before = self.services.get(definition.id)
            kept = before.definition.checks if before and not replaces_checks else ()
            return self._making_room_for(definition.with_checks([*kept, *definition.checks]))

        self._renew(definition.checks)
        await self._change(_names_of(definition), changes)

    async def deregister(self, service_id: str) -> None:
        """Remove a service, if it exists, and end its maintenance."""
        await self._change({("service", service_id)}, lambda: {service_id: None} if service_id in self.services else {})

    async def register_check(self, service_id: str, check: CheckDefinition) -> None:
        """Add or change a check of a service."""

        def changes() -> _Changes:
            definition = self.service(service_id).definition
            return self._making_room_for(definition.with_checks([*definition.checks, check]))

        self._renew([check])
        await self._change({("service", service_id), ("check", check.id)}, changes)

    async def deregister_check(self, check_id: str) -> None:
        """Remove a check, if it exists."""
        await self._change({("check", check_id)}, lambda: dict(self._without_checks({check_id})))

    async def heartbeat(self, check_id: str, status: str, output: str) -> None:
        """Set the status of a TTL check."""
        service = self._owners.get(check_id)
        if service is None:
            raise ConsulRequestError(f"Unknown check ID {check_id!r}", HTTPStatus.NOT_FOUND)
        check = service.check(check_id)
        if not check.definition.ttl_s:
            raise ValueError(f"the check {check_id!r} has no TTL")
        check.heartbeat(status, output)
        await self._until_shown(lambda: self._is_shown(service))

    async def set_maintenance(self, service_id: str, reason: str | None) -> None:
        """Begin the maintenance of a service, as ``tkv service disable`` does, or end it if there is no reason."""

        async def change() -> LocalService:
            service = self.service(service_id)
            instance = service.definition.instance
            key = Key(maintenance_key(instance))
            if reason is None:
                await self._writes.write(TxnRequest(success=[key.delete()]))
            else:
                value = Maintenance(instance.service, instance.address, reason, datetime.now(UTC)).encoded()
                await self._writes.write(TxnRequest(compare=[key.is_missing], success=[key.put(value)]))
            return service

        service = await self._changes.run({("service", service_id)}, change)
        await self._until_shown(lambda: self._is_shown(service) and self._is_disabled(service) == (reason is not None))

    async def set_node_maintenance(self, reason: str | None) -> None:
        """Let all services fail, also those that are registered later, or end that if there is no reason."""

        async def change() -> None:
            if (reason is None) == (self.node_maintenance is None):
                return
            key = Key(self.prefix + b"maintenance")
            await self._writes.write(TxnRequest(success=[key.delete() if reason is None else key.put(reason)]))
            self.node_maintenance = reason
            self.services = {name: self._local(each.definition, each.checks) for name, each in self.services.items()}
            self._publish()

        await self._changes.run({"node"}, change)
        await self._until_shown(lambda: all(map(self._is_shown, self.services.values())))

    # --- the start and the end ---------------------------------------------------------------------------------------

    async def _attempt(self) -> None:
        if not self.has_begun:
            await self._load()
        while True:
            self._succeeded()
            await deferLater(self._channel.reactor, _UPKEEP_INTERVAL_S)
            await self._writes.flush()
            abandoned = [service_id for service_id, service in self.services.items() if self._is_abandoned(service)]
            await all_of([Deferred.fromCoroutine(self._deregister_abandoned(service_id)) for service_id in abandoned])

    async def _deregister_abandoned(self, service_id: str) -> None:
        say(f"the service {service_id} has been critical for longer than DeregisterCriticalServiceAfter")
        await self.deregister(service_id)

    def _is_abandoned(self, service: LocalService) -> bool:
        """Whether a service has been critical for so long that it is to be deregistered.

        A service that the catalog shows as passing never is, because a second agent may have the same node name.
        """
        if not any(check.is_abandoned for check in service.checks):
            return False
        status = self.status(service.definition.instance)
        return status is None or status.state is not State.PASSING

    async def _clean_up(self) -> None:
        await self._registrations.__aexit__()

    async def _load(self) -> None:
        values = {
            pair.key: pair.value async for page in RangeReader(self._channel, self.prefix).pages() for pair in page
        }
        await self._registrations.begin()
        reason = values.pop(self.prefix + b"maintenance", None)
        self.node_maintenance = None if reason is None else reason.decode(errors="replace")
        for key, value in values.items():
            try:
                definition = ServiceDefinition.parse(JSONObject.parse(value), self.address)
                if key != self._key(definition.id).name:
                    raise ValueError("the name of the key does not end with services/ID")
            except ValueError as error:
                say(f"skipping {printable(key)}: {error}")
            else:
                self.services[definition.id] = self._local(definition, tuple(self._resumed_checks(definition)))
        instances = (service.definition.instance for service in self.services.values())
        if remaining := next(filter(self._is_listed, instances), None):
            await self._registrations.inherit_lease_of(remaining)
        self._publish()

    def _resumed_checks(self, definition: ServiceDefinition) -> Iterator[AgentCheck]:
        """Yield the checks after a restart.

        To avoid a gap, those that the catalog shows as passing start as passing.
        """
        status = self.status(definition.instance)
        results = {result.name: result for result in (status.checks if status else ()) if result.is_passing}
        for each in definition.checks:
            result = results.get(each.id)
            check = self._check(definition, each, PASSING if result else CRITICAL, result.output if result else "")
            check.critical_since_s += each.ttl_s  # The next heartbeat may take that long.
            yield check

    # --- changes of definitions --------------------------------------------------------------------------------------

    def _making_room_for(self, definition: ServiceDefinition) -> _Changes:
        """The changes that register a service. It takes its address and the IDs of its checks from other services."""
        changes: dict[str, ServiceDefinition | None] = dict(self._without_checks(set(definition.details.checks)))
        key = definition.instance.key
        replaced = [service_id for service_id, service in self.services.items() if service.spec.key == key]
        if (
            len(self.services) + len(self._arriving) >= MAX_SERVICES
            and not replaced
            and definition.id not in self.services
        ):
            advice = "deregister those that have ended, or use several agents"
            raise ConsulRequestError(f"An agent can have up to {MAX_SERVICES} services: {advice}")
        return changes | dict.fromkeys(replaced) | {definition.id: definition}

    def _renew(self, checks: Sequence[CheckDefinition]) -> None:
        for check in checks:
            if check.id in self._owners:
                self._owners[check.id].check(check.id).renew()

    def _without_checks(self, check_ids: set[str]) -> Iterator[tuple[str, ServiceDefinition]]:
        for check_id in check_ids & self._owners.keys():
            definition = self._owners[check_id].definition
            yield (
                definition.id,
                definition.with_checks([each for each in definition.checks if each.id not in check_ids]),
            )

    def _related(self, names: Names) -> Names:
        """These names, and all names of the services that have one of them."""
        return {*names}.union(*(each.names for each in self.services.values() if not each.names.isdisjoint(names)))

    async def _change(self, names: Names, changes_of: Callable[[], _Changes]) -> None:
        added, removed = await self._changes.run(names, lambda: self._commit(changes_of()))
        await self._until_shown(lambda: all(map(self._is_shown, added)) and not any(map(self._is_listed, removed)))

    async def _commit(self, wanted: _Changes) -> tuple[list[LocalService], list[Instance]]:
        """Store and apply changes. Returns the new services, and the instances that have left their address."""
        before = self.services
        changes = {name: new for name, new in wanted.items() if name not in before or before[name].definition != new}
        if not changes:  # Some clients register again every few seconds.
            return [], []
        request, removed = TxnRequest(), []
        for service_id, new in changes.items():
            request.success.append(self._key(service_id).put(new.encoded()) if new else self._key(service_id).delete())
            if new is not None:  # This branch never runs, but makes the server check the permissions for the instance.
                for key in (new.instance.key, report_key(new.instance), maintenance_key(new.instance)):
                    request.failure.append(RequestOp(request_delete_range=DeleteRangeRequest(key=key, prev_kv=True)))
            if service_id in before and (new is None or new.instance.key != before[service_id].spec.key):
                removed.append(before[service_id].definition.instance)
                request.success.append(Key(maintenance_key(removed[-1])).delete())
        arriving = changes.keys() - before.keys()
        self._arriving |= arriving
        try:
            await self._writes.write(request)
        finally:
            self._arriving -= arriving

        before = self.services  # Other services may have changed meanwhile.
        states = {check.definition.id: check for name in changes if name in before for check in before[name].checks}
        added = [self._local(new, tuple(self._continued_checks(new, states))) for new in changes.values() if new]
        self.services = {name: each for name, each in before.items() if name not in changes}
        self.services.update((service.definition.id, service) for service in added)
        self._publish()
        for service_id in self.services.keys() - before.keys():
            say(f"registered the service {service_id}")
        for service_id in before.keys() - self.services.keys():
            reason = ", because a new one has its name and address" if added else ""
            say(f"deregistered the service {service_id}{reason}")
        return added, removed

    def _continued_checks(
        self, definition: ServiceDefinition, states: Mapping[str, AgentCheck]
    ) -> Iterator[AgentCheck]:
        """The checks of a new definition. One that is registered again keeps its status."""
        for each in definition.checks:
            before = states.get(each.id)
            status, output = (before.status, before.result.output) if before else (each.initial_status, "")
            yield self._check(definition, each, status, output)

    def _check(self, service: ServiceDefinition, check: CheckDefinition, status: str, output: str) -> AgentCheck:
        return AgentCheck(check, self._channel.reactor, f"the service {service.id}", status, output)

    def _local(self, definition: ServiceDefinition, checks: tuple[AgentCheck, ...]) -> LocalService:
        monitors = list(checks)
        if self.node_maintenance is not None:
            maintenance = CheckDefinition(NODE_MAINTENANCE, CheckLabel(NODE_MAINTENANCE))
            monitors.append(self._check(definition, maintenance, CRITICAL, self.node_maintenance))
        return LocalService(
            definition, checks, RegistrationSpec.of(definition.instance, monitors), _names_of(definition)
        )

    def _publish(self) -> None:
        self._owners = {check.definition.id: service for service in self.services.values() for check in service.checks}
        self._registrations.change(list({each.spec.key: each.spec for each in self.services.values()}.values()))

    def _key(self, service_id: str) -> Key:
        return Key(self.prefix + b"services/" + service_id.encode())

    # --- waiting for the catalog -------------------------------------------------------------------------------------

    async def _until_shown(self, is_true: Callable[[], bool]) -> None:
        """Wait for the catalog, but not for long: the change is safe, and may have been overtaken by another one."""

        async def wait() -> None:
            while self._catalog.is_current and not is_true():
                await self._catalog.when_changed()

        with suppress(defer.TimeoutError):
            await Deferred.fromCoroutine(wait()).addTimeout(_CATALOG_TIMEOUT_S, self._channel.reactor)

    def _is_shown(self, service: LocalService) -> bool:
        status = self.status(service.definition.instance)
        if status is None or not is_shown(status) or status.instance != service.definition.instance:
            return False
        expected = {check.definition.id: check.result.is_passing for check in service.checks}
        if self.node_maintenance is not None:
            expected[NODE_MAINTENANCE] = False
        state = State.PASSING if all(expected.values()) else State.FAILING
        results = {result.name: result.is_passing for result in status.checks}
        return results == expected and status.state in (state, State.MAINTENANCE)

    def _is_listed(self, instance: Instance) -> bool:
        status = self.status(instance)
        return status is not None and is_shown(status) and status.instance == instance

    def _is_disabled(self, service: LocalService) -> bool:
        status = self.status(service.definition.instance)
        return status is not None and status.maintenance is not None


def _names_of(definition: ServiceDefinition) -> Names:
    """All that no two services may have in common: the ID, the name with the address, and the IDs of checks."""
    return {("service", definition.id), definition.instance.key, *(("check", check.id) for check in definition.checks)}
