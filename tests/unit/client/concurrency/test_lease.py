"""Leases that a client keeps alive."""

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.concurrency.lease import keep_alive
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.errors import Code, KVError, NoLeaderError
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from twistedkv.protocols.rpc import Call, ServerMethod

TTL_S = 9


class KeepAliveTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.owner = self.channel(9)
        self.run_now(self.owner.unary(LEASE_GRANT, LeaseGrantRequest(ID=7, TTL=TTL_S)))
        self.ttls: list[int] = []

    def keep(self, channel: Channel, lease_id: int = 7) -> Deferred[None]:
        async def read() -> None:
            async for response in keep_alive(channel, lease_id):
                self.ttls.append(response.TTL)

        return self.background(read())

    def test_renews_three_times_within_the_ttl(self) -> None:
        """A lease exists as long as it is renewed."""
        self.keep(self.channel())
        self.cluster.advance(TTL_S * 3 + 1)
        self.assertEqual(self.ttls, [TTL_S] * 10)
        self.assertIn(7, self.member.lessor)

    def test_ends_when_the_lease_was_revoked(self) -> None:
        """After a revocation, the last response has TTL 0."""
        running = self.keep(self.channel())
        self.run_now(self.owner.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=7)))
        self.cluster.advance(TTL_S)
        self.successResultOf(running)
        self.assertEqual(self.ttls, [TTL_S, 0])

    def test_goes_on_with_another_server(self) -> None:
        """After a lost connection, another server renews the lease in time."""
        self.keep(self.channel(1, 2))
        self.cluster.stop(1)
        self.cluster.advance(TTL_S * 2)
        self.assertIn(7, self.member.lessor)
        self.assertNotIn(0, self.ttls)

    def test_learner(self) -> None:
        """A learner renews no leases, so the next server is asked, well before the lease ends."""
        self.cluster.learners.add(1)
        self.keep(self.channel(1, 2))
        self.cluster.advance(0.2)
        self.assertEqual(self.ttls, [TTL_S])

    def test_a_silent_server_is_left(self) -> None:
        """A server that accepts renewals but does not answer is replaced before the lease ends."""
        self.keep(self.channel(1, 2))
        self.cluster.silent.add(1)
        self.cluster.advance(TTL_S * 2)
        self.assertIn(7, self.member.lessor)
        self.assertNotIn(0, self.ttls)
        self.assertEqual(self.cluster.accepted, [9, 1, 2])

    def test_ends_when_the_lease_may_have_expired(self) -> None:
        """If no server has answered for a whole TTL, the lease counts as expired."""
        running = self.keep(self.channel(1, 2))
        self.cluster.stop(1)
        self.cluster.stop(2)
        self.cluster.advance(TTL_S - 0.1)
        self.assertEqual(self.ttls, [TTL_S])
        self.cluster.advance(0.2)
        self.successResultOf(running)
        self.assertEqual(self.ttls, [TTL_S, 0])

    def test_no_leader(self) -> None:
        """A cluster without a leader gets few calls, but one comes in time if it recovers shortly before the end."""
        asked_s: list[float] = []

        def refuse(call: Call) -> None:
            asked_s.append(self.cluster.reactor.seconds())
            raise NoLeaderError

        self.keep(self.channel())
        self.cluster.replace(ServerMethod(LEASE_KEEP_ALIVE, refuse))
        self.cluster.disconnect(1)
        self.cluster.advance(TTL_S + 1)
        self.assertLess(len(asked_s), 15)
        self.assertGreater(asked_s[-1], TTL_S - 0.3)

    def test_no_server_at_the_start_is_an_error(self) -> None:
        """The error names the servers that could not be reached."""
        self.cluster.down |= {1, 2}
        running = self.keep(self.channel(1, 2))
        self.cluster.advance(5.0)
        self.failureResultOf(running, ConnectError)

    def test_closing_the_channel_ends_it(self) -> None:
        """Closing the channel ends the renewal with CANCELLED."""
        channel = self.channel()
        running = self.keep(channel)
        self.run_now(channel.close())
        self.cluster.advance(TTL_S)
        self.assertEqual(self.failureResultOf(running, KVError).value.code, Code.CANCELLED)
