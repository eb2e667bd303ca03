"""Quotas in a cluster with a member of etcd, and in snapshots that etcd restores. It ignores them."""

import subprocess

from tests.support.clients.etcdctl import etcdctl_path
from tests.support.clients.quotas import list_quotas, set_quota, use_of
from tests.support.etcd import etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import Make, until
from tests.support.servers.launchers.processes import Etcd36Process, Etcd37Process, EtcdProcess, TwistedkvProcess
from twistedkv.errors import Code
from twistedkv.pb import rpc_pb2 as pb

_SNAPSHOTS_SOON = ("--snapshot-count=20", "--experimental-snapshot-catchup-entries=5")


class MixedClusterTests(ServerCase):
    def check(self, kind: Make, leading: int) -> None:
        """Our members enforce a quota, and say that etcd does not. Its clients' keys count, and all data is equal."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, kind, secure=False)
        cluster.start()
        cluster.make_leader(cluster.members[leading])
        first, second, etcd = map(self.client, cluster.members)
        self.assertEqual(set_quota(etcd, prefix=b"a/", keys=1).code, Code.UNIMPLEMENTED)
        reply = set_quota(first, prefix=b"a/", keys=1)
        self.assertEqual(reply.code, 0, reply.text)
        for notes in (reply.message.notes, list_quotas(second).message.notes):
            self.assertEqual([each.name for each in cluster.members if each.name in " ".join(notes)], ["m3"])

        self.assertEqual(first.call(pb.PutRequest(key=b"a/1")).code, 0)
        self.assertEqual(first.call(pb.PutRequest(key=b"a/2")).code, Code.RESOURCE_EXHAUSTED)
        self.assertEqual(etcd.call(pb.PutRequest(key=b"a/3")).code, 0)
        self.assertEqual([use_of(each, b"a/") for each in (first, second)], [(2, 6)] * 2)
        self.assertEqual(second.call(pb.PutRequest(key=b"a/2")).code, Code.RESOURCE_EXHAUSTED)

        cluster.members[2].restart()
        cluster.wait_until_equal()
        keys = self.client(cluster.members[2]).call(pb.RangeRequest(key=b"\0", range_end=b"\0")).message.kvs
        self.assertEqual([each.key for each in keys], [b"a/1", b"a/3"])

    def test_etcd_3_5_follows(self) -> None:
        self.check(EtcdProcess, leading=1)

    def test_etcd_3_6_leads(self) -> None:
        self.check(Etcd36Process, leading=2)

    def test_etcd_3_7_leads(self) -> None:
        self.check(Etcd37Process, leading=2)

    def test_a_snapshot_from_etcd(self) -> None:
        """A member of ours that catches up by a snapshot from etcd, which has no quotas, keeps those that it had."""
        cluster = self.cluster_of(
            TwistedkvProcess, TwistedkvProcess, Etcd36Process, options=_SNAPSHOTS_SOON, secure=False
        )
        cluster.start()
        ours, behind, etcd = cluster.members
        cluster.make_leader(etcd)
        client = self.client(ours)
        self.assertEqual(set_quota(client, prefix=b"a/", keys=100).text, "")
        self.assertEqual(use_of(self.client(behind), b"a/"), (0, 0))
        behind.stop()
        for number in range(100):
            self.assertEqual(client.call(pb.PutRequest(key=b"a/%02d" % number)).code, 0)
        size_bytes = behind.log_bytes
        behind.start()
        until("a snapshot is installed", lambda: "installed the snapshot" in behind.log_since(size_bytes))
        cluster.wait_until_equal()
        self.assertEqual(use_of(self.client(behind), b"a/"), (100, 400))


class RestoreTests(ServerCase):
    def test_lease_with_an_owner(self) -> None:
        """Each release of etcd restores a snapshot with a quota and a lease's owner, and has the lease with its key."""
        (ours,) = self.start(TwistedkvProcess, plaintext=True)
        self.assertEqual(set_quota(self.client(ours), prefix=b"a/", keys=1).text, "")

        def as_root(*arguments: str) -> str:
            command = [etcdctl_path(EtcdProcess.version), f"--endpoints={ours.endpoint}", "--user=root:secret"]
            return subprocess.run([*command, *arguments], capture_output=True, check=True, text=True).stdout

        as_root("user", "add", "root:secret")
        as_root("auth", "enable")
        lease = as_root("lease", "grant", "600").split()[1]
        as_root("put", "a/1", "v", f"--lease={lease}")
        as_root("auth", "disable")
        self.assertEqual([each.use.leases for each in list_quotas(self.client(ours)).message.users], [1])
        saved = self.directory / "saved.db"
        as_root("snapshot", "save", str(saved))

        for kind in (EtcdProcess, Etcd36Process, Etcd37Process):
            etcd = kind(self.directory / kind.version)
            self.addCleanup(etcd.kill9)
            restore = [etcd_binary("etcdutl", kind.version), "snapshot", "restore", saved, f"--name={etcd.name}"]
            peers = [f"--initial-cluster={etcd.name}={etcd.peer_url}", f"--initial-advertise-peer-urls={etcd.peer_url}"]
            subprocess.run([*restore, *peers, f"--data-dir={etcd.directory}/data"], capture_output=True, check=True)
            etcd.start()
            found = self.client(etcd).call(pb.LeaseTimeToLiveRequest(ID=int(lease, 16), keys=True)).message
            self.assertEqual((found.grantedTTL, found.keys), (600, [b"a/1"]))
