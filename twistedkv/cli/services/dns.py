"""Answers DNS queries about services, over UDP and TCP. It resolves no other names.

twisted.names parses the queries and encodes the records. Its server and its encoding of whole messages are not used:
they encode each record again for each response, cut a long response in the middle of a record, and compress names
wrongly beyond 16 KiB.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from io import BytesIO
from ipaddress import ip_address
from random import randrange
from typing import Any, Final

from twisted.internet.protocol import DatagramProtocol, Factory
from twisted.names import dns
from twisted.protocols.basic import Int16StringReceiver
from twisted.protocols.policies import TimeoutMixin

from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.instances import Instance

TTL_S: Final = 1

_PLAIN_BYTES: Final = 512  # RFC 1035 §4.2.1
_EDNS_BYTES: Final = 1232  # fits into one packet on any IPv6 path
_TCP_BYTES: Final = 65_535
_CACHE_RECORDS: Final = 200_000  # about 20 MB
_IDLE_S: Final = 10  # RFC 7766 §6.2.3

_HEADER: Final = struct.Struct("!6H")  # RFC 1035 §4.1.1
_RESPONSE, _AUTHORITATIVE, _TRUNCATED, _ECHOED = 0x8000, 0x400, 0x200, 0x7900  # the opcode and RD are echoed
_DNSSEC_OK: Final = 0x8000  # a flag of EDNS that is echoed (RFC 3225 §3)
_ASKED_NAME: Final = b"\xc0\x0c"  # points to the question, so an answer has the case in which it was asked


@dataclass(slots=True)
class _Answer:
    """A response without its question, with encoded records."""

    flags: int
    instances: Sequence[Instance] = ()  # from which it was made
    records: list[bytes] = field(default_factory=list)
    authority: list[bytes] = field(default_factory=list)
    additional: list[bytes] = field(default_factory=list)


class Responder:
    """Answers ``NAME.DOMAIN`` and ``_NAME._tcp.DOMAIN``, and the names of instances in SRV records.

    Args:
        domain: in lower case, without a final dot.
    """

    def __init__(self, catalog: Catalog, domain: str) -> None:
        self._catalog = catalog
        self._domain = domain.encode()
        self._zone = _record(self._domain, dns.Record_SOA(self._domain, self._domain, 1, 3600, 600, 86_400, TTL_S))
        self._cache: dict[tuple[bytes, int], _Answer] = {}
        self._cached_records = 0

    def respond(self, data: bytes, over_tcp: bool) -> bytes | None:
        """The response to a message; None if it gets none."""
        if not _HEADER.size <= len(data) <= _EDNS_BYTES or data[2] & 0x80:  # answering a response could start a loop
            return None
        query, size, options, is_unknown_version = dns.Message(), _PLAIN_BYTES, [], False
        try:
            query.fromStr(data)
            if edns := next((each for each in query.additional if each.type == dns.OPT), None):
                size = min(max(edns.cls, _PLAIN_BYTES), _EDNS_BYTES)
                is_unknown_version = bool(edns.ttl & 0xFF0000)  # RFC 6891 §6.1.3
                options = [struct.pack("!xHHBxH2x", dns.OPT, _EDNS_BYTES, is_unknown_version, edns.ttl & _DNSSEC_OK)]
            question = _question(query, data)
        except (EOFError, ValueError, struct.error, IndexError, TypeError):
            return _response(data, b"", _Answer(dns.ENOTIMP if query.opCode else dns.EFORMAT), options, size)
        answer = _Answer(dns.OK) if is_unknown_version else self._look_up(query.queries[0])
        return _response(data, question, answer, options, _TCP_BYTES if over_tcp else size)

    def _look_up(self, asked: dns.Query) -> _Answer:
        name = asked.name.name.lower()
        service = self._service_in(name)
        if service is None or asked.cls != dns.IN or asked.type in (dns.AXFR, dns.IXFR):
            return _Answer(dns.EREFUSED)
        if not self._catalog.is_loaded:
            return _Answer(dns.ESERVER)
        instances = self._catalog.instances(service)
        answer = self._cache.get((name, asked.type))
        if answer is None or answer.instances is not instances:
            if self._cached_records > _CACHE_RECORDS:
                self._cache, self._cached_records = {}, 0
            answer = self._cache[name, asked.type] = self._answer(name, asked.type, service, instances)
            self._cached_records += 8 + len(answer.records) + len(answer.additional)  # an entry is as large as eight
        return answer

    def _service_in(self, name: bytes) -> str | None:
        """The service that a name belongs to; empty for the domain itself, and None outside of it."""
        if name != self._domain and not name.endswith(b"." + self._domain):
            return None
        labels = name.removesuffix(self._domain).decode("latin-1").split(".")[:-1]
        if len(labels) == 2 and labels[1] == "_tcp":
            return labels[0].removeprefix("_")
        return labels[-1] if labels else ""

    def _answer(self, name: bytes, kind: int, service: str, instances: Sequence[Instance]) -> _Answer:
        answer = _Answer(_AUTHORITATIVE, instances)
        own = service.encode("latin-1") + b"." + self._domain
        if name != own and not name.endswith(b"._tcp." + self._domain):
            instances = [each for each in instances if _target(each, own) == name]
        elif kind == dns.SRV:
            targets = {(_target(each, own), each.port): each for each in instances if each.port}
            answer.records = [_record(None, dns.Record_SRV(1, 1, port, target)) for target, port in targets]
            addresses = {target: _address(each.host) for (target, _), each in targets.items()}
            answer.additional = [_record(target, address) for target, address in addresses.items() if address]
        if kind in (dns.A, dns.AAAA, dns.ALL_RECORDS):
            found = filter(None, map(_address, dict.fromkeys(each.host for each in instances)))
            answer.records = [_record(None, each) for each in found if kind in (each.TYPE, dns.ALL_RECORDS)]
        if not answer.records:
            (answer.records if kind == dns.SOA and name == self._domain else answer.authority).append(self._zone)
            if not instances and name not in (self._domain, b"_tcp." + self._domain):  # RFC 8020: names are below
                answer.flags |= dns.ENAME
        return answer


def _question(query: dns.Message, data: bytes) -> bytes:
    """The only question of a query, as it was sent. Raises ValueError unless it is about an ordinary name."""
    (asked,) = query.queries
    name = asked.name.name
    labels = name.split(b".") if name else []
    encoded = b"".join([bytes([len(each)]) + each for each in labels]) + struct.pack("!xHH", asked.type, asked.cls)
    is_ordinary = len(name) <= 253 and all(0 < len(each) < 64 for each in labels)
    if query.opCode != dns.OP_QUERY or not is_ordinary or not data.startswith(encoded, _HEADER.size):
        raise ValueError  # twisted.names cannot tell a dot in a label from one between labels
    return encoded


def _response(query: bytes, question: bytes, answer: _Answer, options: list[bytes], size: int) -> bytes:
    """If the response is too long, leave out the additional addresses, and then answers (RFC 2181 §9)."""
    number, flags = struct.unpack_from("!HH", query)
    flags = flags & _ECHOED | _RESPONSE | answer.flags
    first = randrange(len(answer.records) or 1)  # most clients use only the first address
    records, authority, additional = answer.records[first:] + answer.records[:first], answer.authority, options
    room = size - _HEADER.size - len(question) - sum(map(len, options))
    for count, record in enumerate(records):
        if (room := room - len(record)) < 0:
            records, flags = records[:count], flags | _TRUNCATED * (size < _TCP_BYTES)
            break
    if sum(map(len, authority)) > room:
        authority = []
    if room > 0 and sum(map(len, answer.additional)) <= room:
        additional = answer.additional + options
    header = _HEADER.pack(number, flags, bool(question), len(records), len(authority), len(additional))
    return b"".join([header, question, *records, *authority, *additional])


def _record(name: bytes | None, payload: Any) -> bytes:
    """A record for a name, or for that of the question. It points to no other record, so their order is free."""
    encoded = BytesIO()
    dns.RRHeader(name or b"", payload.TYPE, dns.IN, TTL_S, payload).encode(encoded)
    return encoded.getvalue() if name else _ASKED_NAME + encoded.getvalue()[1:]


def _address(host: str) -> dns.Record_A | dns.Record_AAAA | None:
    """The record of an IP address; None for a host name."""
    try:
        return dns.Record_A(host) if ip_address(host).version == 4 else dns.Record_AAAA(host)
    except ValueError:
        return None


def _target(instance: Instance, service_name: bytes) -> bytes:
    """The host of an instance as a name: its own, or one such as ``10-0-0-5.web.service.internal``."""
    try:
        address = ip_address(instance.host)
    except ValueError:
        return instance.host.encode()
    label = str(address).replace(".", "-") if address.version == 4 else address.packed.hex()
    return label.encode() + b"." + service_name


class UDPResponder(DatagramProtocol):
    """DNS over UDP."""

    def __init__(self, responder: Responder) -> None:
        self._responder = responder

    def datagramReceived(self, datagram: bytes, addr: Any) -> None:
        if response := self._responder.respond(datagram, over_tcp=False):
            with suppress(OSError):  # the buffer is full; the client asks again
                self.transport.write(response, addr)  # type: ignore[union-attr]


class TCPResponder(Int16StringReceiver, TimeoutMixin):
    """DNS over one TCP connection."""

    transport: Any

    def __init__(self, responder: Responder) -> None:
        self._responder = responder

    @classmethod
    def factory_for(cls, responder: Responder) -> Factory:
        """Creates the protocol of each connection."""
        return Factory.forProtocol(lambda: cls(responder))

    def connectionMade(self) -> None:
        self.setTimeout(_IDLE_S)
        self.transport.registerProducer(self, True)  # reads no more queries while the client reads no responses

    def timeoutConnection(self) -> None:
        self.transport.abortConnection()

    def connectionLost(self, reason: object = None) -> None:
        self.setTimeout(None)

    def stringReceived(self, string: bytes) -> None:
        if response := self._responder.respond(string, over_tcp=True):
            self.resetTimeout()
            self.sendString(response)
        else:
            self.transport.abortConnection()
