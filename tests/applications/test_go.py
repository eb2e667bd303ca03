"""A program with Consul's own Go library, ``github.com/hashicorp/consul/api``."""

from __future__ import annotations

import json
import subprocess

from tests.applications.agent import HOST, TOKEN, AgentCase
from tests.applications.programs import go_program
from tests.support.servers.processes import HANG_S, free_ports


class GoTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        (self.port,) = free_ports(1)

    def run_program(self, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run the program. Its TCP check connects to the agent's port."""
        command = [go_program(), str(self.port)]
        variables["CONSUL_HTTP_ADDR"] = f"{HOST}:{self.port}"
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=HANG_S, check=False)

    def check_life(self, **variables: str) -> None:
        done = self.run_program(**variables)
        self.assertEqual(done.returncode, 0, done.stderr)
        steps = {views.pop("step"): views for views in map(json.loads, done.stdout.splitlines())}

        definition = {
            "ID": "orders-1",
            "Service": "Shop.Orders",
            "Address": HOST,
            "Port": self.port,
            "Tags": ["v1"],
            "Meta": {"zone": "a"},
        }
        tagged = {"Address": f"grpc://{HOST}:{self.port}", "Port": self.port}
        alive = steps["alive"]
        for service in (alive["service"], alive["services"]["orders-1"], alive["passing"][0]["Service"]):
            self.assertEqual({field: service[field] for field in definition}, definition)
            self.assertEqual(service["TaggedAddresses"]["grpc"], tagged)
        self.assertEqual(alive["checks"]["beat"]["Output"], "alive")
        self.assertEqual(steps["maintenance"]["checks"]["_service_maintenance:orders-1"]["Notes"], "new disk")

        # The TCP check may or may not have run before the first report.
        self.assertEqual(steps.pop("registered")["checks"]["beat"]["Status"], "critical")
        self.assertEqual(steps.pop("deregistered"), {"services": {}, "checks": {}, "passing": [], "health": []})
        healthy = {"service:orders-1:1": "passing", "beat": "passing"}
        for step, expected in {
            "alive": healthy,
            "check added": healthy | {"ready": "critical"},
            "check removed": healthy,
            "maintenance": healthy | {"_service_maintenance:orders-1": "critical"},
            "back": healthy,
        }.items():
            for checks in (steps[step]["checks"].values(), steps[step]["health"]):
                self.assertEqual({check["CheckID"]: check["Status"] for check in checks}, expected, step)
            self.assertEqual(len(steps[step]["passing"]), int(expected == healthy), step)

    def test_defaults(self) -> None:
        """The agent and the catalog return what the program has registered, and follow each of its changes."""
        self.start_agent(self.port)
        self.check_life()

    def test_tls_and_token(self) -> None:
        """The same works over TLS with the token, and the program is refused without the token."""
        tls = self.server.tls
        files = (f"--http-cert-file={tls.server_cert}", f"--http-key-file={tls.server_key}")
        self.start_agent(self.port, self.with_token, *files)
        secure = {"CONSUL_HTTP_SSL": "true", "CONSUL_CACERT": str(tls.ca)}
        self.assertIn("response code: 403", self.run_program(**secure).stderr)
        self.check_life(**secure, CONSUL_HTTP_TOKEN=TOKEN)
