"""The base class of the DNS and HTTP servers, which opens their ports and limits their connections.

Clients must leave file descriptors for the connection to the cluster. Prometheus holds one connection for each service,
and systemd allows a program only 1,024 descriptors unless it asks.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.protocol import Factory
from twisted.protocols.policies import WrappingFactory

from twistedkv.agent.messages import say
from twistedkv.protocols.sockets.deadpeers import ProbingPort
from twistedkv.protocols.sockets.descriptors import raise_descriptor_limit
from twistedkv.protocols.sockets.staleevents import skip_pending_events
from twistedkv.scheduling.reactor import Reactor

MAX_HTTP_CONNECTIONS: Final = 10_000
MAX_DNS_CONNECTIONS: Final = 1000

_BACKLOG: Final = 1024  # The backlog is large, because all clients come back at once after a restart.
_OWN_DESCRIPTORS: Final = 64  # These descriptors are reserved for the cluster, certificates, and lookups of host names.


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """How many connections each protocol may have."""

    http: int
    dns: int


def reserve_descriptors() -> ConnectionLimits:
    """Raise the soft limit of the process as far as it is needed and allowed, and divide it among the protocols."""
    connections = MAX_HTTP_CONNECTIONS + MAX_DNS_CONNECTIONS
    spare = raise_descriptor_limit(connections + _OWN_DESCRIPTORS) - _OWN_DESCRIPTORS
    return ConnectionLimits(
        http=max(1, spare * MAX_HTTP_CONNECTIONS // connections),
        dns=max(1, spare * MAX_DNS_CONNECTIONS // connections),
    )


class LimitedFactory(WrappingFactory):
    """Closes new connections while ``limit`` others are open."""

    def __init__(self, factory: Factory[Any], limit: int, protocol_name: str) -> None:
        super().__init__(factory)
        self._limit = limit
        self._protocol_name = protocol_name
        self._has_reported = False

    def buildProtocol(self, addr: Any) -> Any:
        if len(self.protocols) <= self._limit // 2:
            self._has_reported = False
        if len(self.protocols) < self._limit:
            return super().buildProtocol(addr)
        if not self._has_reported:
            self._has_reported = True
            advice = "raise the limit of open files, or divide the clients among several servers"
            hosts = Counter(each.getPeer().host for each in self.protocols if each.transport is not None)
            most = "".join(f", {count} of them from {host}" for host, count in hosts.most_common(1))
            say(f"refusing connections for {self._protocol_name}, because {self._limit} are open{most}; {advice}")
        return None


class ListeningService(Service):
    """Listens on a TCP port while it runs. ``startService`` raises CannotListenError.

    Attributes:
        address: the IP address and the port. The start replaces port 0 by the one that the system has chosen.
    """

    def __init__(self, reactor: Reactor, address: tuple[str, int], max_connections: int, factory: Factory[Any]) -> None:
        self.address = address
        self._reactor: Any = reactor  # Twisted's annotations of ports and factories are too narrow.
        self._factory = LimitedFactory(factory, max_connections, str(self.name))
        self._ports: list[Any] = []

    def startService(self) -> None:
        host, number = self.address
        port = ProbingPort(number, self._factory, _BACKLOG, host, self._reactor)
        port.startListening()
        skip_pending_events(port)
        self._ports.append(port)
        self.address = (host, port.getHost().port)
        super().startService()

    def stopService(self) -> Deferred[Any]:
        """Close the ports, also those of a start that has failed halfway."""
        super().stopService()
        ports, self._ports = self._ports, []
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])
