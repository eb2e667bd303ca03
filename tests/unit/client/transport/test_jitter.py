"""Clients that lose a member together do not all return together."""

from collections import Counter

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.selection import slow
from twistedkv.client.client import Client

CLIENTS = 40


class ReturnTests(MemoryClusterCase):
    def most_at_once(self, work):
        """The most clients that reconnect in the same 50 ms, after their server was down for a while."""
        for _ in range(CLIENTS):
            self.background(work(Client.over(self.channel(timeout_s=60, connect_timeout_s=60))))
        self.cluster.stop(1)
        self.cluster.advance(24)
        self.cluster.down.clear()
        self.cluster.accepted.clear()
        returned = Counter()
        for step in range(200):
            self.cluster.advance(0.05)
            returned[step] = len(self.cluster.accepted) - returned.total()
        self.assertEqual(returned.total(), CLIENTS)
        return max(returned.values())

    @slow
    def test_watches(self):
        async def watch(client):
            async for _ in client.watch("key"):
                pass

        self.assertLess(self.most_at_once(watch), CLIENTS / 4)

    def test_leases(self):
        async def hold(client):
            async with client.lease(60):
                await Deferred()

        self.assertLess(self.most_at_once(hold), CLIENTS / 4)
