"""Reduces the output of make to ``N passed, N failed, N skipped`` and an exit status.

Takes make's exit status as its argument, and make's output on standard input. Trial ends each run with ``PASSED (...)``
or ``FAILED (...)``, with a count of each outcome in the brackets. If make has failed without a failed test, because of
a check or because there were no tests, that counts as one failure.

What has failed is repeated before that line, since thousands of lines of later tiers have followed it.
"""

from __future__ import annotations

import re
import sys

_RESULT = re.compile(r"^(?:PASSED|FAILED) \((.*)\)$", re.MULTILINE)
_BAD = ("failures", "errors", "unexpectedSuccesses")
# Trial's report of a test, which ends with the test's name, or make's line about a target.
_FAILURE = re.compile(r"^\[(?:FAIL|ERROR)\]\n(?s:.*?)(?=\n[=-]{79}$)|^make(?:\[\d+\])?: \*\*\* .*", re.MULTILINE)
_LAST_LINES = 25


def failures(output: str) -> list[str]:
    """The end of each report of a failed test or target."""
    return ["\n".join(report.splitlines()[-_LAST_LINES:]) for report in _FAILURE.findall(output)]


def summarise(output: str, make_status: int) -> tuple[str, int]:
    """The last line, and the exit status that goes with it."""
    passed = failed = skipped = 0
    for result in _RESULT.finditer(output):
        counts = {name: int(count) for name, count in re.findall(r"(\w+)=(\d+)", result[1])}
        passed += counts.get("successes", 0)
        skipped += counts.get("skips", 0)
        failed += sum(counts.get(name, 0) for name in _BAD)
    if not failed and (make_status != 0 or not passed):
        failed = 1
    return f"{passed} passed, {failed} failed, {skipped} skipped", int(failed > 0)


if __name__ == "__main__":
    printed = sys.stdin.read()
    line, status = summarise(printed, int(sys.argv[1]))
    sys.stdout.write("\n\n".join([*failures(printed), line]) + "\n")
    raise SystemExit(status)
