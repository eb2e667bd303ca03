"""The commands that etcdctl does not have, or does differently, with servers of etcd."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.keyspace import KeySpaceScenarios
from tests.support.commands.operations import DiagnosisScenarios, LoginScenarios, MemberScenarios, SnapshotScenarios
from tests.support.commands.v2 import V2Scenarios
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import Etcd36Process, Etcd37Process, EtcdProcess, ServerProcess


class KeySpaceTests(KeySpaceScenarios, CommandCase):
    kind = EtcdProcess

    def test_etcd_has_no_times(self) -> None:
        """etcd does not know when its revisions were reached, and the message says what to use instead."""
        (self.server,) = self.start(EtcdProcess, plaintext=True)
        for arguments in (("get", "a", "--at=1h"), ("revert", "a", "--to=yesterday")):
            self.assertIn("use a revision instead of a time", self.refusal(*arguments))


class DiagnosisTests(DiagnosisScenarios, CommandCase):
    kind = EtcdProcess


class LoginTests(LoginScenarios, CommandCase):
    kind = EtcdProcess


class SnapshotTests(SnapshotScenarios, CommandCase):
    kind = EtcdProcess


class Snapshot37Tests(SnapshotScenarios, CommandCase):
    kind = Etcd37Process


class MemberTests(MemberScenarios, CommandCase):
    kind = Etcd37Process


class V2Tests(V2Scenarios, CommandCase):
    kind = EtcdProcess


class MixedClusterTests(CommandCase):
    def test_later_member(self) -> None:
        """v2 keys are not changed through etcd 3.5 if that would crash another member."""
        self.patch(EtcdProcess, "health_path", "/version")  # /health adds a v2 entry to the log
        cluster = self.cluster_of(EtcdProcess, options=("--enable-v2",), secure=False)
        cluster.start()
        cluster.options = ()  # etcd 3.6 does not have --enable-v2
        added: list[ServerProcess] = []
        until("a member is added", lambda: bool(added.append(cluster.add(Etcd36Process)) or added))
        added[0].start()
        self.server = cluster.members[0]
        self.put_all({"/key": "v"})
        for command in ("import", "delete"):
            self.assertIn("which crashes when v2 keys are changed", self.refusal("v2", command, "--yes"))
        self.assertIn("0 new", self.tkv("v2", "export", "--yes"))
        added[0].restart()
