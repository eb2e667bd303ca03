"""What clients see when the leader is killed, or seems to be."""

from twisted.internet.defer import ensureDeferred

from tests.simulation.actors.http.connection import HTTPConnection
from tests.simulation.cluster import ELECTION_S
from tests.simulation.distance import ROUND_TRIP_S, TIMEOUT_S, DistantCase, firewall
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.v3lock_pb2 import LockRequest
from twistedkv.scheduling.deferreds import all_of

FORM = "Content-Type: application/x-www-form-urlencoded"
OLD_READ = pb.RequestOp(request_range=pb.RangeRequest(key=b"k", revision=1))
CALLS = (
    (methods.PUT, pb.PutRequest(key=b"put")),
    (methods.PUT, pb.PutRequest(key=b"limited/put")),
    (methods.TXN, pb.TxnRequest(success=[OLD_READ, pb.RequestOp(request_put=pb.PutRequest(key=b"txn"))])),
    (methods.LOCK, LockRequest(name=b"lock", lease=1)),
    (methods.LEASE_GRANT, pb.LeaseGrantRequest(TTL=60)),
    (methods.ROLE_ADD, pb.AuthRoleAddRequest(name="role")),
    (methods.COMPACT, pb.CompactionRequest(revision=1, physical=True)),
)
REQUESTS = (
    ("PUT", "/kv/http", b"1"),
    ("POST", "/v3/kv/put", b'{"key": "aw=="}'),
    ("PUT", "/v2/keys/set", b"value=1"),
    ("POST", "/v2/keys/queue", b"value=1"),
)


async def write_to_a_dead_leader(world):
    """Returns the follower's member, the connections of its clients, and their results."""
    await world.connect("leader").ask(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=60), TIMEOUT_S)
    quota = SetQuotaRequest(quota=Quota(prefix=b"limited/", keys=1))
    await world.connect("leader").ask(methods.SET_QUOTA, quota, TIMEOUT_S)
    await world.sleep(1.0)
    follower = world.machine("follower")
    grpc, http = world.connect("follower"), [HTTPConnection.as_root(follower) for _ in REQUESTS]
    world.machine("leader").kill(power_cut=False)
    writes = [grpc.ask(method, request, TIMEOUT_S) for method, request in CALLS]
    for connection, (method, target, body) in zip(http, REQUESTS, strict=True):
        writes.append(connection.ask(method, target, FORM, body=body, timeout_s=TIMEOUT_S))
    return follower.member, [grpc, *http], [ensureDeferred(write) for write in writes]


class FailoverTests(DistantCase):
    def test_writes_succeed_once(self):
        async def scenario(world):
            member, _, results = await write_to_a_dead_leader(world)
            applier, v2_index = member.state.applier, member.state.applier.v2.index
            responses = await all_of(results)
            self.assertEqual({response.status // 100 for response in responses[len(CALLS) :]}, {2})
            self.assertEqual((applier.store.revision, applier.v2.index), (7, v2_index + 2))

        self.play(scenario)

    def test_writes_of_disconnected_clients_are_not_repeated(self):
        async def scenario(world):
            member, connections, results = await write_to_a_dead_leader(world)
            await world.sleep(ROUND_TRIP_S)
            for result in results:
                result.addErrback(lambda _: None)
            for connection in connections:
                connection.close()
            await world.sleep(TIMEOUT_S)
            self.assertEqual(member.requests.proposer.proposals.metrics.proposals_failed, len(results))
            self.assertEqual(member.state.applier.store.revision, 1)

        self.play(scenario)


class RefusalTests(DistantCase):
    def outage_s(self, method, request, **changes):
        """The time from the leader's death until a request at a follower succeeds."""
        took_s = []

        async def scenario(world):
            connection, began_s = world.connect("follower"), world.clock.seconds()
            world.machine("leader").kill(power_cut=False)
            await connection.ask(method, request, TIMEOUT_S)
            took_s.append(world.clock.seconds() - began_s)

        self.play(scenario, **changes)
        return took_s[0]

    def test_a_failover_takes_only_round_trips(self):
        self.assertLess(self.outage_s(methods.PUT, pb.PutRequest(key=b"k")), 7.5 * ROUND_TRIP_S)

    def test_members_wait_without_the_extension_or_pre_votes(self):
        read = methods.RANGE, pb.RangeRequest(key=b"k")
        self.assertGreater(self.outage_s(*read, has_extensions=False), ELECTION_S)
        self.assertGreater(self.outage_s(*read, pre_vote=False), ELECTION_S)

    def test_requests_that_require_a_leader_wait_for_the_next(self):
        async def scenario(world):
            follower = world.machine("follower")
            world.machine("leader").kill(power_cut=False)
            await follower.member.until_leader(lambda leader: not leader)
            response = await HTTPConnection.as_root(follower).ask("PUT", "/kv/k", body=b"1", timeout_s=TIMEOUT_S)
            self.assertEqual(response.status, 201)

        self.play(scenario)

    def test_a_member_without_a_quorum_stops_waiting(self):
        """Its observers learn of that, so that they can end the watches that require a leader."""

        async def scenario(world):
            leader, survivor, seen = world.machine("leader"), world.machine("follower"), []
            member = survivor.member
            member.events.observe_leader(lambda: seen.append(member.has_usable_leader))
            for machine in world.machines.values():
                if machine is not survivor:
                    machine.kill(power_cut=machine is not leader)
            await world.sleep(1.5 * ELECTION_S)
            self.assertEqual((seen[0], seen[-1]), (True, False))

        self.play(scenario)

    def test_one_broken_link_does_not_depose_the_leader(self):
        async def scenario(world):
            leader, follower, elections = world.machine("leader"), world.machine("follower"), world.checks.elections
            firewall(world, leader, [follower])
            await world.sleep(5 * ELECTION_S)
            self.assertEqual((follower.member.leader, leader.leads, world.checks.elections), (0, True, elections))

        self.play(scenario)

    def test_a_lease_lasts_as_long_as_a_deposed_leader_has_promised(self):
        """The leader is alive behind a firewall, and renews the lease after its successor has done so."""

        async def scenario(world):
            world.network.delay_s = lambda: 0.001
            old, at_old, at_follower = world.machine("leader"), world.connect("leader"), world.connect("follower")
            renewal = pb.LeaseKeepAliveRequest(ID=1)
            await at_old.ask(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=2), TIMEOUT_S)
            await at_old.ask(methods.LEASE_KEEP_ALIVE, renewal, TIMEOUT_S)
            firewall(world, old, world.machines.values())
            await world.sleep(0.1 * ELECTION_S)
            await at_follower.ask(methods.LEASE_KEEP_ALIVE, renewal, TIMEOUT_S)
            await world.sleep(0.3 * ELECTION_S)
            response = await at_old.ask(methods.LEASE_KEEP_ALIVE, renewal, TIMEOUT_S)
            (new,) = (each for each in world.machines.values() if each.leads and each is not old)
            self.assertGreater(new.member.requests.leases.remaining_s(1), response.TTL)

        self.play(scenario)
