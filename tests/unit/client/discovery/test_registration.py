"""Registrations with checks."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.logs import logged_warnings
from twistedkv.client import Check, Client
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.methods import LEASE_KEEP_ALIVE, TXN
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest
from twistedkv.protocols.rpc import Call, ServerMethod


def refuse(call: Call) -> None:
    raise PermissionDeniedError


class CheckedTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv, self.other = Client.over(self.channel(1)), Client.over(self.channel(2))
        self.results: list[object] = [True]  # of the next checks; the last one repeats
        self.registration = self.kv.register("key", "value", 9, check=Check(self.check, failures=3))

    async def check(self) -> object:
        result = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(result, Exception):
            raise result
        return await Deferred() if result == "hang" else result

    def enter(self) -> None:
        self.run_now(self.registration.__aenter__())
        self.addCleanup(lambda: self.run_now(self.registration.__aexit__(None, None, None)))

    def after(self, seconds: float, *results: object) -> Any:
        self.results = list(results) or self.results
        self.cluster.advance(seconds)
        return self.run_now(self.other.get("key"))

    def outage(self, *results: object) -> None:
        """The lease outlives its TTL, as it does if the whole cluster is down."""
        stream = self.run_now(self.other.channel.stream(LEASE_KEEP_ALIVE))
        lease = self.after(0).lease
        self.cluster.stop(1)
        for second in range(20):
            stream.send(LeaseKeepAliveRequest(ID=lease))
            self.assertIsNotNone(self.after(1, *(results if second > 12 else ())))
        stream.cancel()
        self.assertFalse(self.registration.is_registered)
        self.cluster.down.clear()

    def test_waits_for_the_check(self) -> None:
        """The block begins at once, and the key, with its newest value, comes with the first check that passes."""
        self.results = [False]
        self.enter()
        self.run_now(self.registration.update("new"))
        self.assertEqual((self.after(5), self.registration.is_registered), (None, False))
        self.assertEqual((self.after(0.6, None).value, self.registration.is_registered), (b"new", True))

    def test_failures_in_a_row(self) -> None:
        """Only enough failures in a row remove the key, whether the check returns False, raises or hangs."""
        warnings = logged_warnings(self)
        self.enter()
        for failure in (False, OSError("broken"), "hang"):
            before = self.after(2, True)
            self.assertEqual(self.after(15, failure, failure, True, failure, failure, True), before)
            self.assertIsNone(self.after(6, failure))
        self.assertEqual(["broken" in str(each) for each in warnings], [False, True, False])

    def test_no_flap(self) -> None:
        """After an outage that was longer than the TTL, the key gets a new lease without being deleted."""
        self.enter()
        before = self.after(0)
        self.outage()
        after = self.after(30)
        self.assertEqual((after.create_revision, after.value), (before.create_revision, before.value))
        self.assertTrue(self.registration.is_registered)

    def test_failure_in_an_outage(self) -> None:
        """A program that has failed during an outage leaves right after it, and can come back."""
        self.enter()
        self.outage(False)
        self.assertIsNone(self.after(3))
        self.assertIsNone(self.after(20))
        self.assertIsNotNone(self.after(1, True))

    def test_end_after_an_outage(self) -> None:
        """A block that ends right after an outage deletes its key, whose lease the client had given up."""
        self.enter()
        self.outage()
        self.run_now(self.registration.__aexit__())
        self.assertIsNone(self.after(0))

    def test_no_permission(self) -> None:
        """A missing permission is an error at the start, although the check does not pass yet."""
        self.results = [False]
        self.cluster.replace(ServerMethod(TXN, refuse))
        self.failureResultOf(self.begin(self.registration.__aenter__()), PermissionDeniedError)

    def test_lost_permission(self) -> None:
        """Attempts that are refused for a long time are reported, and leave no leases behind."""
        self.enter()
        self.cluster.replace(ServerMethod(TXN, refuse))
        self.cluster.disconnect(1)
        self.run_now(self.other.delete("key"))
        self.assertIsNone(self.after(60))
        self.assertIsInstance(self.registration.last_error, PermissionDeniedError)
        self.assertLessEqual(len(self.member.answer("LeaseLeases").leases), 1)

    def test_invalid_checks(self) -> None:
        """A check that could never work is refused when it is made."""
        for target in ("", " ", "ftp://a", "tcp://a", "http://", "http://a:x", "http://u:p@a", "http://a/b c", 5):
            self.assertRaises(ValueError, Check, target)
        for name in ("interval_s", "timeout_s", "failures"):
            self.assertRaises(ValueError, Check, "true", **{name: 0})
        self.assertRaises(ValueError, Check, "https://a", verify=self.mktemp())
