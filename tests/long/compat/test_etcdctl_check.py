"""A member passes ``etcdctl check`` with its small load."""

from tests.support.clients.etcdctl import EtcdctlCommand, run
from tests.support.etcd import REFERENCE
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess, free_ports


class CheckTests(ServerCase):
    def check(self, server: ServerProcess, name: str) -> str:
        """Run a check that must pass, and return its output."""
        done = run(server, EtcdctlCommand(("check", name, "--load", "s", "--prefix", f"/{name}/")), REFERENCE)
        self.assertEqual(done.status, 0, done)
        return done.stdout

    def test_datascale(self) -> None:
        """The check of memory passes. It reads the server's memory use from /metrics."""
        (port,) = free_ports(1)  # the tool asks a metrics address without TLS
        metrics = ("--listen-metrics-urls", f"http://127.0.0.1:{port}")
        (server,) = self.start(TwistedkvProcess, options=metrics, plaintext=True)
        self.assertIn("PASS: Approximate system memory used", self.check(server, "datascale"))

    def test_perf(self) -> None:
        """None of 150 puts a second fails during a minute."""
        printed = self.check(*self.start(TwistedkvProcess), "perf")
        self.assertIn("PASS: Throughput is", printed)
        self.assertNotIn("FAIL", printed)
