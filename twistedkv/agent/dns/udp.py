"""DNS over UDP. Each response comes from the address that was asked, because resolvers drop any other (RFC 2181 §4.1).

On a wildcard address, the kernel would choose the source by the route to the client, and Twisted's port does not tell
the destination of a datagram. So this port uses ``recvmsg`` and ``sendmsg``; see ip(7) and RFC 3542 §6.
"""

import socket
import sys
from contextlib import suppress
from functools import partial
from ipaddress import IPv6Address
from struct import Struct
from typing import Any, Final

from twisted.internet.protocol import DatagramProtocol
from twisted.internet.udp import Port
from twisted.logger import Logger

from twistedkv.agent.dns.responder import DNSResponder
from twistedkv.scheduling.reactor import Reactor

MAX_QUERIES: Final = 256  # At most this many queries are read in one reactor turn.

_IPV4_INFO: Final = Struct("=I4s4s")  # The interface, the local address, and the destination in the header.
_IPV6_INFO: Final = Struct("=16sI")  # The local address and the interface.

_ControlMessage = tuple[int, int, bytes]

_log = Logger()


class UDPResponder(Port):
    """A UDP port that answers DNS queries."""

    def __init__(self, reactor: Reactor, address: tuple[str, int], responder: DNSResponder) -> None:
        host, number = address
        super().__init__(number, DatagramProtocol(), host, reactor=reactor)
        self._responder = responder

    def createInternetSocket(self) -> socket.socket:
        created: socket.socket = super().createInternetSocket()
        if sys.platform == "linux":
            if created.family == socket.AF_INET6:  # This also covers IPv4 clients, which have mapped addresses.
                created.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            else:
                created.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        return created

    def doRead(self) -> None:
        bound = self.getHandle()
        for _ in range(MAX_QUERIES):
            try:
                query, destination, _flags, client = bound.recvmsg(
                    self.maxPacketSize, socket.CMSG_SPACE(_IPV6_INFO.size)
                )
            except OSError:  # There are no more queries, or this is an error report about an earlier response.
                return
            try:
                self._responder.respond(query, partial(_send, bound, client, destination), udp_client=client[0])
            except Exception:  # The reactor would close the port after an exception.
                _log.failure("cannot answer a DNS query")


def _send(bound: socket.socket, client: Any, destination: list[_ControlMessage], response: bytes) -> None:
    # If the buffer is full, the client asks again. The port may also have been closed during a lookup.
    with suppress(OSError):
        bound.sendmsg([response], map(_as_source, destination), 0, client)


def _as_source(destination: _ControlMessage) -> _ControlMessage:
    """Convert the destination of a query to the source of its response, which may leave by another interface."""
    level, kind, data = destination
    if level == socket.IPPROTO_IP:
        _, local, _ = _IPV4_INFO.unpack(data)
        return level, kind, _IPV4_INFO.pack(0, local, b"")
    local, interface = _IPV6_INFO.unpack(data)
    return level, kind, _IPV6_INFO.pack(local, interface if IPv6Address(local).is_link_local else 0)
