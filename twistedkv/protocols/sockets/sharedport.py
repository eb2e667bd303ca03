"""TCP ports with options that Twisted does not offer.

Several processes can share a port (``--socket-reuse-port``). A port on all interfaces accepts both IPv4 and IPv6, for
either wildcard address, as in Go.
"""

import socket
from contextlib import suppress
from errno import EADDRNOTAVAIL, EAFNOSUPPORT
from typing import Any, Final

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.protocol import ServerFactory
from twisted.internet.tcp import Port
from twisted.logger import Logger
from zope.interface import implementer

from twistedkv.config.addresses import is_wildcard
from twistedkv.protocols.sockets.deadpeers import ProbingPort
from twistedkv.protocols.sockets.staleevents import skip_pending_events
from twistedkv.scheduling.reactor import Reactor

MAX_ACCEPTS: Final = 32  # At most this many connections are accepted in one reactor turn.

_EVERY_IPV4: Final = "0.0.0.0"
_EVERY_IPV6: Final = "::"
# These errors mean that the kernel does not support the address family.
_NO_FAMILY: Final = (EAFNOSUPPORT, EADDRNOTAVAIL)

_log = Logger()


class _Port(ProbingPort):
    """A port for one version of IP.

    With both on one socket, the peers would have mapped addresses, such as ``::ffff:10.0.0.1``.
    """

    shared = False

    def doRead(self) -> None:
        # Twisted keeps raising this number as long as clients are waiting.
        self.numberAccepts = min(self.numberAccepts, MAX_ACCEPTS)
        super().doRead()

    def stopListening(self) -> Deferred[Any] | None:  # type: ignore[override]
        """Accept the clients that wait, and refuse all others at once.

        Twisted closes the socket in the next turn, which resets the connections that have arrived by then. A load
        balancer tries another server only if it was refused.
        """
        if self.connected and not self.disconnecting:
            self.numberAccepts = self.backlog
            super().doRead()
            with suppress(OSError):  # macOS cannot shut down a socket that listens.
                self.socket.shutdown(socket.SHUT_RDWR)
        stopped: Deferred[Any] | None = super().stopListening()
        return stopped

    def createInternetSocket(self) -> socket.socket:
        created: socket.socket = super().createInternetSocket()
        if self.addressFamily == socket.AF_INET6:
            created.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if self.shared:
            created.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        return created


@implementer(IListeningPort)
class _PortPair:
    """A port for IPv4 and one for IPv6, with the same number."""

    def __init__(self, ports: list[Port]) -> None:
        self._ports = ports

    def startListening(self) -> None:
        for port in self._ports:
            port.startListening()

    def stopListening(self) -> Deferred[Any]:
        return gatherResults([maybeDeferred(port.stopListening) for port in self._ports])

    def getHost(self) -> IAddress:
        """The address of the first port."""
        host: IAddress = self._ports[0].getHost()
        return host


def listen_tcp(
    reactor: Reactor, port: int, factory: ServerFactory, backlog: int, host: str, shared: bool
) -> IListeningPort:
    """Listen like ``reactor.listenTCP``, but on a wildcard address for both IPv4 and IPv6.

    Args:
        shared: allow other processes of this user to listen on the same port, if they allow it, too.

    Raises:
        twisted.internet.error.CannotListenError: the address is in use.
    """
    if is_wildcard(host):
        return _listen_everywhere(reactor, port, factory, backlog, host, shared)
    if shared or isinstance(reactor, PosixReactorBase):
        return _listen(reactor, port, factory, backlog, host, shared)
    listener: IListeningPort = reactor.listenTCP(port, factory, backlog, host)
    return listener


def _listen(reactor: Reactor, port: int, factory: ServerFactory, backlog: int, host: str, shared: bool) -> Port:
    listener = _Port(port, factory, backlog, host, reactor)
    listener.shared = shared
    listener.startListening()
    skip_pending_events(listener)
    return listener


def _listen_everywhere(
    reactor: Reactor, port: int, factory: ServerFactory, backlog: int, wildcard: str, shared: bool
) -> IListeningPort:
    """Listen on all interfaces, with the versions of IP that this machine has."""
    ports: list[Port] = []
    for host in (_EVERY_IPV4, _EVERY_IPV6):
        number = ports[0].getHost().port if ports else port  # The system chooses the first one if ``port`` is 0.
        try:
            ports.append(_listen(reactor, number, factory, backlog, host, shared))
        except CannotListenError as error:
            if error.socketError.errno in _NO_FAMILY and (ports or host == _EVERY_IPV4):
                continue
            if ports and wildcard == _EVERY_IPV4:  # IPv6 was not requested explicitly.
                _log.warn("port {port} accepts only IPv4: {error}", port=number, error=error)
                continue
            for opened in ports:
                opened.stopListening()
            raise
    return _PortPair(ports)
