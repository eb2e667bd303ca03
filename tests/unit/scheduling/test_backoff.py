"""Exponential backoff."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.backoff import Backoff, backoff_s


class BackoffTests(SynchronousTestCase):
    def test_doubles_until_reset(self):
        """Delays double up to the maximum, and begin again after a success."""
        backoff = Backoff(0.5, 3)
        self.assertEqual([backoff.failed() for _ in range(5)], [0.5, 1, 2, 3, 3])
        backoff.reset()
        self.assertEqual((backoff.delay_s, backoff.failed()), (0, 0.5))

    def test_jitter(self):
        """Each delay is between half of the usual one and all of it, also at the maximum."""
        random = Random(1)
        backoffs = [Backoff(0.5, 2, random) for _ in range(200)]
        for usual_s in (0.5, 1, 2, 2):
            shares = [backoff.failed() / usual_s for backoff in backoffs]
            self.assertEqual((round(min(shares), 1), round(max(shares), 1)), (0.5, 1))

    def test_many_attempts(self):
        """No number of attempts overflows."""
        self.assertEqual([backoff_s(0.25, 60, doublings) for doublings in (0, 3, 10**6)], [0.25, 2, 60])
