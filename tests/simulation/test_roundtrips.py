"""How many round trips between members an operation takes in series, with one client and with 200.

``python -m tests.simulation.test_roundtrips`` prints the table.
"""

import time
from base64 import b64encode
from contextlib import AsyncExitStack
from statistics import median
from typing import NamedTuple

import orjson
from twisted.internet.defer import Deferred

from tests.simulation.actors.http.connection import HTTPConnection
from tests.simulation.distance import ROLES, ROUND_TRIP_S, DistantCase
from tests.support.clientside.plans import apply_all, batches
from tests.support.selection import slow
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.registration import registry
from twistedkv.agent.http.consul.registration.definitions import ServiceDefinition
from twistedkv.agent.http.consul.registration.registry import AgentRegistry
from twistedkv.agent.nodes import Node
from twistedkv.client.client import Client
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.kv.txn import Key
from twistedkv.keyspace.plans.executor import PlanExecutor
from twistedkv.keyspace.plans.kinds import plan_import
from twistedkv.keyspace.plans.plan import ExpiringKey
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.v3lock_pb2 import LockRequest, UnlockRequest
from twistedkv.scheduling.deferreds import all_of

CLIENTS = 200
TTL_S = 3600
PASSWORD = f"Authorization: Basic {b64encode(b'root:secret').decode()}"
FORM = "Content-Type: application/x-www-form-urlencoded"


class Step(NamedTuple):
    """An operation, and the round trips that it takes at the leader and at a replica."""

    name: str
    at_leader: int
    at_replica: int
    lease_queries: int = 0  # The renewals and TTL queries in series. Only they take a follower longer than the leader.
    # An agent writes its instances in rounds. This many parts of the operation may first wait for an earlier round.
    rounds: int = 0

    def at(self, role):
        at_follower = self.at_leader + self.lease_queries
        return {"leader": self.at_leader, "follower": at_follower, "replica": self.at_replica}[role]


class User:
    """One client, with a connection of its own. Each method is a step, which may use the results of earlier ones."""

    def __init__(self, world, role, name, agent):
        self.world, self.role, self.name, self.agent = world, role, name, agent
        self.channel = world.channel(role)
        self.kv = Client.over(self.channel)
        self.http = None

    async def request(self, method, target, *headers, body=b""):
        self.http = self.http or HTTPConnection.as_root(self.world.machine(self.role))
        response = await self.http.ask(method, target, PASSWORD, *headers, body=body, timeout_s=None)
        assert response.status < 300, response
        return response

    async def put(self):
        await self.kv.put(self.name, "1")

    async def get(self):
        assert await self.kv.get_text(self.name) == "1"

    async def serializable_get(self):
        assert (await self.kv.call(methods.RANGE, pb.RangeRequest(key=self.name.encode(), serializable=True))).kvs

    async def transaction(self):
        assert (await self.kv.txn([Key(self.name).value == "1"], [Key(self.name).put("2")])).succeeded

    async def delete(self):
        assert await self.kv.delete(self.name)

    async def create_watch(self):
        self.watcher = self.kv.watch(self.name)
        await self.watcher.__aenter__()

    async def put_until_watched(self):
        putting = self.kv.put(self.name, "3")
        assert (await anext(aiter(self.watcher))).value == b"3"
        await self.watcher.__aexit__()
        await putting

    async def grant_lease(self):
        self.lease = (await self.kv.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(TTL=TTL_S))).ID

    async def renew_lease(self):
        stream = await self.channel.stream(methods.LEASE_KEEP_ALIVE)
        stream.send(pb.LeaseKeepAliveRequest(ID=self.lease))
        assert (await anext(stream)).TTL > 0
        stream.cancel()

    async def time_to_live(self, keys=False):
        request = pb.LeaseTimeToLiveRequest(ID=self.lease, keys=keys)
        response = await self.kv.call(methods.LEASE_TIME_TO_LIVE, request)
        assert (response.TTL > 0, len(response.keys)) == (True, keys)

    async def time_to_live_with_keys(self):
        await self.time_to_live(keys=True)

    async def lock_service(self):
        self.locked = await self.kv.call(methods.LOCK, LockRequest(name=self.name.encode(), lease=self.lease))

    async def unlock(self):
        await self.kv.call(methods.UNLOCK, UnlockRequest(key=self.locked.key))

    async def revoke_lease(self):
        await self.kv.call(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.lease))

    async def python_lock_with_its_lease(self):
        self.lock = self.kv.lock(self.name, ttl_s=TTL_S)
        await self.lock.acquire()

    async def python_release(self):
        await self.lock.release()

    async def log_in(self):
        request = pb.AuthenticateRequest(name="root", password="secret")
        assert (await self.kv.call(methods.AUTHENTICATE, request)).token

    async def python_put_with_ttl(self):
        await self.kv.put(f"{self.name}-python", "1", ttl_s=TTL_S)

    async def http_put_with_ttl(self):
        await self.request("PUT", f"/kv/{self.name}-http?ttl={TTL_S}", body=b"1")

    async def http_renew_ttl(self):
        await self.http_put_with_ttl()

    async def http_get_with_ttl(self):
        assert int((await self.request("GET", f"/kv/{self.name}-http")).headers["kv-ttl"]) > 0

    async def v2_put_with_ttl(self):
        await self.request("PUT", f"/v2/keys/{self.name}", FORM, body=b"value=1&ttl=%d" % TTL_S)

    async def v2_renew_ttl(self):
        await self.request("PUT", f"/v2/keys/{self.name}", FORM, body=b"refresh=true&prevExist=true&ttl=%d" % TTL_S)

    async def v2_get_with_ttl(self):
        assert (await self.request("GET", f"/v2/keys/{self.name}")).json["node"]["ttl"] > 0

    async def python_register(self):
        self.registration = self.kv.register(Instance(self.name, "10.0.0.1:80"), ttl_s=TTL_S)
        await self.registration.__aenter__()
        assert self.registration.is_registered

    async def python_deregister(self):
        await self.registration.__aexit__()

    async def agent_register(self):
        fields = JSONObject.parse(orjson.dumps({"Name": self.name, "Port": 80}))
        definition = ServiceDefinition.parse(fields, self.agent.node)
        await self.agent.register(definition, replaces_checks=False)
        assert self.agent.status(definition.instance).is_registered

    async def agent_maintenance(self):
        await self.agent.set_maintenance(self.name, "test")

    async def agent_deregister(self):
        await self.agent.deregister(self.name)

    async def import_keys(self):
        await self._import(KeyValue(key=f"{self.name}/{number}".encode(), value=b"1") for number in range(5))

    async def import_keys_with_ttls(self):
        end_s = int(time.monotonic()) + TTL_S
        await self._import(ExpiringKey(f"{self.name}/ttl{n}".encode(), b"1", end_s + 10 * n) for n in range(5))

    async def _import(self, records):
        planner = Planner(channel=self.channel, leases=LeasePolicy(), limit_bytes=1 << 20)
        plan = await plan_import(planner, batches(*records))
        assert (await apply_all(PlanExecutor(self.channel, plan))).done == 5


KEYS = (
    Step("put", 1, 2),
    Step("get", 1, 2),
    Step("serializable_get", 0, 0),
    Step("transaction", 1, 2),
    Step("delete", 1, 2),
    Step("create_watch", 0, 0),
    Step("put_until_watched", 1, 2),
)
LEASES_AND_LOCKS = (
    Step("grant_lease", 1, 2),
    Step("renew_lease", 0, 1, lease_queries=1),
    Step("time_to_live", 0, 1, lease_queries=1),
    Step("lock_service", 1, 2),
    Step("time_to_live_with_keys", 0, 1, lease_queries=1),
    Step("unlock", 1, 2),
    Step("revoke_lease", 1, 2),
    Step("python_lock_with_its_lease", 2, 4),
    Step("python_release", 1, 2),
)
KEYS_WITH_TTL = (
    Step("python_put_with_ttl", 2, 4),
    Step("http_put_with_ttl", 3, 6),
    Step("http_renew_ttl", 1, 3, lease_queries=1),
    Step("http_get_with_ttl", 1, 3, lease_queries=1),
    Step("v2_put_with_ttl", 1, 2),
    Step("v2_renew_ttl", 1, 2),
    Step("v2_get_with_ttl", 0, 0),
)
SERVICES = (Step("python_register", 2, 4), Step("python_deregister", 2, 4))
AGENT = (
    Step("agent_register", 2, 4, rounds=1),
    Step("agent_maintenance", 1, 2),
    Step("agent_deregister", 3, 6, rounds=1),
)
IMPORT = (Step("import_keys", 5, 10), Step("import_keys_with_ttls", 6, 12))
LOGIN = (Step("log_in", 2, 4),)


async def enable_auth(world):
    root = Client.over(world.channel("leader"))
    await root.call(methods.USER_ADD, pb.AuthUserAddRequest(name="root", password="secret"))
    await root.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
    await root.call(methods.AUTH_ENABLE, pb.AuthEnableRequest())
    await root.close()


async def longest(world, users, step):
    """The round trips of the slowest user. The users begin one after the other, within one round trip."""

    async def take(number, user):
        await world.sleep(number / len(users) * ROUND_TRIP_S)
        began_s = world.clock.seconds()
        await getattr(user, step.name)()
        return (world.clock.seconds() - began_s) / ROUND_TRIP_S

    await world.sleep(1.03)  # The members are idle, and their timers have no fixed relation to the step.
    return round(max(await all_of([Deferred.fromCoroutine(take(*each)) for each in enumerate(users)])))


async def count(world, steps, role, clients):
    """The round trips of each step. All clients share one agent."""
    name = f"{role}-{clients}"
    async with AsyncExitStack() as stack:
        agent = None
        if steps is AGENT:
            channel = await stack.enter_async_context(world.channel(role))
            catalog = await stack.enter_async_context(Catalog(channel))
            agent = await stack.enter_async_context(AgentRegistry(channel, catalog, Node(name, "10.0.0.2")))
            await User(world, role, f"{name}-first", agent).agent_register()  # This grants the agent's lease.
        if steps is KEYS_WITH_TTL:  # The first request with a password logs in. The member then keeps the token.
            await User(world, role, name, None).request("PUT", "/kv/first")
        users = [User(world, role, f"{name}-{number}", agent) for number in range(clients)]
        for user in users:
            stack.push_async_callback(user.kv.close)
        return [await longest(world, users, step) for step in steps]


class RoundTripTests(DistantCase):
    def counts(self, steps, **changes):
        """The round trips by step, role and number of clients."""
        counted = {}
        self.patch(registry, "say", lambda text: None)

        async def scenario(world):
            await enable_auth(world)
            for role in ROLES:
                for clients in (1, CLIENTS):
                    for step, round_trips in zip(steps, await count(world, steps, role, clients), strict=True):
                        counted[step, role, clients] = round_trips

        self.play(scenario, **changes)
        return counted

    def check(self, steps):
        wrong = {}
        for (step, role, clients), counted in self.counts(steps).items():
            expected, per_round = step.at(role), 2 if role == "replica" else 1
            if not expected <= counted <= expected + (step.rounds * per_round if clients > 1 else 0):
                wrong[step.name, role, clients] = counted
        self.assertEqual(wrong, {})

    @slow
    def test_keys_and_watches(self):
        self.check(KEYS)

    @slow
    def test_a_follower_saves_a_round_trip_only_with_the_extensions(self):
        put, get = KEYS[:2]
        counted = self.counts((put, get), has_extensions=False)
        self.assertEqual([counted[put, role, 1] for role in ROLES], [1, 2, 2])
        self.assertEqual([counted[get, role, 1] for role in ROLES], [1, 2, 2])
        self.assertEqual([counted[get, role, CLIENTS] for role in ROLES], [1, 4, 4])

    def test_concurrent_puts_wait_for_one_disk_only(self):
        """That is for half of the sync in progress, on average, and then for their own.

        A follower waits for the later of two disks, its own and the leader's. The durations of syncs vary, so that
        median is 1.7 to 1.9 syncs, depending on the seed. One disk after the other would take about 2.7.
        """
        sync_s, syncs = 0.02, {}

        async def put(world, client, delay_s):
            await world.sleep(delay_s)
            began_s = world.clock.seconds()
            await client.put("k", "v")
            return world.clock.seconds() - began_s

        async def scenario(world):
            for machine in world.machines.values():
                machine.condition.log.delay_s = sync_s
            for role in ("leader", "follower"):
                async with Client.over(world.channel(role)) as client:
                    puts = [Deferred.fromCoroutine(put(world, client, number / CLIENTS)) for number in range(CLIENTS)]
                    syncs[role] = (median(await all_of(puts)) - ROUND_TRIP_S) / sync_s

        self.play(scenario)
        for role, limit in (("leader", 1.6), ("follower", 2.0)):
            self.assertTrue(1 < syncs[role] < limit, (role, syncs[role]))

    @slow
    def test_leases_and_locks(self):
        self.check(LEASES_AND_LOCKS)

    @slow
    def test_keys_with_a_ttl(self):
        self.check(KEYS_WITH_TTL)

    def test_logins(self):
        self.check(LOGIN)

    @slow
    def test_registrations(self):
        self.check(SERVICES)

    @slow
    def test_registrations_at_one_agent(self):
        self.check(AGENT)

    @slow
    def test_import(self):
        self.check(IMPORT)


if __name__ == "__main__":
    print("operation", *(f"{role}: 1, {CLIENTS}" for role in ROLES), sep=" | ")
    for group in (KEYS, LEASES_AND_LOCKS, KEYS_WITH_TTL, LOGIN, SERVICES, AGENT, IMPORT):
        table = RoundTripTests().counts(group)
        for row in group:
            print(row.name, *(f"{table[row, role, 1]}, {table[row, role, CLIENTS]}" for role in ROLES), sep=" | ")
