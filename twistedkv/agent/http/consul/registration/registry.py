"""The services that applications have registered with this agent.

Their instances are ordinary registrations, which end with the agent's lease. Applications register only once, so each
definition is also stored in a key without a lease, and read at the next start:

- ``consul/agents/NODE/services/ID`` is a :class:`ServiceDefinition`.
- ``consul/agents/NODE/maintenance`` exists while the whole node is in maintenance, and holds the reason.
- ``consul/agents/NODE/checks/ID`` belongs to the :class:`TTLStore`.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.http.consul.changequeue import ChangeQueue, Names
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.registration.checks import AgentCheck
from twistedkv.agent.http.consul.registration.definitions import (
    CRITICAL,
    PASSING,
    CheckDefinition,
    ServiceDefinition,
    status_of,
)
from twistedkv.agent.http.consul.registration.details import CheckLabel
from twistedkv.agent.http.consul.registration.maintenance import disabling, enabling, is_alone
from twistedkv.agent.http.consul.registration.nodekeys import DEFAULT_RETENTION_S, NodeRegistrations
from twistedkv.agent.http.consul.registration.pending import PendingWrites
from twistedkv.agent.http.consul.registration.restoreguard import RestoreGuard
from twistedkv.agent.http.consul.registration.ttlstore import TTLStore
from twistedkv.agent.messages import say
from twistedkv.agent.nodes import NODE_MAINTENANCE, Node, is_shown
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.catalog import Catalog, StatusChanges
from twistedkv.client.discovery.instances import Instance, InstanceIdentity
from twistedkv.client.discovery.nodes import AGENTS, forget_node
from twistedkv.client.discovery.registration import RegistrationSpec
from twistedkv.client.discovery.statuses import Maintenance, State, Status, maintenance_keys, read_statuses, report_key
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RequestOp, TxnRequest
from twistedkv.scheduling.deferreds import all_of
from twistedkv.text.printable import printable

MAX_SERVICES: Final = 1000

_LOAD_TIMEOUT_S: Final = 5.0
_LAST_CHECK_S: Final = 2.0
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


class AgentRegistry(PersistentTask):
    """Keeps the services of one node registered during its block. The catalog must be loaded when the block begins.

    A change raises KVError, and has no effect, if the cluster rejects it. As in Consul, the call returns when this
    agent's catalog shows the change, or at once during an outage.

    Args:
        retention_s: how long the node remains in the catalog if this agent dies.

    Attributes:
        services: the registered services, by ID.
        node_maintenance: the reason; None unless the node is in maintenance.
    """

    def __init__(self, channel: Channel, catalog: Catalog, node: Node, retention_s: int = DEFAULT_RETENTION_S) -> None:
        super().__init__(channel, f"maintain the services of the node {node.name}")
        self.node = node
        self.prefix = AGENTS + node.name.encode() + b"/"
        self.services: dict[str, LocalService] = {}
        self.node_maintenance: str | None = None
        self._catalog = catalog
        self._owners: dict[str, LocalService] = {}  # The service to which each check belongs, by check ID.
        self._registrations = NodeRegistrations(channel, node, retention_s, self._share_addresses)
        self._guard = RestoreGuard(channel, catalog, node.name, self.prefix, self._restored)
        self._was_restored = False
        self._maybe_retired: dict[InstanceIdentity, Instance] = {}
        self._ttls = TTLStore(channel, catalog, self._guard, self.prefix + b"checks/", self._ttl_check)
        self._writes = PendingWrites(channel, catalog, self._guard)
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
        """What the catalog has for an instance."""
        return self._catalog.status(instance.identity)

    def maintenance(self, instance: Instance) -> Maintenance | None:
        """The maintenance of an instance. Until the instance is registered, the catalog has it under the address."""
        status = self.status(instance) or self._catalog.status(instance.identity.without_node)
        return None if status is None else status.maintenance

    async def register(self, definition: ServiceDefinition, *, replaces_checks: bool) -> None:
        """Add or change a service."""

        def changes() -> _Changes:
            before = self.services.get(definition.id)
            kept = before.definition.checks if before and not replaces_checks else ()
            return self._making_room_for(definition.with_checks([*kept, *definition.checks]))

        self._renew(definition.checks)
        await self._change(_names_of(definition), changes, definition.checks)

    async def deregister(self, service_id: str) -> None:
        """Remove a service, if it exists, and end its maintenance."""
        await self._change({("service", service_id)}, lambda: {service_id: None} if service_id in self.services else {})

    async def register_check(self, service_id: str, check: CheckDefinition) -> None:
        """Add or change a check of a service."""

        def changes() -> _Changes:
            definition = self.service(service_id).definition
            return self._making_room_for(definition.with_checks([*definition.checks, check]))

        self._renew([check])
        await self._change({("service", service_id), ("check", check.id)}, changes, [check])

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
        await self._until_shown(lambda: self._is_shown(service), self._ttls.save([check_id]))

    async def set_maintenance(self, service_id: str, reason: str | None) -> None:
        """Begin the maintenance of a service, or end it if there is no reason."""

        async def change() -> LocalService:
            service = self.service(service_id)
            instance = service.definition.instance
            if reason is None:
                await self._writes.write(TxnRequest(success=enabling(self._catalog, instance, is_explicit=True)))
            else:
                await self._writes.write(disabling(self._catalog, instance, reason))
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
        await self._until_shown(lambda: all(map(self._is_shown, self.services.values())) and self._is_node_shown())

    async def remove_node(self, name: str) -> None:
        """Remove a node that is down from the catalog. Raises ConsulRequestError or KVError."""
        index = self._catalog.latest_index
        if not await forget_node(self._channel, name):
            raise ConsulRequestError(f"Unknown node {name!r}", HTTPStatus.NOT_FOUND)
        await self._until_shown(lambda: self._catalog.latest_index != index)

    # --- the start and the end ---------------------------------------------------------------------------------------

    async def _persist(self) -> None:
        self._catalog.subscribe(self._catalog_changed)
        await super()._persist()

    async def _attempt(self) -> None:
        if not self.has_begun:
            await self._load()
        while True:
            self._succeeded()
            await deferLater(self._channel.reactor, _UPKEEP_INTERVAL_S)
            await self._writes.flush()
            if self._catalog.is_current:
                await self._undo_restore()
            await self._ttls.flush()
            self._unshare_addresses()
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
        return status is None or status.state not in (State.PASSING, State.WARNING)

    async def leave(self) -> None:
        """End the work, and leave the catalog as a stopped agent of Consul does. Otherwise the node is dead."""
        await self.__aexit__()
        if self.has_begun:  # Operators often restart the agents right after a restore.
            with suppress(KVError, defer.TimeoutError):
                undoing = Deferred.fromCoroutine(self._undo_restore_at_end())
                await undoing.addTimeout(_LAST_CHECK_S, self._channel.reactor)
        await self._registrations.leave_catalog()

    async def _clean_up(self) -> None:
        await self._registrations.__aexit__()

    async def _load(self) -> None:
        pairs = await self._guard.check()
        await self._ttls.load([pairs.pop(key) for key in list(pairs) if key.startswith(self._ttls.prefix)])
        await self._registrations.begin()
        maintenance = pairs.pop(self.prefix + b"maintenance", None)
        self.node_maintenance = None if maintenance is None else maintenance.value.decode(errors="replace")
        definitions = []
        for key, pair in pairs.items():
            try:
                definition = ServiceDefinition.parse(JSONObject.parse(pair.value), self.node)
                if key != self._key(definition.id).name:
                    raise ValueError("the name of the key does not end with services/ID")
            except ValueError as error:
                say(f"skipping {printable(key)}: {error}")
            else:
                definitions.append(definition)
        statuses = (status for name in self._catalog.names() for status in self._catalog.statuses(name))
        remaining = filter(None, map(self._remaining, definitions))
        await self._registrations.prepare(
            [status.instance.service for status in statuses if status.instance.node == self.node.name],
            next((status.instance for status in remaining), None),
        )
        for definition in definitions:
            checks = tuple(self._resumed_check(definition, check) for check in definition.checks)
            self.services[definition.id] = self._local(definition, checks)
        self._publish()

    def _remaining(self, definition: ServiceDefinition) -> Status | None:
        """The status that an earlier process has left, unless its lease has expired."""
        status = self.status(definition.instance)
        if status is None or status.is_node_down or not is_shown(status):
            return None
        return status if status.instance.consul.get("ID") == definition.id else None

    def _resumed_check(self, service: ServiceDefinition, definition: CheckDefinition) -> AgentCheck:
        """A check after a restart of the agent. The first row that applies gives its status and output.

        =====  ===================================  ==========================================================
        Check  The earlier process has left         The check starts with
        =====  ===================================  ==========================================================
        TTL    a state in the :class:`TTLStore`     that state and its deadline
        probe  a report                             the reported result, so that a quick restart leaves no gap
        any    none of these, because they expired  ``critical``
        =====  ===================================  ==========================================================
        """
        is_ttl, stored = bool(definition.ttl_s), self._ttls.states.get(definition.id)
        report = self._remaining(service)
        reported = {result.name: result for result in report.checks}.get(definition.id) if report else None
        if is_ttl and stored is not None:
            check = self._check(service, definition, stored.status, stored.output)
            check.deadline_s = min(stored.deadline_s, check.deadline_s)
        elif reported is not None and not is_ttl:
            check = self._check(service, definition, status_of(reported), reported.output)
        else:
            check = self._check(service, definition, CRITICAL, "")
        # The next heartbeat may take a whole TTL, so the time until deregistration starts after that.
        check.critical_since_s += definition.ttl_s
        return check

    # --- restores of the cluster --------------------------------------------------------------------------------------

    def _catalog_changed(self, changes: StatusChanges) -> None:
        for identity, status in changes.items():
            if status is not None and identity.node == self.node.name and identity.service:
                self._guard.include(maintenance_keys(status.instance), may_exist=status.maintenance is not None)
                if status.is_node_down or self._was_restored:
                    self._maybe_retired[identity] = status.instance

    def _restored(self, key: bytes) -> None:
        self._ttls.mark_lost(key)
        self._was_restored = True

    async def _undo_restore(self) -> None:
        await self._guard.check_if_due()
        if self._was_restored:  # The watches may not have noticed it.
            self._registrations.compare_all()
            self._catalog_changed({status.instance.identity: status for status in await read_statuses(self._channel)})
            self._was_restored = False
        # The retained report of an earlier process would show a retired instance as down for days.
        for identity, instance in list(self._maybe_retired.items()):
            service = self.services.get(identity.id)
            if service is None or service.definition.instance.identity != identity:
                await self._registrations.forget(instance)
            del self._maybe_retired[identity]

    async def _undo_restore_at_end(self) -> None:
        await self._guard.check()
        while self._was_restored and not self._catalog.is_current:  # Until then, no states of checks are stored.
            await deferLater(self._channel.reactor, _LAST_CHECK_S / 20)
        await self._ttls.flush()

    # --- addresses that several instances share ----------------------------------------------------------------------

    def _share_addresses(self, keys: Collection[bytes]) -> None:
        self._move([service for service in self.services.values() if service.spec.key in keys], is_shared=True)

    def _unshare_addresses(self) -> None:
        """Move instances to the keys of their addresses when those are free again."""
        taken, moving = {service.spec.key for service in self.services.values()}, []
        for service in self.services.values():
            instance = service.definition.instance
            if instance.key not in taken and self._catalog.is_current and is_alone(self._catalog, instance):
                taken.add(instance.key)
                moving.append(service)
        self._move(moving, is_shared=False)

    def _move(self, services: Sequence[LocalService], *, is_shared: bool) -> None:
        for service in services:
            instance = service.spec.instance or service.definition.instance
            spec = self._registrations.spec(instance, service.spec.checks, is_shared=is_shared)
            self.services[service.definition.id] = replace(service, spec=spec)
        if services:
            self._publish()

    # --- changes of definitions --------------------------------------------------------------------------------------

    def _making_room_for(self, definition: ServiceDefinition) -> _Changes:
        """The changes that register a service. It takes the IDs of its checks from other services."""
        if len(self.services) + len(self._arriving) >= MAX_SERVICES and definition.id not in self.services:
            advice = "deregister those that have ended, or use several agents"
            raise ConsulRequestError(f"An agent can have up to {MAX_SERVICES} services: {advice}")
        return dict(self._without_checks(set(definition.details.checks))) | {definition.id: definition}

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

    async def _change(
        self, names: Names, changes_of: Callable[[], _Changes], renewed: Sequence[CheckDefinition] = ()
    ) -> None:
        async def change() -> tuple[list[LocalService], list[Instance], Deferred[object]]:
            added, removed = await self._commit(changes_of())
            check_ids = {check.id for check in renewed if check.ttl_s}
            check_ids |= {check_id for check_id in self._ttls.states if self._ttl_check(check_id) is None}
            return added, removed, self._ttls.save(check_ids)

        added, removed, saving = await self._changes.run(names, change)
        await self._until_shown(
            lambda: all(map(self._is_shown, added)) and not any(map(self._is_listed, removed)), saving
        )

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
                for key in (new.instance.key, report_key(new.instance), *maintenance_keys(new.instance)):
                    request.failure.append(RequestOp(request_delete_range=DeleteRangeRequest(key=key, prev_kv=True)))
            if service_id in before and (new is None or new.instance.key != before[service_id].definition.instance.key):
                removed.append(before[service_id].definition.instance)
                request.success.extend(enabling(self._catalog, removed[-1], is_explicit=False))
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
            say(f"deregistered the service {service_id}")
        return added, removed

    def _continued_checks(
        self, definition: ServiceDefinition, states: Mapping[str, AgentCheck]
    ) -> Iterator[AgentCheck]:
        """The checks of a new definition. One that is registered again keeps its status and its deadline."""
        for each in definition.checks:
            before = states.get(each.id)
            status, output = (before.status, before.result.output) if before else (each.initial_status, "")
            check = self._check(definition, each, status, output)
            if before is not None and before.definition.ttl_s == each.ttl_s:
                check.deadline_s = before.deadline_s
            yield check

    def _ttl_check(self, check_id: str) -> AgentCheck | None:
        check = self._owners[check_id].check(check_id) if check_id in self._owners else None
        return check if check is not None and check.definition.ttl_s else None

    def _check(self, service: ServiceDefinition, check: CheckDefinition, status: str, output: str) -> AgentCheck:
        return AgentCheck(check, self._channel.reactor, f"the service {service.id}", status, output)

    def _local(self, definition: ServiceDefinition, checks: tuple[AgentCheck, ...]) -> LocalService:
        monitors = list(checks)
        if self.node_maintenance is not None:
            maintenance = CheckDefinition(NODE_MAINTENANCE, CheckLabel(NODE_MAINTENANCE))
            monitors.append(self._check(definition, maintenance, CRITICAL, self.node_maintenance))
        key, before = definition.instance.key, self.services.get(definition.id)
        if before is not None and before.definition.instance.key == key:
            is_shared = before.spec.key != key
        else:
            is_shared = any(other.spec.key == key for other in self.services.values())
        spec = self._registrations.spec(definition.instance, monitors, is_shared=is_shared)
        return LocalService(definition, checks, spec, _names_of(definition))

    def _publish(self) -> None:
        self._owners = {check.definition.id: service for service in self.services.values() for check in service.checks}
        self._registrations.publish([service.spec for service in self.services.values()], self.node_maintenance)

    def _key(self, service_id: str) -> Key:
        return Key(self.prefix + b"services/" + service_id.encode())

    # --- waiting for the catalog -------------------------------------------------------------------------------------

    async def _until_shown(self, is_true: Callable[[], bool], saving: Deferred[object] | None = None) -> None:
        """Wait for the catalog, but not for long: the change is safe, and may have been overtaken by another one."""

        async def wait() -> None:
            if saving is not None:
                await saving
            while self._catalog.is_current and not is_true():
                await self._catalog.when_changed()

        with suppress(defer.TimeoutError):
            await Deferred.fromCoroutine(wait()).addTimeout(_CATALOG_TIMEOUT_S, self._channel.reactor)

    def _is_shown(self, service: LocalService) -> bool:
        status = self.status(service.definition.instance)
        if status is None or not is_shown(status) or status.instance != service.definition.instance:
            return False
        expected = {check.definition.id: check.status for check in service.checks}
        if self.node_maintenance is not None:
            expected[NODE_MAINTENANCE] = CRITICAL
        results = {result.name: status_of(result) for result in status.checks}
        agrees = status.maintenance is not None or (status.state is State.PASSING) == ({*results.values()} <= {PASSING})
        return results == expected and agrees and not status.is_node_down

    def _is_node_shown(self) -> bool:
        status = self._catalog.status(self._registrations.node_identity)
        return status is None or Node.of(status).maintenance == self.node_maintenance

    def _is_listed(self, instance: Instance) -> bool:
        status = self.status(instance)
        return status is not None and is_shown(status) and status.instance == instance

    def _is_disabled(self, service: LocalService) -> bool:
        status = self.status(service.definition.instance)
        return status is not None and status.maintenance is not None


def _names_of(definition: ServiceDefinition) -> Names:
    """All that no two services may have in common: the ID, and the IDs of checks."""
    return {("service", definition.id), *(("check", check.id) for check in definition.checks)}
