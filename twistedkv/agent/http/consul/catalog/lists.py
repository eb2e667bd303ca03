"""The lists of Consul's API, each encoded once for each of its changes, and their versions.

A version changes whenever Consul's index would, even without a change of the list. For example, Spring looks for new
instances when the index of ``catalog/services`` changes, although that list has only names and tags.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from itertools import chain
from typing import Final, assert_never

import orjson
from sortedcontainers import SortedDict

from twistedkv.agent.http.consul.catalog.filters import FilterExpression
from twistedkv.agent.http.consul.catalog.indexes import Checksums, ListVersion
from twistedkv.agent.http.consul.catalog.records import (
    EncodedElement,
    InstanceRecord,
    ServiceRecord,
    node_checks,
    node_fields,
)
from twistedkv.agent.http.consul.registration.definitions import CRITICAL, PASSING, WARNING
from twistedkv.agent.nodes import Node, NodeDirectory, is_shown, node_name
from twistedkv.client.discovery.catalog import Catalog, StatusChanges
from twistedkv.client.discovery.instances import InstanceIdentity
from twistedkv.client.discovery.statuses import Status
from twistedkv.scheduling.slices import Steps

MAX_FILTERS: Final = 16  # At most this many filtered bodies are cached for one list.
ANY_STATE: Final = "any"

_NO_CHECKSUMS: Final = Checksums(0, 0)

_Encoder = Callable[[Sequence[EncodedElement]], bytes]


class ListKind(Enum):
    """The kinds of lists that Consul's API returns."""

    SERVICES = auto()
    FILTERED_SERVICES = auto()  # This has the same body, but an element for each instance.
    NODES = auto()
    CATALOG = auto()  # This kind and the next two are about one service.
    HEALTH = auto()
    SERVICE_CHECKS = auto()
    NODE = auto()  # This kind and the next two are about one node.
    NODE_SERVICES = auto()
    NODE_CHECKS = auto()
    STATE = auto()  # The checks in one state, or in any.


@dataclass(frozen=True, slots=True)
class ListKey:
    """Identifies one list of Consul's API. ``name`` is that of its service, node or state."""

    kind: ListKind
    name: str = ""

    @property
    def service(self) -> str:
        """The service whose changes alone end a blocking query; empty if any change can."""
        return self.name if self.kind in (ListKind.CATALOG, ListKind.HEALTH) else ""


@dataclass(frozen=True, slots=True)
class ListFilter:
    """Which elements of a list a client wants, and in which form."""

    tags: frozenset[str] = frozenset()
    only_passing: bool = False
    first_nodes: frozenset[str] = frozenset()
    is_pretty: bool = False
    expression: FilterExpression | None = None


class ListState:
    """The content of a list at one time."""

    def __init__(self, elements: Sequence[EncodedElement], encode: _Encoder, version: ListVersion) -> None:
        self.elements = elements
        self.version = version
        self._encode = encode
        self._bodies: dict[ListFilter, bytes] = {}

    def body(self, list_filter: ListFilter) -> Steps[bytes]:
        """The JSON of the selected elements. Only an expression takes several slices. Raises ConsulRequestError."""
        if list_filter not in self._bodies:
            elements = list(self.elements)
            if list_filter.tags:
                elements = [element for element in elements if list_filter.tags <= element.tags]
            if list_filter.only_passing:
                elements = [element for element in elements if element.status == PASSING]
            if list_filter.expression is not None:
                elements = yield from list_filter.expression.select(elements)
            if list_filter.first_nodes:
                elements.sort(key=lambda element: element.node not in list_filter.first_nodes)
            if len(self._bodies) >= MAX_FILTERS:
                del self._bodies[next(iter(self._bodies))]
            body = self._encode(elements)
            self._bodies[list_filter] = indented(body) if list_filter.is_pretty else body
        return self._bodies[list_filter]


def indented(body: bytes) -> bytes:
    """Indent JSON for people."""
    return orjson.dumps(orjson.loads(body), option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)


class _Service:
    """The instances of a service, in the order of their nodes and IDs."""

    def __init__(self) -> None:
        self.version = ListVersion()
        self.records: dict[tuple[str, str, str], InstanceRecord] = SortedDict()
        self.in_services: EncodedElement | None = None  # This is None after a change, until it is needed.


class ListCache:
    """Keeps the current state of each list. A list is only encoded when it is requested.

    Attributes:
        directory: the nodes.
    """

    def __init__(self, catalog: Catalog, datacenter: str, own: Node) -> None:
        self.directory = NodeDirectory(own)
        self._catalog = catalog
        self._datacenter = datacenter
        # The versions of everything, of the instances apart from their health, and of the nodes apart from theirs.
        self._version = self._services_version = self._nodes_version = ListVersion()
        self._extinction_revision = 0  # When a service last lost all its instances.
        self._node_checksums: dict[str, Checksums] = {}
        self._records: dict[InstanceIdentity, InstanceRecord] = {}
        self._services: dict[str, _Service] = SortedDict()
        self._nodes: dict[str, EncodedElement] = SortedDict({own.name: self._node_element(own)})
        self._node_checks: dict[str, dict[str, list[EncodedElement]]] = {}  # The checks by node and state.
        self._in_maintenance: set[str] = set()  # The names of nodes.
        self._states: dict[ListKey, ListState] = {}
        catalog.subscribe(self._update)

    def get(self, list_key: ListKey) -> ListState:
        """The current state of a list."""
        version, state = self.version(list_key), self._states.get(list_key)
        if state is None or state.version != version:
            state = ListState(self._elements(list_key), self._encoder(list_key), version)
            if state.elements:  # Clients choose the names, so nothing is cached for an unknown one.
                self._states[list_key] = state
        return state

    def version(self, list_key: ListKey) -> ListVersion:
        """The current version of a list. Its revision grows when the list changes."""
        services, nodes = self._services_version, self._nodes_version
        match list_key.kind:
            case ListKind.SERVICES | ListKind.FILTERED_SERVICES:
                return services
            case ListKind.NODES:
                return nodes
            case ListKind.NODE | ListKind.NODE_SERVICES:
                return ListVersion(max(services.revision, nodes.revision), services.checksum + nodes.checksum)
            case ListKind.CATALOG | ListKind.HEALTH:
                service = self._services.get(list_key.name)
                return service.version if service else ListVersion(self._extinction_revision or self._version.revision)
        return self._version

    # --- changes -----------------------------------------------------------------------------------------------------

    def _update(self, changes: StatusChanges) -> None:
        revision = self._catalog.latest_index
        for identity, status in changes.items():
            if identity.service:
                self._update_instance(identity, status if status and is_shown(status) else None, revision)
        for name in self.directory.update(changes):
            self._update_node(name, revision)

    def _update_instance(self, identity: InstanceIdentity, status: Status | None, revision: int) -> None:
        before = self._records.get(identity)
        previous = before.status if before else None
        known = status or previous
        if known is None or status == previous:
            return
        service = self._services.setdefault(identity.service, _Service())
        record = InstanceRecord(status, self._datacenter, revision, before) if status else None
        old, new = (each.checksums if each else _NO_CHECKSUMS for each in (before, record))
        service.version = service.version.changed(revision, new.with_health - old.with_health)
        self._version = self._version.changed(revision, new.with_health - old.with_health)
        if status is None or previous is None or status.instance != previous.instance:
            self._services_version = self._services_version.changed(revision, new.definition - old.definition)
            service.in_services = None
        position = (node_name(known.instance), identity.id, identity.address)
        if record is not None:
            self._records[identity] = service.records[position] = record
            return
        del self._records[identity], service.records[position]
        if not service.records:
            del self._services[identity.service]
            self._extinction_revision = revision
            self._drop(identity.service, ListKind.CATALOG, ListKind.HEALTH, ListKind.SERVICE_CHECKS)

    def _update_node(self, name: str, revision: int) -> None:
        self._node_checks.pop(name, None)
        node = self.directory.nodes.get(name)
        old, new = self._node_checksums.pop(name, _NO_CHECKSUMS), _NO_CHECKSUMS
        if node is not None and self.directory.identities(name):  # Otherwise, only this agent lists the node.
            new = self._node_checksums[name] = Checksums.of(name, node.is_down)
        self._version = self._version.changed(revision, new.with_health - old.with_health)
        if node is not None and node.maintenance is not None:
            self._in_maintenance.add(name)
        elif name in self._in_maintenance:  # In Consul, removing a check of a node counts as a change of the services.
            self._in_maintenance.remove(name)
            self._services_version = self._services_version.changed(revision)
        before = self._nodes.pop(name, None)
        if node is None:
            self._drop(name, ListKind.NODE, ListKind.NODE_SERVICES, ListKind.NODE_CHECKS)
        else:
            self._nodes[name] = self._node_element(node)
        if new.definition != old.definition or (before and node and before.encoded != self._nodes[name].encoded):
            self._nodes_version = self._nodes_version.changed(revision, new.definition - old.definition)

    def _node_element(self, node: Node) -> EncodedElement:
        return EncodedElement(orjson.dumps(node_fields(node, self._datacenter)), node.name)

    def _drop(self, name: str, *kinds: ListKind) -> None:
        for kind in kinds:
            self._states.pop(ListKey(kind, name), None)

    # --- the lists ---------------------------------------------------------------------------------------------------

    def _elements(self, list_key: ListKey) -> list[EncodedElement]:
        name = list_key.name
        records = self._services[name].records.values() if name in self._services else ()
        match list_key.kind:
            case ListKind.SERVICES:
                return [service.in_services or self._summarize(service) for service in self._services.values()]
            case ListKind.FILTERED_SERVICES:
                return [record.in_catalog for service in self._services.values() for record in service.records.values()]
            case ListKind.NODES:
                return list(self._nodes.values())
            case ListKind.CATALOG:
                return [record.in_catalog for record in records]
            case ListKind.HEALTH:
                return [record.in_health for record in records]
            case ListKind.SERVICE_CHECKS:
                return [check for record in records for check in record.checks]
            case ListKind.NODE | ListKind.NODE_SERVICES:
                return [record.in_node for record in self._records_on(name)]
            case ListKind.NODE_CHECKS:
                return self._checks_on(name)[ANY_STATE] if name in self._nodes else []
            case ListKind.STATE:
                checks = self._node_checks
                return list(chain(*[(checks.get(node) or self._checks_on(node)).get(name, ()) for node in self._nodes]))
            case _:
                assert_never(list_key.kind)

    def _encoder(self, list_key: ListKey) -> _Encoder:
        node = self._nodes.get(list_key.name)
        match list_key.kind:
            case ListKind.SERVICES:
                return partial(_joined, b"{%b}")
            case ListKind.FILTERED_SERVICES:
                return lambda elements: orjson.dumps(_tags_by_name(filter(None, [each.service for each in elements])))
            case ListKind.NODE:
                return partial(_node_with_map, node)
            case ListKind.NODE_SERVICES:
                return partial(_node_with_list, node)
        return partial(_joined, b"[%b]")

    @staticmethod
    def _summarize(service: _Service) -> EncodedElement:
        tags = _tags_by_name(record.service for record in service.records.values())
        service.in_services = EncodedElement(orjson.dumps(tags)[1:-1])
        return service.in_services

    def _records_on(self, node: str) -> list[InstanceRecord]:
        records = [self._records[identity] for identity in self.directory.identities(node) if identity.service]
        return sorted(records, key=lambda record: record.service.details.id)

    def _checks_on(self, name: str) -> dict[str, list[EncodedElement]]:
        if name not in self._node_checks:
            own = node_checks(self.directory.nodes[name])
            checks = [EncodedElement(orjson.dumps(check), name, status=check["Status"]) for check in own]
            checks += [check for record in self._records_on(name) for check in record.checks]
            self._node_checks[name] = {ANY_STATE: checks} | {
                state: [check for check in checks if check.status == state] for state in (PASSING, WARNING, CRITICAL)
            }
        return self._node_checks[name]


def _joined(frame: bytes, elements: Sequence[EncodedElement]) -> bytes:
    return frame % b",".join([element.encoded for element in elements])


def _tags_by_name(records: Iterable[ServiceRecord]) -> dict[str, list[str]]:
    """The tags of each service, whose name has the capitals of its first instance."""
    names: dict[str, str] = {}
    tags: dict[str, set[str]] = {}
    for record in records:
        service = record.instance.service
        if service not in names:
            names[service], tags[service] = record.details.name, set()
        tags[service].update(record.instance.tags)
    return {name: sorted(tags[service]) for service, name in names.items()}


def _node_with_map(node: EncodedElement | None, elements: Sequence[EncodedElement]) -> bytes:
    services = {each.service.details.id: orjson.Fragment(each.encoded) for each in elements if each.service}
    return orjson.dumps(node and {"Node": orjson.Fragment(node.encoded), "Services": services})


def _node_with_list(node: EncodedElement | None, elements: Sequence[EncodedElement]) -> bytes:
    services = _joined(b"[%b]", elements) if elements else b"null"
    return b'{"Node":%b,"Services":%b}' % (node.encoded if node else b"null", services)
