"""What operators do with a running cluster: inspect it, move the leadership, and continue with one member."""

import re

from tests.support.load.writing import Writer, missing
from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.faults.tcpproxy import Network
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess


class OperationTests(ClusterCase):
    def test_one_of_three_goes_on_alone(self) -> None:
        """With --force-new-cluster, a leader that was killed during writes keeps every acknowledged one and serves
        alone. Another member can then be added."""
        cluster = self.cluster = self.quick_cluster(3)
        cluster.start()
        last = cluster.leader()
        writers = [Writer(lambda: [last], b"w%d" % number, pause_s=0.0) for number in range(3)]
        for writer in writers:
            writer.start()
            self.addCleanup(writer.finish)
        until("they write", lambda: all(len(writer.acknowledged) > 50 for writer in writers))
        for other in cluster.members:
            if other is not last:
                other.kill9()
        last.kill9()  # with entries in its log of which nobody knows whether they are committed
        last.options = (*last.options, "--force-new-cluster")
        last.start()
        for writer in writers:
            writer.finish()
        self.assertEqual(missing(writers, last, b"w"), [])
        listed = cluster.ctl_json("member", "list", members=[last])["members"]
        self.assertEqual([each["name"] for each in listed], [last.name])
        added = cluster.add(TwistedkvProcess)
        added.start()
        cluster.ctl("put", "k", "v", members=[added])
        self.assertEqual(self.value_at(last, "k"), "v")
        self.assertEqual(missing(writers, added, b"w"), [])
        cluster.wait_until_equal([last, added])

    def test_etcdctl_knows_the_whole_cluster(self) -> None:
        """Through any member, etcdctl can move the leadership, query status, health, hashes and members, and change a
        peer URL."""
        network = Network()
        self.addCleanup(network.close)
        cluster = self.cluster = self.quick_cluster(3)
        cluster.start()
        ids = {each: cluster.id_of(each) for each in cluster.members}
        leader = cluster.leader()
        for target in (*(each for each in cluster.members if each is not leader), leader):
            said = cluster.ctl("move-leader", f"{ids[target]:x}")
            self.assertEqual(said, f"Leadership transferred from {ids[leader]:x} to {ids[target]:x}\n")
            self.assertIs(cluster.leader(), target)
            leader = target

        asked = [cluster.members[1]]
        cluster.wait_until_equal()
        statuses = cluster.ctl_json("endpoint", "status", "--cluster", members=asked)
        self.assertEqual({each["Status"]["header"]["member_id"] for each in statuses}, set(ids.values()))
        self.assertEqual({each["Status"]["leader"] for each in statuses}, {ids[leader]})
        self.assertEqual(len({each["Status"]["raftIndex"] for each in statuses}), 1)
        self.assertTrue(all("errors" not in each["Status"] for each in statuses), statuses)
        hashes = cluster.ctl_json("endpoint", "hashkv", "--cluster", members=asked)
        self.assertEqual(len({each["HashKV"]["hash"] for each in hashes}), 1)
        self.assertEqual({each["Endpoint"] for each in hashes}, {each.endpoint for each in cluster.members})
        health = cluster.ctl_json("endpoint", "health", "--cluster", members=asked)
        self.assertEqual([each["health"] for each in health], [True] * 3)
        table = [
            f"{ids[each]:x}, started, {each.name}, {each.peer_url}, {each.endpoint}, false" for each in cluster.members
        ]
        for member in cluster.members:
            listed = cluster.ctl("member", "list", members=[member])
            self.assertEqual(sorted(listed.splitlines()), sorted(table))

        moved = cluster.members[2]
        front = network.front(moved)
        cluster.ctl("member", "update", f"{ids[moved]:x}", f"--peer-urls={front}")
        self.assertIn(front, cluster.ctl("member", "list", members=[moved]))
        until("others dial the new URL", lambda: network.passed_bytes > 0)
        cluster.ctl("move-leader", f"{ids[moved]:x}")
        cluster.ctl("put", "k", "v", members=[cluster.members[0]])
        self.assertEqual(self.value_at(moved, "k"), "v")
        moved.restart()  # its own flags do not matter any more
        self.assertIn(front, cluster.ctl("member", "list", members=[moved]))
        cluster.wait_until_equal()

    def test_a_planned_change_of_the_leader_fails_no_write(self) -> None:
        """No put of a client fails while leadership moves from member to member, or while the leader restarts and the
        client uses another member."""
        # On a busy machine there must be no other change, and a member that stops lingers for two heartbeats.
        patient = ("--heartbeat-interval", "500", "--election-timeout", "2500")
        cluster = self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=patient)
        cluster.start()
        *asked, third = cluster.members
        ids = {each: cluster.id_of(each) for each in cluster.members}
        writers = [Writer(lambda each=each: [each], b"w/" + each.name.encode(), 0.0, 20.0) for each in asked]
        for writer in writers:
            writer.start()
            self.addCleanup(writer.finish)
        until("both clients write", lambda: all(each.acknowledged for each in writers))
        for target in (*cluster.members, *cluster.members):
            cluster.ctl("move-leader", f"{ids[target]:x}")
        self.assertIs(cluster.leader(), third)
        third.restart()
        for writer in writers:
            writer.finish()
            self.assertEqual(writer.failed, [])
        self.assertEqual(missing(writers, third, b"w"), [])


class StrangerTests(ClusterCase):
    def test_other_clusters_are_refused(self) -> None:
        """Members with another cluster token, or with a peer URL of another cluster, are rejected. Both sides log the
        reason, and the cluster continues."""
        cluster = self.cluster = self.quick_cluster(3)
        first, second, other = cluster.members
        other.options = (*other.options, "--initial-cluster-token", "another")
        for each in cluster.members:
            each.spawn()
        for each in (first, second):
            each.wait_until_ready()
        refusal = "cluster ID mismatch"
        until("the other token is refused there", lambda: f"refused: {refusal}" in other.log_since())
        until("and here", lambda: re.search(rf"refused .*, member .*: {refusal}", first.log_since()) is not None)
        self.assertTrue(other.running)
        self.assertNotIn("ready to serve", other.log_since())
        other.kill9()

        stranger = self.quick_cluster(1, "--strict-reconfig-check=false", tls=cluster.tls)
        stranger.start()
        stranger.ctl("member", "add", "wrong", f"--peer-urls={first.peer_url}", "--learner")
        (lone,) = stranger.members
        logged = first.log_bytes
        until("the stranger is refused there", lambda: f"refused: {refusal}" in lone.log_since())
        identity = f"{stranger.id_of(lone):x}"
        refused = rf"refused .*, member {identity} of cluster [0-9a-f]+: {refusal}"
        until("and here", lambda: re.search(refused, first.log_since(logged)) is not None)
        stranger.ctl("put", "k", "theirs")
        cluster.ctl("put", "k", "ours", members=[first])
        self.assertEqual(self.value_at(second, "k"), "ours")
        self.assertEqual(stranger.ctl("get", "k", "--print-value-only"), "theirs\n")
