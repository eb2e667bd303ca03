"""The tests' own clock runs calls at the same times as Twisted's."""

from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.sortedclock import SortedClock


def history(clock):
    """Schedule, move and cancel calls at random. Returns when each has run."""
    random, calls, ran = Random(0), [], []
    for number in range(500):
        calls.append(clock.callLater(random.uniform(0, 5), lambda name: ran.append((name, clock.seconds())), number))
        call, change = random.choice([each for each in calls if each.active()]), random.randrange(5)
        if change == 0:
            call.cancel()
        elif change == 1:
            call.reset(random.uniform(0, 5))
        elif change == 2:
            call.delay(random.uniform(-2, 2))
        clock.advance(random.uniform(0, 0.5))
    return ran


class SortedClockTests(SynchronousTestCase):
    def test_same_history(self):
        expected = history(Clock())
        self.assertGreater(len(expected), 300)
        self.assertEqual(history(SortedClock()), expected)

    def test_simultaneous_calls_run_in_their_order(self):
        clock, ran = SortedClock(), []
        for number in range(3):
            clock.callLater(1, ran.append, number)
        clock.advance(1)
        self.assertEqual(ran, [0, 1, 2])
