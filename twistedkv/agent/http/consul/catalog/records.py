"""Nodes, instances and checks in the JSON of Consul."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from ipaddress import ip_address
from typing import Any, Final
from uuid import NAMESPACE_DNS, uuid5

import orjson

from twistedkv import __version__
from twistedkv.agent.http.consul.catalog.indexes import Checksums
from twistedkv.agent.http.consul.registration.definitions import CRITICAL, PASSING, status_of
from twistedkv.agent.http.consul.registration.details import SERVICE_MAINTENANCE, CheckLabel, ServiceDetails
from twistedkv.agent.nodes import NODE_MAINTENANCE, Node, node_name, shown_node_name
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, State, Status

# The lowest version on which Nomad places services. A higher one would make clients expect more of the API.
_API_VERSION: Final = "1.8.0"
_OWN_CHECK: Final = "Registration"
_NO_REASON: Final = "Maintenance mode is enabled for this {}."
_NODE_INDEXES: Final = {"CreateIndex": 1, "ModifyIndex": 1}  # Nodes and their checks do not record when they changed.
_ALIVE, _FAILED = 1, 4  # The statuses of a member in Serf.

Fields = dict[str, Any]


@dataclass(frozen=True, slots=True, eq=False, weakref_slot=True)
class EncodedElement:
    """One encoded element of a list, with the facts by which a query selects and sorts it."""

    encoded: bytes
    node: str = ""
    tags: frozenset[str] = frozenset()  # The tags, in lower case.
    status: str = PASSING
    service: ServiceRecord | None = None


@dataclass(frozen=True, slots=True)
class ServiceRecord:
    """The fields of an instance and its checks that the catalog and the agent's own lists have in common."""

    instance: Instance
    details: ServiceDetails

    def fields(self) -> Fields:
        """The instance, without the name of its service."""
        instance, details = self.instance, self.details
        host = "" if instance.consul.get("HasAddress") is False else instance.host
        address = {"Address": host, "Port": instance.port or 0}
        tagged = {**dict.fromkeys(_address_tags(host), address), **details.tagged_addresses}
        return address | {
            "ID": details.id,
            "Tags": instance.tags,
            **({"TaggedAddresses": tagged} if tagged else {}),
            "Meta": instance.meta,
            "Weights": {"Passing": instance.weight, "Warning": details.warning_weight},
            "EnableTagOverride": details.allows_tag_override,
        }

    def check(self, check_id: str, result: CheckResult) -> Fields:
        """Return the fields of one of the instance's checks."""
        label = self.details.checks.get(check_id) or CheckLabel(result.name)
        check = _check(shown_node_name(self.instance), check_id, label.name, status_of(result))
        return check | {"Notes": label.notes, "Output": result.output, "Type": label.kind} | self.owner()

    def maintenance_check(self, reason: str) -> Fields:
        """Return the fields of the check that the instance has while it is disabled."""
        check_id = SERVICE_MAINTENANCE + self.details.id
        check = _check(shown_node_name(self.instance), check_id, "Service Maintenance Mode", CRITICAL)
        return check | {"Notes": reason or _NO_REASON.format("service"), "Type": "maintenance"} | self.owner()

    def owner(self) -> Fields:
        """Return the fields that assign a check to the instance."""
        return {"ServiceID": self.details.id, "ServiceName": self.details.name, "ServiceTags": self.instance.tags}


class InstanceRecord:
    """One state of one instance. Each of its forms is encoded when it is first needed.

    Args:
        index: the index of the change that has led to this state.
        before: the previous state of the instance.
    """

    def __init__(self, status: Status, datacenter: str, index: int, before: InstanceRecord | None) -> None:
        self.status = status
        self._instance = status.instance
        self._datacenter = datacenter
        self._checked_index = index
        self._created_index: int = before._created_index if before else index
        self._modified_index: int = before._modified_index if before and before._instance == self._instance else index

    @property
    def name(self) -> str:
        """The name of the service, with the capitals that it was registered with."""
        return self.service.details.name

    @cached_property
    def checksums(self) -> Checksums:
        """The instance's part in the checksums of lists."""
        instance, status = self._instance, self.status
        definition = (instance.service, instance.address, instance.tags, instance.meta, instance.weight)
        results = [(check.name, status_of(check), check.output) for check in status.checks]
        return Checksums.of((definition, instance.consul), (status.state.value, status.output, results))

    @cached_property
    def in_health(self) -> EncodedElement:
        """The instance's element of ``/v1/health/service/NAME``."""
        node = Node.of(self.status)
        checks = [*node_checks(node), *self._checks]
        fields = {"Node": node_fields(node, self._datacenter), "Service": self._in_node, "Checks": checks}
        return self._element(fields, PASSING if self.status.state is State.PASSING else CRITICAL)

    @cached_property
    def in_catalog(self) -> EncodedElement:
        """The instance's element of ``/v1/catalog/service/NAME``, which says nothing about its health."""
        node = node_fields(Node.of(self.status), self._datacenter)
        node["NodeMeta"] = node.pop("Meta")
        service = self._service() | {"Name": self.name, "Kind": ""}
        prefixed = {f"Service{name}": value for name, value in service.items()}
        return self._element(node | prefixed | self._indexes(self._modified_index))

    @cached_property
    def in_node(self) -> EncodedElement:
        """The instance's element of ``/v1/catalog/node/NODE``."""
        return self._element(self._in_node)

    @cached_property
    def checks(self) -> Sequence[EncodedElement]:
        """The instance's elements of ``/v1/health/checks/NAME``."""
        return [self._element(check, check["Status"]) for check in self._checks]

    @cached_property
    def service(self) -> ServiceRecord:
        """The instance with its details."""
        return ServiceRecord(self._instance, ServiceDetails.of(self._instance))

    def _element(self, fields: Fields, status: str = PASSING) -> EncodedElement:
        tags = frozenset(tag.lower() for tag in self._instance.tags)
        return EncodedElement(orjson.dumps(fields), node_name(self._instance), tags, status, self.service)

    def _indexes(self, modified_index: int) -> Fields:
        return {"CreateIndex": self._created_index, "ModifyIndex": modified_index}

    @property
    def _in_node(self) -> Fields:
        return self._service() | {"Service": self.name} | self._indexes(self._modified_index)

    def _service(self) -> Fields:
        return self.service.fields() | {"Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {}}

    @property
    def _checks(self) -> list[Fields]:
        record, results = self.service, _results(self.status)
        checks = [] if self.status.maintenance is None else [record.maintenance_check(self.status.maintenance.reason)]
        for number, result in enumerate(results, 1):
            if result.name in record.details.checks:
                checks.append(record.check(result.name, result))
            elif result.name != NODE_MAINTENANCE:
                suffix = f":{number}" if len(results) > 1 else ""
                checks.append(record.check(f"service:{record.details.id}{suffix}", result))
        return [check | self._indexes(self._checked_index) for check in checks]


def node_maintenance_check(node: str, reason: str) -> Fields:
    """The check of a node that is in maintenance."""
    check = _check(node, NODE_MAINTENANCE, "Node Maintenance Mode", CRITICAL)
    return check | {"Notes": reason or _NO_REASON.format("node"), "Type": "maintenance"}


def node_checks(node: Node) -> list[Fields]:
    """The checks of a node itself."""
    serf = _check(node.shown_name, "serfHealth", "Serf Health Status", CRITICAL if node.is_down else PASSING)
    if node.has_agent:
        serf["Output"] = "Agent not live or unreachable" if node.is_down else "Agent alive and reachable"
    checks = [] if node.maintenance is None else [node_maintenance_check(node.shown_name, node.maintenance)]
    return [check | _NODE_INDEXES for check in (*checks, serf)]


def node_fields(node: Node, datacenter: str) -> Fields:
    """A node, as ``/v1/catalog/nodes`` lists it."""
    return {
        "ID": node_id(node.name),
        "Node": node.shown_name,
        "Address": node.address,
        "Datacenter": datacenter,
        "TaggedAddresses": dict.fromkeys(["lan", "wan", *_address_tags(node.address)], node.address),
        "Meta": {},
    } | _NODE_INDEXES


def member(node: Node, datacenter: str) -> Fields:
    """A node, as ``/v1/agent/members`` lists it. There is no gossip, so it has no port."""
    tags = {"dc": datacenter, "role": "node", "id": node_id(node.name), "build": f"{_API_VERSION}:", "vsn": "2"}
    return {
        "Name": node.shown_name,
        "Addr": node.address,
        "Port": 0,
        "Tags": tags,
        "Status": _FAILED if node.is_down else _ALIVE,
    }


def agent(node: Node, datacenter: str) -> Fields:
    """The answer to ``/v1/agent/self``. Go's client requires that each value at the top is an object."""
    config = {
        "Datacenter": datacenter,
        "PrimaryDatacenter": datacenter,
        "NodeName": node.shown_name,
        "NodeID": node_id(node.name),
        "Revision": f"twistedkv {__version__}",
        "Server": False,
        "Version": _API_VERSION,
    }
    return {
        "Config": config,
        "Member": member(node, datacenter),
        "DebugConfig": {},
        "Coord": {},
        "Stats": {},
        "Meta": {},
    }


def _results(status: Status) -> Sequence[CheckResult]:
    """Return the check results to show for an instance.

    An instance without a node has at least one, because Fabio and Traefik's watch notice an instance only by its
    checks.

    Clients derive the health from the checks. So these must agree with the state, also while the report lags behind it.
    """
    if status.state is State.PASSING:
        results = [check if check.is_passing else CheckResult(check.name, True) for check in status.checks]
    elif status.state is State.FAILING and not status.is_node_down and all(check.is_passing for check in status.checks):
        results = [CheckResult(_OWN_CHECK, False, "The instance is not in service.")]
    else:
        results = list(status.checks)
    return (
        results if results or status.instance.node else [CheckResult(_OWN_CHECK, True, "The instance is registered.")]
    )


def _check(node: str, check_id: str, name: str, status: str) -> Fields:
    return {
        "Node": node,
        "CheckID": check_id,
        "Name": name,
        "Status": status,
        "Notes": "",
        "Output": "",
        "ServiceID": "",
        "ServiceName": "",
        "ServiceTags": [],
        "Type": "",
        "ExposedPort": 0,
        "Definition": {},
    }


@lru_cache(maxsize=16_384)
def node_id(name: str) -> str:
    """The ID of the node with a name."""
    return str(uuid5(NAMESPACE_DNS, name))


def _address_tags(host: str) -> list[str]:
    try:
        version = ip_address(host).version
    except ValueError:
        return []
    return [f"lan_ipv{version}", f"wan_ipv{version}"]
