"""Tests for groups of Deferreds."""

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.deferreds import DeferredGroup, all_of


class DeferredGroupTests(SynchronousTestCase):
    def test_changes_while_it_fires(self) -> None:
        """A Deferred that a callback cancels is skipped, and one that a callback adds waits for the next time."""
        group = DeferredGroup[int]()
        first, cancelled, third = group.add(), group.add(), group.add()
        first.addCallback(lambda _: cancelled.cancel() or group.add())
        group.fire(1)
        self.failureResultOf(cancelled, CancelledError)
        self.assertEqual((self.successResultOf(third), len(group)), (1, 1))
        group.fire(2)
        self.assertEqual((self.successResultOf(first), len(group)), (2, 0))


class AllOfTests(SynchronousTestCase):
    def test_results_keep_their_order(self) -> None:
        """The results are in the order of the Deferreds, whenever those fire."""
        late = Deferred()
        results = Deferred.fromCoroutine(all_of([late, succeed(2)]))
        late.callback(1)
        self.assertEqual(self.successResultOf(results), [1, 2])

    def test_cancellation(self) -> None:
        """The caller sees it as a cancellation. A member that is stopped while it starts relies on that."""
        results = Deferred.fromCoroutine(all_of([Deferred(), Deferred()]))
        results.cancel()
        self.failureResultOf(results, CancelledError)
