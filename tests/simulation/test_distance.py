"""Members that are 100 ms apart: how many round trips in series a request takes, and what rates that allows."""

from __future__ import annotations

from pathlib import Path

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from tests.simulation.actors.connection import Connection
from tests.simulation.machines.chance import seeded_chance
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_TIME_TO_LIVE, MEMBER_ADD, PUT

ROUND_TRIP_S = 0.1
TIMEOUT_S = 10.0
CLIENTS = 200
TTL_S = 600
CALM = {"size": 3, "replicas": 1, "certificates": False, "backups": False, "sqlite": False, "encryption": False}


class DistantWorld(World):
    """Three voters and a replica, without faults or random clients. Clients are next to their member."""

    def play(self, scenario):
        """Start the cluster, and run a coroutine function."""
        self.network.delay_s = lambda: ROUND_TRIP_S / 2
        with seeded_chance(self.seed), self._watching_the_log():
            self.cluster.found()
            self.wait_for(self._add_replica())
            self.wait_for(scenario(self))

    async def _add_replica(self):
        await self._until_all_serve()
        request = pb.MemberAddRequest(peerURLs=[self.cluster.new_url()], isLearner=True)
        await self.connect("leader").ask(MEMBER_ADD, request, TIMEOUT_S)
        self.cluster.add_machines()
        await self._until_all_serve()

    async def _until_all_serve(self):
        while not all(machine.serves for machine in self.machines.values()):
            await self.sleep(0.5)

    def sleep(self, seconds):
        return deferLater(self.clock, seconds)

    def connect(self, role):
        def role_of(machine):
            return "leader" if machine.leads else "replica" if machine.config.replica else "follower"

        return Connection.as_root(next(each for each in self.machines.values() if role_of(each) == role))

    async def round_trips(self, role, method, requests):
        """Send each request on a connection of its own, spread over one round trip. Returns the longest wait."""

        async def ask(number, request):
            await self.sleep(number / len(requests) * ROUND_TRIP_S)
            connection, began_s = self.connect(role), self.clock.seconds()
            response = await connection.ask(method, request, TIMEOUT_S)
            connection.close()
            assert response.TTL > 0
            return (self.clock.seconds() - began_s) / ROUND_TRIP_S

        asking = [Deferred.fromCoroutine(ask(*each)) for each in enumerate(requests)]
        return round(max(await gatherResults(asking)), 1)

    async def grant(self, count):
        """Grant the leases 1 to ``count``. The first has a key."""
        connection = self.connect("leader")
        requests = [pb.LeaseGrantRequest(ID=each, TTL=TTL_S) for each in range(1, count + 1)]
        await gatherResults([connection.ask_for_all(LEASE_GRANT, each, TIMEOUT_S) for each in requests])
        await connection.ask(PUT, pb.PutRequest(key=b"lock", lease=1), TIMEOUT_S)


class LeaseTests(SeedsCase):
    def play(self, scenario, **changes):
        with scratch() as directory:
            DistantWorld(0, Path(directory), **CALM, strict=False, **changes).play(scenario)

    def test_renewals_and_ttl_queries_take_one_round_trip(self):
        """The leader needs none. That holds after a pause, for one client, and for many."""
        operations = {
            "renewal": (LEASE_KEEP_ALIVE, lambda lease: pb.LeaseKeepAliveRequest(ID=lease)),
            "TTL": (LEASE_TIME_TO_LIVE, lambda lease: pb.LeaseTimeToLiveRequest(ID=lease)),
            "TTL with keys": (LEASE_TIME_TO_LIVE, lambda lease: pb.LeaseTimeToLiveRequest(ID=lease, keys=True)),
        }
        counted, expected = {}, {}

        async def scenario(world):
            await world.grant(CLIENTS)
            for name, (method, request_for) in operations.items():
                for role in ("leader", "follower", "replica"):
                    for clients in (1, CLIENTS):
                        await world.sleep(1.03)
                        requests = [request_for(each) for each in range(1, clients + 1)]
                        counted[name, role, clients] = await world.round_trips(role, method, requests)
                        expected[name, role, clients] = 0 if role == "leader" else 1

        self.play(scenario, batches_leases=True)
        self.assertEqual(counted, expected)

    def rate_of_one_stream(self, count, **changes):
        """The renewals per second if a follower gets ``count`` at once on one stream, as from Go's client."""
        asked = range(1, count + 1)
        responses, took_s = [], []

        async def scenario(world):
            await world.grant(count)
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
        self.assertGreater(self.rate_of_one_stream(3000, batches_leases=True), 10_000)

    def test_one_stream_carries_hundreds_to_a_leader_without_batches(self):
        self.assertGreater(self.rate_of_one_stream(1000, batches_leases=False), 750)

    def test_repeated_renewals_are_not_forwarded(self):
        """Go's client repeats unanswered ones every 500 ms, which would overload a leader without batches."""
        leases, answered, renewed = range(1, 1501), set(), []

        async def scenario(world):
            await world.grant(len(leases))
            stream = world.connect("follower").stream(
                LEASE_KEEP_ALIVE, lambda each: answered.add(each.ID), lambda _: None
            )
            while len(answered) < len(leases):
                for lease_id in set(leases) - answered:
                    stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                await world.sleep(0.5)
            await world.sleep(3)
            renewed.extend(each.member.requests.leases.renewed for each in world.machines.values() if each.leads)

        self.play(scenario, batches_leases=False)
        self.assertLess(renewed[0], 1.2 * len(leases))
