"""Calls to all servers of a cluster."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import Code, NoLeaderError

ENDPOINTS = [Endpoint.parse(f"127.0.0.1:{port}") for port in (1, 2, 3)]


class AskTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.calls: list[Deferred[str]] = []

    def ask(self, **options: Any) -> Deferred[Any]:
        """Call all servers, which answer when a test lets them."""

        async def ask(server: Channel) -> str:
            self.calls.append(Deferred())
            return await self.calls[-1]

        return Deferred.fromCoroutine(ask_all(Channel(ENDPOINTS, self.clock), ENDPOINTS, ask, **options))

    def test_results(self) -> None:
        """Results and errors are in the order of the servers, whoever answers first."""
        asking = self.ask(timeout_s=3)
        self.calls[2].callback("third")
        self.calls[0].callback("first")
        self.calls[1].errback(NoLeaderError())
        answers, errors = self.successResultOf(asking)
        self.assertEqual(answers, [(ENDPOINTS[0], "first"), (ENDPOINTS[2], "third")])
        self.assertEqual([(endpoint, error.code) for endpoint, error in errors], [(ENDPOINTS[1], NoLeaderError.code)])

    def test_timeout(self) -> None:
        """Servers that hang do not keep the others' results from the caller."""
        asking = self.ask(timeout_s=3)
        self.calls[0].callback("first")
        self.clock.advance(3)
        answers, errors = self.successResultOf(asking)
        self.assertEqual(answers, [(ENDPOINTS[0], "first")])
        self.assertEqual([error.code for _, error in errors], [Code.DEADLINE_EXCEEDED] * 2)

    def test_cancel(self) -> None:
        """When the caller is cancelled, all servers stop working for it."""
        asking = self.ask()
        asking.cancel()
        self.failureResultOf(asking, CancelledError)
        for each in self.calls:
            self.assertTrue(each.called)
