"""The addresses of hosts while the resolver works, fails and hangs."""

from __future__ import annotations

import socket
from typing import Any, cast

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.discovery.checks import names
from twistedkv.client.discovery.checks.names import Address, HostName, UnknownHostError
from twistedkv.client.discovery.checks.outcomes import FailedError

OLD, NEW = [Address(socket.AF_INET, "10.0.0.1")], [Address(socket.AF_INET, "10.0.0.2")]


class HostNameTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.lookups: list[Deferred[list[Address]]] = []
        self.patch(names, "in_thread", self.in_thread)
        self.name = HostName(cast(Any, self.clock), "web", DeferredSemaphore(1))

    def in_thread(self, *_: object) -> Deferred[list[Address]]:
        self.lookups.append(Deferred())
        return self.lookups[-1]

    def ask(self, answer: Any = None) -> Deferred[Any]:
        asked = Deferred.fromCoroutine(self.name.addresses(1))
        if isinstance(answer, Exception):
            self.lookups[-1].errback(answer)
        elif answer:
            self.lookups[-1].callback(answer)
        return asked

    def test_shared(self) -> None:
        """One lookup serves all checks, until it is old or a check has failed."""
        self.assertEqual([self.successResultOf(each) for each in (self.ask(), self.ask(OLD), self.ask())], [OLD] * 3)
        self.assertEqual(len(self.lookups), 1)
        self.clock.advance(6)
        self.assertEqual(self.successResultOf(self.ask(NEW)), NEW)
        self.name.doubt()
        self.assertEqual(self.successResultOf(self.ask(OLD)), OLD)

    def test_broken_resolver(self) -> None:
        """The known addresses are used while it fails or hangs, but not once it says that the name is gone."""
        self.ask(OLD)
        self.clock.advance(6)
        self.assertEqual(self.successResultOf(self.ask(FailedError())), OLD)
        for _ in range(3):
            asked = self.ask()
            self.clock.pump([1 / 32] * 16)
            self.assertEqual(self.successResultOf(asked), OLD)
        self.assertEqual(len(self.lookups), 3)
        self.failureResultOf(self.ask(UnknownHostError()), UnknownHostError)

    def test_never_resolved(self) -> None:
        """The check fails within its time limit, and names the host."""
        asked = self.ask()
        self.clock.pump([0.25] * 4)
        self.assertIn("web", self.failureResultOf(asked, FailedError).getErrorMessage())
