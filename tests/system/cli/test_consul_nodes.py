"""Dead machines in Consul's catalog, with real agents: for Prometheus, and with few permissions."""

import subprocess
import sys

from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import program
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess, free_ports
from tests.support.servers.launchers.prometheus import PrometheusProcess
from tests.support.servers.launchers.serving import HOST, NodeCase, request


class DeadMachineTests(NodeCase):
    def test_prometheus_alerts(self) -> None:
        """A killed machine stays a target with its node's name, so ``up == 0`` finds it, until it is forgotten."""
        (self.server,) = self.start(TwistedkvProcess)
        ports = {"n1": self.serve_node("n1", HOST), "n2": self.serve_node("n2", "127.0.0.2")}
        (closed_port,) = free_ports(1)
        self.tell(ports["n2"], "service/register", {"Name": "web", "Port": closed_port, "Meta": {"scrape": "yes"}})
        self.kill_agent()
        self.expect(ports["n1"], {("n2", "web"): ["serfHealth"]})

        labels = [{"source_labels": [f"__meta_consul_{name}"], "target_label": name} for name in ("node", "health")]
        discovery = {"server": f"{HOST}:{ports['n1']}", "refresh_interval": "200ms"}
        job = {"job_name": "all", "consul_sd_configs": [discovery], "relabel_configs": labels}
        prometheus = PrometheusProcess(self.directory / "p", [job])
        self.addCleanup(prometheus.stop)
        prometheus.start(program("prometheus"))
        until("the target is down", lambda: prometheus.query("up == 0"))
        (series,) = (each["metric"] for each in prometheus.query("up == 0"))
        expected = [f"127.0.0.2:{closed_port}", "n2", "critical"]
        self.assertEqual([series[name] for name in ("instance", "node", "health")], expected)

        self.tkv("service", "forget", "n2")
        self.expect(ports["n1"], {})

    def test_permissions_of_release_1_1(self) -> None:
        """They suffice to show a node as dead after a kill or an error, to remove it, and to let it leave."""
        self.leave_out(production.AUTHENTICATION)
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        lines = ["user add root:r", "user grant-role root root"]
        for name in ("n1", "n2"):
            lines += [f"role add {name}", f"user add {name}:a", f"user grant-role {name} {name}"]
            grants = [f"readwrite consul/agents/{name}/", "read services/", "read service-status/"]
            grants += ["readwrite services/web/", "readwrite service-status/web/"]
            lines += [f"role grant-permission {name} {grant} --prefix" for grant in grants]
        for line in (*lines, "auth enable"):
            self.tkv(*line.split())
        first, second = (self.serve_node(name, HOST, f"--user={name}:a") for name in ("n1", "n2"))
        for port in (first, second):
            self.tell(port, "service/register", {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}})
        self.kill_agent()
        self.expect(first, {("n1", "web"): [], ("n2", "web"): ["serfHealth"]})
        self.serve_until_error(
            "--consul-register", "--node=n2", f"--advertise-address={HOST}", "--user=n2:a", "--consul-kv=denied/"
        )
        self.expect(first, {("n1", "web"): [], ("n2", "web"): ["serfHealth"]})
        self.assertEqual([each["Node"] for each in request(first, "/v1/catalog/nodes").json], ["n1", "n2"])
        self.tell(first, "force-leave/n2")
        self.expect(first, {("n1", "web"): []})
        self.serve_node("n2", HOST, "--user=n2:a")
        self.expect(first, {("n1", "web"): [], ("n2", "web"): []})
        self.serving.terminate()
        self.expect(first, {("n1", "web"): []})

    def serve_until_error(self, *options: str) -> None:
        command = [sys.executable, "-m", "twistedkv.cli", "service", "serve", f"--http={HOST}:{self.port}", *options]
        ended = subprocess.run(command, env=self.environment(), capture_output=True, timeout=HANG_S, check=False)
        self.assertEqual((ended.returncode, b"denied/" in ended.stderr), (1, True), ended.stderr)
