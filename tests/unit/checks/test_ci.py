"""The steps of a CI run, and its last lines. The outputs come from trial's own reporter."""

import os
import sys
from contextlib import redirect_stdout
from io import StringIO

from twisted.python.failure import Failure
from twisted.trial.reporter import TreeReporter
from twisted.trial.runner import TestHolder
from twisted.trial.unittest import SynchronousTestCase

from tools.ci import MAX_RETRIED, TIMED_OUT, Run, run_command, run_steps, summary


def trial(passed=0, failed=(), skipped=0, message="1 != 2\n\ndetails"):
    """A run of trial in which the tests with the IDs in ``failed`` fail."""
    output = StringIO()
    reporter = TreeReporter(output)
    for number in range(passed):
        reporter.addSuccess(TestHolder(f"tests.passed.test_{number}"))
    for number in range(skipped):
        reporter.addSkip(TestHolder(f"tests.skipped.test_{number}"), "no reason")
    for number, test in enumerate(failed):
        try:
            raise AssertionError(message)
        except AssertionError:
            (reporter.addError if number % 2 else reporter.addFailure)(TestHolder(test), Failure())
    reporter.done()
    return Run(int(bool(failed)), output.getvalue())


class StepTests(SynchronousTestCase):
    def summary_of(self, targets, *runs, **options):
        """Run the steps with these results of their commands, all of which must be used."""
        results, self.commands = list(runs), []

        def run(command):
            self.commands.append(command)
            return results.pop(0)

        self.steps = run_steps(targets, run=run, **options)
        self.assertEqual(results, [])
        return summary(self.steps)

    def test_runs_are_added_up(self):
        """If all steps pass, the summary is one line."""
        lines = self.summary_of(["check", "a", "b"], Run(0, "noise\n"), trial(10, skipped=2), trial(5))
        self.assertEqual(lines, ["15 passed, 0 failed, 2 skipped"])

    def test_first_failed_step_ends_the_run(self):
        """A failed check counts as one failure."""
        lines = self.summary_of(["check", "test"], Run(2, "E501\n"))
        self.assertIn("make check", lines[0])
        self.assertEqual(lines[-1], "0 passed, 1 failed, 0 skipped")

    def test_keep_going(self):
        """The summary has the failures of all steps."""
        runs = trial(1, ["tests.a"]), trial(2), trial(4, ["tests.b", "tests.c"])
        lines = self.summary_of(["a", "b", "c"], *runs, keep_going=True)
        self.assertLessEqual({"  tests.a", "  tests.b", "  tests.c"}, set(lines))
        self.assertEqual(lines[-1], "7 passed, 3 failed, 0 skipped")

    def test_failed_installation_is_reported_as_such(self):
        """A failed installation is not reported like a failed check."""
        self.assertIn("INSTALLATION", self.summary_of(["install-programs", "test"], Run(2, ""))[0])

    def test_many_failures(self):
        """The summary fits into 30 lines, and has the errors and a command. So many tests are not repeated."""
        tests = [f"tests.test_{number}" for number in range(20 * MAX_RETRIED)]
        lines = self.summary_of(["a"], trial(3, tests, skipped=1), retried=["tests"])
        self.assertLess(len(lines), 30)
        self.assertIn("      builtins.AssertionError: 1 != 2", lines)
        self.assertIn("-m twisted.trial tests.test_0 ", lines[-3])
        self.assertEqual(lines[-1], f"3 passed, {len(tests)} failed, 1 skipped")

    def test_flaky_test_passes_and_is_shown(self):
        """A test that succeeds when it is repeated passes, and is shown with its first traceback."""
        lines = self.summary_of(["a"], trial(3, ["tests.x"], message="at first"), trial(1), retried=["tests"])
        self.assertEqual((self.commands[1][-1], self.steps[0].has_failed), ("tests.x", False))
        self.assertRegex("\n".join(lines), r"(?s)Traceback.*at first\nFLAKY: tests.x ")
        self.assertEqual(lines[-1], "3 passed, 0 failed, 0 skipped, 1 flaky: tests.x")
        self.assertRegex("\n".join(summary(self.steps, is_on_github=True)), r"(?m)^::warning::.*tests.x")

    def test_second_failure(self):
        """A test is repeated only once."""
        runs = trial(3, ["tests.x", "tests.y"]), trial(1, ["tests.y"])
        lines = self.summary_of(["a", "b"], *runs, retried=["tests"])
        self.assertEqual((list(self.steps[0].flaky), self.steps[0].has_failed), (["tests.x"], True))
        self.assertEqual(lines[-1], "3 passed, 1 failed, 0 skipped, 1 flaky: tests.x")

    def test_other_tests_are_not_repeated(self):
        """A step fails at once if a failed test is not listed, even beside a listed one, or if no test has failed."""
        for run in (trial(3, ["tests.xy"]), trial(3, ["tests.x.A.test", "tests.y"]), Run(2, "crashed\n")):
            self.summary_of(["a"], run, retried=["tests.x"])
            self.assertEqual((self.steps[0].has_failed, self.steps[0].retry), (True, None))

    def test_both_streams_of_a_command_are_kept(self):
        """Both output streams of a real command are shown and kept, even if they are not UTF-8."""
        with redirect_stdout(StringIO()) as shown:
            run = run_command([sys.executable, "-c", r"import os; os.write(1, b'a\n'); os.write(2, b'\xff'); exit(3)"])
        self.assertEqual(run, Run(3, "a\n\ufffd"))
        self.assertIn(run.output, shown.getvalue())

    def test_time_limit_ends_a_command_and_its_children(self):
        """The FIFO reaches its end only when the child, which has opened it, has ended."""
        os.mkfifo(path := self.mktemp())
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as fifo:
            with redirect_stdout(StringIO()):
                run = run_command(["sh", "-c", 'sleep 600 3>"$0" & wait', path], limit_s=0.2)
            os.set_blocking(fifo.fileno(), True)
            self.assertEqual((run.status, fifo.read()), (TIMED_OUT, b""))

    def test_step_that_exceeds_its_limit_is_not_repeated(self):
        """It fails, even if its only failed test is listed."""
        self.summary_of(["a", "b"], Run(TIMED_OUT, trial(3, ["tests.x"]).output), retried=["tests.x"])
        self.assertEqual([step.has_failed for step in self.steps], [True])
