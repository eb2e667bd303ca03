"""The cluster version in clusters with members of etcd: it rises by itself, and falls in a downgrade."""

import json
from urllib.request import urlopen

from tests.support.etcd import REFERENCE, V3_6, V3_7
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, Make, until
from tests.support.servers.launchers.processes import (
    Etcd36Process,
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
)
from twistedkv.pb.rpc_pb2 import DowngradeRequest, DowngradeResponse


def versions(member: ServerProcess) -> tuple[str, str]:
    """The release and the cluster version that a member reports."""
    with urlopen(f"{member.endpoint}/version", timeout=10) as response:
        told = json.load(response)
    return told["etcdserver"], told["etcdcluster"]


class VersionsTests(ServerCase):
    def running(self, *kinds: Make) -> ClusterOfProcesses:
        """Start a cluster."""
        cluster = self.cluster_of(*kinds, secure=False)
        cluster.start()
        return cluster

    def reach(self, cluster: ClusterOfProcesses, *expected: str) -> None:
        """Wait until the running members report these releases, and all of them the cluster version that comes last."""
        wanted = [(release, expected[-1]) for release in expected[:-1]]
        members = [each for each in cluster.members if each.running]
        until(f"the versions are {wanted}", lambda: [versions(each) for each in members] == wanted)

    def downgrade(self, member: ServerProcess, target: str) -> tuple[int, str]:
        """Start a downgrade. Returns the status and the cluster version or the error."""
        reply = self.client(member).call(DowngradeRequest(action=DowngradeRequest.ENABLE, version=target))
        return reply.code, reply.message.version if isinstance(reply.message, DowngradeResponse) else reply.text

    def compare(self, cluster: ClusterOfProcesses, *versions: str) -> None:
        """Check that our first member and the one of etcd give the same answers to invalid requests and checks."""
        ours, etcd = (self.client(member) for member in (cluster.members[0], cluster.members[2]))
        requests = [DowngradeRequest(version=version) for version in versions]
        for request in [*requests, DowngradeRequest(action=DowngradeRequest.ENABLE, version="3.7")]:
            found, expected = ours.call(request), etcd.call(request)
            self.assertEqual((found.code, found.text), (expected.code, expected.text), request)
            if isinstance(found.message, DowngradeResponse) and isinstance(expected.message, DowngradeResponse):
                self.assertEqual(found.message.version, expected.message.version)

    def until_ended(self, member: ServerProcess) -> None:
        """Wait until no downgrade is in progress."""
        path = f"{member.peer_url}/downgrade/enabled"
        until("the downgrade has ended", lambda: urlopen(path, timeout=10).read() == b"false")

    def replace_in_place(self, leading: int) -> None:
        """Downgrade a cluster from 3.7 to 3.5, and replace the program of its member of etcd twice."""
        cluster = self.running(TwistedkvProcess, TwistedkvProcess, Etcd37Process)
        etcd = cluster.members[2]
        assert isinstance(etcd, EtcdProcess)
        self.reach(cluster, V3_7, V3_7, V3_7, "3.7.0")
        self.compare(cluster, "3.6", "3.6.14", "3.5", "3.7", "x")
        for member in cluster.members[1:]:
            cancelled = self.client(member).call(DowngradeRequest(action=DowngradeRequest.CANCEL))
            self.assertEqual(cancelled.code, 0)  # it is no error if there is no downgrade
        for old, new in ((V3_7, V3_6), (V3_6, REFERENCE)):
            before, target = old.rpartition(".")[0], new.rpartition(".")[0]
            cluster.make_leader(cluster.members[leading])
            self.assertEqual(self.downgrade(cluster.members[1], target), (0, before))  # a follower
            self.reach(cluster, new, new, old, f"{target}.0")
            self.compare(cluster, "3.5", "3.6")
            etcd.stop()
            etcd.version = new
            etcd.start()
            self.until_ended(etcd)
            self.reach(cluster, new, new, new, f"{target}.0")
            cluster.ctl("put", "k", "v")
            cluster.wait_until_equal()

    def test_downgrade_led_by_ours(self) -> None:
        """Our leader lowers the cluster version before any member runs the target version, and ends the downgrade when
        all do."""
        self.replace_in_place(leading=0)

    def test_downgrade_led_by_etcd(self) -> None:
        """A leader of etcd can do the same with our members."""
        self.replace_in_place(leading=2)

    def test_the_last_old_member_leaves(self) -> None:
        """A leader of etcd raises the version by two minor versions at once, and our members follow."""
        cluster = self.running(EtcdProcess, TwistedkvProcess, TwistedkvProcess)
        old, ours, other = cluster.members
        cluster.make_leader(ours)  # etcd 3.5 would send the next member log entries at which that stops
        newer = cluster.join(Etcd37Process)
        self.reach(cluster, REFERENCE, REFERENCE, REFERENCE, V3_7, "3.5.0")
        cluster.make_leader(newer)
        cluster.remove(old)
        self.reach(cluster, V3_7, V3_7, V3_7, "3.7.0")
        cluster.ctl("put", "k", "v", members=[other])
        cluster.wait_until_equal()

    def test_back_to_the_first_version(self) -> None:
        """A cluster without members of etcd is downgraded twice. Then a member of 3.5 can join, although the log still
        has the higher versions, at which it would stop."""
        cluster = self.running(TwistedkvProcess, TwistedkvProcess)
        self.reach(cluster, V3_7, V3_7, "3.5.0")
        etcd = cluster.join(Etcd37Process)
        self.reach(cluster, V3_7, V3_7, V3_7, "3.7.0")
        cluster.remove(etcd)
        for target in ("3.6", "3.5"):
            until("a downgrade is started", lambda target=target: self.downgrade(cluster.members[0], target)[0] == 0)
            self.reach(cluster, V3_7, V3_7, f"{target}.0")
        joined = cluster.join(EtcdProcess)
        self.reach(cluster, REFERENCE, REFERENCE, REFERENCE, "3.5.0")
        cluster.ctl("put", "k", "v", members=[joined])
        cluster.wait_until_equal()

    def test_unsupported_downgrade(self) -> None:
        """A downgrade to 3.4 is refused. If a member of etcd starts one, ours end it, so that members of 3.5 neither
        stop nor fail to restart."""
        cluster = self.running(TwistedkvProcess, EtcdProcess, Etcd36Process)
        ours, old, newer = cluster.members
        self.reach(cluster, REFERENCE, REFERENCE, V3_6, "3.5.0")
        code, text = self.downgrade(ours, "3.4")
        self.assertEqual(code, 3)
        self.assertIn("older than etcd 3.5", text)
        for leader in (newer, old):
            cluster.make_leader(leader)
            self.assertEqual(self.downgrade(newer, "3.4"), (0, "3.5"))
            self.until_ended(ours)
            self.assertTrue(old.running)
            old.restart()
            self.reach(cluster, REFERENCE, REFERENCE, V3_6, "3.5.0")
