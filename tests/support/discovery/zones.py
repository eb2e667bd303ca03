"""Name servers on loopback ports, for tests of discovery."""

import socket
from collections.abc import Mapping
from io import StringIO
from socketserver import BaseRequestHandler, UDPServer
from threading import Thread
from types import SimpleNamespace

from dns import message, rcode, rrset
from dns.nameserver import Do53Nameserver
from dns.resolver import Resolver
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols import srv as lookups
from twistedkv.server.bootstrap import dns as discovery

Zone = Mapping[str, list[str] | rcode.Rcode]
"""For each name, its SRV records or the status of the answer."""


def srv(target: str, port: int = 2380, priority: int = 0) -> str:
    return f"{priority} 10 {port} {target}."


def name_server(case: SynchronousTestCase, zone: Zone, otherwise: rcode.Rcode = rcode.NXDOMAIN) -> int:
    """Serve a zone until the test ends, and return the port."""

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            data, listener = self.request
            reply = message.make_response(message.from_wire(data))
            name = reply.question[0].name
            found = zone.get(name.to_text(omit_final_dot=True), otherwise)
            if isinstance(found, list):
                reply.answer.append(rrset.from_text(name, 5, "IN", "SRV", *found))
            else:
                reply.set_rcode(found)
            listener.sendto(reply.to_wire(), self.client_address)

    server = UDPServer(("127.0.0.1", 0), Handler)
    Thread(target=server.serve_forever, args=(0.01,)).start()
    case.addCleanup(server.server_close)
    case.addCleanup(server.shutdown)
    return server.server_address[1]


def silent_name_server(case: SynchronousTestCase) -> int:
    """A port that never answers."""
    silent = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    case.addCleanup(silent.close)
    silent.bind(("127.0.0.1", 0))
    return silent.getsockname()[1]


def use_name_servers(case: SynchronousTestCase, *ports: int, settings: str = "search .") -> Resolver:
    """Let lookups of SRV records ask only these ports. ``settings`` are lines of resolv.conf."""
    resolver = Resolver(StringIO(f"nameserver 127.0.0.1\n{settings}"))
    resolver.nameservers = [Do53Nameserver("127.0.0.1", port) for port in ports]
    case.patch(lookups, "system_resolver", lambda: resolver)
    return resolver


def use_hosts(case: SynchronousTestCase, hosts: Mapping[str, list[str]]) -> None:
    """Let the system know only these host names."""

    def getaddrinfo(host: str, port: None) -> list[tuple[tuple[str, int]]]:
        if host not in hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [((address, 0),) for address in hosts[host]]

    case.patch(discovery, "socket", SimpleNamespace(getaddrinfo=getaddrinfo))
