"""Migration from etcd to twistedkv without downtime, one member after the other."""

from tests.support.load.writing import Writer, missing
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import successor_of, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess

_PAUSE_S = 0.05  # The pause between two writes.


class MigrationTests(ServerCase):
    """Two members of etcd are replaced by three of twistedkv during writes."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(EtcdProcess, EtcdProcess)
        self.gone: list[ServerProcess] = []

    def serving(self) -> list[ServerProcess]:
        """Return the members that accept writes."""
        return [each for each in self.cluster.members if each.running and each not in self.gone]

    def replace(self, old: ServerProcess) -> None:
        """Remove a member from the cluster, and add one of twistedkv."""
        self.gone.append(old)
        self.cluster.remove(old)
        self.cluster.join(TwistedkvProcess)

    def test_members_are_replaced_one_by_one(self) -> None:
        """No acknowledged write is lost, and all members have the same data at the end."""
        cluster = self.cluster
        cluster.start()
        first, second = cluster.members
        cluster.ctl("put", "before", "everything")
        writer = Writer(self.serving, b"w", _PAUSE_S)
        writer.start()
        self.addCleanup(writer.finish)
        ours = cluster.join(TwistedkvProcess)
        self.assertEqual(cluster.ctl("get", "before", "--print-value-only", members=[ours]), "everything\n")
        cluster.ctl("put", "through", "ours", members=[ours])  # forwarded to etcd's leader
        self.assertEqual(cluster.ctl("get", "through", "--print-value-only", members=[first]), "ours\n")
        cluster.wait_until_equal()

        cluster.make_leader(ours)
        cluster.ctl("put", "under", "our lead", members=[second])
        self.assertEqual(cluster.ctl("get", "under", "--print-value-only", members=[first]), "our lead\n")

        self.replace(first)
        self.replace(second)
        until("the client has written enough", lambda: len(writer.acknowledged) > 50)
        writer.finish()
        members = self.serving()
        self.assertEqual({type(each) for each in members}, {TwistedkvProcess})
        self.assertEqual(len(cluster.ctl_json("member", "list", members=members)["members"]), 3)
        for member in members:
            self.assertEqual(missing([writer], member, b"w"), [])
        cluster.wait_until_equal(members)


class ImportTests(ServerCase):
    """Each of three members of etcd changes its program while the others serve."""

    def test_members_keep_their_places(self) -> None:
        """No acknowledged write is lost, and all members keep their IDs and addresses."""
        cluster = self.cluster_of(EtcdProcess, EtcdProcess, EtcdProcess)
        cluster.start()
        before = cluster.ctl("member", "list")
        writer = Writer(lambda: [each for each in cluster.members if each.running], b"w", _PAUSE_S)
        writer.start()
        for index, etcd in enumerate(list(cluster.members)):
            etcd.stop()
            cluster.members[index] = successor_of(etcd)
            cluster.members[index].start()
            cluster.wait_until_equal()
        until("the client has written enough", lambda: len(writer.acknowledged) > 50)
        writer.finish()
        self.assertEqual(cluster.ctl("member", "list"), before)
        for member in cluster.members:
            self.assertEqual(missing([writer], member, b"w"), [])
