"""The DNS and HTTP servers as Twisted services, with real ports on loopback."""

import json
import socket
from typing import Any

from twisted.application.service import MultiService
from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.error import CannotListenError
from twisted.names import client, error
from twisted.trial.unittest import TestCase
from twisted.web.client import Agent, readBody

from twistedkv.agent.dns.service import DNSService
from twistedkv.agent.http.consul.resource import ConsulSettings
from twistedkv.agent.http.service import HTTPService
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.transport.channel import Channel

_HOST = "127.0.0.1"


class ServiceTests(TestCase):
    """The catalog is never loaded, so the channel does not connect."""

    timeout = 30

    def setUp(self) -> None:
        self.reactor: Any = trial_reactor
        self.catalog = Catalog(Channel([f"http://{_HOST}:1"], self.reactor))
        self.udp = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))

    async def test_servers_answer_until_they_are_stopped(self) -> None:
        """Both servers answer after the start, and their ports are free after the stop."""
        dns = DNSService(self.reactor, (_HOST, 0), 10, self.catalog, "service.internal", "dc1", Node("n1", "10.0.0.9"))
        http = HTTPService(self.reactor, (_HOST, 0), 10, self.catalog, ConsulSettings())
        servers = MultiService()
        dns.setServiceParent(servers)
        http.setServiceParent(servers)
        self.addCleanup(servers.stopService)
        servers.startService()

        lookup = client.Resolver(servers=[dns.address]).lookupAddress("web.service.internal")
        await self.assertFailure(lookup, error.DNSServerError)
        response = await Agent(self.reactor).request(b"GET", f"http://{_HOST}:{http.address[1]}/services".encode())
        self.assertEqual(json.loads(await readBody(response)), {"error": "the services have not been read yet"})

        await servers.stopService()
        self.assertEqual([server.running for server in servers], [False, False])
        self.udp.bind(dns.address)
        for server in servers:
            socket.create_server(server.address).close()

    async def test_udp_port_in_use(self) -> None:
        """If DNS cannot have its UDP port, the start fails, and the stop closes its TCP port."""
        with socket.create_server((_HOST, 0)) as free:
            address = free.getsockname()
            self.udp.bind(address)
        dns = DNSService(self.reactor, address, 10, self.catalog, "service.internal", "dc1", Node("n1", "10.0.0.9"))
        self.assertRaises(CannotListenError, dns.startService)
        await dns.stopService()
        socket.create_server(address).close()
