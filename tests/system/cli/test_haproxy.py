"""The real HAProxy follows a service by the SRV records of ``tkv service serve``."""

import csv
import io
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterable
from typing import Final

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess, free_ports
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import (
    CheckResult,
    HealthReport,
    Maintenance,
    maintenance_key,
    report_key,
)
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest

_CONFIGURATION: Final = """
global
    stats socket {stats} level operator
    maxconn 10
defaults
    timeout connect 1s
    timeout client 30s
    timeout server 30s
resolvers services
    nameserver tkv 127.0.0.1:{port}
    accepted_payload_size 8192
    timeout resolve 200ms
    hold nx 1s
backend web
    server-template web 250 _web._tcp.service.internal resolvers services resolve-opts allow-dup-ip init-addr none
backend tagged
    server-template web 5 _web._canary.service.internal resolvers services init-addr none
backend named
    server-template db 1 _db._tcp.service.internal resolvers services init-addr none
"""


class HAProxyTests(CommandCase):
    """HAProxy gets no requests and makes no checks, so it connects to none of the instances."""

    def setUp(self) -> None:
        super().setUp()
        haproxy = shutil.which("haproxy", path="/usr/sbin") or require("haproxy", package="haproxy")
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.keys = self.client(self.server)
        (port,) = free_ports(1)
        self.path("haproxy.cfg").write_text(_CONFIGURATION.format(stats=self.path("stats"), port=port))
        self.spawn(sys.executable, "-m", "twistedkv.cli", "service", "serve", f"--dns=:{port}")
        self.spawn(haproxy, "-db", "-f", "haproxy.cfg")

    def spawn(self, *command: str) -> None:
        log = self.enterContext(self.path("log").open("ab"))
        process = subprocess.Popen(command, cwd=self.home, env=self.environment(), stdout=log, stderr=log)
        self.enterContext(process)
        self.addCleanup(process.kill)

    def add(self, instances: Iterable[Instance]) -> None:
        self.put_all({each.key.decode(): each.encoded() for each in instances})

    def remove(self, key: bytes) -> None:
        self.assertEqual(self.keys.call(DeleteRangeRequest(key=key)).code, 0)

    def weights(self, backend: str) -> dict[str, int]:
        """HAProxy's weight of each address that would get requests."""
        with socket.socket(socket.AF_UNIX) as stats:
            stats.settimeout(HANG_S)
            stats.connect(str(self.path("stats")))
            stats.sendall(b"show stat\n")
            with stats.makefile() as lines:
                rows = list(csv.DictReader(io.StringIO(lines.read())))
        used = [each for each in rows if each["# pxname"] == backend and each["status"] == "no check"]
        return {each["addr"]: int(each["weight"]) for each in used}

    def expect(self, what: str, instances: Iterable[Instance], backend: str = "web") -> None:
        addresses = {each.address for each in instances}
        until(what, lambda: self.weights(backend).keys() == addresses)

    def test_instances_come_sicken_and_go(self) -> None:
        """HAProxy uses exactly the passing instances, even if they only fit compressed, and finally none."""
        usual = [Instance("web", f"127.1.0.{number}:9000") for number in range(1, 41)]
        canaries = [Instance("web", f"127.1.1.1:{port}", ["canary"], weight=512) for port in (9001, 9002, 9003)]
        self.add(usual + canaries)
        self.expect("all are used", usual + canaries)
        self.expect("the ports of one host are used", canaries, "tagged")
        self.assertEqual(set(self.weights("tagged").values()), {2})
        self.add([Instance("db", "localhost:9000")])
        self.expect("a host name has its address", [Instance("db", "127.0.0.1:9000")], "named")

        sick, disabled, gone, *others = usual
        self.put_all({report_key(sick).decode(): HealthReport(sick, (CheckResult("tcp", False),)).encoded()})
        self.remove(sick.key)
        self.put_all({maintenance_key(disabled).decode(): Maintenance("web", disabled.address).encoded()})
        self.remove(gone.key)
        self.expect("three have left", others + canaries)

        more = [Instance("web", f"127.1.2.{number}:9000") for number in range(1, 181)]
        self.add([sick, *more])
        self.expect("one is back, and many have come", [sick, *others, *canaries, *more])

        for each in canaries:
            self.remove(each.key)
        self.expect("the last ones have left", [], "tagged")
