"""Service discovery works with etcd, and with etcd's library for Go."""

import subprocess
from typing import Any

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.etcd.clients import resolver_binary
from tests.support.manual.servicespage import ServicesPageCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, Etcd37Process, TwistedkvProcess
from twistedkv.client.discovery.instances import Instance
from twistedkv.pb.rpc_pb2 import StatusRequest


class PageTests(ServicesPageCase):
    def test_page(self) -> None:
        """With etcd, too, nginx, dig and Prometheus find the instances. tests/long lets them leave and restart."""
        (self.server,) = self.start(Etcd37Process, plaintext=True)
        self.follow_page()
        until("Prometheus has the instances", lambda: self.in_prometheus() == {8081, 8082, 8083})


class ResolverTests(CommandCase):
    def test_both_directions(self) -> None:
        """On either server, etcd's resolver calls our instances, and we list what its manager has registered."""
        servers = self.start(TwistedkvProcess, Etcd37Process, plaintext=True)
        instances = [Instance("kv", each.address, ["v2"]) for each in servers]  # members, because they speak gRPC
        statuses: list[Any] = [self.client(each).call(StatusRequest()).message for each in servers]
        for self.server in servers:
            self.put_all({each.key.decode(): each.encoded() for each in instances})
            command = [str(resolver_binary()), self.server.endpoint, "192.0.2.1:80"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
            self.assertCountEqual(done.stdout.split(), [str(each.header.member_id) for each in statuses], done.stderr)
            self.assertEqual([each["address"] for each in self.tkv_json("service", "list", "go")], ["192.0.2.1:80"])
