"""Tests for groups of Deferreds."""

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.waiting.deferreds import DeferredGroup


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
