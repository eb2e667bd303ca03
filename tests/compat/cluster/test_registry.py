"""``--discovery-token``: members, including those of etcd, find each other through another cluster."""

from pathlib import Path

from tests.support.clients.etcdctl import EtcdctlCommand, run_built
from tests.support.etcd import V3_6
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.command import CommandProcess, EtcdCommandProcess
from tests.support.servers.launchers.production import AUTHENTICATION, QUOTAS

_PLAIN = (
    *("--data-dir=@D", "--listen-client-urls=http://127.0.0.1:@C", "--advertise-client-urls=http://127.0.0.1:@C"),
    *("--listen-peer-urls=http://127.0.0.1:@P", "--initial-advertise-peer-urls=http://127.0.0.1:@P"),
)


class _Etcd(EtcdCommandProcess):
    version = V3_6  # the first with this kind of discovery


class RegistryTests(ServerCase):
    not_preset = (AUTHENTICATION, QUOTAS)

    def server(self, kind: type[CommandProcess], *options: str) -> CommandProcess:
        server = kind(Path(self.mktemp()), (*_PLAIN, *options))
        self.addCleanup(server.stop)
        return server

    def found_together(self, one: CommandProcess, two: CommandProcess) -> None:
        """Start two servers, and check that they are one cluster."""
        for server in (one, two):
            server.spawn()
        for server in (one, two):
            server.wait_until_ready()
        self.assertEqual(run_built(one, EtcdctlCommand(("put", "key", "value"))).stdout, "OK\n")
        self.assertEqual(run_built(two, EtcdctlCommand(("get", "key"))).stdout, "key\nvalue\n")

    def test_with_etcd(self) -> None:
        """twistedkv and etcd form a cluster together. One can be restarted while it waits, and a surplus member is
        refused."""
        registry = self.server(CommandProcess)
        registry.start()
        self.assertEqual(run_built(registry, EtcdctlCommand(("put", "/_etcd/registry/t/_config/size", "2"))).status, 0)
        discovery = ("--discovery-token=t", f"--discovery-endpoints={registry.endpoint}")
        one, two = self.server(CommandProcess, "--name=one", *discovery), self.server(_Etcd, "--name=two", *discovery)
        ready, one.ready_text = one.ready_text, "waiting for members: 1 of 2 have registered"
        one.start()
        self.assertEqual(one.stop(), 0)
        one.ready_text = ready
        self.found_together(one, two)
        late = self.server(CommandProcess, "--name=late", *discovery).run_to_end()
        self.assertEqual(late.returncode, 2)
        self.assertTrue(late.stderr.endswith("twistedkv: discovery: cluster is full\n"), late.stderr)
        one.restart()
        self.assertEqual(run_built(one, EtcdctlCommand(("get", "key"))).stdout, "key\nvalue\n")

    def test_unknown_authority(self) -> None:
        """A discovery server with an unknown certificate is refused without --discovery-insecure-skip-tls-verify."""
        urls = ("--listen-client-urls=https://127.0.0.1:@C", "--advertise-client-urls=https://127.0.0.1:@C")
        registry = CommandProcess(Path(self.mktemp()), ("--data-dir=@D", *urls, *_PLAIN[3:], "--auto-tls"), tls=True)
        self.addCleanup(registry.stop)
        registry.start()
        put = ("--insecure-skip-tls-verify", "put", "/_etcd/registry/t/_config/size", "2")
        self.assertEqual(run_built(registry, EtcdctlCommand(put)).status, 0)
        discovery = ("--discovery-token=t", f"--discovery-endpoints=127.0.0.1:{registry.port}")
        careful = self.server(CommandProcess, "--name=one", *discovery, "--discovery-insecure-transport=false")
        careful.ready_text = "the server's certificate"
        careful.start()
        careless = (*discovery, "--discovery-insecure-skip-tls-verify")
        one, two = self.server(CommandProcess, "--name=one", *careless), self.server(_Etcd, "--name=two", *careless)
        self.found_together(one, two)
