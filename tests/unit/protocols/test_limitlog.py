"""Limits are counted each time, and logged at a limited rate."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import KeyNotFoundError, RateLimitedError, TooManyRequestsError
from twistedkv.protocols.limitlog import LOG_INTERVAL_S, LOGGED_CLIENTS, REFUSED, LimitLog, caused_by
from twistedkv.protocols.rpc import CallPeer


class LimitLogTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.lines = []
        self.limits = LimitLog(self.clock.seconds, lambda _, **fields: self.lines.append(fields))

    def test_rate(self):
        for client in 3 * list(range(2 * LOGGED_CLIENTS)):
            self.limits.report("a", REFUSED, str(client), "")
        self.limits.report("b", REFUSED, "0", "")
        self.assertEqual((len(self.lines), self.limits.counts), (LOGGED_CLIENTS + 1, {"a": 6 * LOGGED_CLIENTS, "b": 1}))
        self.clock.advance(LOG_INTERVAL_S)
        self.limits.report("a", REFUSED, "0", "")
        self.assertEqual(len(self.lines), LOGGED_CLIENTS + 2)

    def test_only_the_errors_of_limits_are_reported(self):
        peer = CallPeer("192.0.2.1", 1, "web", secure=True, limits=self.limits)
        for error in (KeyNotFoundError(), OSError(), RateLimitedError(), caused_by("a", TooManyRequestsError())):
            peer.report_error(error)
        self.assertEqual([line["limit"] for line in self.lines], ["rate_limit", "a"])
        self.assertRegex(self.lines[0]["client"], r"web.*192\.0\.2\.1")
