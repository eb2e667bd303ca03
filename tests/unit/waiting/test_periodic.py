"""Periodic tasks on a simulated clock."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.waiting.periodic import PeriodicCall, PeriodicTask


class Task(PeriodicTask):
    """Counts its calls, and fails as long as there is an error."""

    calls = 0
    error: Exception | None = None
    waits_for: Deferred[None] | None = None

    def check(self) -> Deferred[None] | None:
        self.calls += 1
        if self.error is not None:
            raise self.error
        return self.waits_for


class PeriodicTaskTests(SynchronousTestCase):
    """A task that runs every ten seconds."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.task = Task(self.clock, 10.0)
        self.task.startService()

    def tearDown(self) -> None:
        self.task.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_unexpected_errors(self) -> None:
        """An error does not end the task. The same one is only logged again after a call without it."""
        self.task.error = ZeroDivisionError("a mistake")
        self.clock.pump([10.0] * 3)
        self.assertEqual((self.task.calls, len(self.flushLoggedErrors(ZeroDivisionError))), (3, 1))
        self.task.error = None
        self.clock.advance(10.0)
        self.task.error = ZeroDivisionError("a mistake")
        self.clock.advance(10.0)
        self.assertEqual((self.task.calls, len(self.flushLoggedErrors(ZeroDivisionError))), (5, 1))

    def test_a_slow_call(self) -> None:
        """The next call waits for the end of the last one."""
        self.task.waits_for = Deferred()
        self.clock.pump([10.0] * 3)
        self.assertEqual(self.task.calls, 1)
        self.task.waits_for.callback(None)
        self.clock.advance(10.0)
        self.assertEqual(self.task.calls, 2)


class PeriodicCallTests(SynchronousTestCase):
    def test_block(self) -> None:
        """The function is called until the end of the block, even if it fails."""
        clock, divisors = Clock(), [1, 0, 1, 1]
        with PeriodicCall(clock, 10.0, lambda: 1 / divisors.pop(0)):
            clock.pump([10.0] * 3)
        self.assertEqual((divisors, clock.getDelayedCalls()), ([1], []))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
