"""The last lines of a CI run, and its exit status."""

import runpy

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT

_SCRIPT = runpy.run_path(str(ROOT / ".ci" / "summary.py"))
summarise, failures = _SCRIPT["summarise"], _SCRIPT["failures"]


class SummaryTests(SynchronousTestCase):
    def test_runs_are_added_up(self):
        """The line counts the outcomes of all tiers, and any failure or error fails the run."""
        passed = "noise\nPASSED (skips=2, successes=10)\n"
        self.assertEqual(summarise(passed * 2, 0), ("20 passed, 0 failed, 4 skipped", 0))
        failed = "FAILED (failures=1, errors=2, successes=4)\n"
        self.assertEqual(summarise(passed + failed, 2), ("14 passed, 3 failed, 2 skipped", 1))

    def test_failure_without_a_failed_test(self):
        """A failed check, or a run without tests, counts as one failure."""
        self.assertEqual(summarise("PASSED (successes=3)\n", 2), ("3 passed, 1 failed, 0 skipped", 1))
        self.assertEqual(summarise("PASSED\n", 0), ("0 passed, 1 failed, 0 skipped", 1))

    def test_failures_are_repeated(self):
        """The reports of failed tests and targets are found among those of skipped tests, and long ones are cut."""
        failed = "[FAIL]\nTraceback\n\ntests.a.test_one"
        frames = ["frame"] * 100
        broken = "\n".join(["[ERROR]", *frames, "tests.a.test_two"])
        target = "make[1]: *** [Makefile:44: test] Error 1"
        reports = f"\n{'=' * 79}\n".join(["  test_one ... [FAIL]", "[SKIPPED]\ntests.a.test_three", failed, broken])
        found = failures(f"{reports}\n{'-' * 79}\nRan 3 tests\n{target}\nnoise\n")
        self.assertEqual(found, [failed, "\n".join([*frames[:24], "tests.a.test_two"]), target])
