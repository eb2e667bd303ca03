"""A slow leader transfers the leadership by itself, while clients use all members."""

from collections.abc import Callable
from contextlib import closing

from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import KEEP_ALIVE, GatewayClient
from tests.support.load.writing import Writer
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.starvation import starved
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_TTL_S = 5
# A new leader extends each lease by an election timeout, so one that is not renewed ends within this time.
_OBSERVED_S = 2 * _TTL_S


class StarvedLeaderTests(ServerCase):
    def test_the_transfer_fails_no_write_and_ends_no_lease(self) -> None:
        """The leadership moves once, in a cluster with TLS, authentication and the other production features."""
        self.patch(production, "features", production.ALL)
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=("--election-timeout", "3000"))
        cluster.start()
        slow = cluster.leader()
        client = self.client(next(each for each in cluster.members if each is not slow))
        before = client.call(pb.StatusRequest()).message
        writers, renewals = [], {}
        for member in cluster.members:
            writers.append(writer := Writer(lambda own=member: [own], member.name.encode(), 0.02, HANG_S))
            writer.start()
            self.addCleanup(writer.finish)
            lease = client.call(pb.LeaseGrantRequest(TTL=_TTL_S)).message.ID
            renewals[lease] = GrpcStream(self.client(member), KEEP_ALIVE)
            self.addCleanup(renewals[lease].close)

        def renew_until(what: str, condition: Callable[[], bool]) -> None:
            def renew_and_check() -> bool:
                for lease, stream in renewals.items():
                    stream.send(pb.LeaseKeepAliveRequest(ID=lease))
                return condition()

            until(what, renew_and_check)

        def leases() -> set[int]:
            return {each.ID for each in client.call(pb.LeaseLeasesRequest()).message.leases}

        with starved(slow):
            renew_until(
                "another member leads", lambda: client.call(pb.StatusRequest()).message.leader not in (0, before.leader)
            )
            unrenewed = client.call(pb.LeaseGrantRequest(TTL=_OBSERVED_S)).message.ID
            renew_until("a longer lease has expired", lambda: unrenewed not in leases())
            self.assertEqual(leases(), set(renewals))

        for stream in renewals.values():
            self.assertIsNone(stream.end)
            self.assertEqual({each.TTL for each in stream.messages}, {_TTL_S})
        for writer in writers:
            writer.finish()
            self.assertEqual(writer.failed, [])
        stored = client.call(pb.RangeRequest(key=b"m", range_end=b"n")).message.kvs
        self.assertEqual(
            {each.key: (each.mod_revision, each.version) for each in stored},
            {key: (revision, 1) for writer in writers for key, revision in writer.acknowledged.items()},
        )
        self.assertEqual(client.call(pb.StatusRequest()).message.raftTerm, before.raftTerm + 1)
        with closing(GatewayClient(slow)) as http:
            self.assertIn(b"\ntwistedkv_slow_leader_transfers_total 1\n", http.call_raw("GET", "/metrics")[2])
