"""Dead machines in Consul's catalog, with real agents: for Prometheus, with few permissions, and beside release 1.1."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

from tests.support.released.program import EarlierTkv
from tests.support.servers import production
from tests.support.servers.cluster import until
from tests.support.servers.consul import program
from tests.support.servers.processes import HANG_S, TwistedkvProcess, free_ports
from tests.support.servers.prometheus import PrometheusProcess
from tests.support.servers.serving import HOST, ServeCase, request


class NodeCase(ServeCase):
    def tell(self, port: int, target: str, body: object = None) -> None:
        def has_answered() -> bool:
            response = request(port, f"/v1/agent/{target}", "PUT", body)
            self.assertIn(response.status, (200, 503), response.body)
            return response.status == 200

        until("the agent is ready", has_answered)

    def entries(self, port: int, query: str = "") -> list[Any]:
        entries: list[Any] = request(port, f"/v1/health/service/web{query}").json
        return entries

    def expect(self, port: int, expected: dict[tuple[str, str], list[str]]) -> None:
        """Wait until an agent shows these instances by node and ID, with the IDs of the checks that do not pass."""

        def found() -> object:
            return {
                (each["Node"]["Node"], each["Service"]["ID"]): [
                    check["CheckID"] for check in each["Checks"] if check["Status"] != "passing"
                ]
                for each in self.entries(port)
            }

        try:
            until("the agent shows the instances", lambda: found() == expected)
        except AssertionError:
            self.assertEqual(found(), expected)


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


class ReleaseTests(NodeCase):
    def test_side_by_side_and_upgrade(self) -> None:
        """Each release sees the health of the other's instances, and the agent of 1.1 skips no key."""
        (self.server,) = self.start(TwistedkvProcess)
        (old,) = free_ports(1)
        arguments = ["service", "serve", f"--http={HOST}:{old}", "--consul-register", "--node=n1"]
        with self.path("old.log").open("wb") as log:
            streams = (subprocess.DEVNULL, log.fileno(), log.fileno())
            earlier = EarlierTkv("1.1.0").start(arguments, self.environment(), self.directory, streams)
        self.addCleanup(earlier.wait)
        self.addCleanup(earlier.kill)
        new = self.serve_node("n2", "127.0.0.2")
        check = {"TTL": "1h", "Status": "passing"}
        self.tell(old, "service/register", {"Name": "web", "ID": "a", "Address": HOST, "Port": 80, "Check": check})
        self.tell(
            new, "service/register", {"Name": "web", "ID": "b", "Port": 80, "Tags": ["v2", "a\nb"], "Check": check}
        )
        self.expect(new, {(HOST, "a"): [], ("n2", "b"): []})
        for target, problems in (
            ("check/fail/service:b", ["service:b"]),
            ("check/pass/service:b", []),
            ("service/maintenance/b?enable=true", ["_service_maintenance:b"]),
            ("service/maintenance/b?enable=false", []),
        ):
            self.tell(new, target)
            self.expect(old, {(HOST, "a"): [], ("127.0.0.2", "b"): problems})
        self.assertEqual(len(self.entries(old, "?tag=v2")), 1)
        self.kill_agent()
        self.expect(old, {(HOST, "a"): [], ("127.0.0.2", "b"): ["service:b"]})
        self.assertNotIn("skipping", self.path("old.log").read_text())

        earlier.kill()
        upgraded = self.serve_node("n1", HOST)
        self.tell(upgraded, "check/pass/service:a")
        self.expect(upgraded, {("n1", "a"): [], ("n2", "b"): ["serfHealth"]})
