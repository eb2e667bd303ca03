"""Keys with a TTL leave no leases behind, and touch no lease that is not theirs."""

from datetime import timedelta
from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, Key, KeyValue, KVError
from twistedkv.errors import Code, PermissionDeniedError, RPCError
from twistedkv.pb.methods import LEASE_GRANT, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE, PUT, TXN
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest


class Case(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv, self.other = Client.over(self.channel()), Client.over(self.channel())

    def leases(self) -> set[int]:
        return {each.ID for each in self.run_now(self.other.call(LEASE_LEASES, LeaseLeasesRequest())).leases}

    def pair(self, key: str = "k") -> KeyValue:
        pair = self.run_now(self.other.get(key))
        assert pair is not None
        return pair

    def ttl_of(self, lease_id: int) -> int:
        return self.run_now(self.other.call(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease_id))).grantedTTL

    def assert_one_lease(self, value: bytes, ttl_s: int) -> None:
        pair = self.pair()
        self.assertEqual((pair.value, self.leases(), self.ttl_of(pair.lease)), (value, {pair.lease}, ttl_s))

    def fail_calls(self, failing: object, error: KVError) -> None:
        unary = self.kv.channel.unary

        async def call(method: Any, request: Any, **options: Any) -> Any:
            if method is not failing:
                return await unary(method, request, **options)
            raise error

        self.patch(self.kv.channel, "unary", call)


class ExpiringTests(Case):
    def test_one_lease(self) -> None:
        """Whichever client and method writes, the key has the only lease, with the last TTL; a delete leaves none."""
        self.run_now(self.kv.put("k", "1", ttl_s=60))
        self.run_now(self.other.put_json("k", 2, ttl_s=70))
        self.assert_one_lease(b"2", 70)
        self.run_now(self.kv.update_json("k", lambda old: old + 1, ttl_s=80))
        self.assert_one_lease(b"3", 80)
        self.run_now(self.kv.update("k", lambda old: b"3", ttl_s=90))
        self.assert_one_lease(b"3", 90)
        self.assertTrue(self.run_now(self.other.delete("k")))
        self.assertEqual(self.leases(), set())

    def test_races(self) -> None:
        """Concurrent puts and updates, most of whose comparisons fail, leave the key with the only lease."""
        clients = [self.kv, self.other] * 5
        puts = [kv.put("k", "0", ttl_s=600) for kv in clients]
        self.cluster.pump()
        updates = [kv.update_json("k", lambda old: old + 1, ttl_s=600) for kv in clients]
        self.cluster.advance(10)
        for each in (*puts, *updates):
            self.successResultOf(each)
        self.assert_one_lease(b"10", 600)

    def test_lease_of_a_program(self) -> None:
        """A lease that a program has granted stays, even if it has no other key."""
        lease_id = self.run_now(self.kv.call(LEASE_GRANT, LeaseGrantRequest(TTL=60))).ID
        for write in (
            lambda: self.kv.put("k", "", ttl_s=60),
            lambda: self.kv.update("k", lambda old: "", ttl_s=60),
            lambda: self.kv.delete("k"),
        ):
            self.run_now(self.kv.call(PUT, PutRequest(key=b"k", lease=lease_id)))
            self.run_now(write())
            self.assertIn(lease_id, self.leases())

    def test_shared_lease(self) -> None:
        """A key that was attached to another key's lease survives each write of that key."""
        self.run_now(self.kv.put("k", "1", ttl_s=60))
        shared = self.pair().lease
        self.run_now(self.kv.call(PUT, PutRequest(key=b"companion", lease=shared)))
        self.run_now(self.kv.put("k", "2", ttl_s=60))
        self.assertEqual(self.pair("companion").lease, shared)
        self.assertNotEqual(self.pair().lease, shared)

    def test_refused_write(self) -> None:
        """A write that is refused leaves the key and the leases as they were."""
        self.run_now(self.kv.put("k", "old", ttl_s=60))
        for method in PUT, TXN:
            self.fail_calls(method, PermissionDeniedError())
        for writing in self.kv.put("k", "new", ttl_s=70), self.kv.update("k", lambda old: "new", ttl_s=70):
            self.failureResultOf(self.begin(writing), PermissionDeniedError)
        self.assert_one_lease(b"old", 60)

    def test_write_in_doubt(self) -> None:
        """The lease of a write without an answer stays, because the write may still arrive."""
        self.fail_calls(PUT, RPCError(Code.DEADLINE_EXCEEDED, "late"))
        self.failureResultOf(self.begin(self.kv.put("k", "v", ttl_s=60)), KVError)
        self.assertEqual(len(self.leases()), 1)

    def test_failed_revocation(self) -> None:
        """A write succeeds even if the old lease cannot be revoked."""
        self.fail_calls(LEASE_REVOKE, RPCError(Code.UNAVAILABLE, "down"))
        for value in "12":
            revision = self.run_now(self.kv.put("k", value, ttl_s=60))
        self.assertEqual(self.pair().mod_revision, revision)


class DurationTests(Case):
    def test_ttls(self) -> None:
        """A timedelta is a TTL, rounded up, with its days; one that is not positive is refused."""
        ttl, seconds = timedelta(days=1, milliseconds=1), 86_401
        self.run_now(self.kv.put("k", "v", ttl_s=ttl))
        self.assert_one_lease(b"v", seconds)
        self.run_now(self.kv.delete("k"))
        kv = self.kv
        for block in kv.lease(ttl), kv.lock("a", ttl_s=ttl), kv.leading("b", ttl_s=ttl), kv.register("c", ttl_s=ttl):
            self.run_now(block.__aenter__())
            self.assertEqual([self.ttl_of(each) for each in self.leases()], [seconds])
            self.run_now(block.__aexit__())
        self.assertRaises(ValueError, kv.lease, timedelta(0))
        self.failureResultOf(self.begin(kv.update("k", lambda old: "", ttl_s=-ttl)), ValueError)

    def test_timeouts(self) -> None:
        """A timedelta is a timeout."""
        client = Client("127.0.0.1:1", timeout_s=timedelta(milliseconds=1500), reactor=self.cluster.reactor)
        self.assertEqual(client.channel.timeout_s, 1.5)
        self.run_now(client.close())
        self.run_now(self.kv.txn(then=[Key("job/0").put("")]))
        waiting = self.begin(self.kv.lock("job", timeout_s=timedelta(seconds=2)).acquire())
        self.cluster.advance(1.9)
        self.assertNoResult(waiting)
        self.cluster.advance(0.2)
        self.failureResultOf(waiting, TimeoutError)


class KeyValueTests(Case):
    def test_printing(self) -> None:
        """A KeyValue prints as the Python expression that makes it, and is still a message of protobuf."""
        self.run_now(self.kv.put("k", b"\xff\n", ttl_s=60))
        pair = self.pair()
        for text in str(pair), repr(pair):
            self.assertEqual(eval(text), pair)
        self.assertEqual(KeyValue.FromString(pair.SerializeToString()), pair)
