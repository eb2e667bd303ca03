"""Clusters as their operators see them: members fail and return, join and leave.

Most of the cost is starting a cluster, so each test does many things with one. tests/compat/cluster compares with
etcd, and tests/long has clusters under load.
"""

import os
import signal
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.clients.v3 import GrpcioClient, http_get
from tests.support.servers.cases.clustercase import SHORT_LOG, ClusterCase
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import ServerFailed, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

# Without this option, each membership change waits until all members have been connected for five seconds.
NOT_STRICT = "--strict-reconfig-check=false"
UNAVAILABLE, FAILED_PRECONDITION = 14, 9
REMOVED = "the member has been permanently removed from the cluster; to add it again, remove its data directory first"


class LossTests(ClusterCase):
    def test_a_killed_leader_is_replaced_before_the_election_timeout(self) -> None:
        cluster = self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=("--election-timeout=6000",))
        cluster.start()
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        cluster.ctl("put", "k", "v", members=others)
        leader.kill9()
        with closing(GrpcioClient(others[0])) as client:
            self.assertEqual(client.call(pb.PutRequest(key=b"k"), timeout_s=5.0).code, 0)

    def test_a_leader_is_not_ready_while_it_transfers_leadership(self) -> None:
        """That is the first step of its stop. The others are paused, so the transfer lasts until they resume."""
        cluster = self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=("--election-timeout=6000",))
        cluster.start()
        leader, path = cluster.leader(), "/readyz?exclude=linearizable_read&exclude=commits"
        others = [member for member in cluster.members if member is not leader]
        self.assertEqual(http_get(leader, path)[0], 200)
        for other in others:
            other.pause()
        os.kill(leader.pid, signal.SIGTERM)
        until("the transfer has begun", lambda: "transferring leadership" in leader.log_tail())
        self.assertEqual((http_get(leader, path)[0], http_get(leader, "/livez")[0]), (503, 200))
        for other in others:
            other.resume()
        self.assertEqual(leader.wait_for_end(), 0)

    def test_quorum_is_lost_and_everybody_stops(self) -> None:
        """Without a quorum, writes fail and serializable reads work. After all members were stopped or killed, all data
        is back."""
        cluster = self.cluster = self.quick_cluster(3)
        cluster.start()
        cluster.ctl("put", "k", "v")
        alone, *others = cluster.members
        self.assertEqual(self.value_at(alone, "k"), "v")
        for other in others:
            other.kill9()
        self.without_quorum(alone)
        start_together(others)
        cluster.ctl("put", "k", "after", members=others)
        self.assertEqual(self.value_at(alone, "k"), "after")

        with ThreadPoolExecutor() as threads:  # all at once
            self.assertEqual(list(threads.map(lambda each: each.stop(), cluster.members)), [0, 0, 0])
        cluster.start()
        cluster.ctl("put", "k2", "after a stop", members=[alone])
        cluster.kill_all()
        cluster.start()
        for member in cluster.members:
            self.assertEqual(self.value_at(member, "k"), "after")
            self.assertEqual(self.value_at(member, "k2"), "after a stop")
        cluster.wait_until_equal()

    def without_quorum(self, alone: ServerProcess) -> None:
        """Check etcd's error messages for requests without a leader."""
        waiting = (
            pb.RangeRequest(key=b"k"),
            pb.PutRequest(key=b"k", value=b"w"),
            pb.DeleteRangeRequest(key=b"k"),
            pb.CompactionRequest(revision=1),
            pb.LeaseGrantRequest(TTL=60),
        )
        with ThreadPoolExecutor() as threads:
            refused = threads.map(partial(self.ask, alone), waiting)
            reply = self.ask(alone, pb.RangeRequest(key=b"k", serializable=True))
            assert isinstance(reply.message, pb.RangeResponse), reply
            self.assertEqual([kv.value for kv in reply.message.kvs], [b"v"])
            for request, reply in zip(waiting, refused, strict=True):
                text = "etcdserver: request timed out"
                self.assertEqual((reply.code, reply.text), (UNAVAILABLE, text), type(request))
        self.assertEqual(self.cluster.status(alone)["errors"], ["etcdserver: no leader"])
        with self.assertRaisesRegex(ServerFailed, "unhealthy cluster"):
            self.cluster.ctl("endpoint", "health", "--command-timeout=1s", members=[alone])


class MembershipTests(ClusterCase):
    def test_members_come_and_go(self) -> None:
        """A learner joins by a snapshot and is promoted, and a voter joins. Members are removed while they are stopped
        and while they run, and cannot start again."""
        cluster = self.cluster = self.quick_cluster(2, *SHORT_LOG, NOT_STRICT)
        cluster.start()
        first, second = cluster.members
        self.put_many(first)
        learner = self.joined(learner=True)
        self.assertIn("installed the snapshot at index", learner.log_since())
        self.assertEqual(self.learners(), [learner.name])
        self.assertEqual(self.ask(learner, pb.RangeRequest(key=b"k", serializable=True)).code, 0)
        reply = self.ask(learner, pb.PutRequest(key=b"k"))
        self.assertEqual((reply.code, reply.text), (FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"))
        self.assertEqual(self.tkv((learner, first), "put", "k", "past the learner"), b"OK\n")
        self.assertEqual(self.tkv((learner, first), "get", "k", "--stream"), b"k\npast the learner\n")
        promotion = ("member", "promote", learner.name)
        until("the learner is promoted", lambda: bool(self.tkv((learner, first), *promotion)))
        self.assertEqual(self.learners(), [])
        cluster.ctl("put", "k", "by the former learner", members=[learner])
        self.assertEqual(self.value_at(second, "k"), "by the former learner")

        second.kill9()
        self.remove(second)
        self.assert_turned_away(second)

        voter = self.joined()
        self.assertEqual(self.value_at(voter, "many/299"), "v")
        cluster.wait_until_equal()
        self.remove(voter)
        self.assertEqual(voter.wait_for_end(), 0)  # as etcd: systemd shall not start it again
        self.assertIn(f"twistedkv: {REMOVED}\n", voter.log_since())
        self.assert_turned_away(voter)
        self.assertEqual(len(cluster.ctl_json("member", "list", members=[first])["members"]), 2)
        cluster.ctl("put", "k", "at the end", members=[learner])
        self.assertEqual(self.value_at(first, "k"), "at the end")

    def tkv(self, members: Sequence[ServerProcess], *arguments: str) -> bytes:
        """Run twistedkvctl with these members as endpoints, in this order."""
        named = {"ETCDCTL_ENDPOINTS": ",".join(each.endpoint for each in members)}
        ended = run(TWISTEDKVCTL, arguments, environment_for(members[0]) | named, self.directory)
        if ended.status:
            raise ServerFailed(ended.stderr.decode())
        return ended.stdout

    def joined(self, *, learner: bool = False) -> ServerProcess:
        """Add a member, and wait until it is ready."""
        until("a member is added", lambda: bool(self.cluster.add(TwistedkvProcess, learner=learner)))
        self.cluster.members[-1].start()
        return self.cluster.members[-1]

    def remove(self, member: ServerProcess) -> None:
        """Remove a member, which need not be running."""
        others = [each for each in self.cluster.members if each.running and each is not member]
        listed = self.cluster.ctl_json("member", "list", members=others)["members"]
        identity = next(f"{each['ID']:x}" for each in listed if each["name"] == member.name)
        until(f"{member.name} is removed", lambda: bool(self.cluster.ctl("member", "remove", identity, members=others)))

    def learners(self) -> list[str]:
        """Return the names of all learners."""
        listed = self.cluster.ctl_json("member", "list")["members"]
        return [each["name"] for each in listed if each.get("isLearner")]

    def assert_turned_away(self, member: ServerProcess) -> None:
        """Start the member again, and check that it stops with a message."""
        logged = member.log_bytes
        member.spawn()
        self.assertEqual(member.wait_for_end(), 0)
        self.assertIn(f"twistedkv: {REMOVED}\n", member.log_since(logged))
