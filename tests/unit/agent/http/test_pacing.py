"""A burst of requests waits in the agent for as long as the cluster makes progress."""

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.keysagent import KeysCase
from twistedkv.agent.http.consul import pacing
from twistedkv.errors import Code, RateLimitedError, RPCError
from twistedkv.pb.methods import TXN

_HALF = bytes(pacing.MAX_RUNNING_BYTES // 2)


class PacerTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.started = Clock(), []
        self.pacer = pacing.RequestPacer(self.clock, 5)

    def begin(self, name, body=_HALF, outcome=lambda: None):
        """Start a request that takes five seconds."""

        def work():
            self.started.append(name)
            return deferLater(self.clock, 5, outcome)

        return Deferred.fromCoroutine(self.pacer.run(work, body))

    def test_requests_wait_in_order_for_longer_than_the_timeout(self):
        requests = [self.begin(number, b"" if number == 7 else _HALF) for number in range(10)]
        self.assertEqual(self.started, [0, 1])
        self.clock.pump([1] * 25)
        self.assertEqual((self.started, list(map(self.successResultOf, requests))), (list(range(10)), [None] * 10))

    def test_waiting_requests_fail_unsent_in_an_outage(self):
        def time_out():
            raise RPCError(Code.DEADLINE_EXCEEDED, "")

        requests = [self.begin(number, outcome=time_out) for number in range(2000)]
        self.clock.advance(5)
        for request in requests:
            self.failureResultOf(request, RPCError)
        self.begin("later")
        self.assertEqual(self.started, [0, 1, "later"])

    def test_cancelled_requests_give_up_their_turn(self):
        requests = [self.begin(number) for number in range(4)]
        for request in (requests[2], requests[0]):
            request.cancel()
            self.failureResultOf(request, CancelledError)
        self.clock.advance(0)
        self.assertEqual(self.started, [0, 1, 3])

    def test_many_waiting_requests_can_end_at_once(self):
        self.begin("whole", 2 * _HALF)
        requests = [Deferred.fromCoroutine(self.pacer.run(lambda: succeed(1))) for _ in range(2000)]
        self.clock.advance(5)
        self.assertEqual(sum(map(self.successResultOf, requests)), 2000)


class BurstTests(KeysCase):
    def setUp(self):
        super().setUp()
        self.patch(pacing, "MAX_RUNNING_BYTES", 1)

    def test_burst_outlasts_the_timeout(self):
        """The cluster carries out one write a second. Reads and renewals do not wait for them."""
        session, clock = self.session(TTL="60s"), self.cluster.reactor
        blocked, unary, due_s = self.block("c/other?"), self.keys.channel.unary, clock.seconds()

        async def slow(method, request):
            nonlocal due_s
            if method is TXN:
                due_s += 1
                await deferLater(clock, due_s - clock.seconds()).addTimeout(5, clock)
            return await unary(method, request)

        self.patch(self.keys.channel, "unary", slow)
        writes = [self.send(f"kv/c/{number}", "PUT", body=b"v") for number in range(10)]
        others = [self.send("kv/c/0"), self.begin_put(f"session/renew/{session}")]
        self.assertEqual(self.answered(*others, blocked, writes[0]), [True, True, False, False])
        self.cluster.advance(11)
        self.assertEqual([self.received(each).json for each in writes], [True] * 10)

    def test_read_over_a_quota_is_logged_with_its_client(self):
        async def refuse(method, request):
            raise RateLimitedError("reads", 1)

        self.patch(self.keys.channel, "unary", refuse)
        self.assertEqual([self.ask("c/a").status for _ in range(3)], [429] * 3)
        (line,) = self.said
        self.assertIn(self.sent[-1].getPeer().host, line)
