"""Listening on all interfaces covers IPv4 and IPv6, as far as the machine supports them."""

import contextlib
import socket
from errno import EAFNOSUPPORT
from http.server import BaseHTTPRequestHandler
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.names import dns
from twisted.trial.unittest import SkipTest, TestCase

from tests.support.logs import logged_warnings
from twistedkv.agent.dns.service import DNSService
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.transport.channel import Channel
from twistedkv.config.addresses import to_open
from twistedkv.config.urls import parse_urls
from twistedkv.pod.peers import _Server
from twistedkv.protocols.sockets import sharedport
from twistedkv.protocols.sockets.sharedport import listen_tcp

reactor: Any = trial_reactor


def _takes_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


class _Door(Factory):
    """Records the address of the next client, and closes its connection."""

    def __init__(self) -> None:
        self.visitor: Deferred[str] = Deferred()

    def buildProtocol(self, addr: IAddress) -> None:
        visitor, self.visitor = self.visitor, Deferred()
        visitor.callback(addr.host)  # type: ignore[attr-defined]


class WildcardTests(TestCase):
    if not _takes_ipv6():
        skip = "this machine has no IPv6"

    def listen(self, host: str, number: int = 0, *, shared: bool = False) -> tuple[_Door, int]:
        door = _Door()
        port: IListeningPort = listen_tcp(reactor, number, door, 5, host, shared)
        self.addCleanup(port.stopListening)
        return door, port.getHost().port  # type: ignore[attr-defined]

    async def visit(self, door: _Door, host: str, number: int) -> str:
        """Connect to ``host``, and return the address that the server sees."""
        visitor = door.visitor
        await connectProtocol(HostnameEndpoint(reactor, host, number), Protocol())
        return await visitor

    async def test_both_versions(self) -> None:
        """Each wildcard address accepts both IP versions, and an IPv4 client keeps its address."""
        for wildcard in ("0.0.0.0", "::"):
            for shared in (False, True):
                door, number = self.listen(wildcard, shared=shared)
                for host in ("127.0.0.1", "::1"):
                    self.assertEqual(await self.visit(door, host, number), host)

    async def test_port_taken_for_ipv6(self) -> None:
        """If another program uses the port on IPv6, 0.0.0.0 serves IPv4 and logs that, and [::] is refused."""
        warnings = logged_warnings(self)
        with socket.socket(socket.AF_INET6) as other:
            other.bind(("::1", 0))
            other.listen()
            taken: int = other.getsockname()[1]
            self.assertRaises(CannotListenError, self.listen, "::", taken)
            await deferLater(reactor, 0)  # its port for IPv4 closes in the next turn
            door, number = self.listen("0.0.0.0", taken)
            self.assertEqual(await self.visit(door, "127.0.0.1", number), "127.0.0.1")
        self.assertEqual(len(warnings), 1)
        self.assertIn(f"port {taken} accepts only IPv4", str(warnings[0]))

    async def test_kernel_without_ipv6(self) -> None:
        """If the kernel has no IPv6, both wildcards serve IPv4 without a warning."""
        warnings = logged_warnings(self)
        create = sharedport.Port.createInternetSocket

        def refuse(port: Any) -> socket.socket:
            if port.addressFamily == socket.AF_INET6:
                raise OSError(EAFNOSUPPORT, "Address family not supported by protocol")
            created: socket.socket = create(port)
            return created

        self.patch(sharedport.Port, "createInternetSocket", refuse)
        for wildcard in ("0.0.0.0", "::"):
            door, number = self.listen(wildcard)
            self.assertEqual(await self.visit(door, "127.0.0.1", number), "127.0.0.1")
        self.assertEqual(warnings, [])

    def test_both_wildcards(self) -> None:
        """If a port has both wildcards, only [::] is opened. Wildcards come after single interfaces."""
        urls = parse_urls("http://0.0.0.0:1,https://[::]:1,http://[::]:1,http://0.0.0.0:2,http://[::1]:2")
        opened = ["http://[::1]:2", "http://[::]:1", "https://[::]:1", "http://0.0.0.0:2"]
        self.assertEqual(list(map(str, to_open(urls))), opened)


class WaitingPodTests(TestCase):
    """The port on which a pod answers probes and other pods before its member starts."""

    def assert_accepts(self, listened: str, *hosts: str) -> None:
        with _Server(listened, 0, BaseHTTPRequestHandler) as server:
            accepted = []
            for host in ("127.0.0.1", "::1"):
                with contextlib.suppress(OSError), socket.create_connection((host, server.server_address[1])):
                    accepted.append(host)
        self.assertEqual(accepted, list(hosts))

    def test_both_versions(self) -> None:
        """Each wildcard address accepts both IP versions, and another address only its own."""
        if not _takes_ipv6():
            raise SkipTest("this machine has no IPv6")
        for wildcard in ("0.0.0.0", "::"):
            self.assert_accepts(wildcard, "127.0.0.1", "::1")
        for host in ("127.0.0.1", "::1"):
            self.assert_accepts(host, host)

    def test_kernel_without_ipv6(self) -> None:
        """If the kernel has no IPv6, both wildcards serve IPv4."""
        self.patch(socket, "has_ipv6", False)
        for wildcard in ("0.0.0.0", "::"):
            self.assert_accepts(wildcard, "127.0.0.1")


class DNSTests(TestCase):
    async def test_response_comes_from_the_address_that_was_asked(self) -> None:
        """On either wildcard address, a client that asks a second address of the machine gets its response."""
        catalog = Catalog(Channel(["http://127.0.0.1:1"], reactor))  # it is never loaded, so it does not connect
        query = dns.Message(id=7)
        query.addQuery(b"web.service.internal")
        cases = [("0.0.0.0", "127.0.0.1", "127.0.0.2")]
        if _takes_ipv6():
            cases += [("::", "127.0.0.1", "127.0.0.2"), ("::", "::1", "::1")]
        for wildcard, source, asked in cases:
            service = DNSService(reactor, (wildcard, 0), 10, catalog, "service.internal", "dc1", Node("n1", "10.0.0.9"))
            self.addCleanup(service.stopService)
            service.startService()
            with socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.settimeout(30)
                client.bind((source, 0))
                client.sendto(query.toStr(), (asked, service.address[1]))
                response, sender = await deferToThread(client.recvfrom, 512)
            self.assertEqual((response[:2], sender[0]), (b"\0\7", asked))
