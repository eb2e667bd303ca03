"""Replicas as processes: under faults, on a shared port, and beside members that know no replicas."""

import json
from collections.abc import Callable
from copy import copy
from random import Random

from tests.long import scaled
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.load.chaos import OPTIONS, Chaos
from tests.support.servers.cases.replicas import ReplicaCase
from tests.support.servers.faults.tcpproxy import Fate, Network
from tests.support.servers.launchers.cluster import Make, until
from tests.support.servers.launchers.processes import (
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
    free_ports,
)
from twistedkv.pb import rpc_pb2 as pb

_TWO = ("--max-learners", "2")
_VOTERS = 3


class ReplicaChaos(Chaos):
    """Faults that concern the members after the first three, which are replicas."""

    def _shuffled(self) -> list[Callable[[], None]]:
        deck = [
            *(self.kill_follower, self.pause_follower, self.cut_follower_off, self.silence_follower),
            *(self.part_leader_and_follower, self.leave_leader_with_replicas, self.kill_leader),
        ]
        self._random.shuffle(deck)
        return deck

    def _follower(self) -> ServerProcess:
        return self._random.choice(self.cluster.members[_VOTERS:])

    def leave_leader_with_replicas(self) -> None:
        """Separate the leader and the replicas from the other voters, which elect a new leader."""
        few = [self._leader(), *self.cluster.members[_VOTERS:]]
        pairs = [(one, other) for one in few for other in self.cluster.members if other not in few]
        self._break(Fate.SILENT, pairs + [(other, one) for one, other in pairs])


class OwnClusterTests(ReplicaCase, CommandCase):
    def test_history_under_faults(self) -> None:
        """No read is outdated, no write lost and no event missed, while clients also use replicas that are cut off."""
        network = Network()
        self.addCleanup(network.close)
        cluster = self.cluster_of(*[TwistedkvProcess] * _VOTERS, options=(*OPTIONS, *_TWO), network=network)
        cluster.start()
        for _ in range(2):
            cluster.join_replica()
        cluster.kill_all()
        chaos = ReplicaChaos(cluster, network, Random(1), thorough=False)
        self.addCleanup(chaos.stop)
        chaos.start()
        chaos.run(scaled(20))
        chaos.finish()
        self.assertGreater(chaos.reader.reads, 20)

    def test_shared_port(self) -> None:
        """Connections reach both replicas, each accepts the other's login, and the doctor examines both."""
        cluster = self.cluster_of(TwistedkvProcess, options=(*_TWO, "--bcrypt-cost=4"), secure=False)
        cluster.start()
        (self.server,) = cluster.members
        shared = copy(self.server)
        (shared.port,) = free_ports(1)
        for _ in range(2):
            replica = cluster.add_when_allowed(TwistedkvProcess, learner=True)
            urls = f"{replica.endpoint},{shared.endpoint}"
            replica.options += ("--replica", "--socket-reuse-port", "--listen-client-urls", urls)
            replica.start()
        self.check_serves_everything(self.server, replica)
        self.http(shared, "/v2/keys/old", b"value=1", "PUT")
        self.assertEqual(json.loads(self.http(shared, "/v2/keys/old?quorum=true"))["node"]["value"], "1")
        report = self.tkv(f"--endpoints={shared.endpoint}", "doctor")
        for fact in ("m2 is a replica", "m3 is a replica", "3 members have the same data"):
            self.assertIn(fact, report)
        for command in ("user add root:pw", "user grant-role root root", "auth enable"):
            cluster.ctl(*command.split(), members=[shared])
        token, reached = self.answer(shared, pb.AuthenticateRequest(name="root", password="pw")).token, set()

        def reaches_both() -> bool:
            client = self.client(shared)
            client.token = token
            reply = client.call(pb.RangeRequest(key=b"k"))
            self.assertIsNotNone(reply.message, reply.text)
            reached.add(reply.message.header.member_id)
            client.close()
            return len(reached) == 2

        until("both replicas accept the token", reaches_both)

    def test_refused_starts(self) -> None:
        """A founder is no replica, and a replica needs the cluster's limit, its own peer port and the common CA."""
        cluster = self.cluster_of(TwistedkvProcess, options=(*_TWO, "--socket-reuse-port"), secure=False)
        cluster.start()
        added = cluster.add_when_allowed(TwistedkvProcess, learner=True)
        for wrong, fact in (
            (("--initial-cluster-state", "new"), "existing"),
            (("--max-learners", "1"), "--max-learners"),
            (("--listen-peer-urls", cluster.members[0].peer_url), "in use"),
            (("--listen-client-urls", f"https://{added.address}"), "one CA"),
            (("--force-new-cluster",), "together"),
        ):
            added.options = (*cluster.options, "--replica", *wrong)
            ended = added.run_to_end()
            self.assertNotEqual(ended.returncode, 0)
            self.assertIn(fact, ended.stdout + ended.stderr)
        added.options = (*cluster.options, "--replica")
        added.start()


class OtherClusterTests(ReplicaCase, CommandCase):
    def check_replica_of(self, kind: Make) -> None:
        """A replica serves everything, and survives a promotion by a leader that knows none."""
        cluster = self.cluster_of(kind, secure=False)
        cluster.start()
        (self.server,) = cluster.members
        replica = cluster.join_replica()
        self.check_serves_everything(self.server, replica)
        self.server.restart()  # it loads the name of the replica
        replica.restart()
        self.assertIn("m2@replica", cluster.ctl("member", "list", members=[self.server]))
        cluster.ctl("endpoint", "status", "--cluster")
        self.assertIn("replica", self.refusal("member", "promote", "m2"))
        self.assertIn("m2 is a replica", self.tkv("doctor"))
        promotion = ("member", "promote", f"{self.id_of(replica):x}")
        until("it is promoted", lambda: bool(cluster.ctl(*promotion, members=[self.server])))
        replica.restart()
        self.answer(self.server, pb.PutRequest(key=b"k"))
        cluster.wait_until_equal()
        self.assertIn("has been promoted", self.tkv("doctor"))

    def test_etcd_3_5(self) -> None:
        """See :meth:`check_replica_of`."""
        self.check_replica_of(EtcdProcess)

    def test_etcd_3_7(self) -> None:
        """See :meth:`check_replica_of`."""
        self.check_replica_of(Etcd37Process)

    def test_two_replicas_of_etcd(self) -> None:
        """The second replica learns from a snapshot of etcd that the first is one. etcd stops asking our leader to
        promote it."""
        options = (*_TWO, "--snapshot-count=5", "--snapshot-catchup-entries=2", "--strict-reconfig-check=false")
        cluster = self.cluster_of(Etcd37Process, TwistedkvProcess, options=options, secure=False)
        cluster.start()
        etcd, ours = cluster.members
        cluster.make_leader(etcd)
        first = cluster.join_replica()
        for _ in range(20):
            self.answer(etcd, pb.PutRequest(key=b"other"))
        second = cluster.join_replica()
        self.assertIn("installed the snapshot", second.log_since())
        self.check_serves_everything(etcd, second)
        self.assertIn("replica", self.promotion_error(second, first))
        cluster.make_leader(ours)
        self.assertIn("can only promote a learner", self.promotion_error(etcd, first))
        cluster.join(Etcd37Process)  # with the names of the replicas in its --initial-cluster
        cluster.wait_until_equal()
