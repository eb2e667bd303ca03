"""Answers DNS queries about services, over UDP and TCP. It resolves no other names.

twisted.names parses and encodes the messages. Its server is not used, because that encodes each response again, which
takes most of the time, and cuts a long response in the middle of a record.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from random import randrange
from typing import Any, Final

from twisted.internet.protocol import DatagramProtocol, Factory
from twisted.names import dns
from twisted.protocols.basic import Int16StringReceiver
from twisted.protocols.policies import TimeoutMixin

from twistedkv.cli.services.catalog import Catalog
from twistedkv.client.kv.instances import Instance

TTL_S: Final = 1

_PLAIN_BYTES: Final = 512  # RFC 1035 §4.2.1
_EDNS_BYTES: Final = 1232  # fits into one packet on any IPv6 path
_TCP_BYTES: Final = 65_535
_MAX_RECORDS: Final = 500  # in a response; with their addresses, more SRV records would not fit even over TCP
_CACHE_BYTES: Final = 32 << 20
_ENTRY_BYTES: Final = 300  # of a cached response, in addition to its content
_IDLE_S: Final = 10  # RFC 7766 §6.2.3
_BAD_VERSION: Final = 1 << 24  # in the TTL of an OPT record: RFC 6891 §6.1.3


class Responder:
    """Answers ``NAME.DOMAIN`` and ``_NAME._tcp.DOMAIN``, and the names of instances in SRV records.

    Args:
        domain: in lower case, without a final dot.
    """

    def __init__(self, catalog: Catalog, domain: str) -> None:
        self._catalog = catalog
        self._domain = domain.encode()
        self._cache: dict[tuple[object, ...], list[bytes]] = {}  # for each instance, the response that begins with it
        self._cached_bytes = 0

    def respond(self, data: bytes, over_tcp: bool) -> bytes | None:
        """The response to a message; None if it gets none."""
        query = dns.Message()
        try:
            query.fromStr(data)
        except (EOFError, ValueError, struct.error, IndexError, TypeError):
            return None
        if query.answer:
            return None
        if query.opCode != dns.OP_QUERY or len(query.queries) != 1:
            code = dns.EFORMAT if query.opCode == dns.OP_QUERY else dns.ENOTIMP
            return bytes(dns.Message(query.id, answer=1, opCode=query.opCode, rCode=code).toStr())
        question = query.queries[0]
        edns = next((each for each in query.additional if each.type == dns.OPT), None)
        size = _TCP_BYTES if over_tcp else min(max(edns.cls, _PLAIN_BYTES), _EDNS_BYTES) if edns else _PLAIN_BYTES
        options = None if edns is None else _BAD_VERSION * bool(edns.ttl & 0xFF0000)
        name: bytes = question.name.name
        service = self._service_in(name.lower())
        index = self._catalog.index(service or "")
        key = (name, question.type, question.cls, query.recDes, size, options, index, self._catalog.is_loaded)
        if self._cached_bytes > _CACHE_BYTES:
            self._cache, self._cached_bytes = {}, 0
        if (responses := self._cache.get(key)) is None:
            responses = self._cache[key] = [b""] * max(1, len(self._catalog.instances(service or "")))
            self._cached_bytes += _ENTRY_BYTES + 8 * len(responses)
        first = randrange(len(responses))  # most clients use only the first address
        if not responses[first]:
            responses[first] = _encoded(self._message(query, service, first, options), size)
            self._cached_bytes += len(responses[first])
        return data[:2] + responses[first][2:]

    def _service_in(self, name: bytes) -> str | None:
        """The service that a name belongs to; empty for the domain itself, and None outside of it."""
        if name != self._domain and not name.endswith(b"." + self._domain):
            return None
        labels = name.removesuffix(self._domain).decode("latin-1").split(".")[:-1]
        if len(labels) == 2 and labels[1] == "_tcp":
            return labels[0].removeprefix("_")
        return labels[-1] if labels else ""

    def _message(self, query: dns.Message, service: str | None, first: int, options: int | None) -> dns.Message:
        question = query.queries[0]
        message = dns.Message(answer=1, recDes=query.recDes, maxSize=0)
        message.queries = [question]
        if options:
            pass
        elif service is None or question.cls != dns.IN:
            message.rCode = dns.EREFUSED
        elif not self._catalog.is_loaded:
            message.rCode = dns.ESERVER
        else:
            instances = self._catalog.instances(service)
            self._answer(message, question, service, (instances[first:] + instances[:first])[:_MAX_RECORDS])
        if options is not None:
            message.additional.append(dns.RRHeader(b"", dns.OPT, _EDNS_BYTES, options, dns.UnknownRecord(b"", options)))
        return message

    def _answer(self, message: dns.Message, question: dns.Query, service: str, instances: Sequence[Instance]) -> None:
        name, kind, message.auth = question.name.name, question.type, True
        own = service.encode("latin-1") + b"." + self._domain
        if name.lower() != own and not name.lower().endswith(b"._tcp." + self._domain):
            instances = [each for each in self._catalog.instances(service) if _target(each, own) == name.lower()]
        elif kind == dns.SRV:
            targets = {(_target(each, own), each.port): each for each in instances if each.port}
            message.answers = [_record(name, dns.Record_SRV(1, 1, port, target)) for target, port in targets]
            addresses = {target: _address(each.host) for (target, _), each in targets.items()}
            message.additional = [_record(target, address) for target, address in addresses.items() if address]
        if kind in (dns.A, dns.AAAA, dns.ALL_RECORDS):
            found = filter(None, map(_address, dict.fromkeys(each.host for each in instances)))
            message.answers = [_record(name, each) for each in found if kind in (each.TYPE, dns.ALL_RECORDS)]
        if not message.answers:
            zone = _record(self._domain, dns.Record_SOA(self._domain, self._domain, 1, 3600, 600, 86_400, TTL_S))
            (message.answers if kind == dns.SOA and not service else message.authority).append(zone)
            if not instances and service not in ("", "_tcp"):  # RFC 8020: there are names below these two
                message.rCode = dns.ENAME


def _record(name: bytes, payload: Any) -> dns.RRHeader:
    return dns.RRHeader(name, payload.TYPE, dns.IN, TTL_S, payload, auth=True)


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
    return (
        (str(address).replace(".", "-") if address.version == 4 else address.packed.hex()).encode()
        + b"."
        + service_name
    )


def _encoded(message: dns.Message, size: int) -> bytes:
    """Encode a response. If it is too long, leave out the additional addresses, and then answers (RFC 2181 §9)."""
    while len(encoded := bytes(message.toStr())) > size:
        options = [each for each in message.additional if each.type == dns.OPT]
        if len(options) < len(message.additional):
            message.additional = options
        elif message.answers:
            message.answers = message.answers[
                : min(len(message.answers) - 1, len(message.answers) * size // len(encoded))
            ]
            message.trunc = size < _TCP_BYTES
        elif message.authority:
            message.authority = []
        else:
            break  # the question itself is too long
    return encoded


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
