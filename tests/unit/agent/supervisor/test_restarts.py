"""The turn to restart, through outages and without permissions."""

import random

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.selection import slow
from twistedkv.agent import retries
from twistedkv.agent.supervisor import restarts
from twistedkv.agent.supervisor.restarts import MAX_OUTAGE_S, RestartLock, group_of
from twistedkv.client import Client
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.methods import LEASE_LEASES, LEASE_REVOKE, TXN
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest, LeaseRevokeRequest
from twistedkv.protocols.rpc import Call, ServerMethod

_SPREAD_S = 30


class TurnTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.said: list[object] = []
        for module in retries, restarts:
            self.patch(module, "say", self.said.append)
        self.kv = Client.over(self.channel(9))
        self.turns: list[RestartLock] = []

    def tearDown(self) -> None:
        for turn in self.turns:
            self.run_now(turn.close())
        super().tearDown()

    def turn(self, prefix: str = "shop/", port: int = 1) -> RestartLock:
        self.turns.append(RestartLock(self.channel(port), group_of(prefix), _SPREAD_S))
        return self.turns[-1]

    def leases(self) -> list[int]:
        return [each.ID for each in self.run_now(self.kv.call(LEASE_LEASES, LeaseLeasesRequest())).leases]

    def test_one_after_the_other(self) -> None:
        """A group takes turns however its prefix ends, other groups do not wait, and nothing is left."""
        first, second, nested = self.turn("shop/"), self.turn("shop"), self.turn("shop/db/")
        self.run_now(nested.take())
        self.run_now(first.take())
        waiting = self.begin(second.take())
        self.cluster.advance(60)
        self.assertNoResult(waiting)
        self.assertEqual(self.run_now(self.kv.count("shop")), 0)
        self.run_now(first.close())
        self.successResultOf(waiting)
        for turn in second, nested:
            self.run_now(turn.close())
        self.assertEqual((self.run_now(self.kv.count()), self.leases()), (0, []))

    def test_cancelled(self) -> None:
        """An instance that stops waiting leaves the queue."""
        self.run_now(self.turn().take())
        second = self.turn()
        waiting = self.begin(second.take())
        waiting.cancel()
        self.failureResultOf(waiting)
        self.run_now(second.close())
        self.assertEqual((self.run_now(self.kv.count()), len(self.leases())), (1, 1))

    def test_holder_is_gone(self) -> None:
        """The next instance goes on when the holder's lease has ended, and the holder knows that."""
        first = self.turn()
        self.run_now(first.take())
        (lease_id,) = self.leases()
        waiting = self.begin(self.turn().take())
        self.assertFalse(first.is_cut_off)
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id)))
        self.cluster.advance(5)
        self.successResultOf(waiting)
        self.assertTrue(first.is_cut_off)

    def test_outage(self) -> None:
        """Without a cluster nobody gets a turn, even if it was waiting already. Afterwards one at a time does."""
        first, early, late = self.turn(port=2), self.turn(), self.turn()
        self.run_now(first.take())
        waiting = [self.begin(early.take())]
        before = self.leases()
        self.cluster.stop(1)
        self.run_now(first.close())
        waiting.append(self.begin(late.take()))
        self.cluster.advance(2 * _SPREAD_S)
        for lease_id in set(before) & set(self.leases()):  # these servers let no lease expire
            self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id)))
        done: list[RestartLock] = []
        for each, turn in zip(waiting, (early, late), strict=True):
            self.assertNoResult(each)
            each.addCallback(lambda _, turn: done.append(turn), turn)
        self.cluster.down.clear()
        self.cluster.advance(20)
        (holder,) = done
        self.run_now(holder.close())
        self.assertEqual(len(done), 2)

    @slow
    def test_long_outage(self) -> None:
        """An outage that goes on delays a restart only up to a limit, to which the time in the queue does not count."""
        self.patch(random, "uniform", lambda low, high: high)
        self.run_now(self.turn(port=2).take())
        turn = self.turn()
        waiting = self.begin(turn.take())
        self.cluster.advance(60)
        self.cluster.stop(1)
        self.cluster.advance(MAX_OUTAGE_S + _SPREAD_S - 1)
        self.assertNoResult(waiting)
        self.cluster.advance(30)
        self.successResultOf(waiting)
        self.assertTrue(turn.is_cut_off)
        self.cluster.down.clear()
        self.cluster.advance(3)  # The revocation of the lease waits for its next attempt.

    def test_no_permission(self) -> None:
        """A user who may not lock waits at random, after one request, and is told once what to grant."""
        refused: list[Call] = []

        def refuse(call: Call) -> None:
            refused.append(call)
            raise PermissionDeniedError

        self.cluster.replace(ServerMethod(TXN, refuse))
        self.patch(random, "uniform", lambda low, high: high)
        turn = self.turn()
        for _ in range(2):
            waiting = self.begin(turn.take())
            self.cluster.advance(_SPREAD_S - 1)
            self.assertNoResult(waiting)
            self.cluster.advance(2)
            self.successResultOf(waiting)
        (line,) = self.said
        self.assertIn("service-restarts/shop/", str(line))
        self.assertEqual((len(refused), self.leases()), (2, []))
