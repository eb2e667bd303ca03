"""The rate at which a follower that is 100 ms from the leader renews leases."""

from twisted.internet.defer import Deferred, gatherResults

from tests.simulation.distance import TIMEOUT_S, DistantCase
from tests.support.selection import slow
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE

TTL_S = 600


async def grant(world, count):
    """Grant the leases 1 to ``count``."""
    connection = world.connect("leader")
    requests = [pb.LeaseGrantRequest(ID=each, TTL=TTL_S) for each in range(1, count + 1)]
    await gatherResults([connection.ask_for_all(LEASE_GRANT, each, TIMEOUT_S) for each in requests])


@slow
class LeaseTests(DistantCase):
    def rate_of_one_stream(self, count, **changes):
        """The renewals per second if a follower gets ``count`` at once on one stream, as from Go's client."""
        asked = range(1, count + 1)
        responses, took_s = [], []

        async def scenario(world):
            await grant(world, count)
            ended, began_s = Deferred(), world.clock.seconds()
            stream = world.connect("follower").stream(LEASE_KEEP_ALIVE, responses.append, ended.callback)
            for lease_id in asked:
                stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
            stream.half_close()
            self.assertIsNone(await ended)
            took_s.append(world.clock.seconds() - began_s)

        self.play(scenario, **changes)
        self.assertEqual([(each.ID, each.TTL) for each in responses], [(each, TTL_S) for each in asked])
        return count / took_s[0]

    def test_one_stream_carries_thousands_of_renewals_a_second(self):
        self.assertGreater(self.rate_of_one_stream(3000, has_extensions=True), 10_000)

    def test_one_stream_carries_hundreds_to_a_leader_without_batches(self):
        self.assertGreater(self.rate_of_one_stream(1000, has_extensions=False), 750)

    def test_repeated_renewals_are_not_forwarded(self):
        """Go's client repeats unanswered ones every 500 ms, which would overload a leader without batches."""
        leases, answered, renewed = range(1, 1501), set(), []

        async def scenario(world):
            await grant(world, len(leases))
            stream = world.connect("follower").stream(
                LEASE_KEEP_ALIVE, lambda each: answered.add(each.ID), lambda _: None
            )
            while len(answered) < len(leases):
                for lease_id in set(leases) - answered:
                    stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                await world.sleep(0.5)
            await world.sleep(3)
            renewed.extend(each.member.requests.leases.renewed for each in world.machines.values() if each.leads)

        self.play(scenario, has_extensions=False)
        self.assertLess(renewed[0], 1.2 * len(leases))
