"""Answers DNS queries, reads them from TCP, and keeps the answers until their service changes."""

import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Any, Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory
from twisted.names import dns
from twisted.protocols.basic import Int16StringReceiver
from twisted.protocols.policies import TimeoutMixin

from twistedkv.agent.dns.answers import HostDependencies, ServiceName, ServiceZone
from twistedkv.agent.dns.hosts import HostResolver
from twistedkv.agent.dns.wire import HEADER, TTL_S, DNSAnswer, DNSQuery, encoded_name, response
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.hostcache import LookUp

MAX_PUBLIC_BYTES: Final = 1232  # A response of this size fits into one packet on any IPv6 path.
MAX_UDP_BYTES: Final = 65_507  # The largest datagram in IPv4.
MAX_TCP_BYTES: Final = 65_535
MAX_CACHED_RECORDS: Final = 200_000  # This many records take about 20 MB.

_PLAIN_BYTES: Final = 512  # RFC 1035 §4.2.1
_RESOLVER_BYTES: Final = 4096  # The most that resolvers offer (RFC 6891 §6.2.5).
_OPT: Final = struct.Struct("!xHHBxH2x")  # The OPT record: type, size, upper bits of the response code, and flags.
_IDLE_S: Final = 10  # RFC 7766 §6.2.3
_DNSSEC_OK: Final = 0x8000  # This EDNS flag is echoed in the response (RFC 3225 §3).

Send = Callable[[bytes], None]


@dataclass(frozen=True, slots=True)
class _Cached:
    """A cached DNS answer.

    Attributes:
        index: the index of the service when the answer was built.
        made_s: when the answer was built, if it has the addresses of host names or of a node, which change without a
            change of the service; otherwise None.
    """

    answer: DNSAnswer
    service: str
    index: int
    made_s: float | None

    @property
    def records(self) -> int:
        """The entry's size in records. A target is as large as three, and the entry itself as large as eight."""
        return 8 + len(self.answer.records) + sum(3 + len(target.addresses) for target in self.answer.targets)


class DNSResponder:
    """Answers the DNS queries for one domain.

    Args:
        domain, datacenter: in lower case, without a final dot.
        look_up: finds the addresses of an instance that is registered by host name.
        own: this agent's node.
    """

    def __init__(
        self, catalog: Catalog, domain: str, clock: IReactorTime, look_up: LookUp, datacenter: str, own: Node
    ) -> None:
        self._catalog = catalog
        self._clock = clock
        self._resolver = HostResolver(clock, look_up)
        self._zone = ServiceZone(catalog, domain, self._resolver, datacenter, own)
        self._cache: dict[tuple[bytes, int], _Cached] = {}
        self._cached_records = 0

    def respond(self, data: bytes, send: Send, *, udp_client: str | None) -> bool:
        """Send the response at once, or after a lookup. Returns False if the message gets none.

        Args:
            udp_client: the IP address that the datagram claims to come from; None for TCP.
        """
        # Responses are ignored too, because answering one could cause a loop.
        if not HEADER.size <= len(data) <= MAX_PUBLIC_BYTES or data[2] & 0x80:
            return False
        message, question, edns = dns.Message(), b"", None
        with suppress(EOFError, ValueError, struct.error, IndexError, TypeError):
            message.fromStr(data)
            edns = next((record for record in message.additional if record.type == dns.OPT), None)
            question = _question(message, data)
        is_unknown_version = edns is not None and bool(edns.ttl & 0xFF0000)  # RFC 6891 §6.1.3
        query = DNSQuery(
            message=data,
            question=question,
            options=_OPT.pack(dns.OPT, MAX_PUBLIC_BYTES, is_unknown_version, edns.ttl & _DNSSEC_OK) if edns else b"",
            limit_bytes=_limit_bytes(edns.cls if edns else 0, udp_client),
            over_tcp=udp_client is None,
            takes_partial_addresses=edns is not None and _is_like_haproxy(edns),
        )
        if not question:
            send(response(query, DNSAnswer(dns.ENOTIMP if message.opCode else dns.EFORMAT)))
        elif is_unknown_version:
            send(response(query, DNSAnswer(dns.OK)))
        else:
            (asked,) = message.queries
            self._answer(query, asked, send, may_wait=True)
        return True

    def _answer(self, query: DNSQuery, asked: dns.Query, send: Send, may_wait: bool) -> None:
        text = asked.name.name.lower()
        cached = self._cache.get((text, asked.type))
        if cached is not None and asked.cls == dns.IN and self._is_valid(cached):
            send(response(query, cached.answer))
            return
        name = self._zone.parse(text)
        if name is None or asked.cls != dns.IN or asked.type in (dns.AXFR, dns.IXFR):
            send(response(query, DNSAnswer(dns.EREFUSED)))
            return
        if not self._catalog.is_loaded:
            send(response(query, DNSAnswer(dns.ESERVER)))
            return
        dependencies = HostDependencies()
        answer = self._zone.answer(name, asked.type, dependencies)
        known = self._resolver.when_known(dependencies.outside) if may_wait else None
        if known is None:
            self._keep(name, asked.type, answer, dependencies)
            send(response(query, answer))
        else:
            known.addCallback(lambda _: self._answer(query, asked, send, may_wait=False))

    def _is_valid(self, cached: _Cached) -> bool:
        if cached.index != self._catalog.index(cached.service):
            return False
        return cached.made_s is None or 0 <= self._clock.seconds() - cached.made_s < TTL_S

    def _keep(self, name: ServiceName, kind: int, answer: DNSAnswer, dependencies: HostDependencies) -> None:
        if self._cached_records > MAX_CACHED_RECORDS:
            self._cache, self._cached_records = {}, 0
        made_s = self._clock.seconds() if name.node or dependencies.outside or dependencies.inside else None
        before = self._cache.get((name.text, kind))
        cached = self._cache[name.text, kind] = _Cached(answer, name.service, self._catalog.index(name.service), made_s)
        self._cached_records += cached.records - (before.records if before else 0)


def _question(message: dns.Message, data: bytes) -> bytes:
    """The only question of a query, as it was sent. Raises ValueError unless it is about an ordinary name."""
    (asked,) = message.queries
    name = asked.name.name
    encoded = encoded_name(name) + struct.pack("!HH", asked.type, asked.cls)
    if sum(record.type == dns.OPT for record in message.additional) > 1:  # RFC 6891 §6.1.1
        raise ValueError
    is_ordinary = len(name) <= 253 and (not name or all(0 < len(label) < 64 for label in name.split(b".")))
    if message.opCode != dns.OP_QUERY or not is_ordinary or not data.startswith(encoded, HEADER.size):
        raise ValueError  # twisted.names cannot tell a dot in a label from one between labels.
    return encoded


def _limit_bytes(offered_bytes: int, udp_client: str | None) -> int:
    """The size that the client offers, but only one packet for a public address.

    The internet loses fragments, and a forged sender could direct large responses at somebody else.
    """
    if udp_client is None:
        return MAX_TCP_BYTES
    if offered_bytes > MAX_PUBLIC_BYTES and _is_public(udp_client):
        return MAX_PUBLIC_BYTES
    return min(max(offered_bytes, _PLAIN_BYTES), MAX_UDP_BYTES)


def _is_like_haproxy(edns: dns.RRHeader) -> bool:
    """Whether a client offers a size that only HAProxy usually offers, without the flags and cookies of resolvers.

    HAProxy discards addresses that are marked as truncated, and does not ask again by TCP. So one instance too many
    would leave it with none.
    """
    is_bare = edns.ttl == 0 and edns.rdlength == 0
    return bool(is_bare and (edns.cls == _PLAIN_BYTES or edns.cls > _RESOLVER_BYTES))


@lru_cache(maxsize=1024)
def _is_public(host: str) -> bool:
    address = ip_address(host)
    if isinstance(address, IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped.is_global
    return address.is_global


class TCPResponder(Int16StringReceiver, TimeoutMixin):
    """DNS over one TCP connection."""

    transport: Any

    def __init__(self, responder: DNSResponder, clock: IReactorTime) -> None:
        self._responder = responder
        self._clock = clock

    @classmethod
    def factory_for(cls, responder: DNSResponder, clock: IReactorTime) -> Factory:
        """Creates the protocol of each connection."""
        return Factory.forProtocol(lambda: cls(responder, clock))

    def callLater(self, period: float, func: Callable[[], object]) -> Any:
        """Use the given clock. TimeoutMixin would use the global reactor, whose timers move with the system clock."""
        return self._clock.callLater(period, func)

    def connectionMade(self) -> None:
        self.setTimeout(_IDLE_S)
        # As a producer, this protocol reads no more queries while the client reads no responses.
        self.transport.registerProducer(self, True)

    def timeoutConnection(self) -> None:
        self.transport.abortConnection()

    def connectionLost(self, reason: object = None) -> None:
        self.setTimeout(None)

    def stringReceived(self, string: bytes) -> None:
        if self._responder.respond(string, self.sendString, udp_client=None):
            self.resetTimeout()
        else:
            self.transport.abortConnection()
