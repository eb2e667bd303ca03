"""When checks start, and when their time is over."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.discovery.checks.timing import CheckDeadline, CheckScheduler, ConcurrencyLimiter


class DeadlineTests(SynchronousTestCase):
    def expiry_s(self, *steps_s: float) -> list[float]:
        clock, expired = Clock(), list[float]()
        CheckDeadline(clock, 1, lambda: expired.append(clock.seconds()))
        clock.pump(steps_s)
        return expired

    def test_expires_once_on_time(self) -> None:
        """A deadline expires once, after its time."""
        self.assertEqual(self.expiry_s(*[0.125] * 20), [1])

    def test_pause(self) -> None:
        """A pause does not count, even one that ends before the time is over."""
        self.assertEqual(self.expiry_s(0.875, *[0.125] * 20), [1.875])
        self.assertEqual(self.expiry_s(0.25, 0.25, 0.25, 100, *[0.125] * 20), [101])

    def test_always_busy(self) -> None:
        """A process whose timers are always late still notices a target that hangs."""
        self.assertEqual(self.expiry_s(*[0.5] * 20), [6])


class CheckSchedulerTests(SynchronousTestCase):
    def test_shared_timers(self) -> None:
        """Checks that are spread over a second need about ten timers, and each comes about on time."""
        clock, errors_s = Clock(), list[float]()
        batches = CheckScheduler(clock)
        for _ in range(200):
            due_s = clock.seconds() + 1
            batches.sleep(1).addCallback(lambda _, due_s=due_s: errors_s.append(abs(clock.seconds() - due_s)))
            clock.advance(0.004)
        self.assertLessEqual(len(clock.getDelayedCalls()), 10)
        clock.pump([0.004] * 300)
        self.assertEqual((len(errors_s), max(errors_s) < 0.06), (200, True))

    def test_check_can_be_cancelled_within_its_batch(self) -> None:
        """A check may cancel another check of its batch, and the rest of the batch still runs."""
        clock = Clock()
        batches = CheckScheduler(clock)
        first, second, third = (batches.sleep(1) for _ in range(3))
        first.addCallback(lambda _: second.cancel())
        clock.advance(1)
        self.failureResultOf(second, CancelledError)
        self.successResultOf(third)


class ConcurrencyLimiterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.gate = ConcurrencyLimiter(self.clock, 2, hold_s=1)

    def enter(self, count: int) -> list[Deferred[None]]:
        return [Deferred.fromCoroutine(self.gate.enter(number)) for number in range(count)]

    def test_places(self) -> None:
        """The next one enters when one leaves, or has held its place for too long; also after a pause not all do."""
        entering = self.enter(9)
        counts = [sum(each.called for each in entering)]
        self.gate.leave(1)
        for seconds in (0, 0.9, 0.1, 100):
            self.clock.advance(seconds)
            counts.append(sum(each.called for each in entering))
        self.assertEqual(counts, [2, 3, 3, 5, 7])

    def test_cancelled_waiter_leaves_no_timer(self) -> None:
        """A check that gives up waiting leaves no timer."""
        last = self.enter(3)[-1]
        last.cancel()
        self.failureResultOf(last, CancelledError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_checks_that_end_at_once_do_not_nest(self) -> None:
        """Many checks that end at once do not nest, which would exceed the recursion limit."""
        entering = self.enter(2000)
        for number, each in enumerate(entering):
            each.addCallback(lambda _, number=number: self.gate.leave(number))
        self.clock.advance(0)
        self.assertEqual([self.successResultOf(each) for each in entering], [None] * 2000)
