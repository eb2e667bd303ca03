"""A test that hangs is ended."""

import contextlib
import signal
from threading import Event

from twisted.trial.reporter import TestResult
from twisted.trial.unittest import SynchronousTestCase

from tests.support.timeouts import HungTestError, timeout_of


class TimeoutTests(SynchronousTestCase):
    def test_every_test_has_a_timer(self):
        """Every test has a timer, including this test, which has done nothing to get one."""
        self.assertGreater(signal.getitimer(signal.ITIMER_REAL)[0], 0)

    def test_hanging_test_gets_an_error(self):
        """A hanging test gets an error although it catches exceptions, and its cleanups run."""
        cleaned = []

        class Hanging(SynchronousTestCase):
            def test(self):
                self.addCleanup(cleaned.append, True)
                with contextlib.suppress(Exception):
                    signal.setitimer(signal.ITIMER_REAL, 0.001, 60)  # the five minutes are over
                    Event().wait()

        result = TestResult()
        Hanging("test").run(result)
        self.assertEqual(([failure.type for _, failure in result.errors], cleaned), ([HungTestError], [True]))

    def test_timeout_by_tier(self):
        """Only the long tiers can exceed five minutes."""
        for module, attributes, timeout_s in (
            ("tests.unit.test_a", {}, 300),
            ("tests.system.test_a", {"longest_s": 1800}, 300),
            ("tests.system.test_a", {"longest_s": 120}, 120),
            ("tests.long.test_a", {"longest_s": 1800}, 1800),
            ("tests.long.test_a", {}, 0),
        ):
            case = type("Case", (SynchronousTestCase,), {"__module__": module, **attributes})
            self.assertEqual(timeout_of(case()), timeout_s, (module, attributes))
