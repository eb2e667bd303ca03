"""Ends tests that hang. trial only limits how long a test waits for a Deferred."""

import signal
from functools import wraps

from twisted.trial.unittest import SynchronousTestCase

TIMEOUT_S = 300.0
# The timer fires again at this interval: the cleanups may hang, too, or the code under test may catch the error.
_REPEAT_S = 30.0
_LONG_TIERS = ("tests.long.", "tests.install.", "tests.kubernetes.")


class HungTestError(BaseException):
    """Raised in a test that has exceeded its timeout. ``except Exception`` does not catch it."""


def timeout_of(test: SynchronousTestCase) -> float:
    """The seconds that a test may take, or 0 for no limit.

    A class can set ``longest_s``. Outside the long tiers, that only lowers the timeout.
    """
    own_s = getattr(test, "longest_s", 0.0)
    return own_s if test.id().startswith(_LONG_TIERS) else min(own_s or TIMEOUT_S, TIMEOUT_S)


def limit_all_tests() -> None:
    """Give every test a timeout. trial has no hook for this, so the method ``run`` of its base class is wrapped."""
    run = SynchronousTestCase.run

    @wraps(run)
    def run_with_timeout(test: SynchronousTestCase, result: object) -> None:
        if signal.getitimer(signal.ITIMER_REAL)[0]:  # a test runs another one
            return run(test, result)
        timeout_s = timeout_of(test)

        def interrupt(number: int, frame: object) -> None:
            raise HungTestError(f"the test has not ended within {timeout_s:g} s")

        handler = signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, timeout_s, _REPEAT_S)
        try:
            return run(test, result)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, handler)

    SynchronousTestCase.run = run_with_timeout
