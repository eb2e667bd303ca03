"""Commands with an endpoint that is down."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports


class EndpointsTests(CommandCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.dead = f"127.0.0.1:{free_ports(1)[0]}"

    def test_the_leader_is_among_several(self) -> None:
        """move-leader finds the leader even if other endpoints are down."""
        (status,) = self.tkv_json("endpoint", "status")
        identity = f"{status['Status']['leader']:x}"
        moved = self.tkv("move-leader", identity, f"--endpoints={self.dead},{self.server.endpoint}")
        self.assertEqual(moved, f"Leadership transferred from {identity} to {identity}\n")

    def test_debug(self) -> None:
        """--debug prints the settings as etcdctl does, without the password, and the events of each connection."""
        done = self.run_command(
            "get", "a", "--debug", f"--endpoints={self.dead},{self.server.endpoint}", "--user=root:secret"
        )
        self.assertEqual(done.stdout, "")
        settings = done.stderr.splitlines()
        for line in (f"ETCDCTL_ENDPOINTS=[{self.dead},{self.server.endpoint}]", "ETCDCTL_HEX=false"):
            self.assertIn(line, settings)
        self.assertIn("ETCDCTL_DIAL_TIMEOUT=1m0s", settings)
        self.assertIn(f"cannot connect to {self.dead}", done.stderr)
        self.assertIn(f"connected to {self.server.endpoint}", done.stderr)
        self.assertNotIn("secret", done.stderr)
        self.assertIn("Traceback", self.run_command("get", "--debug", status=128).stderr)
