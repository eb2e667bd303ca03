"""Runs targets of the Makefile as steps, and ends with what has failed, how to repeat it, and a count of the tests.

``.ci/run`` and ``make test-all`` use it. It needs only the standard library, because its first step installs the rest.
"""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from subprocess import DEVNULL, PIPE, STDOUT
from threading import Thread
from typing import Final, TextIO

TRIAL: Final = (".venv/bin/python", "-m", "twisted.trial")
# The only tests that --retry repeats, by module, class or ID. The reason must lie outside the product: an occasional
# failure of a cluster, a standby or a lock may be a race.
RETRIED: Final = {
    "tests.console.test_tree": "Chromium can crash, or miss Playwright's timeout, while other tests load the machine.",
}
MAX_RETRIED: Final = 2  # More failed tests than this are not a coincidence.
DEFAULT_LIMIT_S: Final = 3600
TIMED_OUT: Final = 124  # The status of a command that has exceeded its time limit, as with timeout(1).
_LAST_OUTPUT_S: Final = 10
_MAX_LISTED: Final = 6  # With this limit, the summary of a failed step fits into 30 lines.
_MAX_ERROR_CHARS: Final = 200

# trial ends a run with a report for each failure, followed by the IDs of the tests, and then with the counts.
_REPORT: Final = re.compile(r"^={79}\n\[(?:FAIL|ERROR)\]\n(.*?)\n\n((?:\S+\n)+)(?=[=-]{79}$)", re.MULTILINE | re.DOTALL)
_RESULT: Final = re.compile(r"^(?:PASSED|FAILED) \((.*)\)$", re.MULTILINE)


@dataclass(frozen=True)
class Run:
    """The exit status and the output of a command."""

    status: int
    output: str

    @property
    def failures(self) -> dict[str, str]:
        """The first traceback of each failed test, by the test's ID."""
        found: dict[str, str] = {}
        for traceback, tests in _REPORT.findall(self.output):
            for test in tests.split():
                found.setdefault(test, traceback)
        return found

    @property
    def counts(self) -> Counter[str]:
        """How many tests had each outcome, by trial's names such as ``successes``."""
        counts: Counter[str] = Counter()
        for result in _RESULT.findall(self.output):
            counts.update({name: int(count) for name, count in re.findall(r"(\w+)=(\d+)", result)})
        return counts


@dataclass(frozen=True)
class Step:
    """A target that has run, and the second run of its failed tests if there was one."""

    target: str
    first: Run
    retry: Run | None = None

    @property
    def last(self) -> Run:
        return self.retry or self.first

    @property
    def has_failed(self) -> bool:
        return self.last.status != 0

    @property
    def flaky(self) -> dict[str, str]:
        """The first traceback of each test that has passed only in the second run."""
        if self.retry is None or not self.retry.counts["successes"]:
            return {}
        failed_again = self.retry.failures
        return {test: traceback for test, traceback in self.first.failures.items() if test not in failed_again}


def run_command(command: Sequence[str], limit_s: float = DEFAULT_LIMIT_S) -> Run:
    """Run a command, and show its output while it runs. After ``limit_s``, kill it with its child processes."""
    print(f"\n==> {shlex.join(command)}", flush=True)
    started_s, lines = time.monotonic(), []
    process = subprocess.Popen(
        command, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, text=True, errors="replace", process_group=0
    )
    # A process that has left the group can keep the pipe open, so only this thread waits for the end of the output.
    reader = Thread(target=_show_output, args=(process.stdout, lines), daemon=True)
    reader.start()
    try:
        status = process.wait(limit_s)
    except subprocess.TimeoutExpired:
        status = TIMED_OUT
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    reader.join(_LAST_OUTPUT_S)
    print(f"<== exit status {status} after {time.monotonic() - started_s:.0f} s", flush=True)
    return Run(status, "".join(lines))


def _show_output(output: TextIO, lines: list[str]) -> None:
    with output:
        for line in output:
            print(line, end="", flush=True)
            lines.append(line)


def run_steps(
    targets: Sequence[str],
    *,
    retried: Collection[str] = (),
    keep_going: bool = False,
    run: Callable[[Sequence[str]], Run] = run_command,
) -> list[Step]:
    """Run the targets in order, up to the first that fails.

    A step's failed tests get a second run if they are few, and all are in ``retried``.
    """
    steps = []
    for target in targets:
        first, retry = run(["make", "--no-print-directory", target]), None
        are_listed = all(any(f"{test}.".startswith(f"{name}.") for name in retried) for test in first.failures)
        if are_listed and first.status != TIMED_OUT and 0 < len(first.failures) <= MAX_RETRIED:
            # As in the first run, the tests get a worker process. The first run's logs are kept.
            retry = run([*TRIAL, "--jobs=1", "--temp-directory=_trial_temp_retry", *first.failures])
        steps.append(Step(target, first, retry))
        if steps[-1].has_failed and not keep_going:
            break
    return steps


def summary(steps: Sequence[Step], *, is_on_github: bool = False) -> list[str]:
    """The last lines of the output. A step that has failed without a failed test counts as one failure."""
    lines = []
    counts: Counter[str] = Counter()
    for step in steps:
        counts += step.first.counts + (step.retry.counts if step.retry else Counter())
        for test, traceback in step.flaky.items():
            text = f"FLAKY: {test} failed as shown above, and passed when repeated."
            lines += [*traceback.splitlines(), f"::warning::{text}" if is_on_github else text, ""]
    failed = [step for step in steps if step.has_failed]
    for step in failed:
        lines += _failure_lines(step)
    failures = sum(len(step.last.failures) or 1 for step in failed)
    flaky = [test for step in steps for test in step.flaky]
    totals = f"{counts['successes'] - len(flaky)} passed, {failures} failed, {counts['skips']} skipped"
    return [*lines, f"{totals}, {len(flaky)} flaky: {', '.join(flaky)}" if flaky else totals]


def _failure_lines(step: Step) -> list[str]:
    title = f"make {step.target}{' exceeded its time limit' if step.last.status == TIMED_OUT else ''}"
    if step.target.startswith("install-"):
        return [f"INSTALLATION FAILED: {title}", "No test has failed. To repeat it, run that command.", ""]
    listed = list(step.last.failures.items())[:_MAX_LISTED]
    lines = [f"STEP FAILED: {title}"]
    for test, traceback in listed:
        lines += [f"  {test}", f"      {_error_of(traceback)}"]
    if unlisted := len(step.last.failures) - len(listed):
        lines.append(f"  and {unlisted} more")
    lines.append(f"To repeat the step: make {step.target}")
    if listed:
        lines.append(f"To repeat these tests: {shlex.join([*TRIAL, *(test for test, _ in listed)])}")
    return [*lines, ""]


def _error_of(traceback: str) -> str:
    """The first line of the exception, which follows the indented frames."""
    lines = (line for line in traceback.splitlines() if line and not line.startswith((" ", "Traceback")))
    return next(lines, "")[:_MAX_ERROR_CHARS]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.ci", description=__doc__)
    parser.add_argument("--keep-going", action="store_true", help="run the remaining steps after one has failed")
    parser.add_argument("--retry", action="store_true", help="repeat a failed test once if it is listed in RETRIED")
    parser.add_argument("--limit", type=int, default=DEFAULT_LIMIT_S, help="the seconds after which a step fails")
    parser.add_argument("targets", nargs="+")
    options = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGHUP):  # They do not reach the step's process group.
        if signal.getsignal(number) is signal.SIG_DFL:  # nohup ignores SIGHUP.
            signal.signal(number, signal.default_int_handler)
    run = partial(run_command, limit_s=options.limit)
    steps = run_steps(options.targets, retried=RETRIED if options.retry else (), keep_going=options.keep_going, run=run)
    print("", *summary(steps, is_on_github=os.environ.get("GITHUB_ACTIONS") == "true"), sep="\n")
    return int(any(step.has_failed for step in steps))


if __name__ == "__main__":
    sys.exit(main())
