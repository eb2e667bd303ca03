"""The DNS server as a Twisted service."""

from functools import partial

from twistedkv.agent.dns.responder import DNSResponder, TCPResponder
from twistedkv.agent.dns.udp import UDPResponder
from twistedkv.agent.listening import ListeningService
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.hostcache import look_up_in_thread
from twistedkv.protocols.sockets.staleevents import skip_pending_events
from twistedkv.scheduling.reactor import Reactor


class DNSService(ListeningService):
    """Answers DNS queries for the services of a catalog, over TCP and UDP on the same port."""

    name = "DNS"

    def __init__(
        self,
        reactor: Reactor,
        address: tuple[str, int],
        max_connections: int,
        catalog: Catalog,
        domain: str,
        datacenter: str,
        own: Node,
    ) -> None:
        self._responder = DNSResponder(catalog, domain, reactor, partial(look_up_in_thread, reactor), datacenter, own)
        super().__init__(reactor, address, max_connections, TCPResponder.factory_for(self._responder, reactor))

    def startService(self) -> None:
        super().startService()
        port = UDPResponder(self._reactor, self.address, self._responder)
        port.startListening()
        skip_pending_events(port)
        self._ports.append(port)
