"""Instances in the JSON of Consul. Each host is a node, which is named after it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import ip_address
from typing import Any, Final
from uuid import NAMESPACE_DNS, uuid5

import orjson

from twistedkv import __version__
from twistedkv.agent.http.consul.details import NODE_MAINTENANCE, SERVICE_MAINTENANCE, CheckLabel, ServiceDetails
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, State, Status

_API_VERSION: Final = "1.7.3"  # The release of Consul that the tests compare with.
_OWN_CHECK: Final = "Registration"
_NO_REASON: Final = "Maintenance mode is enabled for this {}."
_NODE_INDEXES: Final = {"CreateIndex": 1, "ModifyIndex": 1}  # A node never changes.

Fields = dict[str, Any]


@dataclass(frozen=True, slots=True)
class EncodedElement:
    """One encoded element of a list, with the facts by which a query selects and sorts it."""

    encoded: bytes
    host: str = ""
    tags: frozenset[str] = frozenset()  # The tags, in lower case.
    is_passing: bool = True


def is_shown(status: Status) -> bool:
    """Whether Consul would know the instance. One that is leaving or has left counts as deregistered."""
    return status.is_registered and status.state is not State.LEAVING


@dataclass(frozen=True, slots=True)
class ServiceRecord:
    """The fields of an instance and its checks that the catalog and the agent's own lists have in common."""

    instance: Instance
    details: ServiceDetails

    def fields(self) -> Fields:
        """The instance, without the name of its service."""
        instance, details = self.instance, self.details
        address = {"Address": instance.host, "Port": instance.port or 0}
        return address | {
            "ID": details.id,
            "Tags": instance.tags,
            "TaggedAddresses": {**dict.fromkeys(_address_tags(instance.host), address), **details.tagged_addresses},
            "Meta": instance.meta,
            "Weights": {"Passing": instance.weight, "Warning": details.warning_weight},
            "EnableTagOverride": details.allows_tag_override,
        }

    def check(self, check_id: str, result: CheckResult) -> Fields:
        """Return the fields of one of the instance's checks."""
        label = self.details.checks.get(check_id) or CheckLabel(result.name)
        check = _check(self.instance.host, check_id, label.name, result.is_passing)
        return check | {"Notes": label.notes, "Output": result.output, "Type": label.kind} | self.owner()

    def maintenance_check(self, reason: str) -> Fields:
        """Return the fields of the check that the instance has while it is disabled."""
        check = _check(self.instance.host, f"{SERVICE_MAINTENANCE}{self.details.id}", "Service Maintenance Mode", False)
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
        return self._record.details.name

    @cached_property
    def in_health(self) -> EncodedElement:
        """The instance's element of ``/v1/health/service/NAME``."""
        node = self._node() | {"Meta": {}} | _NODE_INDEXES
        service = self._service() | {"Service": self.name} | self._indexes(self._modified_index)
        checks = [_node_check(self._instance.host), *self._checks()]
        return self._element({"Node": node, "Service": service, "Checks": checks}, self.status.state is State.PASSING)

    @cached_property
    def in_catalog(self) -> EncodedElement:
        """The instance's element of ``/v1/catalog/service/NAME``, which says nothing about its health."""
        service = self._service() | {"Name": self.name, "Kind": ""}
        prefixed = {f"Service{name}": value for name, value in service.items()}
        return self._element(self._node() | {"NodeMeta": {}} | prefixed | self._indexes(self._modified_index), True)

    @cached_property
    def in_state(self) -> Sequence[EncodedElement]:
        """The instance's elements of ``/v1/health/state/any``."""
        return [self._element(check, check["Status"] == "passing") for check in self._checks()]

    @cached_property
    def _record(self) -> ServiceRecord:
        return ServiceRecord(self._instance, ServiceDetails.of(self._instance))

    def _element(self, fields: Fields, is_passing: bool) -> EncodedElement:
        tags = frozenset(tag.lower() for tag in self._instance.tags)
        return EncodedElement(orjson.dumps(fields), self._instance.host, tags, is_passing)

    def _indexes(self, modified_index: int) -> Fields:
        return {"CreateIndex": self._created_index, "ModifyIndex": modified_index}

    def _node(self) -> Fields:
        host = self._instance.host
        return {
            "ID": _node_id(host),
            "Node": host,
            "Address": host,
            "Datacenter": self._datacenter,
            "TaggedAddresses": dict.fromkeys(["lan", "wan", *_address_tags(host)], host),
        }

    def _service(self) -> Fields:
        return self._record.fields() | {"Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {}}

    def _checks(self) -> list[Fields]:
        record, results = self._record, _results(self.status)
        checks = [] if self.status.maintenance is None else [record.maintenance_check(self.status.maintenance.reason)]
        for number, result in enumerate(results, 1):
            if result.name == NODE_MAINTENANCE:
                checks.append(node_maintenance_check(self._instance.host, result.output) | record.owner())
            elif result.name in record.details.checks:
                checks.append(record.check(result.name, result))
            else:
                suffix = f":{number}" if len(results) > 1 else ""
                checks.append(record.check(f"service:{record.details.id}{suffix}", result))
        return [check | self._indexes(self._checked_index) for check in checks]


def node_maintenance_check(node: str, reason: str) -> Fields:
    """The check of a node that is in maintenance."""
    check = _check(node, NODE_MAINTENANCE, "Node Maintenance Mode", False)
    return check | {"Notes": reason or _NO_REASON.format("node"), "Type": "maintenance"}


def node_in_state(host: str) -> EncodedElement:
    """A node's own element of ``/v1/health/state/any``."""
    return EncodedElement(orjson.dumps(_node_check(host)), host)


def agent(name: str, datacenter: str) -> bytes:
    """The answer to ``/v1/agent/self``. Go's client requires that each value at the top is an object."""
    config = {
        "Datacenter": datacenter,
        "PrimaryDatacenter": datacenter,
        "NodeName": name,
        "NodeID": _node_id(name),
        "Revision": f"twistedkv {__version__}",
        "Server": False,
        "Version": _API_VERSION,
    }
    member = {"Name": name, "Addr": "127.0.0.1", "Port": 0, "Tags": {"dc": datacenter, "role": "node"}, "Status": 1}
    return orjson.dumps({"Config": config, "DebugConfig": {}, "Coord": {}, "Member": member, "Stats": {}, "Meta": {}})


def _results(status: Status) -> Sequence[CheckResult]:
    """Return the check results to show for an instance.

    There is always at least one, because Fabio and Traefik's watch notice an instance only by its checks.

    Clients derive the health from the checks. So these must agree with the state, also while the report lags behind it.
    """
    if status.state is State.PASSING:
        results = [check if check.is_passing else replace(check, is_passing=True, output="") for check in status.checks]
    elif status.state is State.FAILING and all(check.is_passing for check in status.checks):
        results = [CheckResult(_OWN_CHECK, False, "The instance is not in service.")]
    else:
        results = list(status.checks)
    return results or [CheckResult(_OWN_CHECK, True, "The instance is registered.")]


def _check(host: str, check_id: str, name: str, is_passing: bool) -> Fields:
    return {
        "Node": host,
        "CheckID": check_id,
        "Name": name,
        "Status": "passing" if is_passing else "critical",
        "Notes": "",
        "Output": "",
        "ServiceID": "",
        "ServiceName": "",
        "ServiceTags": [],
        "Type": "",
        "ExposedPort": 0,
        "Definition": {},
    }


def _node_check(host: str) -> Fields:
    """The node's check, which always passes: the instances of a dead machine leave with their leases."""
    return _check(host, "serfHealth", "Serf Health Status", True) | _NODE_INDEXES


def _node_id(host: str) -> str:
    return str(uuid5(NAMESPACE_DNS, host))


def _address_tags(host: str) -> list[str]:
    try:
        version = ip_address(host).version
    except ValueError:
        return []
    return [f"lan_ipv{version}", f"wan_ipv{version}"]
