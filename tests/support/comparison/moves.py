"""The base class of tests that move data between etcd and twistedkv, by snapshot or by import."""

import os

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, Binary, Program, run
from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, successor_of
from tests.support.servers.launchers.processes import EtcdProcess, ServerFailed, ServerProcess, TwistedkvProcess

AS_ROOT = "--user=root:secret"
QUICK = "--bcrypt-cost=4"
_UNKNOWN = "unknown method"  # etcd 3.4 responds to newer methods with this text.
HISTORY = (
    "put a 1",
    "lease grant 600",
    "put a 2",
    "put b/1 x",
    "del a",
    "compaction 3",
    "put a 3",
    "put b/2 y",
    "del b/1",
    "user add root:secret",
    "user add alice:wonder",
    "role add reader",
    "role grant-permission reader read b/ --prefix",
    "user grant-role alice reader",
    "auth enable",
)
QUESTIONS = (
    f"{AS_ROOT} get --from-key a",
    f"{AS_ROOT} get a --rev 7",
    f"{AS_ROOT} get a --rev 2",
    f"{AS_ROOT} lease list",
    f"{AS_ROOT} user get alice --detail",
    f"{AS_ROOT} auth status",
    "--user=alice:wonder get b/2",
    "--user=alice:wonder get a",
    "--user=alice:wrong get b/2",
)


class MoveCase(ServerCase):
    """Moves data from one server to another."""

    def answers(self, cluster: ClusterOfProcesses, member: ServerProcess) -> list[object]:
        """Return a server's responses to clients, and its hash at each revision after the compaction."""
        answers: list[object] = []
        for line in QUESTIONS:
            try:
                answers.append(cluster.ctl(*line.split(), members=[member]))
            except ServerFailed as error:
                answers.append(str(error).splitlines()[-1])
        for revision in range(4, 9):
            hashed = cluster.ctl_json(AS_ROOT, "endpoint", "hashkv", f"--rev={revision}", members=[member])
            answers.append(hashed[0]["HashKV"]["hash"])
        return answers

    def run_program(self, program: Program, *arguments: str) -> None:
        ended = run(program, arguments, os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)

    def check_import(self, cluster: ClusterOfProcesses, version: str, *, at_start: bool = False) -> None:
        for member in cluster.members:
            member.version = version
        cluster.start()
        for line in HISTORY:
            cluster.ctl(*line.split())
        expected = self.answers(cluster, cluster.members[0])
        members = cluster.ctl("member", "list", AS_ROOT)
        cluster.kill_all()
        cluster.members = [self.successor(member, at_start) for member in cluster.members]
        cluster.start()
        for member in cluster.members:
            pairs = zip(self.answers(cluster, member), expected, strict=True)
            self.assertEqual(
                [(ours, theirs) for ours, theirs in pairs if ours != theirs and _UNKNOWN not in str(theirs)], []
            )
        self.assertEqual(cluster.ctl("member", "list", AS_ROOT), members)
        cluster.ctl(AS_ROOT, "put", "a", "after")
        cluster.members[0].restart()
        if at_start:
            self.assertIn("because this member already has data", cluster.members[0].log_since())
        self.assertEqual(cluster.ctl(AS_ROOT, "get", "a", members=cluster.members[:1]), "a\nafter\n")

    def successor(self, etcd: ServerProcess, at_start: bool) -> ServerProcess:
        """Create a member with the data and the options of ``etcd``."""
        ours = successor_of(etcd)
        data = ours.directory / "data"
        if at_start:
            (data / "certificates").mkdir(parents=True)
            (data / "certificates" / "server.crt").touch()
            ours.options = (*ours.options, "--wal-dir", str(data / "member" / "wal"))
        else:
            ours.options = etcd.options
            places = (str(etcd.directory / "data"), str(data))
            self.run_program(TWISTEDKVCTL, "storage", "import", *places)
        return ours

    def check_there_and_back(self, version: str) -> None:
        """Restore a member from a snapshot of this version of etcd, and etcd 3.7 from a snapshot of that member."""
        cluster = self.cluster_of(EtcdProcess, TwistedkvProcess, EtcdProcess, options=(QUICK,))
        first, ours, last = cluster.members
        for member in cluster.members:
            member.initial_cluster = ""  # each is alone
        first.version, last.version = version, V3_7
        first.start()
        for line in HISTORY:
            cluster.ctl(*line.split(), members=[first])
        expected = self.answers(cluster, first)
        self.move(first, ours, TWISTEDKVCTL)
        self.assertEqual(self.answers(cluster, ours), expected)
        self.move(ours, last, Binary(etcd_binary("etcdutl", V3_7)))
        self.assertEqual(self.answers(cluster, last), expected)

    def move(self, source: ServerProcess, target: ServerProcess, restorer: Program) -> None:
        """Save a snapshot of ``source``, stop it, and start ``target`` from the snapshot."""
        assert source.tls is not None
        file = str(self.directory / f"{target.name}.db")
        files = (f"--cacert={source.tls.ca}", f"--cert={source.tls.client_cert}", f"--key={source.tls.client_key}")
        self.run_program(TWISTEDKVCTL, f"--endpoints={source.endpoint}", *files, AS_ROOT, "snapshot", "save", file)
        source.kill9()
        cluster = ("--initial-cluster", f"{target.name}={target.peer_url}")
        self.run_program(
            restorer,
            *("snapshot", "restore", file, "--name", target.name, "--bump-revision=0", *cluster),
            *("--initial-advertise-peer-urls", target.peer_url, "--data-dir", str(target.directory / "data")),
        )
        target.start()
