"""The routes below ``/v1/agent/`` with which applications register services and checks."""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b
from http import HTTPStatus
from typing import Final

import orjson

from twistedkv.agent.http.consul.catalog.filters import Subject, parse_filter
from twistedkv.agent.http.consul.catalog.records import EncodedElement, Fields, ServiceRecord, node_maintenance_check
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.query import ConsulQuery, ConsulRequestError
from twistedkv.agent.http.consul.registration.definitions import (
    CRITICAL,
    PASSING,
    WARNING,
    CheckDefinition,
    ServiceDefinition,
    checked_status,
)
from twistedkv.agent.http.consul.registration.details import SERVICE_MAINTENANCE
from twistedkv.agent.http.consul.registration.registry import AgentRegistry, LocalService
from twistedkv.agent.messages import say
from twistedkv.agent.nodes import NODE_MAINTENANCE
from twistedkv.client.discovery.checks.outcomes import OutputSanitizer
from twistedkv.client.discovery.statuses import MAX_REASON_LENGTH
from twistedkv.scheduling.turns import Slicer

_FOLDERS: Final = ("services", "checks", "service", "check", "maintenance", "health", "force-leave")
_HEARTBEATS: Final = {"pass": PASSING, "warn": WARNING, "fail": CRITICAL}
_NO_INDEXES: Final = {"CreateIndex": 0, "ModifyIndex": 0}
_MAINTENANCE: Final = "maintenance"
_HEALTH_STATUSES: Final = {  # The best status comes first.
    PASSING: HTTPStatus.OK,
    WARNING: HTTPStatus.TOO_MANY_REQUESTS,
    CRITICAL: HTTPStatus.SERVICE_UNAVAILABLE,
    _MAINTENANCE: HTTPStatus.SERVICE_UNAVAILABLE,
}


@dataclass(frozen=True, slots=True)
class AgentAnswer:
    """A response. Only that of ``health/service`` has a ``reason``, which is also its body as plain text."""

    body: bytes = b""
    status: HTTPStatus = HTTPStatus.OK
    reason: str = ""


def is_agent_route(path: Sequence[str]) -> bool:
    """Whether a path below ``/v1/`` is about the agent's services or checks."""
    return len(path) > 1 and path[0] == "agent" and path[1] in _FOLDERS


class AgentRoutes:
    """Answers the requests for which :func:`is_agent_route` holds. Its methods get the path after ``agent``."""

    def __init__(self, registry: AgentRegistry, datacenter: str, slicer: Slicer) -> None:
        self._slicer = slicer
        self._registry = registry
        self._datacenter = datacenter

    async def answer(self, method: bytes, path: Sequence[str], query: ConsulQuery, body: bytes) -> AgentAnswer:
        """Carry out a request. Raises ConsulRequestError or KVError."""
        try:
            await self._registry.until_loaded()
            if method in (b"GET", b"HEAD"):
                if path[0] == "health":
                    return self._health(path)
                return AgentAnswer(orjson.dumps(await self._read(path, query)))
            if method != b"PUT":
                raise _wrong_method()
            await self._write(path, query, body)
        except ValueError as error:
            raise ConsulRequestError(f"Invalid request: {error}") from None
        return AgentAnswer()

    async def _read(self, path: Sequence[str], query: ConsulQuery) -> Fields:
        registry = self._registry
        match path:
            case ["services"]:
                services = {service_id: self._service(service) for service_id, service in registry.services.items()}
                return await self._filtered(services, query, Subject.SERVICE)
            case ["checks"]:
                checks = [check for service in registry.services.values() for check in self._checks(service)]
                by_id = {check["CheckID"]: check | _NO_INDEXES for check in checks + self._node_checks()}
                return await self._filtered(by_id, query, Subject.CHECK)
            case ["service", first, *others] if first not in ("register", "deregister", "maintenance"):
                if query.text("hash"):
                    raise ValueError("twistedkv cannot wait for a change of hash; watch health/service/NAME instead")
                fields = self._service(registry.service("/".join([first, *others])))
                return fields | {"ContentHash": blake2b(orjson.dumps(fields), digest_size=8).hexdigest()}
        raise _wrong_method()

    async def _filtered(self, by_id: Fields, query: ConsulQuery, subject: Subject) -> Fields:
        expression = parse_filter(query.text("filter"), subject)
        if expression is None:
            return by_id
        ids = {EncodedElement(orjson.dumps(fields)): name for name, fields in by_id.items()}
        return {ids[element]: by_id[ids[element]] for element in await self._slicer.run(expression.select(list(ids)))}

    def _health(self, path: Sequence[str]) -> AgentAnswer:
        """The health of this agent's services with an ID or a name, also as the HTTP status, for load balancers."""
        services = self._registry.services.values()
        match path:
            case ["health", "service", "id", *parts]:
                found = [self._with_health(each) for each in services if each.definition.id == _id(parts)]
                body: object = found[0] if found else {"AggregatedStatus": CRITICAL, "Service": None, "Checks": None}
            case ["health", "service", "name", name]:
                body = found = [self._with_health(each) for each in services if each.definition.details.name == name]
            case _:
                raise ValueError("use health/service/id/ID or health/service/name/NAME")
        if not found:
            return AgentAnswer(orjson.dumps(body), HTTPStatus.NOT_FOUND, "Service not found")
        worst = _worst([each["AggregatedStatus"] for each in found])
        return AgentAnswer(orjson.dumps(body), _HEALTH_STATUSES[worst], worst)

    def _with_health(self, service: LocalService) -> Fields:
        checks = [check | _NO_INDEXES for check in self._checks(service) + self._node_checks()]
        status = _worst([_MAINTENANCE if check["Type"] == _MAINTENANCE else check["Status"] for check in checks])
        return {"AggregatedStatus": status, "Service": self._service(service), "Checks": checks}

    async def _write(self, path: Sequence[str], query: ConsulQuery, body: bytes) -> None:
        registry = self._registry
        match path:
            case ["service", "register"]:
                definition = ServiceDefinition.parse(fields := JSONObject.parse(body), registry.node)
                is_new = definition.id not in registry.services
                await registry.register(definition, replaces_checks=query.flag("replace-existing-checks"))
                has_connect = isinstance(fields.raw("Connect"), dict)
                if is_new and has_connect and fields.object("Connect").raw("SidecarService") is not None:
                    say(f"the service {definition.details.name} gets no sidecar, because there is no service mesh")
            case ["service", "deregister", *parts]:
                await registry.deregister(_id(parts))
            case ["service", "maintenance", *parts]:
                await registry.set_maintenance(_id(parts), _reason(query))
            case ["maintenance"]:
                await registry.set_node_maintenance(_reason(query))
            case ["force-leave", node]:
                if query.has("wan"):
                    raise ValueError("there is only one datacenter; to remove one of its nodes, leave out wan")
                await registry.remove_node(node.lower())
            case ["check", "register"]:
                await self._register_check(JSONObject.parse(body))
            case ["check", "deregister", *parts]:
                await self._deregister_check(_id(parts))
            case ["check", "update", *parts]:
                fields = JSONObject.parse(body)
                await self._heartbeat(_id(parts), checked_status(fields.text("Status")), fields.text("Output"))
            case ["check", verb, *parts] if verb in _HEARTBEATS:
                await self._heartbeat(_id(parts), _HEARTBEATS[verb], query.text("note"))
            case _:
                raise _wrong_method()

    async def _register_check(self, fields: JSONObject) -> None:
        name, service_id = fields.text("Name"), fields.text("ServiceID")
        if not name:
            raise ValueError("a check needs a Name")
        check = CheckDefinition.parse(fields, fields.text("ID") or fields.text("CheckID") or name, name)
        if not service_id:
            raise ValueError("twistedkv has no checks of nodes; give the check a ServiceID")
        await self._registry.register_check(service_id, check)

    async def _deregister_check(self, check_id: str) -> None:
        """Remove a check. As in Consul, removing the check that stands for a maintenance ends the maintenance."""
        service_id = check_id.removeprefix(SERVICE_MAINTENANCE)
        if check_id == NODE_MAINTENANCE:
            await self._registry.set_node_maintenance(None)
        elif service_id != check_id and service_id in self._registry.services:
            await self._registry.set_maintenance(service_id, None)
        else:
            await self._registry.deregister_check(check_id)

    async def _heartbeat(self, check_id: str, status: str, output: str) -> None:
        await self._registry.heartbeat(check_id, status, OutputSanitizer().of(output))

    def _service(self, service: LocalService) -> Fields:
        definition = service.definition
        fields = ServiceRecord(definition.instance, definition.details).fields()
        own = {"Service": definition.details.name, "Address": definition.address, "Datacenter": self._datacenter}
        return fields | own

    def _checks(self, service: LocalService) -> list[Fields]:
        definition = service.definition
        record = ServiceRecord(definition.instance, definition.details)
        checks = [record.check(each.result.name, each.result) for each in service.checks]
        maintenance = self._registry.maintenance(definition.instance)
        if maintenance is not None:
            checks.append(record.maintenance_check(maintenance.reason))
        return checks

    def _node_checks(self) -> list[Fields]:
        reason = self._registry.node_maintenance
        return [] if reason is None else [node_maintenance_check(self._registry.node.shown_name, reason)]


def _worst(statuses: Sequence[str]) -> str:
    return max(statuses, key=list(_HEALTH_STATUSES).index, default=PASSING)


def _id(parts: Sequence[str]) -> str:
    if not parts:
        raise ValueError("the path must end with the ID of the service or the check")
    return "/".join(parts)


def _reason(query: ConsulQuery) -> str | None:
    """The reason for a maintenance, which may be empty; None if the maintenance is to end."""
    if not query.text("enable"):
        raise ValueError("add ?enable=true or ?enable=false")
    if len(query.text("reason")) > MAX_REASON_LENGTH:
        raise ValueError(f"a reason can have up to {MAX_REASON_LENGTH} characters")
    return query.text("reason") if query.flag("enable") else None


def _wrong_method() -> ConsulRequestError:
    advice = "read services, checks and service/ID with GET, and use PUT to register, deregister or update"
    return ConsulRequestError(f"Wrong method or path below /v1/agent/: {advice}", HTTPStatus.METHOD_NOT_ALLOWED)
