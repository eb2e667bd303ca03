"""Commands that report the state of a cluster, or measure it."""

import json
from typing import Any

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.clients.v3 import http_get
from tests.support.commands.operations import DiagnosisScenarios, ctl
from tests.support.security.encryption import NEW, write_keys
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb.rpc_pb2 import PutRequest


class DiagnosisTests(DiagnosisScenarios, CommandCase):
    kind = TwistedkvProcess

    def test_production(self) -> None:
        """doctor --production names the options that a member lacks, and no longer when the member has them."""
        self.server = server = OwnCertificatesProcess(self.directory / "member")
        self.addCleanup(server.kill9)
        key, backups = self.path("key"), self.path("backups")
        write_keys(key, NEW)
        backups.mkdir()
        options = {"--backup-dir": backups, "--auto-compaction-retention": "168h", "--encryption-key-file": key}
        remedies = {*options, "--enable-v2", "auth enable", "member invite"}

        def advised() -> set[str]:
            found = json.loads(self.run_command("doctor", "--production", "-w", "json", status=1).stdout)
            self.assertEqual([each["level"] for each in found if "renew" in each["text"]], ["ok"], found)
            problems = [each["advice"] for each in found if each["level"] == "problem"]
            return {remedy for remedy in remedies if any(remedy in advice for advice in problems)}

        server.options = ("--enable-v2=true",)
        server.start()
        self.assertEqual(advised(), remedies)
        server.stop()
        server.options = tuple(f"{name}={value}" for name, value in options.items())
        server.start()
        self.assertEqual(advised(), {"auth enable", "member invite"})

    def test_v2_warning(self) -> None:
        """auth enable and quota set warn on standard error if a member has --enable-v2=true, and only then."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=("--bcrypt-cost=4",))
        cluster.start()
        self.server, other = cluster.members
        self.tkv("user", "add", "root:p")
        for is_on in (False, True):
            if is_on:
                other.stop()
                other.options = (*other.options, "--enable-v2=true")
                other.start()
            for command in ("auth enable", "--user=root:p quota set --every-user --writes=9 -w json"):
                ended = self.run_command(*command.split())
                self.assertEqual(("--enable-v2=false" in ended.stderr, "v2" in ended.stdout), (is_on, False), command)
            self.tkv("--user=root:p", "auth", "disable")

    def test_survivor(self) -> None:
        """Without a quorum, a member shows its Raft index, also after a restart. It serves when the quorum is back."""
        options = ("--bcrypt-cost=4", "--heartbeat-interval=30", "--election-timeout=300")
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=options)
        cluster.start()
        self.server, lost = cluster.members
        self.tkv("user", "add", "root:p")
        self.tkv("auth", "enable")
        self.tkv("--user=root:p", "put", "k", "v")

        def status(*options: str) -> Any:
            ended = ctl(self.server, *options, "--command-timeout=2s", "endpoint", "status", "-w", "json")
            return json.loads(ended.stdout)[0]["Status"] if ended.status == 0 else {}

        before = status("--user=root:p")
        lost.kill9()
        until("the survivor has no leader", lambda: "errors" in status())
        self.server.stop()
        self.server.spawn()
        until("the survivor responds", lambda: bool(status()))
        for after in (status(), status("--user=root:p")):
            self.assertEqual(after["raftIndex"], before["raftIndex"])
            self.assertEqual(after["header"]["member_id"], before["header"]["member_id"])
        root = ("--user=root:p", "--command-timeout=2s")
        self.assertIn("has no leader", self.run_command(*root, "doctor", status=1).stdout)
        self.assertIn("no leader", self.refusal(*root, "get", "k", "--consistency=s"))
        probes = ("/livez", "/health?serializable=true")
        self.assertEqual([http_get(self.server, path)[0] for path in probes], [200, 503])
        lost.start()
        until("it serves", lambda: ctl(self.server, "--user=root:p", "get", "k").stdout == b"k\nv\n")

    def test_check(self) -> None:
        """The check prints each measurement, exits with the status of its verdict, and deletes its keys."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        ended = ctl(server, "check", "perf", "--duration=1s", "--auto-compact", "--auto-defrag")
        lines = ended.stdout.decode().splitlines()
        self.assertEqual(ended.status, 0 if lines[-1] == "PASS" else 1, ended)
        self.assertRegex(ended.stdout, rb"Compacted .*\nDefragmenting .*\nDefragmented .*\n.* writes/s\n")
        self.assertEqual(ctl(server, "ls").stdout, b"")

    def test_status_table(self) -> None:
        """The table of endpoint status fits 100 columns, also with an alarm."""
        (self.server,) = self.start(TwistedkvProcess, options=["--quota-backend-bytes=1000000"])
        put = PutRequest(key=b"k", value=bytes(1_000_000))
        until("the database is full", lambda: self.client(self.server).call(put).code != 0)
        until("there is an alarm", lambda: "NOSPACE" in self.tkv("alarm", "list"))
        table = self.tkv("endpoint", "status", "-w", "table").splitlines()
        self.assertLessEqual(max(map(len, table)), 100, table)
        self.assertRegex(table[3], r" leader .* NOSPACE ")
