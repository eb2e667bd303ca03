"""Writes of each API through a follower, just after the leader was killed."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred

from tests.simulation.actors.http.connection import HTTPConnection
from tests.simulation.distance import TIMEOUT_S, DistantCase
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
            await world.sleep(0.5)
            for result in results:
                result.addErrback(lambda _: None)
            for connection in connections:
                connection.close()
            await world.sleep(TIMEOUT_S)
            self.assertEqual(member.requests.proposer.proposals.metrics.proposals_failed, len(results))
            self.assertEqual(member.state.applier.store.revision, 1)

        self.play(scenario)
