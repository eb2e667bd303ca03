"""The HTTP server as a Twisted service."""

from typing import Any

from twisted.internet.protocol import Factory

from twistedkv.agent.http.catalog import CatalogSite
from twistedkv.agent.http.consul.resource import ConsulSettings
from twistedkv.agent.listening import ListeningService
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.protocols.sockets.transport import ProtocolFactory
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.handshakes import HandshakeLimiter
from twistedkv.protocols.tls.layer import ServerContext, TLSTransport
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.turns import Slicer


class HTTPService(ListeningService):
    """Serves a catalog as JSON, for Prometheus' HTTP discovery, and through Consul's API.

    Raises:
        CertificateError: the files of ``tls`` are unusable.
    """

    name = "HTTP"

    def __init__(
        self,
        reactor: Reactor,
        address: tuple[str, int],
        max_connections: int,
        catalog: Catalog,
        consul: ConsulSettings,
        tls: TLSConfig | None = None,
    ) -> None:
        site: Factory[Any] = CatalogSite(catalog, reactor, consul)
        if tls is not None:
            handshakes = HandshakeLimiter.for_clients(
                Slicer(reactor), max_connections, lambda: len(self._factory.protocols)
            )
            self.name, site = "HTTPS", _with_tls(site, tls, reactor, handshakes)
        super().__init__(reactor, address, max_connections, site)


class _WebTransport(TLSTransport):
    """Adds the attribute by which twisted.web stops parsing a connection that it has closed."""

    disconnecting = False

    def connectionMade(self) -> None:
        self.setTcpNoDelay(True)  # Each write is sent at once, and a body must not wait for its head's ACK.
        super().connectionMade()

    def loseConnection(self) -> None:
        self.disconnecting = True
        super().loseConnection()


def _with_tls(site: Any, tls: TLSConfig, reactor: Reactor, handshakes: HandshakeLimiter) -> Factory[Any]:
    context = ServerContext(tls, reactor, alpn=("http/1.1",))
    context.current()  # This reports unusable files now, and not at the first connection.
    return ProtocolFactory(lambda: _WebTransport(site.buildProtocol(None), reactor, context.wrap, handshakes))
