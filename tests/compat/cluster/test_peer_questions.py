"""Lease requests that a follower forwards to the leader, between a member of ours and one of etcd.

Their requests for hashes are tested in ``test_compaction_hashes``, and those for versions in ``test_versions``.
"""

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import EtcdProcess, ServerFailed, ServerProcess, TwistedkvProcess


class ForwardedLeaseTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(EtcdProcess, TwistedkvProcess, secure=False)
        self.cluster.start()
        self.etcd, self.ours = self.cluster.members

    def check(self, leader: ServerProcess, follower: ServerProcess) -> None:
        """The follower renews a lease and reports its TTL and keys, which only the leader knows."""
        cluster, asked = self.cluster, [follower]
        leader_id, follower_id = cluster.id_of(leader), cluster.id_of(follower)

        def leads() -> bool:
            if cluster.leader() is follower:
                cluster.ctl("move-leader", f"{leader_id:x}", members=asked)
            return cluster.leader() is leader

        until(f"{leader.name} leads", leads)
        lease_id = cluster.ctl_json("lease", "grant", "600", members=asked)["ID"]
        lease = f"{lease_id:x}"
        cluster.ctl("put", f"--lease={lease}", "k", "v", members=asked)
        kept = cluster.ctl_json("lease", "keep-alive", "--once", lease, members=asked)
        self.assertEqual((kept["ID"], kept["TTL"], kept["member_id"]), (lease_id, 600, follower_id))
        left = cluster.ctl_json("lease", "timetolive", lease, "--keys", members=asked)
        self.assertEqual((left["id"], left["granted-ttl"], left["keys"]), (lease_id, 600, ["aw=="]))
        self.assertIn(left["ttl"], range(500, 600))
        self.assertEqual(cluster.ctl_json("lease", "timetolive", "1234", members=asked)["ttl"], -1)
        error = self.assertRaises(ServerFailed, cluster.ctl, "lease", "keep-alive", "--once", "1234", members=asked)
        self.assertIn("requested lease not found", str(error))

    def test_we_ask_etcd(self) -> None:
        """Our follower forwards lease requests to a leader of etcd."""
        self.check(self.etcd, self.ours)

    def test_etcd_asks_us(self) -> None:
        """A follower of etcd forwards lease requests to our leader."""
        self.check(self.ours, self.etcd)
