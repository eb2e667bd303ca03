"""``tkv service serve`` refuses with one line what it cannot do, and has room for many clients."""

import json
import socket
import subprocess
import sys
from http.client import HTTPConnection
from typing import Any

from twisted.names import dns

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess, free_ports
from twistedkv.cli.failures import ExitStatus
from twistedkv.client.discovery.instances import Instance


class RefusalTests(CommandCase):
    def test_refusals(self) -> None:
        """A bad address or domain, a port in use and a missing permission are each named."""
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        for text in ("example.com:53", ":70000"):
            self.assertIn(text, self.refusal("service", "serve", f"--http={text}"))
        self.assertIn(
            "a..b", self.refusal("service", "serve", "--dns=:0", "--domain=a..b", status=ExitStatus.BAD_ARGUMENTS)
        )
        for option, kind in (("--dns", socket.SOCK_DGRAM), ("--http", socket.SOCK_STREAM)):
            with socket.socket(type=kind) as taken:
                taken.bind(("127.0.0.1", *free_ports(1)))
                address = f"127.0.0.1:{taken.getsockname()[1]}"
                self.assertIn(address, self.refusal("service", "serve", f"{option}={address}", status=ExitStatus.IO))
        for command in ("user add root:r", "user grant-role root root", "user add guest:g", "auth enable"):
            self.tkv(*command.split())
        self.assertIn("permission", self.refusal("service", "serve", "--dns=:0", "--user=guest:g"))


class ConnectionTests(CommandCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.port, self.dns_port = free_ports(2)

    def serve(self, soft_limit: int, hard_limit: int) -> HTTPConnection:
        """Returns a connection that it has answered."""
        limited = f'ulimit -S -n {soft_limit} && ulimit -H -n {hard_limit} && exec "$@"'
        command = [sys.executable, "-m", "twistedkv.cli", "service", "serve", f"--http=:{self.port}"]
        command.append(f"--dns=:{self.dns_port}")
        log = self.enterContext(self.path("log").open("wb"))
        process = subprocess.Popen(["sh", "-c", limited, "sh", *command], env=self.environment(), stderr=log)
        self.enterContext(process)
        self.addCleanup(process.kill)
        until("it serves", lambda: "serving" in self.path("log").read_text())
        connection = self.connect()
        self.get(connection, "/health")
        return connection

    def connect(self) -> HTTPConnection:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=HANG_S)
        self.addCleanup(connection.close)
        return connection

    def get(self, connection: HTTPConnection, path: str) -> Any:
        connection.request("GET", path)
        return json.load(connection.getresponse())

    def test_clients_are_refused_near_the_file_limit(self) -> None:
        """The command raises its limit of open files.

        Near the hard limit it refuses clients, says so once, and continues.
        """
        first, others = self.serve(100, 200), []
        with self.assertRaises(ConnectionError):
            for _ in range(200):
                others.append(self.connect())
                self.get(others[-1], "/health")
        self.assertIn(len(others), range(101, 150))
        self.assertRaises(ConnectionError, self.get, self.connect(), "/health")
        self.assertEqual(self.path("log").read_text().count("open files"), 1)
        self.assertEqual(self.get(first, "/services"), {})
        first.close()
        until("there is room again", lambda: self.get(self.connect(), "/services") == {})

    def test_large_bodies_arrive_whole(self) -> None:
        """Large responses arrive whole and one after the other, while another client does not read its response."""
        meta = {f"m{number}": "x" * 500 for number in range(60)}
        instances = [Instance("web", f"127.0.0.1:{port}", meta=meta) for port in range(1, 41)]
        self.put_all({each.key.decode(): each.encoded() for each in instances})
        connection = self.serve(200, 200)
        self.connect().request("GET", "/instances")
        self.assertEqual(len(self.get(connection, "/instances")["instances"]), 40)
        self.assertEqual(len(self.get(connection, "/v1/health/service/web")), 40)

    def test_dns_over_tcp(self) -> None:
        """Queries that are sent together are all answered, although their responses exceed the buffer."""
        self.put_all({f"services/web/{port}": f"127.0.0.1:{port}" for port in range(1, 101)})
        self.serve(200, 200)
        message = dns.Message()
        message.queries = [dns.Query(b"web.service.internal", dns.SRV)]
        query = message.toStr()
        client = self.enterContext(socket.create_connection(("127.0.0.1", self.dns_port), HANG_S))
        client.sendall(50 * (len(query).to_bytes(2) + query))
        responses = self.enterContext(client.makefile("rb"))
        for _ in range(50):
            message.fromStr(responses.read(int.from_bytes(responses.read(2))))
        self.assertEqual({each.payload.port for each in message.answers}, set(range(1, 101)))
