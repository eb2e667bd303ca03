"""A program with Consul's own Go library, ``github.com/hashicorp/consul/api``."""

import json
import subprocess

from tests.applications.agent import HOST, TOKEN, AgentCase
from tests.applications.programs import go_program
from tests.support.servers.launchers.processes import HANG_S, free_ports


class GoTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        (self.port,) = free_ports(1)

    def run_program(self, argument: object, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run the program against the agent."""
        command = [go_program(), str(argument)]
        variables["CONSUL_HTTP_ADDR"] = f"{HOST}:{self.port}"
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=HANG_S, check=False)

    def check_life(self, **variables: str) -> None:
        done = self.run_program(self.port, **variables)  # its TCP check connects to the agent's port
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

    def check_keys(self, **variables: str) -> None:
        stored = {"config/shop/colour": "red", "config/shopping": "other"}
        self.put_all(stored)
        done = self.run_program("keys", **variables)
        self.assertEqual(done.returncode, 0, done.stderr)
        expected = {
            "missing": None,
            "create": [True, False],
            "update": [True, False],
            "list": stored | {"config/shop/a b/ü?": "", "config/shop/size": "L"},
            "keys": ["config/shop/a b/", "config/shop/colour", "config/shop/size"],
            "delete": [False, True],
            "awaited": "blue",
            "held": [True, False, True],
            "guarded": [True, False],
            "left": {"config/shopping": "other"},
        }
        self.assertEqual(json.loads(done.stdout), expected)

    def test_defaults(self) -> None:
        """The agent returns the service and the keys that the program has written, and follows each of its changes."""
        self.start_agent(self.port, "--consul-kv=config/")
        self.check_life()
        self.check_keys()

    def test_tls_and_token(self) -> None:
        """The same works over TLS with the token, and the program is refused without the token."""
        secure = self.start_secure_agent(self.port, "--consul-kv=config/")
        for argument in (self.port, "keys"):
            self.assertIn("response code: 403", self.run_program(argument, **secure).stderr)
        self.check_life(**secure, CONSUL_HTTP_TOKEN=TOKEN)
        self.check_keys(**secure, CONSUL_HTTP_TOKEN=TOKEN)
