"""The DNS and HTTP servers as Twisted services, with real ports on loopback."""

from __future__ import annotations

import json
import socket
from typing import Any

from twisted.application.service import MultiService
from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.error import CannotListenError
from twisted.internet.threads import deferToThread
from twisted.names import client, error
from twisted.names import dns as names
from twisted.trial.unittest import TestCase
from twisted.web.client import Agent, readBody

from tests.support.servers.network import can_use_ipv6
from twistedkv.agent.dns.service import DNSService
from twistedkv.agent.http.service import HTTPService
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

    async def test_start_and_stop(self) -> None:
        """Both servers answer after the start, and their ports are free after the stop."""
        dns = DNSService(self.reactor, (_HOST, 0), 10, self.catalog, "service.internal")
        http = HTTPService(self.reactor, (_HOST, 0), 10, self.catalog, "dc1")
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

    async def test_response_comes_from_the_address_that_was_asked(self) -> None:
        """On either wildcard address, a client that asks a second address of the machine gets its response."""
        query = names.Message(id=7)
        query.addQuery(b"web.service.internal")
        cases = [("0.0.0.0", _HOST, "127.0.0.2")]
        if can_use_ipv6():
            cases += [("::", _HOST, "127.0.0.2"), ("::", "::1", "::1")]
        for wildcard, source, asked in cases:
            service = DNSService(self.reactor, (wildcard, 0), 10, self.catalog, "service.internal")
            self.addCleanup(service.stopService)
            service.startService()
            with socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, socket.SOCK_DGRAM) as asking:
                asking.settimeout(self.timeout)
                asking.bind((source, 0))
                asking.sendto(query.toStr(), (asked, service.address[1]))
                response, sender = await deferToThread(asking.recvfrom, 512)
            self.assertEqual((response[:2], sender[0]), (b"\0\7", asked))

    async def test_udp_port_in_use(self) -> None:
        """If DNS cannot have its UDP port, the start fails, and the stop closes its TCP port."""
        with socket.create_server((_HOST, 0)) as free:
            address = free.getsockname()
            self.udp.bind(address)
        dns = DNSService(self.reactor, address, 10, self.catalog, "service.internal")
        self.assertRaises(CannotListenError, dns.startService)
        await dns.stopService()
        socket.create_server(address).close()
