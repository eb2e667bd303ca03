"""The limits of users at one member, by gRPC and by HTTP."""

from tests.support.logs import logged_warnings
from tests.support.members.rest import STREAM, RestCase
from tests.support.storage.steps import finished
from twistedkv.api.http.gateway import error_response
from twistedkv.api.services.watch import HELD_S, PROMPT_REFUSALS
from twistedkv.errors import Code, LeaseExistsError, QuotaExceededError, RateLimitedError, error_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from twistedkv.quotas.accounts import AVERAGED_S, RateLimiter

PUT, GET = pb.PutRequest(key=b"k"), pb.RangeRequest(key=b"k")
GRANT = pb.LeaseGrantRequest(TTL=60)
EVERYTHING = Permission(permType=Permission.READWRITE, key=b"\0", range_end=b"\0")


class UserCase(RestCase):
    def setUp(self):
        super().setUp()
        self.member.add_user("shop", EVERYTHING)
        self.member.add_user("blog", EVERYTHING)
        self.member.enable_auth()

    def limit(self, *lifted, **fields):
        quota = Quota(**fields) if "every_user" in fields else Quota(user="shop", **fields)
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=quota, lifted=lifted), "root")

    def passed(self, name, request, count=10, user="shop"):
        """Make calls in one turn, and return how many have passed."""
        calls = [self.member.begin(name, request, user) for _ in range(count)]
        self.member.turn()
        for call in calls:
            self.assertTrue(call.sent or isinstance(call.error, QuotaExceededError | RateLimitedError), call.error)
        return sum(bool(call.sent) for call in calls)

    def rows(self):
        listed = finished(self.member.quotas.reporter.visible_to(self.member.applier.auth.member))
        return {each.limits.user: each for each in listed.users}

    def use(self):
        return self.rows()["shop"].use


class RateTests(UserCase):
    def test_burst_and_refill(self):
        """A user may make the requests of one second at once, however long it was idle, and then earns more."""
        self.limit(writes=4, reads=6)
        self.assertEqual((self.passed("Put", PUT), self.passed("Range", GET)), (4, 6))
        self.pass_time(0.55)
        self.assertEqual((self.passed("Put", PUT), self.passed("Range", GET)), (2, 3))
        self.pass_time(10)
        self.assertEqual((self.passed("Put", PUT), self.passed("Put", PUT, user="blog")), (4, 10))
        self.assertEqual(self.use().refused, 6 + 4 + 8 + 7 + 6)

    def test_waiting_as_told(self):
        """The text says how long to wait, and that is enough."""
        self.limit(writes=3)
        self.passed("Put", PUT)
        error = self.member.call("Put", PUT, "shop").error
        received = error_of(error.code, error.text)
        self.assertEqual((received.code, type(received)), (Code.RESOURCE_EXHAUSTED, RateLimitedError))
        self.assertAlmostEqual(received.retry_after_s, 1 / 3, places=5)
        self.member.clock.advance(received.retry_after_s)
        self.assertEqual(self.passed("Put", PUT), 1)

    def test_clock_goes_back(self):
        """A clock that goes back neither gives nor takes requests."""
        rate = RateLimiter()
        rate.set_limit(2)
        self.assertEqual([rate.take(now_s) for now_s in (100, 50, 50, 50.5)], [True, True, False, True])

    def test_zero(self):
        """A limit of 0 tells no client to try again."""
        self.limit(writes=0)
        self.assertIsInstance(self.member.call("Put", PUT, "shop").error, QuotaExceededError)

    def test_default(self):
        """A user's own quota overrides the default limit by limit. The root role has no limits."""
        self.limit(every_user=True, writes=2, reads=3)
        self.limit(writes=5)
        counts = {
            user: (self.passed("Put", PUT, user=user), self.passed("Range", GET, user=user))
            for user in ("shop", "blog", "root")
        }
        self.assertEqual(counts, {"shop": (5, 3), "blog": (2, 3), "root": (10, 10)})
        self.assertEqual(self.rows()["shop"].limits, Quota(user="shop", writes=5, reads=3))
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="shop", role="root"), "root")
        self.assertEqual((self.passed("Put", PUT), self.rows()["shop"].limits), (10, Quota(user="shop")))

    def test_other_changes(self):
        """A change of another quota does not fill the bucket, and a lifted limit ends at once."""
        self.limit(writes=2)
        self.passed("Put", PUT)
        self.limit(every_user=True, reads=1)
        self.assertEqual(self.passed("Put", PUT), 0)
        self.limit("writes")
        self.assertEqual(self.passed("Put", PUT), 10)

    def test_transactions(self):
        """A transaction is one write if it has a write in any branch at any depth, and otherwise one read."""
        self.limit(writes=2, reads=3)
        read = pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_range=GET)] * 5))
        write = pb.RequestOp(request_txn=pb.TxnRequest(failure=[pb.RequestOp(request_put=PUT)]))
        self.assertEqual(self.passed("Txn", pb.TxnRequest(success=[read])), 3)
        self.assertEqual(self.passed("Txn", pb.TxnRequest(success=[read], failure=[write])), 2)

    def test_lock(self):
        """A lock is one write with all its steps, and can always be released."""
        self.limit(writes=1, reads=0)
        key = LockResponse.FromString(self.member.call("Lock", LockRequest(name=b"l"), "shop").sent[0]).key
        self.assertIsInstance(self.member.call("Lock", LockRequest(name=b"l"), "shop").error, RateLimitedError)
        self.member.answer("Unlock", UnlockRequest(key=key), "shop")
        self.assertEqual(self.member.answer("Range", pb.RangeRequest(key=key), "root").count, 0)

    def test_releasing_a_leased_key(self):
        """etcd's clients unlock by a delete, and resign by a transaction with one. Other deletes are limited."""
        lease = self.member.answer("LeaseGrant", GRANT, "shop").ID
        for key, lease_id in ((b"lock", lease), (b"leader", lease), (b"plain", 0)):
            self.member.answer("Put", pb.PutRequest(key=key, lease=lease_id), "shop")
        self.limit(writes=0)
        resign = [{"request_delete_range": {"key": b"leader"}}]
        for name, request, expected in (
            ("DeleteRange", pb.DeleteRangeRequest(key=b"plain"), 0),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"lock", range_end=b"z"), 0),
            ("Txn", pb.TxnRequest(success=[*resign, {"request_put": PUT}]), 0),
            ("Txn", pb.TxnRequest(success=[{"request_put": {"key": b"lock"}}]), 0),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"lock"), 1),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"lock"), 0),
            ("Txn", pb.TxnRequest(success=resign), 1),
        ):
            self.assertEqual(self.passed(name, request, count=1), expected, request)

    def test_an_idle_user_with_a_quota_is_listed(self):
        """An idle user with a quota has a row.

        That is how a list learns that the quota of an administrator does not apply.
        """
        self.member.add_user("admin", EVERYTHING)
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="admin", role="root"), "root")
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(user="admin", writes=1)), "root")
        self.assertEqual(self.rows()["admin"].limits, Quota(user="admin"))

    def test_never_refused(self):
        """A user who may do nothing still logs in, and renews and revokes its leases."""
        lease = self.member.answer("LeaseGrant", GRANT, "shop").ID
        self.limit(writes=0, reads=0, leases=0)
        self.member.answer("Authenticate", pb.AuthenticateRequest(name="shop", password="pw"))
        stream = self.member.call("LeaseKeepAlive", user="shop")
        stream.on_message(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        self.member.turn()
        self.assertEqual(pb.LeaseKeepAliveResponse.FromString(stream.sent[0]).TTL, 60)
        self.member.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), "shop")

    def test_warn(self):
        """A quota that warns refuses nothing and logs once. The default's other limits still refuse."""
        warnings = logged_warnings(self)
        self.limit(every_user=True, reads=1)
        self.limit(writes=2, leases=1, warn=True)
        self.assertEqual((self.passed("Put", PUT), self.passed("Range", GET)), (10, 1))
        self.assertEqual((self.use().warned, self.use().refused, len(warnings)), (8, 9, 1))
        self.assertEqual(self.passed("LeaseGrant", GRANT), 10)

    def test_use_without_limits(self):
        """Rates are counted without any quota, and return to 0."""
        self.passed("Put", PUT, 5)
        self.passed("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)]), 5)
        self.passed("Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=GET)]), 20)
        self.pass_time(1.5)
        self.assertEqual((self.use().writes, self.use().reads), (10 / AVERAGED_S, 20 / AVERAGED_S))
        self.pass_time(AVERAGED_S)
        self.assertEqual((self.use().writes, self.use().reads), (0, 0))

    def test_no_user(self):
        """Deleted users and unknown names get no row, but the default limits them."""
        self.limit(every_user=True, leases=2)
        self.passed("LeaseGrant", GRANT)
        self.member.answer("UserDelete", pb.AuthUserDeleteRequest(name="shop"), "root")
        self.assertEqual(self.passed("LeaseGrant", GRANT, user="stranger"), 2)
        self.assertFalse({"shop", "stranger", ""} & set(self.rows()))


class LeaseTests(UserCase):
    def test_limit(self):
        """Grants in progress count, and a lease that ends makes room."""
        self.limit(leases=3)
        lease = self.member.answer("LeaseGrant", GRANT, "shop").ID
        self.assertEqual((self.passed("LeaseGrant", GRANT), self.use().leases), (2, 3))
        self.member.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), "root")
        self.assertEqual(self.passed("LeaseGrant", GRANT), 1)
        self.pass_time(62)
        self.assertEqual(self.passed("LeaseGrant", GRANT), 3)

    def test_repeated_grant(self):
        """A client that repeats its last allowed grant learns that the lease exists."""
        self.limit(leases=1)
        request = pb.LeaseGrantRequest(ID=7, TTL=60)
        self.member.answer("LeaseGrant", request, "shop")
        self.assertIsInstance(self.member.call("LeaseGrant", request, "shop").error, LeaseExistsError)

    def test_lock_without_lease(self):
        """The lease that the server grants for a lock counts."""
        self.limit(leases=0)
        self.assertIsInstance(self.member.call("Lock", LockRequest(name=b"l"), "shop").error, QuotaExceededError)


class WatchTests(UserCase):
    def ask(self, stream, **request):
        stream.on_message(pb.WatchRequest(**request).SerializeToString())
        self.member.turn()
        return pb.WatchResponse.FromString(stream.sent[-1])

    def watch(self, stream):
        return self.ask(stream, create_request=pb.WatchCreateRequest(key=b"k"))

    def test_limit(self):
        """The limit is for all streams together. A refused watch leaves the others of its stream alone."""
        self.limit(watches=2)
        first, second = self.member.call("Watch", user="shop"), self.member.call("Watch", user="shop")
        self.assertEqual([self.watch(each).canceled for each in (first, second, first)], [False, False, True])
        self.assertIn(QuotaExceededError.text, pb.WatchResponse.FromString(first.sent[-1]).cancel_reason)
        self.member.answer("Put", PUT, "blog")
        self.assertEqual(len(pb.WatchResponse.FromString(first.sent[-1]).events), 1)
        self.ask(second, cancel_request=pb.WatchCancelRequest(watch_id=0))
        self.assertFalse(self.watch(first).canceled)
        self.assertEqual(self.use().watches, 2)
        first.leave()
        self.member.turn()
        self.assertEqual(self.use().watches, 0)

    def test_loop(self):
        """A client that asks again at once after each refusal has to wait. It gets room that was made meanwhile."""
        self.limit(watches=0)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
        streams = [self.member.call("Watch", user="shop") for _ in range(PROMPT_REFUSALS + 3)]
        for stream in streams:
            stream.on_message(create)
        self.member.turn()
        *refused, gone, lucky, unlucky = streams
        self.assertEqual([len(each.sent) for each in streams], [1] * len(refused) + [0] * 3)
        gone.leave()
        self.limit(watches=1)
        self.pass_time(2 * HELD_S)
        answers = [pb.WatchResponse.FromString(each.sent[0]).canceled for each in (lucky, unlucky)]
        self.assertEqual((answers, gone.sent, self.use().watches), ([False, True], [], 1))

    def test_http(self):
        """Streams and waiting long polls count as watches, until they end."""
        self.limit(watches=2)
        tag = self.http("PUT", "/kv/k", user="shop").etag
        poll = ("GET", "/kv/k?wait=30", f"If-None-Match: {tag}")
        streaming, polling = self.connect("shop"), self.connect("shop")
        self.assertEqual(streaming.send("GET", "/kv/k", STREAM).status, 200)
        self.assertIsNone(polling.send(*poll))
        self.assert_problem(self.http(*poll, user="shop"), 507, "quota-exceeded")
        self.assert_problem(self.http("GET", "/kv/k", STREAM, user="shop"), 507, "quota-exceeded")
        resuming = self.http("GET", "/kv/k", STREAM, "Last-Event-ID: 2", user="shop")
        self.assertEqual(resuming.status, 200)  # after any other status, a browser gives up
        self.limit(reads=0)
        self.http("PUT", "/kv/k", user="blog")
        self.assertEqual((polling.response().status, self.use().watches), (200, 1))
        streaming.close()
        self.assertEqual(self.use().watches, 0)


class HTTPTests(UserCase):
    def test_rate(self):
        """A request counts once, however many calls it needs. The next one is told when to try again."""
        self.limit(writes=1, reads=1)
        self.assertEqual(self.http("PUT", "/kv/k?ttl=60", user="shop").status, 201)
        self.assertEqual(self.http("GET", "/kv/k", user="shop").status, 200)
        for method, target in (("PUT", "/kv/other?ttl=60"), ("DELETE", "/kv/other"), ("GET", "/kv/k")):
            response = self.http(method, target, user="shop")
            self.assert_problem(response, 429, "rate-limited")
            self.assertEqual(response.headers["retry-after"], "1")
        self.assertEqual(self.use().leases, 1)

    def test_heartbeat(self):
        """A heartbeat passes beyond the rate, but not a new value."""
        self.limit(writes=1)
        statuses = [self.http("PUT", "/kv/k?ttl=60", body=each, user="shop").status for each in (b"a", b"a", b"b")]
        self.assertEqual(statuses, [201, 200, 429])

    def test_full_prefix(self):
        """A full prefix gives 507, and no lease is left."""
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"k", keys=0)), "root")
        response = self.http("PUT", "/kv/k?ttl=60", user="shop")
        self.assert_problem(response, 507, "quota-exceeded")
        self.assertEqual((response.headers.get("retry-after"), self.use().leases), (None, 0))

    def test_gateway(self):
        """The JSON gateway has Retry-After only if waiting helps."""
        for error, expected in ((RateLimitedError("why", 0.5), b"1"), (QuotaExceededError("why"), None)):
            answer = error_response(error.code, error.text)
            self.assertEqual((answer.status, dict(answer.fields.pairs).get(b"Retry-After")), (429, expected))
