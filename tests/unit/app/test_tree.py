"""The order in which an ``OrderedMultiService`` starts and stops its children."""

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.tree import OrderedMultiService


class Child(Service):
    """A service whose start and stop end when the test fires a Deferred."""

    def __init__(self) -> None:
        self.started: Deferred[None] = Deferred()
        self.stopped: Deferred[None] = Deferred()

    def startService(self) -> Deferred[None]:
        super().startService()
        return self.started

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return self.stopped


class OrderedMultiServiceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.tree = OrderedMultiService()
        self.a, self.b, self.c = self.children = Child(), Child(), Child()
        for name, child in zip("abc", self.children, strict=True):
            self.tree.add(name, child)
        starting = self.tree.startService()
        assert starting is not None
        self.starting = starting

    def running(self) -> str:
        return "".join(str(child.name) for child in self.children if child.running)

    def test_order(self) -> None:
        """A child starts when the previous one has started, and stops when the next one has stopped."""
        for child, running in ((self.a, "a"), (self.b, "ab"), (self.c, "abc")):
            self.assertEqual(self.running(), running)
            self.assertNoResult(self.starting)
            child.started.callback(None)
        self.successResultOf(self.starting)
        stopping = self.tree.stopService()
        for child, running in ((self.c, "ab"), (self.b, "a"), (self.a, "")):
            self.assertEqual(self.running(), running)
            self.assertNoResult(stopping)
            child.stopped.callback(None)
        self.successResultOf(stopping)
        self.assertEqual((list(self.tree), self.tree.namedServices), ([], {}))

    def test_failed_start(self) -> None:
        """After a failed start, the failed child and the earlier ones are stopped; the later ones never run."""
        self.a.started.callback(None)
        self.b.started.errback(OSError())
        self.failureResultOf(self.starting, OSError)
        stopping = self.tree.stopService()
        self.assertEqual(self.running(), "a")
        self.b.stopped.callback(None)
        self.a.stopped.callback(None)
        self.successResultOf(stopping)

    def test_failed_stop(self) -> None:
        """If children fail to stop, the others still stop. Each error is logged; the caller gets the first."""
        for child in self.children:
            child.started.callback(None)
        self.c.stopped.errback(OSError())
        self.b.stopped.errback(KeyError())
        self.a.stopped.callback(None)
        self.failureResultOf(self.tree.stopService(), OSError)
        self.assertEqual((self.running(), len(self.flushLoggedErrors(OSError, KeyError))), ("", 2))

    def test_stop_cannot_be_cancelled(self) -> None:
        """A cancelled stop of the later children continues, and a second stop waits for it."""
        for child in self.children:
            child.started.callback(None)
        first = self.tree.stop_children(after=self.a)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        second = self.tree.stop_children(after=self.a)
        self.assertEqual((self.running(), self.c.stopped.called), ("ab", False))
        self.c.stopped.callback(None)
        self.assertNoResult(second)
        self.b.stopped.callback(None)
        self.successResultOf(second)
        self.assertEqual((self.running(), list(self.tree)), ("a", [self.a]))
