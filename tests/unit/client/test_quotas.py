"""The client at a member that limits its user."""

from collections import Counter
from functools import partial

from twisted.internet.defer import CancelledError

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, KVError, QuotaExceededError, RateLimitedError
from twistedkv.errors import Code
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import LEASE_GRANT, PUT, RANGE, WATCH
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.rpc import ServerMethod

EVERYTHING = Permission(permType=Permission.READWRITE, key=b"\0", range_end=b"\0")


class Case(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.member.add_user("shop", EVERYTHING)
        self.member.enable_auth()
        self.calls = Counter()
        for method in self.member.table.by_path.values():
            self.cluster.replace(ServerMethod(method, partial(self.handle, method)))
        self.kv, self.root = self.client("shop"), self.client("root")

    def handle(self, method, call):
        self.calls[method.path] += 1
        method.handler(call)

    def client(self, user, **options):
        kv = Client.over(self.channel(user=user, password="pw", **options))
        self.run_now(kv.get("login"))
        return kv

    def limit(self, **fields):
        quota = Quota(**fields) if "prefix" in fields else Quota(user="shop", **fields)
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=quota), "root")

    def leases(self):
        return len(self.member.applier.lessor)

    def start(self, count, kv=None, **options):
        return [self.begin((kv or self.kv).put(f"k{number}", "", **options)) for number in range(count)]

    def outcomes(self, calls):
        kinds = Counter()
        for each in calls:
            each.addCallbacks(lambda _: "done", lambda failure: failure.type).addCallback(lambda it: kinds.update([it]))
        return kinds


class RateTests(Case):
    def test_no_stampede(self):
        """Many writes beyond the rate are all made once, at about that rate, with few attempts."""
        self.limit(writes=100)
        before = self.member.applier.store.revision
        outcomes = self.outcomes(self.start(300))
        self.cluster.advance(2.6)
        self.assertEqual((outcomes, self.member.applier.store.revision - before), ({"done": 300}, 300))
        self.assertLess(self.calls[PUT.path], 520)

    def test_many_processes(self):
        """Clients that share a user back off from each other."""
        clients = [self.client("shop", timeout_s=20) for _ in range(30)]
        self.limit(writes=20)
        outcomes = self.outcomes([call for kv in clients for call in self.start(2, kv)])
        self.cluster.advance(8)
        self.assertEqual(outcomes, {"done": 60})
        self.assertLess(self.calls[PUT.path], 400)

    def test_timeout(self):
        """Calls whose turn does not come raise the refusal within their timeout, and have written nothing."""
        self.limit(writes=1)
        outcomes = self.outcomes(self.start(10))
        self.cluster.advance(3.9)
        self.assertEqual(outcomes, {"done": 4})
        self.cluster.advance(1)
        self.assertEqual(outcomes, {"done": 4, RateLimitedError: 6})
        self.assertEqual(self.member.applier.store.revision, 5)

    def test_cancel_and_close(self):
        """A cancelled call gives up its place, and closing the client ends the others."""
        self.limit(writes=1)
        _, cancelled, second, third = self.start(4)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.cluster.advance(1.25)
        self.successResultOf(second)
        self.run_now(self.kv.channel.close())
        self.assertEqual(self.failureResultOf(third, KVError).value.code, Code.CANCELLED)

    def test_lease(self):
        """A lease is alive even if its grant has waited for longer than its TTL."""
        self.limit(writes=1)
        self.start(3)
        lease = self.kv.lease(2)
        granting = self.begin(lease.grant())
        self.cluster.advance(10)
        self.successResultOf(granting)
        self.assertTrue(lease.is_alive)
        self.run_now(lease.revoke())

    def test_key_with_ttl(self):
        """A write does not wait until its lease has expired, and then leaves none behind."""
        self.limit(writes=1, reads=0)
        putting = self.begin(self.kv.put("k", "", ttl_s=1))
        self.cluster.advance(0.55)
        self.failureResultOf(putting, RateLimitedError)
        self.assertEqual(self.leases(), 0)

    def test_scan(self):
        """A scan goes on when its stream is refused."""
        for number in range(150):
            self.member.answer("Put", PutRequest(key=b"s/%d" % number), "root")
        self.limit(reads=1)

        async def scan():
            return len([pair async for pair in self.kv.scan("s/")])

        scanning = self.begin(scan())
        self.cluster.advance(2)
        self.assertEqual(self.successResultOf(scanning), 150)


class QuotaTests(Case):
    def test_full_prefix(self):
        """Everything that needs a key fails at once, and leaves no lease."""
        self.limit(prefix=b"", keys=0)
        for work in (
            partial(self.kv.put, "k", ""),
            partial(self.kv.put, "k", "", ttl_s=60),
            self.kv.lock("l").acquire,
            self.kv.register("web", "10.0.0.1:80").__aenter__,
            self.kv.leading("e", "me").__aenter__,
        ):
            self.failureResultOf(self.begin(work()), QuotaExceededError)
            self.assertEqual(self.leases(), 0, work)
        self.assertEqual(self.calls[PUT.path], 2)

    def test_no_watch(self):
        """Everything that needs a watch fails at once."""
        self.limit(watches=0)

        async def first(iterable):
            async for each in iterable:
                return each

        for work in (
            self.kv.mirror("m/").__aenter__,
            lambda: first(self.kv.watch("k")),
            lambda: first(self.kv.election("e").observe()),
        ):
            self.failureResultOf(self.begin(work()), QuotaExceededError)

    def test_lock_without_watch(self):
        """A client that may not watch the holder of a lock asks once a second."""
        self.limit(watches=0)
        held, wanted = self.root.lock("l"), self.kv.lock("l")
        self.run_now(held.acquire())
        acquiring = self.begin(wanted.acquire())
        self.cluster.advance(5)
        self.assertNoResult(acquiring)
        self.assertLess(self.calls[RANGE.path], 12)
        self.run_now(held.release())
        self.cluster.advance(1.1)
        self.successResultOf(acquiring)
        self.run_now(wanted.release())

    def test_resuming(self):
        """A watch that is refused after a lost connection tries again slowly, and misses nothing."""
        mirror = self.run_now(self.kv.mirror("m/").__aenter__())
        self.limit(watches=0)
        self.cluster.disconnect(1)
        self.member.answer("Put", PutRequest(key=b"m/a", value=b"1"), "root")
        self.cluster.advance(10)
        self.assertLess(self.calls[WATCH.path], 20)
        self.limit(watches=1)
        self.cluster.advance(1.1)
        self.assertEqual(dict(mirror), {b"m/a": b"1"})
        self.run_now(mirror.__aexit__())

    def test_leader_waits_for_room(self):
        """A leader that has lost its key campaigns slowly while the prefix is full."""
        leading = self.run_now(self.kv.leading("e", "me").__aenter__())
        self.run_now(leading.when_leader())
        self.limit(prefix=b"e/", keys=0)
        self.run_now(self.root.delete_prefix("e/"))
        self.cluster.advance(10)
        self.assertIsInstance(leading.last_error, QuotaExceededError)
        self.assertLess(self.calls[LEASE_GRANT.path], 9)
        self.limit(prefix=b"e/", keys=1)
        self.cluster.advance(2.1)
        self.assertEqual((leading.is_leader, leading.last_error), (True, None))
        self.run_now(leading.__aexit__())
