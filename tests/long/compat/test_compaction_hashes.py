"""Clusters of twistedkv and etcd 3.5, 3.6 and 3.7 whose leader compares the members' compaction hashes."""

from tests.support.etcd import V3_6, V3_7
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.storage.corruption import corrupt

CHECKS = ("--feature-gates", "CompactHashCheck=true", "--compact-hash-check-time", "1s")


class Etcd35(EtcdProcess):
    def _command(self) -> list[str]:
        options = ("--experimental-compact-hash-check-enabled", "--experimental-compact-hash-check-time", "1s")
        return [*super()._command(), *options, "--log-level", "info"]


class Etcd36(EtcdProcess):
    version = V3_6

    def _command(self) -> list[str]:
        return [*super()._command(), *CHECKS, "--log-level", "info"]


class Etcd37(Etcd36):
    version = V3_7


class Ours(TwistedkvProcess):
    def _arguments(self) -> list[str]:
        return [*super()._arguments(), *CHECKS]


class CompactionHashTests(ServerCase):
    def started(self, *kinds: type[ServerProcess], joining: tuple[type[ServerProcess], ...]) -> ClusterOfProcesses:
        cluster = self.cluster_of(*kinds, secure=False)
        cluster.start()
        cluster.ctl("put", "k", "sound")
        cluster.make_leader(cluster.members[0])
        for kind in joining:
            cluster.join(kind)
        return cluster

    def compact(self, cluster: ClusterOfProcesses) -> int:
        """Change something and compact everything. Returns the revision."""
        for words in (("put", "gone", "v"), ("put", "other", "1"), ("del", "gone"), ("put", "other", "2")):
            cluster.ctl(*words)
        revision: int = cluster.status(cluster.leader())["header"]["revision"]
        cluster.ctl("compact", str(revision))
        return revision

    def wait_for_log(self, member: ServerProcess, text: str) -> None:
        until(f"{member.name} logs {text!r}", lambda: text in member.log_since())

    def assert_found(self, cluster: ClusterOfProcesses, victim: ServerProcess) -> None:
        """Compact, and wait until the leader has raised the alarm for the corrupt member only."""
        identity = cluster.id_of(victim)
        self.compact(cluster)
        until("there is an alarm", lambda: cluster.ctl("alarm", "list") != "")
        self.assertEqual(cluster.ctl("alarm", "list").split(), [f"memberID:{identity}", "alarm:CORRUPT"])

    def test_every_leader_finds_equal_hashes(self) -> None:
        """Whoever leads finds that all members have the same hashes. When the data of etcd 3.7 are corrupt, our leader
        raises the alarm for it."""
        cluster = self.started(Ours, Etcd35, joining=(Etcd36, Etcd37))
        for member in reversed(cluster.members):
            cluster.make_leader(member)
            revision = self.compact(cluster)
            if isinstance(member, Ours):
                found = f"all members had the same data at the compaction to revision {revision}"
            else:
                found = f'checked hash on whole cluster","number-of-peers-checked":3,"revision":{revision}'
            self.wait_for_log(member, found)
        self.assertEqual(cluster.ctl("alarm", "list"), "")

        victim = cluster.members[-1]
        victim.stop()
        corrupt(victim, b"k")
        victim.start()
        self.assert_found(cluster, victim)

    def test_only_the_leader_has_the_option(self) -> None:
        """The other members hash their compactions for the leader."""
        cluster = self.started(Ours, TwistedkvProcess, joining=())
        leader = cluster.members[0]
        revision = self.compact(cluster)
        self.wait_for_log(leader, f"all members had the same data at the compaction to revision {revision}")

    def test_etcd_finds_our_corrupt_member(self) -> None:
        """The alarm that a leader of etcd 3.7 raises is for our corrupt member."""
        cluster = self.started(Ours, Ours, joining=(Etcd37,))
        victim, _, leader = cluster.members
        cluster.make_leader(leader)
        victim.stop()
        corrupt(victim, b"k")
        victim.start()
        self.assert_found(cluster, victim)
