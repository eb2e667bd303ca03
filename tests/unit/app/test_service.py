"""A member as a service of an application: what the application learns of its start, its failure and its stop."""

from dataclasses import replace

from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.unit.app.fakes import FakeAssembly
from twistedkv.app.data.directory import DataDirectory
from twistedkv.app.service import MemberService
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.config.load import load_config


class EmbeddedMemberTests(SynchronousTestCase):
    """Two members in another application."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.reactor.hasStopped = False  # in Twisted 24.7, it is true from the start
        self.members = FakeAssembly()
        self.application = MultiService()
        self.one, self.two = self.embed(), self.embed()
        self.application.startService()

    def embed(self) -> MemberService:
        service = MemberService(load_config({"data-dir": self.mktemp()}, {}), self.reactor, self.members)
        service.setServiceParent(self.application)
        return service

    def assert_unharmed(self) -> None:
        """Check that the application and the second member continue."""
        self.reactor.advance(1)
        self.assertFalse(self.reactor.hasStopped or self.reactor.whenRunningHooks)
        self.assertTrue(self.application.running)
        self.assertTrue(self.members[1].running)
        self.successResultOf(self.two.when_ready())
        self.assertNoResult(self.two.when_failed())

    def test_one_cannot_start(self) -> None:
        """The application gets the reason, even if it asks later, and the directory is unlocked."""
        ready, failed = self.one.when_ready(), self.one.when_failed()
        self.members[0].starting.errback(OSError("no such port"))
        self.members[1].starting.callback(None)
        self.assert_unharmed()
        for each in (failed, self.one.when_failed()):
            self.assertEqual(str(self.successResultOf(each)), "no such port")
        for refused in (ready, self.one.when_ready()):
            self.failureResultOf(refused, OSError)
        directory = DataDirectory(self.members[0].config.data_dir)
        directory.claim()
        directory.release()

    def test_one_stops_itself(self) -> None:
        """The application gets the reason, and the member is closed automatically."""
        failed = self.one.when_failed()
        for member in self.members:
            member.starting.callback(None)
        self.members[0].on_failure(OSError("the disk is gone"))
        self.assertEqual(str(self.successResultOf(failed)), "the disk is gone")
        self.assert_unharmed()
        self.assertFalse(self.members[0].running)

    def test_one_stops_itself_while_it_starts(self) -> None:
        """The member does not become ready, even if its start completes."""
        ready, failed = self.one.when_ready(), self.one.when_failed()
        self.members[0].on_failure(OSError("the disk is gone"))
        for member in self.members:
            member.starting.callback(None)
        self.successResultOf(failed)
        for refused in (ready, self.one.when_ready()):
            self.failureResultOf(refused, OSError)
        self.assert_unharmed()
        self.assertFalse(self.members[0].running)

    def test_start_again(self) -> None:
        """A failed member can be stopped and started again."""
        self.members[1].starting.callback(None)
        self.members[0].starting.errback(OSError("no such port"))
        self.successResultOf(self.one.stopService())
        self.one.startService()
        ready = self.one.when_ready()
        self.assertNoResult(ready)
        self.members[2].starting.callback(None)
        self.successResultOf(ready)
        self.assert_unharmed()
        self.assertTrue(self.members[2].running)

    def test_stopped_before_it_was_ready(self) -> None:
        """Waiting for a member that is stopped fails, but does not count as the member's failure."""
        ready = self.one.when_ready()
        self.successResultOf(self.application.stopService())
        self.failureResultOf(ready, CancelledError)
        self.assertNoResult(self.one.when_failed())

    def test_caller_stops_waiting(self) -> None:
        """Waiting for a member can be cancelled, also from the callback of another waiter."""
        early, first, second = self.one.when_ready(), self.one.when_ready(), self.one.when_ready()
        early.cancel()
        first.addCallback(lambda _: second.cancel())
        self.members[0].starting.callback(None)
        self.successResultOf(first)
        for cancelled in (early, second):
            self.failureResultOf(cancelled, CancelledError)


class NotServingTests(SynchronousTestCase):
    """A member that never finishes its start."""

    def create(self, *, standby: bool) -> MemberService:
        self.reactor = MemoryReactorClock()
        config = load_config({"data-dir": self.mktemp(), "listen-client-urls": "http://127.0.0.1:2379"}, {})
        service = MemberService(replace(config, standby=standby), self.reactor, FakeAssembly())
        self.addCleanup(service.stopService)
        return service

    def test_calls_get_the_reason(self) -> None:
        """A call from the same process waits for some seconds, and then fails with the reason."""
        for standby, reason in ((False, "it is still starting"), (True, "it waits as a standby")):
            service = self.create(standby=standby)
            service.startService()

            async def get(service: MemberService = service) -> None:
                await service.client().get("a")

            call = Deferred.fromCoroutine(get())
            self.assertNoResult(call)
            self.reactor.pump([1.0] * 10)
            self.assertIn(f"member default: {reason}", str(self.failureResultOf(call, ConnectError).value))

    def test_standby_is_stopped_at_once(self) -> None:
        """A callback of ``when_waiting`` can stop the standby."""
        service = self.create(standby=True)
        stopped = service.when_waiting().addCallback(lambda _: service.stopService())
        service.startService()
        self.reactor.advance(0)
        self.successResultOf(stopped)
        self.assertEqual(list(service), [])

    def test_stopped_standby_does_not_wait(self) -> None:
        """A standby that is stopped just as it begins to wait does not report that it waits."""
        service = self.create(standby=True)
        waiting = service.when_waiting()
        service.startService()
        self.reactor.callLater(0, service.stopService)
        self.reactor.advance(0)
        self.assertNoResult(waiting)


class PlaintextTests(SynchronousTestCase):
    def warnings_of(self, **urls: str) -> list[str | None]:
        """Start a member with these URLs, and return what it warns about."""
        options = {"data-dir": self.mktemp(), **{f"listen-{what}-urls": url for what, url in urls.items()}}
        members, warnings = FakeAssembly(), logged_warnings(self)
        service = MemberService(load_config(options, {}), MemoryReactorClock(), members)
        service.startService()
        members[0].starting.callback(None)
        self.successResultOf(service.when_ready())
        self.successResultOf(service.stopService())
        return warnings

    def test_warning(self) -> None:
        """Each start warns about URLs that other machines can reach without TLS, and only about those."""
        client, peer = self.warnings_of(client="http://0.0.0.0:1,http://[::1]:1", peer="http://10.0.0.1:2")
        self.assertIn("serving client traffic insecurely; this is strongly discouraged!", str(client))
        self.assertTrue(str(client).endswith("traffic to http://0.0.0.0:1"), client)
        self.assertTrue(str(peer).endswith("traffic to http://10.0.0.1:2"), peer)
        self.assertEqual(self.warnings_of(client="http://localhost:1", peer="http://127.0.0.1:2"), [])
        self.assertEqual(self.warnings_of(client="https://0.0.0.0:1"), [])
