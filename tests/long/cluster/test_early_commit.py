"""What a distant follower has acknowledged is visible at the leader, with real processes.

The follower is 200 ms from the leader. The third member is next to the leader, and so confirms its reads at once, but
its syncs take 600 ms. The leader therefore commits each write 100 ms after the follower has acknowledged it.
"""

from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from bench.headline.clusters import Cluster, Server, Setup
from bench.headline.delays import delay_syncs
from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import KEEP_ALIVE, GrpcioClient
from tests.support.servers.faults.network import can_create_namespaces, run_in_new_network
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

ROUNDS = 5


class EarlyCommitTests(SynchronousTestCase):
    def test_no_answer_of_the_leader_is_stale(self):
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")
        rounds = run_in_new_network(_race)
        self.assertIn(True, [seen.pop("leader was behind") for seen in rounds], "the race has not occurred")
        expected = {"listed": True, "read": 1, "keys": 2, "TTL": -1, "renewed TTL": 0}
        self.assertEqual(rounds, [expected] * ROUNDS)


class _UnequalCluster(Cluster):
    def _start_on_machines(self):
        self._machines[2].run(delay_syncs, 0.6)
        super()._start_on_machines()
        self.make_leader(self.members[0])
        self.move_away(self.members[1], 200)


def _race():
    options = (lambda _: "--election-timeout=3000", lambda _: "--auto-leader-transfer=false")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="twistedkv-")))
        setup = Setup(members=3, is_production=True, round_trip_ms=2)
        cluster = _UnequalCluster(directory, setup, Server("twistedkv", TwistedkvProcess, options))
        stack.callback(cluster.kill_all)
        cluster.start()
        leader, follower = (stack.enter_context(closing(GrpcioClient(each))) for each in cluster.members[:2])
        rounds = [_ask_after_each_write(leader, follower, b"key%d" % number) for number in range(ROUNDS)]
        cluster.check_leader(cluster.members[0])
        return rounds


def _ask_after_each_write(leader, follower, key):
    def ask(client, request):
        result = client.call(request)
        assert result.message is not None, result.text
        return result.message

    seen = {}
    lease, other = (ask(follower, pb.LeaseGrantRequest(TTL=600)).ID for _ in range(2))
    seen["listed"] = other in {each.ID for each in ask(leader, pb.LeaseLeasesRequest()).leases}
    ask(follower, pb.PutRequest(key=key, lease=lease))
    seen["leader was behind"] = not ask(leader, pb.RangeRequest(key=key, serializable=True)).count
    seen["read"] = ask(leader, pb.RangeRequest(key=key)).count
    ask(follower, pb.PutRequest(key=key + b"/second", lease=lease))
    seen["keys"] = len(ask(leader, pb.LeaseTimeToLiveRequest(ID=lease, keys=True)).keys)
    ask(follower, pb.LeaseRevokeRequest(ID=lease))
    seen["TTL"] = ask(leader, pb.LeaseTimeToLiveRequest(ID=lease)).TTL
    with closing(GrpcStream(leader, KEEP_ALIVE)) as renewals:
        ask(follower, pb.LeaseRevokeRequest(ID=other))
        renewals.send(pb.LeaseKeepAliveRequest(ID=other))
        until("the renewal is answered", lambda: bool(renewals.messages))
        seen["renewed TTL"] = renewals.messages[0].TTL
    return seen
