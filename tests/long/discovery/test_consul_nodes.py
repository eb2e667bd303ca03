"""Consul's catalog with agents of this release and of the previous one."""

import subprocess

from tests.support.released.program import EarlierTkv
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from tests.support.servers.launchers.serving import HOST, NodeCase


class ReleaseTests(NodeCase):
    def test_side_by_side_and_upgrade(self) -> None:
        """Each release sees the health of the other's instances, and the earlier agent skips no key."""
        (self.server,) = self.start(TwistedkvProcess)
        (old,) = free_ports(1)
        arguments = ["service", "serve", f"--http={HOST}:{old}", "--consul-register", "--node=n1"]
        with self.path("old.log").open("wb") as log:
            streams = (subprocess.DEVNULL, log.fileno(), log.fileno())
            earlier = EarlierTkv().start(arguments, self.environment(), self.directory, streams)
        self.addCleanup(earlier.wait)
        self.addCleanup(earlier.kill)
        new = self.serve_node("n2", "127.0.0.2")
        check = {"TTL": "1h", "Status": "passing"}
        self.tell(old, "service/register", {"Name": "web", "ID": "a", "Address": HOST, "Port": 80, "Check": check})
        self.tell(
            new, "service/register", {"Name": "web", "ID": "b", "Port": 80, "Tags": ["v2", "a\nb"], "Check": check}
        )
        self.expect(new, {("n1", "a"): [], ("n2", "b"): []})
        for target, problems in (
            ("check/fail/service:b", ["service:b"]),
            ("check/pass/service:b", []),
            ("service/maintenance/b?enable=true", ["_service_maintenance:b"]),
            ("service/maintenance/b?enable=false", []),
        ):
            self.tell(new, target)
            self.expect(old, {("n1", "a"): [], ("n2", "b"): problems})
        self.assertEqual(len(self.entries(old, "?tag=v2")), 1)
        self.kill_agent()
        self.expect(old, {("n1", "a"): [], ("n2", "b"): ["serfHealth"]})
        self.assertNotIn("skipping", self.path("old.log").read_text())

        earlier.kill()
        upgraded = self.serve_node("n1", HOST)
        self.tell(upgraded, "check/pass/service:a")
        self.expect(upgraded, {("n1", "a"): [], ("n2", "b"): ["serfHealth"]})
