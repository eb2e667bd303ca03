"""The addresses of hosts while the resolver works, fails and hangs."""

import socket
from ipaddress import ip_address
from typing import Any, cast

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.discovery.checks.outcomes import FailedError
from twistedkv.client.discovery.checks.runners import resolve
from twistedkv.client.discovery.hostcache import Addresses, CachedHost

OLD, NEW = [ip_address("10.0.0.1")], [ip_address("10.0.0.2")]


class CachedHostTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.lookups: list[Deferred[Addresses]] = []
        self.host = CachedHost(self.clock, "web", self.look_up, DeferredSemaphore(1))

    def look_up(self, name: str) -> Deferred[Addresses]:
        self.lookups.append(Deferred())
        return self.lookups[-1]

    def ask(self, answer: Any = None) -> Deferred[Any]:
        asked = Deferred.fromCoroutine(resolve(cast(Any, self.clock), self.host, 1))
        if isinstance(answer, Exception):
            self.lookups[-1].errback(answer)
        elif answer:
            self.lookups[-1].callback(answer)
        return asked

    def test_checks_share_one_lookup(self) -> None:
        """One lookup serves all checks, until it is old or a check has failed."""
        self.assertEqual([self.successResultOf(each) for each in (self.ask(), self.ask(OLD), self.ask())], [OLD] * 3)
        self.assertEqual(len(self.lookups), 1)
        self.clock.advance(6)
        self.assertEqual(self.successResultOf(self.ask(NEW)), NEW)
        self.host.expire()
        self.assertEqual(self.successResultOf(self.ask(OLD)), OLD)

    def test_broken_resolver(self) -> None:
        """The known addresses are used while it fails or hangs, but not once it says that the name is gone."""
        self.ask(OLD)
        self.clock.advance(6)
        self.assertEqual(self.successResultOf(self.ask(socket.gaierror(socket.EAI_AGAIN, "no server"))), OLD)
        for _ in range(3):
            asked = self.ask()
            self.clock.pump([1 / 32] * 16)
            self.assertEqual(self.successResultOf(asked), OLD)
        self.assertEqual(len(self.lookups), 3)
        self.failureResultOf(self.ask(socket.gaierror(socket.EAI_NONAME, "unknown")), FailedError)

    def test_never_resolved(self) -> None:
        """The check fails within its time limit, and names the host."""
        asked = self.ask()
        self.clock.pump([0.25] * 4)
        self.assertIn("web", self.failureResultOf(asked, FailedError).getErrorMessage())
