"""The metrics of quotas, as Prometheus reads them."""

from dataclasses import replace

from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.defer import CancelledError, ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.quotas import metrics
from twistedkv.scheduling.turns import Slicer


class QuotaMetricsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.metrics = self.member.quotas.metrics

    def set(self, *lifted: str, **quota: object) -> None:
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(**quota), lifted=lifted), "root")

    def put(self, *keys: bytes) -> None:
        """Try to put keys."""
        for key in keys:
            self.member.call("Put", pb.PutRequest(key=key, value=b"v"), "root")

    def scrape(self, name: str, *, as_client: bool = False) -> dict[tuple[str, ...], float]:
        """The samples of ``twistedkv_quota_<name>``, by the values of their labels."""
        scraping = ensureDeferred(self.metrics.for_clients() if as_client else self.metrics.for_administrators())
        self.member.turn()
        more = self.successResultOf(scraping)
        families = text_string_to_metric_families(self.member.member.metrics.exposition(more).decode())
        found = [each for family in families for each in family.samples if each.name == f"twistedkv_quota_{name}"]
        samples = {tuple(each.labels.values()): each.value for each in found}
        self.assertEqual(len(samples), len(found))
        return samples

    def test_prefixes(self) -> None:
        """Each limit of a prefix has its use beside it, until it is lifted."""
        self.set(prefix=b"a/", size_bytes=100, keys=5)
        self.set(prefix=b"b/", keys=0)
        self.put(b"a/1", b"a/2", b"c")
        self.assertEqual(self.scrape("use"), {("size_bytes", "a/"): 8, ("keys", "a/"): 2, ("keys", "b/"): 0})
        self.assertEqual(self.scrape("limit"), {("size_bytes", "a/"): 100, ("keys", "a/"): 5, ("keys", "b/"): 0})
        self.set("keys", prefix=b"a/")
        self.assertEqual(self.scrape("use"), {("size_bytes", "a/"): 8, ("keys", "b/"): 0})

    def test_users(self) -> None:
        """Users have their own limits and the default, and root has none. Refusals outlast their user."""
        for name in ("idle", "shop"):
            self.member.add_user(name, Permission(key=b"k"))
        self.member.enable_auth()
        self.set(every_user=True, leases=2)
        self.set(user="idle", watches=7)
        self.set(user="root", watches=7)
        for user in ("shop", "root"):
            self.member.answer("LeaseGrant", pb.LeaseGrantRequest(TTL=100), user)
        self.assertEqual(self.scrape("limit"), {("leases", "shop"): 2, ("leases", "idle"): 2, ("watches", "idle"): 7})
        self.assertEqual(self.scrape("use")["leases", "shop"], 1)
        for _ in range(3):
            self.member.call("LeaseGrant", pb.LeaseGrantRequest(TTL=100), "shop")
        self.assertEqual(self.scrape("refused_total")["user",], 2)
        self.member.answer("UserDelete", pb.AuthUserDeleteRequest(name="shop"), "root")
        self.assertEqual(self.scrape("refused_total"), {("prefix",): 0, ("user",): 2})

    def test_fullest(self) -> None:
        """Of too many quotas, those with the highest share remain. A limit of 0 displaces none."""
        self.patch(metrics, "MAX_NAMED", 2)
        self.put(b"a1", b"b1", b"b2", b"b3", b"c1", b"d1")
        for prefix, keys in {b"a": 0, b"b": 100, b"c": 2, b"d": 1}.items():
            self.set(prefix=prefix, keys=keys)
        self.set(prefix=b"b", size_bytes=1000)
        self.assertEqual(set(self.scrape("use")), {("keys", "c"), ("keys", "d"), ("size_bytes", "b")})
        self.assertEqual(self.scrape("omitted"), {("keys",): 2, ("size_bytes",): 0})

    def test_slices(self) -> None:
        """Many quotas take several turns. A later scrape shares them, also if the first one is given up."""
        for number in range(70):
            self.set(prefix=b"%d/" % number, keys=1)
        clock = Clock()
        sliced = replace(self.metrics, slicer=Slicer(clock, budget_s=0, pause_s=1))
        first = ensureDeferred(sliced.for_clients())
        clock.advance(1)
        second = ensureDeferred(sliced.for_administrators())
        first.cancel()
        self.failureResultOf(first, CancelledError)
        clock.advance(1)
        self.assertNoResult(second)
        clock.advance(1)
        self.assertEqual(len(self.successResultOf(second)[0].samples), 70)

    def test_any_bytes(self) -> None:
        """Different prefixes have different labels, and none breaks the format."""
        labels = {b"\xff": r"\xff", rb"\xff": r"\x5cxff", b'"}\n': r'"}\x0a', "é\u202e".encode(): r"é\xe2\x80\xae"}
        for prefix in labels:
            self.set(prefix=prefix, keys=1)
        self.assertEqual({label for _, label in self.scrape("use")}, set(labels.values()))

    def test_names_stay_private(self) -> None:
        """Once there are users, clients get the fullest use of each limit, but not whose it is."""
        self.set(prefix=b"a/", keys=10)
        self.set(prefix=b"b/", keys=2)
        self.put(b"a/1", b"a/2", b"b/1")
        named = {("keys", "a/"): 2, ("keys", "b/"): 1}
        self.assertEqual(self.scrape("use", as_client=True), named)
        self.member.enable_auth()
        self.assertEqual(self.scrape("use", as_client=True), {("keys",): 1})
        self.assertEqual(self.scrape("limit", as_client=True), {("keys",): 2})
        self.assertEqual(self.scrape("use"), named)

    def test_counters(self) -> None:
        """Refusals and warnings are counted once, and stay counted when their quota is removed or set again."""
        self.set(prefix=b"a/", keys=0)
        self.set(prefix=b"b/", keys=0, warn=True)
        self.put(b"a/1", b"a/2", b"a/3", b"b/1")
        self.assertEqual(self.scrape("refused_total")["prefix",], 3)
        self.set("keys", prefix=b"b/")
        self.set("keys", prefix=b"a/")
        self.set(prefix=b"a/", keys=0)
        self.put(b"a/1")
        self.assertEqual(self.scrape("refused_total")["prefix",], 4)
        self.set("keys", prefix=b"a/")
        self.assertEqual(self.scrape("refused_total", as_client=True)["prefix",], 4)
        self.assertEqual(self.scrape("warned_total")["prefix",], 1)
