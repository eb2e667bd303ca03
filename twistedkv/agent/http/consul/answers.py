"""The lists of Consul's API, each encoded once for each of its changes, and their indexes.

The upper bits of an index are the index of the catalog, so an index grows. The lower bits are a checksum of the
list. Another process, or this one before a restart, may have reached the same count with another list; without the
checksum, its clients would take their outdated list for the current one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, assert_never
from zlib import crc32

import orjson

from twistedkv.agent.http.consul.records import EncodedElement, InstanceRecord, is_shown, node_in_state
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.statuses import Status

MAX_FILTERS: Final = 16  # At most this many filtered bodies are cached for one list.

# The number of distinct checksums. With it, an index fits JavaScript's numbers for eight billion revisions.
_CHECKSUMS: Final = 1 << 20


class ListKind(Enum):
    """The kinds of lists that Consul's API returns."""

    SERVICES = auto()
    CATALOG = auto()  # This kind and the next two are about one service.
    HEALTH = auto()
    SERVICE_CHECKS = auto()
    ALL_CHECKS = auto()
    PASSING_CHECKS = auto()
    CRITICAL_CHECKS = auto()
    NO_CHECKS = auto()  # The empty list for states that no check has here, such as "warning".


@dataclass(frozen=True, slots=True)
class ListKey:
    """Identifies one list of Consul's API. Each list has its own index."""

    kind: ListKind
    service: str = ""


@dataclass(frozen=True, slots=True)
class ListFilter:
    """Which elements of a list a client wants, and in which form."""

    tags: frozenset[str] = frozenset()
    only_passing: bool = False
    first_hosts: frozenset[str] = frozenset()
    is_pretty: bool = False


class ListState:
    """The content and the index of a list at one time."""

    def __init__(self, kind: ListKind, elements: Sequence[EncodedElement], count: int) -> None:
        self.elements = elements
        self._frame = b"{%b}" if kind is ListKind.SERVICES else b"[%b]"
        whole = self._encoded(elements)
        self._bodies = {ListFilter(): whole}
        self.index = count * _CHECKSUMS + crc32(whole) % _CHECKSUMS

    def body(self, list_filter: ListFilter) -> bytes:
        """The JSON of the selected elements."""
        if list_filter not in self._bodies:
            if len(self._bodies) >= MAX_FILTERS:
                del self._bodies[next(iter(self._bodies))]
            elements = [element for element in self.elements if list_filter.tags <= element.tags]
            if list_filter.only_passing:
                elements = [element for element in elements if element.is_passing]
            elements.sort(key=lambda element: element.host not in list_filter.first_hosts)
            body = self._encoded(elements)
            self._bodies[list_filter] = indented(body) if list_filter.is_pretty else body
        return self._bodies[list_filter]

    def _encoded(self, elements: Sequence[EncodedElement]) -> bytes:
        return self._frame % b",".join([element.encoded for element in elements])


def indented(body: bytes) -> bytes:
    """Indent JSON for people."""
    return orjson.dumps(orjson.loads(body), option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)


class _Service:
    """One state of a service. It shares the records of unchanged instances with the previous state."""

    def __init__(self, name: str, statuses: Sequence[Status], records: dict[str, InstanceRecord]) -> None:
        self.statuses = statuses
        self.records = records  # The key is the instance's address.
        tags = sorted({tag for record in records.values() for tag in record.status.instance.tags})
        name = next((record.name for record in records.values()), name)
        self.in_services = EncodedElement(orjson.dumps(name) + b":" + orjson.dumps(tags))
        self._checks: dict[ListKind, list[EncodedElement]] = {}

    def checks(self, kind: ListKind) -> list[EncodedElement]:
        """The checks of the service's instances that belong in a list."""
        if kind not in self._checks:
            checks = [check for record in self.records.values() for check in record.in_state]
            is_passing = kind is ListKind.PASSING_CHECKS
            self._checks[kind] = [
                check for check in checks if kind is ListKind.ALL_CHECKS or check.is_passing == is_passing
            ]
        return self._checks[kind]


@dataclass(slots=True)
class _Kept:
    state: ListState
    checked_count: int  # The catalog's index at which the state was last known to be current.


class ListCache:
    """Keeps the current state of each list. A list is only updated when it is requested."""

    def __init__(self, catalog: Catalog, datacenter: str) -> None:
        self._catalog = catalog
        self._datacenter = datacenter
        self._count = 0  # The latest index of the catalog that was seen.
        # The lowest count for unknown services, so that a restart does not lower the index of a service that has gone.
        self._first_count = 0
        self._names: Sequence[str] = ()
        self._services: dict[str, _Service] = {}
        self._nodes: dict[str, EncodedElement] = {}  # The key is the host.
        self._kept: dict[ListKey, _Kept] = {}

    def get(self, list_key: ListKey) -> ListState:
        """The current state of a list. Its index is above 0, and grows when the list changes."""
        self._catch_up()
        # Clients choose the names, so nothing is cached for an unknown service.
        if list_key.service and not self._catalog.statuses(list_key.service):
            return ListState(list_key.kind, (), max(self._catalog.index(list_key.service), self._first_count))
        kept = self._kept.get(list_key)
        if kept is None:
            kept = self._kept[list_key] = _Kept(
                ListState(list_key.kind, self._elements(list_key), self._count), self._count
            )
        elif kept.checked_count != self._count:
            elements = self._elements(list_key)
            if elements != kept.state.elements:
                kept.state = ListState(list_key.kind, elements, self._count)
            kept.checked_count = self._count
        return kept.state

    def _catch_up(self) -> None:
        if self._count == self._catalog.latest_index:
            return
        self._count = self._catalog.latest_index
        self._first_count = self._first_count or self._count
        self._names = self._catalog.names()
        for name in self._services.keys() - self._names:
            del self._services[name]
            for kind in (ListKind.CATALOG, ListKind.HEALTH, ListKind.SERVICE_CHECKS):
                self._kept.pop(ListKey(kind, name), None)

    def _elements(self, list_key: ListKey) -> list[EncodedElement]:
        match list_key.kind:
            case ListKind.SERVICES:
                return [service.in_services for service in map(self._service, self._names) if service.records]
            case ListKind.CATALOG:
                return [record.in_catalog for record in self._service(list_key.service).records.values()]
            case ListKind.HEALTH:
                return [record.in_health for record in self._service(list_key.service).records.values()]
            case ListKind.SERVICE_CHECKS:
                return self._service(list_key.service).checks(ListKind.ALL_CHECKS)
            case ListKind.ALL_CHECKS | ListKind.PASSING_CHECKS:
                return self._node_checks() + self._checks(list_key.kind)
            case ListKind.CRITICAL_CHECKS:
                return self._checks(list_key.kind)
            case ListKind.NO_CHECKS:
                return []
            case _:
                assert_never(list_key.kind)

    def _checks(self, kind: ListKind) -> list[EncodedElement]:
        return [check for name in self._names for check in self._service(name).checks(kind)]

    def _node_checks(self) -> list[EncodedElement]:
        hosts = sorted({check.host for check in self._checks(ListKind.ALL_CHECKS)})
        self._nodes = {host: self._nodes.get(host) or node_in_state(host) for host in hosts}
        return list(self._nodes.values())

    def _service(self, name: str) -> _Service:
        statuses = self._catalog.statuses(name)
        service = self._services.get(name)
        if service is None or service.statuses is not statuses:
            before = service.records if service else {}
            records = {status.instance.address: self._record(status, before) for status in statuses if is_shown(status)}
            service = self._services[name] = _Service(name, statuses, records)
        return service

    def _record(self, status: Status, records: dict[str, InstanceRecord]) -> InstanceRecord:
        before = records.get(status.instance.address)
        if before is not None and before.status == status:
            return before
        return InstanceRecord(status, self._datacenter, self._count, before)
