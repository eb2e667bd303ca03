"""Finds the records that answer a DNS query for a name in the domain.

==========================================  =======================================================
``web.DOMAIN``, ``_web._tcp.DOMAIN``        the instances of a service that pass or have a warning
``TAG.web.DOMAIN``, ``_web._TAG.DOMAIN``    those with a tag, in any case
``10-0-0-5.web.DOMAIN``                     one address, as the target of SRV records
==========================================  =======================================================

A domain of the form ``service.PARENT`` is also served as ``service.DATACENTER.PARENT``. As in Consul,
``NODE.node.PARENT`` and ``NODE.node.DATACENTER.PARENT`` then have the address of a node.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from hashlib import blake2b
from ipaddress import ip_address
from itertools import accumulate
from typing import Final

from twisted.names import dns

from twistedkv.agent.dns import wire
from twistedkv.agent.dns.hosts import HostResolver
from twistedkv.agent.dns.wire import Address, DNSAnswer, SRVTarget
from twistedkv.agent.http.consul.registration.details import ServiceDetails
from twistedkv.agent.nodes import Node, NodeDirectory
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import MAX_WEIGHT, Instance, one_per_address
from twistedkv.client.discovery.statuses import State, Status

MAX_NESTED_NAMES: Final = 16  # One answer follows at most this many host names that are themselves in the domain.
MAX_INDEXED_SERVICES: Final = 1000

_SOA_NUMBERS: Final = struct.pack("!5I", 1, 3600, 600, 86_400, wire.TTL_S)
_ADDRESS_TYPES: Final = (dns.A, dns.AAAA, dns.CNAME, dns.ALL_RECORDS)


@dataclass(frozen=True, slots=True)
class ServiceName:
    """A DNS name in the served domain, in lower case.

    Attributes:
        domain: the one of the served domains that the name is in.
        service: empty for the domain itself, and for a node.
        prefix: a tag, or the label of an instance; may be empty.
        is_srv_style: whether it has the form ``_web._tcp`` of RFC 2782.
        node: empty unless it is the name of a node.
    """

    text: bytes
    domain: bytes
    service: str = ""
    prefix: bytes = b""
    is_srv_style: bool = False
    node: str = ""


@dataclass(slots=True)
class HostDependencies:
    """The host names of instances that an answer depends on, besides its service."""

    outside: set[str] = field(default_factory=set)
    inside: dict[str, Sequence[Address]] = field(default_factory=dict)


class _Service:
    """One state of a service, with its instances in the order of :func:`_rank`.

    HAProxy asks for the name of each target, so finding one must not take longer in a large service.
    """

    def __init__(self, statuses: Sequence[Status]) -> None:
        self.statuses = statuses

    @cached_property
    def instances(self) -> Sequence[Instance]:
        """One usable instance for each address."""
        return one_per_address(self._usable)

    @cached_property
    def by_tag(self) -> dict[bytes, list[Instance]]:
        """One usable instance for each tag and address."""
        found: dict[bytes, list[Instance]] = {}
        for instance in self._usable:
            for tag in set(_tags(instance)):
                found.setdefault(tag, []).append(instance)
        return {tag: one_per_address(instances) for tag, instances in found.items()}

    @cached_property
    def by_label(self) -> dict[bytes, Instance]:
        """One registered instance for each IP address."""
        live = (status for status in self.statuses if status.is_registered and not status.is_node_down)
        return {_label(status.instance.host): status.instance for status in live}

    @cached_property
    def _usable(self) -> Sequence[Instance]:
        instances = [status.instance for status in self.statuses if status.state is State.PASSING]
        instances += [_with_warning(status.instance) for status in self.statuses if status.state is State.WARNING]
        return sorted(instances, key=_rank)

    @cached_property
    def tag_endings(self) -> set[bytes]:
        """The suffixes of tags: whatever follows any dot in a tag."""
        labels_of_tags = (tag.split(b".") for tag in self.by_tag)
        return {b".".join(labels[start:]) for labels in labels_of_tags for start in range(1, len(labels))}


class ServiceZone:
    """Builds DNS answers from a catalog of services.

    Args:
        domain, datacenter: in lower case, without a final dot.
        own: this agent's node.
    """

    def __init__(self, catalog: Catalog, domain: str, resolver: HostResolver, datacenter: str, own: Node) -> None:
        self._catalog = catalog
        self._resolver = resolver
        self._services: dict[str, _Service] = {}  # The oldest entry comes first.
        self._directory = NodeDirectory(own)
        self._domains = [domain.encode()]
        self._node_domains: list[bytes] = []
        if domain.startswith("service."):
            parent = domain.removeprefix("service.")
            self._domains.append(f"service.{datacenter}.{parent}".encode())
            self._node_domains = [f"node.{parent}".encode(), f"node.{datacenter}.{parent}".encode()]
            catalog.subscribe(self._directory.update)

    def parse(self, text: bytes) -> ServiceName | None:
        """The parts of a name in lower case; None if it is outside of the domains."""
        domain = next(
            (each for each in self._domains + self._node_domains if (b"." + text).endswith(b"." + each)), None
        )
        if domain is None:
            return None
        labels = text.removesuffix(domain).removesuffix(b".")
        if domain in self._node_domains:
            return ServiceName(text, domain, node=labels.decode("latin-1"))
        prefix, _, last = labels.rpartition(b".")
        if prefix and last.startswith(b"_") and (prefix.startswith(b"_") or last == b"_tcp") and b"." not in prefix:
            tag = b"" if last == b"_tcp" else last.removeprefix(b"_")
            return ServiceName(text, domain, prefix.removeprefix(b"_").decode("latin-1"), tag, is_srv_style=True)
        return ServiceName(text, domain, last.decode("latin-1"), prefix)

    def answer(self, name: ServiceName, kind: int, dependencies: HostDependencies) -> DNSAnswer:
        """The answer, with the known addresses of host names. Those names are added to ``dependencies``."""
        own = self._with_label(name)
        instances = own or self._with_tag(name)
        answer = DNSAnswer(wire.AUTHORITATIVE)
        if kind == dns.SRV and not own:
            answer.targets = [self._target(name, each, each.port, dependencies) for each in instances if each.port]
        elif kind in _ADDRESS_TYPES:
            self._add_addresses(answer, name, kind, instances, dependencies)
        elif kind == dns.SOA and name.text == name.domain:
            answer.records = [self._soa(name)]
        if not (answer.alias or answer.records or answer.targets):
            answer.authority = self._soa(name)
            if not instances and not self._has_names_below(name):
                answer.flags |= dns.ENAME
        return answer

    def _service(self, name: ServiceName) -> _Service:
        statuses = self._catalog.statuses(name.service)
        service = self._services.get(name.service)
        if service is None or service.statuses is not statuses:
            self._services.pop(name.service, None)
            service = _Service(statuses)
            if statuses:  # Unknown services are not cached, because clients choose the names.
                self._services[name.service] = service
            if len(self._services) > MAX_INDEXED_SERVICES:
                del self._services[next(iter(self._services))]
        return service

    def _with_tag(self, name: ServiceName) -> Sequence[Instance]:
        service = self._service(name)
        return service.by_tag.get(name.prefix, ()) if name.prefix else service.instances

    def _with_label(self, name: ServiceName) -> Sequence[Instance]:
        """Return the instance whose address is the label in ``name``, or one that stands for its node.

        An instance keeps its own name while unhealthy or leaving, for clients that have just got its SRV record.

        A service without a passing instance is NXDOMAIN, however, and then no name may be below it (RFC 8020).
        """
        if name.node in self._directory.nodes:
            return [Instance("", self._directory.nodes[name.node].address)]
        if not name.prefix or name.is_srv_style or not self._service(name).instances:
            return ()
        instance = self._service(name).by_label.get(name.prefix)
        return [instance] if instance else ()

    def _has_names_below(self, name: ServiceName) -> bool:
        """Whether other names exist below this one.

        If so, it must not be NXDOMAIN, where a resolver that asks label by label would stop (RFC 8020, RFC 9156).
        """
        if name.is_srv_style:
            return False
        if name.node:
            return any(node.endswith(f".{name.node}") for node in self._directory.nodes)
        if not name.prefix:
            # A label with an underscore is `_tcp`, or may be any tag.
            return name.text == name.domain or name.service.startswith("_")
        return name.prefix in self._service(name).tag_endings

    def _add_addresses(
        self,
        answer: DNSAnswer,
        name: ServiceName,
        kind: int,
        instances: Sequence[Instance],
        dependencies: HostDependencies,
    ) -> None:
        weights: dict[Address, int] = {}
        for instance in instances:
            for address in self._addresses(instance.host, dependencies):
                weights[address] = max(instance.weight, weights.get(address, 0))
        owner = wire.ASKED_NAME
        alias = None if name.is_srv_style else self._alias(instances, has_addresses=bool(weights))
        if alias:
            answer.alias = wire.alias_record(alias.encode())
            owner = wire.alias_pointer(name.text)
        wants_all = kind == dns.ALL_RECORDS and not alias  # RFC 1034 §4.3.2: a CNAME is the whole answer to ANY
        addresses = [address for address in weights if wants_all or wire.address_type(address) == kind]
        answer.records = [owner + wire.address_record(address) for address in addresses]
        answer.weight_sums = list(accumulate(weights[address] for address in addresses))

    def _alias(self, instances: Sequence[Instance], has_addresses: bool) -> str | None:
        """The target of the CNAME, if the name gets one.

        A name can have only one, and no address beside it (RFC 2181 §10.1). So a service with several hosts gets
        their addresses instead, unless none is known. The same goes for a name such as ``db1``, which other resolvers
        cannot find without this machine's search list. No CNAME leads into the domain, where it could form a loop.
        """
        hosts = list(dict.fromkeys(instance.host for instance in instances))
        outside = [host for host in hosts if _ip(host) is None and self._parse_host(host) is None]
        if not outside:
            return None
        first = outside[0]
        return first if not has_addresses or (len(hosts) == 1 and "." in first) else None

    def _parse_host(self, host: str) -> ServiceName | None:
        """Parse the host of an instance. Below ``node.PARENT``, a name that is no node may exist on another server."""
        name = self.parse(host.encode())
        if name is not None and name.node:
            node = self._directory.nodes.get(name.node)
            return None if node is None or node.address == host else name
        return name

    def _target(self, name: ServiceName, instance: Instance, port: int, dependencies: HostDependencies) -> SRVTarget:
        label = _label(instance.host)
        host = b".".join([label, instance.service.encode(), name.domain]) if label else instance.host.encode()
        addresses = self._addresses(instance.host, dependencies)
        # Prefer IPv4, because HAProxy takes any one of the addresses.
        preferred = [ip for ip in addresses if ip.version == 4] or addresses
        return SRVTarget.of(host, port, instance.weight, preferred)

    def _addresses(self, host: str, dependencies: HostDependencies) -> Sequence[Address]:
        address = _ip(host)
        if address is not None:
            return [address]
        name = self._parse_host(host)
        if name is None:
            dependencies.outside.add(host)
            return self._resolver.addresses(host)
        if host not in dependencies.inside and len(dependencies.inside) < MAX_NESTED_NAMES:
            dependencies.inside[host] = ()  # This placeholder ends a loop of names.
            instances = self._with_label(name) or self._with_tag(name)
            found = [address for instance in instances for address in self._addresses(instance.host, dependencies)]
            dependencies.inside[host] = list(dict.fromkeys(found))
        return dependencies.inside.get(host, ())

    def _soa(self, name: ServiceName) -> bytes:
        # The pointer refers to the end of the question's name.
        domain = wire.pointer(wire.HEADER.size + len(name.text) - len(name.domain))
        return domain + wire.nameless(dns.SOA, domain + domain + _SOA_NUMBERS)


def _rank(instance: Instance) -> bytes:
    """Return an instance's sort key, which decides which instances a truncated response contains.

    They are the same in each response and from each server, and one that comes or goes does not reshuffle the others.
    The order of the addresses would do that, too, but would leave out whole subnets.
    """
    return blake2b(instance.address.encode(), digest_size=8).digest()


def _with_warning(instance: Instance) -> Instance:
    return replace(instance, weight=min(max(ServiceDetails.of(instance).warning_weight, 1), MAX_WEIGHT))


def _tags(instance: Instance) -> Iterable[bytes]:
    return (tag.encode().lower() for tag in instance.tags)


@lru_cache(maxsize=32_768)
def _ip(host: str) -> Address | None:
    """The host as an IP address; None for a host name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def _label(host: str) -> bytes:
    """An IP address as a label, such as ``10-0-0-5``; empty for a host name."""
    address = _ip(host)
    if address is None:
        return b""
    return (host.replace(".", "-") if address.version == 4 else address.packed.hex()).encode()
