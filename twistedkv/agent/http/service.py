"""The HTTP server as a Twisted service."""

from __future__ import annotations

from twistedkv.agent.http.catalog import CatalogSite
from twistedkv.agent.listening import ListeningService
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.scheduling.reactor import Reactor


class HTTPService(ListeningService):
    """Serves a catalog as JSON, for Prometheus' HTTP discovery, and through Consul's API."""

    name = "HTTP"

    def __init__(
        self, reactor: Reactor, address: tuple[str, int], max_connections: int, catalog: Catalog, datacenter: str
    ) -> None:
        super().__init__(reactor, address, max_connections, CatalogSite(catalog, reactor, datacenter))
