"""Expiry of v2 keys by the leader's clock."""

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import NotLeaderError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.raft.messages import Role
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.tasks.v2expiry import INTERVAL_S, V2Expiry
from twistedkv.server.waiters import Waiter
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

START_S = 1_700_000_000


class V2ExpiryTests(SynchronousTestCase):
    """The leader's clock and one key. The test takes the proposals."""

    def setUp(self) -> None:
        self.clock, self.tree, self.node = Clock(), V2Store(V2Hub()), SimpleNamespace(role=Role.LEADER)
        self.set_back_s = 0.0
        self.asked: list[tuple[Request, Waiter]] = []
        self.timer = V2Expiry(
            v2_store=self.tree,
            node=self.node,
            proposer=self,
            clock=self.clock,
            wall_s=self.wall_s,
            size=SliceSize(2, 100),
        )
        self.timer.startService()
        self.tree.set("/1/k", False, "v", (START_S + 5) * 10**9)

    def wall_s(self) -> float:
        return START_S + self.clock.seconds() - self.set_back_s

    def propose_v2(self, fields: bytes, waiter: Waiter, *, leading: bool = False) -> None:
        self.assertTrue(leading)
        self.asked.append((Request.FromString(fields), waiter))

    def tearDown(self) -> None:
        self.timer.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def pass_s(self, seconds: float) -> None:
        self.clock.pump([INTERVAL_S] * int(seconds / INTERVAL_S))

    def test_an_expired_key(self) -> None:
        """The time is proposed when a key has expired, and not again before that is applied."""
        self.pass_s(4.75)
        self.assertEqual(self.asked, [])
        self.pass_s(3)
        ((request, waiter),) = self.asked
        self.assertEqual(request.Method, "SYNC")
        self.assertGreaterEqual(request.Time, (START_S + 5) * 10**9)
        self.assertLess(request.Time, (START_S + 5) * 10**9 + INTERVAL_S * 1e9 + 1)
        self.tree.expire(request.Time)
        waiter.reply(None)
        self.pass_s(3)
        self.assertEqual(len(self.asked), 1)

    def test_a_lost_proposal(self) -> None:
        """A failed proposal is repeated with the new time."""
        self.pass_s(5)
        request, waiter = self.asked[-1]
        waiter.fail(NotLeaderError())
        self.pass_s(INTERVAL_S)
        self.assertEqual(len(self.asked), 2)
        self.assertGreater(self.asked[1][0].Time, request.Time)

    def test_an_outage_is_logged_once(self) -> None:
        """Each check proposes the time again, but the same error is only logged again after a success."""
        self.pass_s(5)
        with capturedLogs() as events:
            for error in (NotLeaderError(), NotLeaderError(), None, NotLeaderError()):
                waiter = self.asked[-1][1]
                if error is None:
                    waiter.reply(None)
                else:
                    waiter.fail(error)
                self.pass_s(INTERVAL_S)
        self.assertEqual(len(self.asked), 5)
        self.assertEqual(len(events), 2)

    def test_a_follower_proposes_nothing(self) -> None:
        """Only the leader proposes the time."""
        self.node.role = Role.FOLLOWER
        self.pass_s(10)
        self.assertEqual(self.asked, [])
        self.node.role = Role.LEADER
        self.pass_s(INTERVAL_S)
        self.assertEqual(len(self.asked), 1)

    def test_a_key_expires_by_the_wall_clock(self) -> None:
        """The expiration time is absolute: setting the wall clock back delays it, setting it forward triggers it."""
        self.set_back_s = 600.0
        self.pass_s(10)
        self.assertEqual(self.asked, [])
        self.set_back_s = 0.0
        self.pass_s(INTERVAL_S)
        self.assertEqual(len(self.asked), 1)

    def test_many_keys_expire_by_several_entries(self) -> None:
        """Each entry expires one slice of keys, and the next one is proposed as soon as it is applied."""
        for number in range(1, 5):
            self.tree.set(f"/1/{number}", False, "v", (START_S + 5) * 10**9 - number)
        self.pass_s(5)
        expired = []
        for request, waiter in self.asked:  # each reply may add one
            expired.append(self.tree.expire(request.Time))
            waiter.reply(None)
        self.assertEqual(expired, [2, 2, 1])
