"""The quotas of prefixes at one member."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.compiled import needs_plain_build
from tests.support.logs import logged_warnings
from tests.support.members.rest import RestCase
from tests.support.members.services import ServingMember
from tests.support.storage.requests import Requests
from tests.support.storage.steps import finished
from twistedkv.errors import Code, DuplicateKeyError, PermissionDeniedError, QuotaExceededError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import created_at, prefix_range
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.v3election_pb2 import CampaignRequest
from twistedkv.pb.v3lock_pb2 import LockRequest
from twistedkv.quotas import growth
from twistedkv.quotas.prefixes import LOG_INTERVAL_S
from twistedkv.storage.mvcc.chunks import IndexChunk


def put(key, size=0, **fields):
    return pb.PutRequest(key=key, value=bytes(size), **fields)


def delete(key, range_end=b""):
    return pb.DeleteRangeRequest(key=key, range_end=range_end)


_FIELDS = {
    pb.PutRequest: ("Put", "request_put"),
    pb.DeleteRangeRequest: ("DeleteRange", "request_delete_range"),
    pb.RangeRequest: ("Range", "request_range"),
    pb.TxnRequest: ("Txn", "request_txn"),
}


def txn(*then, otherwise=(), when=()):
    success, failure = ([pb.RequestOp(**{_FIELDS[type(op)][1]: op}) for op in ops] for ops in (then, otherwise))
    return pb.TxnRequest(compare=when, success=success, failure=failure)


class PrefixCase(SynchronousTestCase):
    def setUp(self):
        self.member = ServingMember()
        self.addCleanup(self.member.stop)

    def limit(self, prefix, **limits):
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=prefix, **limits)), "root")

    def use(self, prefix):
        listed = finished(self.member.quotas.reporter.visible_to(self.member.applier.auth.member))
        return next(each.use for each in listed.quotas if each.quota.prefix == prefix)

    def recount(self, prefix):
        key, end = prefix_range(prefix)
        pairs = self.member.answer("Range", pb.RangeRequest(key=key, range_end=end), "root").kvs
        return len(pairs), sum(len(each.key) + len(each.value) for each in pairs)

    def begin(self, request, user=""):
        return self.member.begin(_FIELDS[type(request)][0], request, user)

    def together(self, *requests):
        """Send requests in one turn. Returns for each whether it has passed."""
        calls = [self.begin(each) for each in requests]
        self.member.turn()
        for call in calls:
            self.assertTrue(call.sent or isinstance(call.error, QuotaExceededError), call.error)
        return [bool(call.sent) for call in calls]

    def passes(self, *requests):
        for each in requests:
            self.assertEqual(self.together(each), [True], each)

    def refused(self, *requests):
        for each in requests:
            self.assertEqual(self.together(each), [False], each)

    def error(self, request, user=""):
        return self.member.call(_FIELDS[type(request)][0], request, user).error


class PutTests(PrefixCase):
    def test_keys(self):
        """The last key fits, the next does not; other prefixes go on, and there is no alarm."""
        self.limit(b"a/", keys=2)
        self.passes(put(b"a/1"), put(b"a/2"), put(b"a/2", 99), put(b"a"), put(b"a0"), put(b"b/1"))
        self.refused(put(b"a/3"), put(b"a/"))
        self.assertEqual((self.use(b"a/").keys, self.use(b"a/").refused), (2, 2))
        self.assertFalse(self.member.applier.alarms)
        self.passes(delete(b"a/1"), put(b"a/3"))

    def test_bytes(self):
        """Keys and values count to the byte, and older revisions do not."""
        self.limit(b"a/", size_bytes=100)
        self.refused(put(b"a/1", 98))
        self.passes(*[put(b"a/1", 97)] * 3, put(b"a/1", 94))
        self.refused(put(b"a/2", 1))
        self.passes(put(b"a/2"))

    def test_beyond_the_limit(self):
        """Under a quota that is lower than the use, everything that adds nothing passes."""
        self.passes(put(b"a/1", 50), put(b"a/2", 50))
        self.limit(b"a/", size_bytes=0, keys=0)
        self.passes(put(b"a/1", 50), put(b"a/1", 40), put(b"a/1", ignore_value=True), delete(b"a/2"))
        self.refused(put(b"a/1", 41), put(b"a/2"))

    def test_nested_prefixes(self):
        """All quotas of a key apply, whatever other quotas lie between them."""
        for prefix, keys in ((b"", 5), (b"a/", 3), (b"a/b/", 1), (b"a/c/", 9), (b"\xff", 0)):
            self.limit(prefix, keys=keys)
        self.passes(put(b"a/b/1"), put(b"a/c/1"), put(b"a/d"), put(b"b"))
        self.refused(put(b"a/b/2"), put(b"a/c/2"), put(b"a/e"), put(b"\xff\xff"))
        self.passes(put(b"\0"))
        self.refused(put(b"c"))

    def test_writes_of_other_members_count(self):
        self.limit(b"a/", keys=3)
        self.passes(put(b"a/1"))
        for key in (b"a/2", b"a/3"):
            self.member.propose(put=put(key))
        self.refused(put(b"a/4"))

    def test_message(self):
        self.limit(b"a\n/", size_bytes=100_000)
        self.limit(b"b/", keys=1)
        self.passes(put(b"a\n/1", 90_000), put(b"b/1"))
        error = self.error(put(b"a\n/2", 20_000))
        self.assertEqual(error.code, Code.RESOURCE_EXHAUSTED)
        self.assertRegex(error.text, r'"a\\n/".*100 kB.*90 kB.*20 kB.*10 kB')
        self.assertRegex(self.error(put(b"b/2")).text, r'"b/".*1 key\b')

    def test_warn(self):
        """Writes pass and are counted, with one line a minute; those that another quota refuses are not counted."""
        warnings = logged_warnings(self)
        self.limit(b"a/", keys=1, warn=True)
        self.passes(put(b"a/1"), put(b"a/2"), put(b"a/3"))
        self.assertEqual((self.use(b"a/").warned, len(warnings)), (2, 1))
        self.member.clock.pump([0.1] * round(LOG_INTERVAL_S * 10 + 1))
        self.passes(put(b"a/4"))
        self.assertEqual(len(warnings), 2)
        self.limit(b"", keys=4)
        self.refused(put(b"a/5"))
        self.assertEqual((self.use(b"a/").warned, self.use(b"a/").refused, self.use(b"").refused), (3, 0, 1))

    def test_locks_and_elections(self):
        self.limit(b"a/", keys=0)
        for name, request in (("Lock", LockRequest(name=b"a/l")), ("Campaign", CampaignRequest(name=b"a/e"))):
            self.assertIsInstance(self.member.call(name, request).error, QuotaExceededError)

    @needs_plain_build
    def test_cost(self):
        """Far from its limit a prefix is not counted for a put. At its limit, only its first and last chunk are."""
        self.member.store.index.chunk_keys = 16
        for first in range(0, 2_000, 100):
            self.passes(txn(*(put(b"a/%04d" % number) for number in range(first, first + 100))))
        self.limit(b"a/", keys=2_500)
        measured, measure = [], IndexChunk.size_bytes
        self.patch(IndexChunk, "size_bytes", lambda chunk, *part: measured.append(part) or measure(chunk, *part))
        self.passes(*[put(b"a/0000", 1)] * 100)
        self.assertEqual(measured, [])
        self.limit(b"a/", keys=2_000)
        measured.clear()
        self.passes(put(b"a/0000", 2), put(b"a/0000", 3))  # Set has counted for the first
        self.assertEqual(len(measured), 2)


class TransactionTests(PrefixCase):
    """The prefix is full: it has two keys of 50 bytes."""

    def setUp(self):
        super().setUp()
        self.passes(put(b"a/1", 47), put(b"a/2", 47), put(b"b/1", 500))
        self.limit(b"a/", keys=2, size_bytes=100)

    def test_compare_and_swap(self):
        """Updates as Kubernetes makes them pass unless they grow, also if they race."""

        def update(size):
            return txn(put(b"a/1", size), otherwise=[pb.RangeRequest(key=b"a/1")], when=[created_at(b"a/1", 2)])

        self.refused(update(48))
        self.assertEqual(self.together(update(47), update(40), update(41)), [True] * 3)

    def test_either_branch_may_run(self):
        self.refused(txn(otherwise=[put(b"a/3")]), txn(txn(otherwise=[txn(put(b"a/1", 48))])))
        self.refused(txn(delete(b"a/1"), otherwise=[put(b"a/3")]))
        self.refused(txn(txn(delete(b"a/1")), put(b"a/3")))
        self.passes(delete(b"a/2"), txn(put(b"a/3", 47), otherwise=[put(b"a/4", 47)]))

    def test_making_room(self):
        self.passes(txn(put(b"a/3", 47), delete(b"a/1")), txn(put(b"a/2", 7), put(b"a/3", 87)))
        self.passes(txn(delete(b"a", b"a/4"), put(b"a/5", 47), put(b"a/6", 47)))
        self.passes(txn(txn(delete(b"a/5"), otherwise=[delete(b"a/6")]), put(b"a/7", 47)))

    def test_room_is_made_once_and_only_in_the_prefix(self):
        self.refused(
            txn(delete(b"a/1"), delete(b"a/1"), put(b"a/3"), put(b"a/4")),
            txn(delete(b"a/1", b"a/2"), delete(b"a", b"a/2"), put(b"a/3", 48)),
            txn(delete(b"b/1"), delete(b"a/9", b"c"), put(b"a/3")),
            txn(delete(b"a/2", b"\0"), put(b"a/2", 48)),
        )

    def test_only_so_many_ranges_are_measured(self):
        self.patch(growth, "MAX_MEASURED", 1)
        self.refused(txn(delete(b"a/8", b"a/9"), delete(b"a/1", b"a/2"), put(b"a/3")))

    def test_invalid_requests_get_their_own_error(self):
        self.assertIsInstance(self.error(txn(put(b"a/3"), put(b"a/3"))), DuplicateKeyError)

    def test_a_transaction_that_reads_an_old_revision_is_checked(self):
        """A transaction that reads an old revision is checked, although it is proposed inside another transaction."""
        old = pb.RangeRequest(key=b"a/1", revision=2)
        self.refused(txn(old, put(b"a/3")))
        response = self.member.answer("Txn", txn(old, put(b"a/1", 1)))
        self.assertEqual(len(response.responses[0].response_range.kvs[0].value), 47)


class InFlightTests(PrefixCase):
    def test_a_burst_does_not_overshoot(self):
        self.limit(b"a/", keys=10)
        self.assertEqual(sum(self.together(*(put(b"a/%d" % number) for number in range(500)))), 10)

    def test_racing_for_the_last_key(self):
        self.limit(b"a/", keys=1)
        self.assertEqual(self.together(*[txn(put(b"a/1"), when=[created_at(b"a/1", 0)])] * 9), [True] * 9)

    def test_room_comes_back(self):
        """A write that fails, or takes its other branch, leaves no reservation."""
        self.limit(b"a/", keys=1)
        self.assertIsNotNone(self.error(put(b"a/1", lease=77)))
        self.passes(txn(put(b"a/2"), when=[created_at(b"x", 9)]), put(b"a/3"))

    def test_a_client_that_has_gone(self):
        self.limit(b"a/", keys=1)
        self.begin(put(b"a/1")).done = True
        self.refused(put(b"a/2"))

    def test_one_delete_makes_room_for_one_write(self):
        self.limit(b"a/", keys=2)
        self.passes(put(b"a/1"), put(b"a/2"))
        moves = [txn(delete(old), put(new)) for old, new in ((b"a/1", b"a/3"), (b"a/1", b"a/4"), (b"a/2", b"a/5"))]
        self.assertEqual(self.together(*moves, put(b"a/1")), [True, False, True, False])
        self.passes(txn(delete(b"a/3"), put(b"a/1")), txn(delete(b"a/1"), put(b"a/3")))

    def test_a_put_that_waits_behind_a_delete_keeps_its_room(self):
        """A put that waits behind a delete needs room for its key, although it replaced the key when it was checked."""
        self.limit(b"a/", keys=1)
        self.passes(put(b"a/k"))
        waiting = self.begin(put(b"a/k"))
        finished(self.member.applier.apply(InternalRaftRequest(delete_range=delete(b"a/k"))))
        self.assertEqual(self.together(put(b"a/j")), [False])
        self.assertEqual((bool(waiting.sent), self.use(b"a/").keys), (True, 1))

    def test_random_writes(self):
        """With any writes in flight at one member, no prefix exceeds its limits, and its use equals a recount."""
        limits = {b"": (4, 520), b"b": (1, 210), b"\xff": (1, 160)}
        for prefix, (keys, size_bytes) in limits.items():
            self.limit(prefix, keys=keys, size_bytes=size_bytes)
        dice = Random(1)
        requests = Requests(dice)
        for _ in range(600):
            for lease in (7, 8):
                self.member.call("LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=60))
            requests.revision = self.member.store.revision
            for _ in range(dice.choice((1, 2, 12))):
                self.begin(dice.choice((requests.put, requests.put, requests.txn, requests.txn, requests.delete))())
            if dice.random() < 0.1:
                self.member.begin("LeaseRevoke", pb.LeaseRevokeRequest(ID=7))
            self.member.turn()
            for prefix, (keys, size_bytes) in limits.items():
                use = self.use(prefix)
                self.assertEqual((use.keys, use.size_bytes), self.recount(prefix))
                self.assertTrue(use.keys <= keys and use.size_bytes <= size_bytes, (prefix, use))
        self.assertGreater(min(self.use(prefix).refused for prefix in limits), 0)
        self.passes(delete(b"\0", b"\0"), put(b"\xff", 159), put(b"b", 209), put(b"c", 148), put(b"d"))


class PermissionTests(PrefixCase):
    def setUp(self):
        super().setUp()
        self.member.add_user("ann", Permission(permType=Permission.READWRITE, key=b"t/a/", range_end=b"t/a0"))
        self.member.add_user("bob")
        self.member.enable_auth()

    def test_root_is_limited(self):
        self.limit(b"t/", keys=0)
        self.assertIsInstance(self.error(put(b"t/1"), "root"), QuotaExceededError)

    def test_strangers_learn_nothing_and_take_no_room(self):
        self.limit(b"t/a/", size_bytes=10)
        calls = [self.begin(each, "bob") for each in (put(b"t/a/1", 5), put(b"t/a/1", 6), txn(put(b"t/a/1", 6)))]
        self.assertIsNone(self.error(put(b"t/a/2", 5), "ann"))
        self.assertEqual([type(each.error) for each in calls], [PermissionDeniedError] * 3)
        self.assertEqual(self.use(b"t/a/").refused, 0)

    def test_a_quota_over_the_keys_of_others_is_hidden(self):
        """A quota's prefix and numbers are only shown to users who may read all its keys."""
        self.limit(b"t/", keys=0)
        hidden = self.error(put(b"t/a/1"), "ann")
        self.assertIsInstance(hidden, QuotaExceededError)
        self.assertNotRegex(hidden.text, r"t/|\d")
        self.limit(b"t/a/", keys=0)
        self.assertIn('"t/a/"', self.error(put(b"t/a/1"), "ann").text)


class HTTPTests(RestCase):
    def test_the_http_api_shares_the_check(self):
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"a/", keys=1)))
        self.assertLess(self.put("/kv/a/1").status, 300)
        for target in ("/kv/a/2", "/kv/a/2?ttl=60"):
            self.assertIn(b"quota", self.put(target).body)
        self.assertEqual(len(self.member.store.index), 1)
