"""``python -m tools.fuzz``: look for inputs that crash a target, or keep it busy for a second.

Each target has a process of its own. atheris guides it by coverage, if it is installed: there are no wheels of it for
some versions of Python. Otherwise hypothesis damages valid inputs at random. What fails is printed, with the input.
"""

import argparse
import re
import subprocess
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path
from typing import Any

from hypothesis import HealthCheck, given, settings

_AT_ONCE = 2
_ROUND = 2_000  # The number of inputs that hypothesis tries between two checks of the clock.


def _guided(atheris: Any, name: str, seconds: int) -> None:
    """Run atheris, which ends the process."""
    with atheris.instrument_imports(include=["twistedkv"]):  # it counts coverage only in modules imported here
        tests = import_module("tests.support.fuzzing")
    target = tests.TARGETS[name]
    with tempfile.TemporaryDirectory() as corpus:
        for number, each in enumerate(target.seeds()):
            (Path(corpus) / str(number)).write_bytes(each)
        limits = [f"-max_total_time={seconds}", f"-timeout={tests.HANG_S:.0f}", "-max_len=65536"]
        atheris.Setup([sys.argv[0], *limits, "-print_final_stats=1", corpus], lambda data: tests.run(target, data))
        atheris.Fuzz()


def _random(name: str, seconds: int) -> None:
    from tests.support.fuzzing import TARGETS, damaged, run

    target = TARGETS[name]
    seeds = target.seeds()
    until_s = time.monotonic() + seconds
    rounds = 0
    while time.monotonic() < until_s:

        @settings(max_examples=_ROUND, derandomize=False, suppress_health_check=list(HealthCheck))
        @given(damaged(seeds))
        def check(data: bytes) -> None:
            run(target, data)

        check()
        rounds += 1
    sys.stdout.write(f"{rounds * _ROUND} inputs\n")


def _run_all(arguments: list[str]) -> int:
    """Run each target in its own process, two at a time. Returns how many have failed."""
    from tests.support.fuzzing import TARGETS

    waiting, running, failed = list(TARGETS), dict[str, subprocess.Popen[str]](), 0
    while waiting or running:
        while waiting and len(running) < _AT_ONCE:
            name = waiting.pop(0)
            command = [sys.executable, "-m", "tools.fuzz", "--target", name, *arguments]
            running[name] = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        name = next(iter(running))  # all take equally long
        process = running.pop(name)
        output, _ = process.communicate()
        if process.returncode:
            failed += 1
            sys.stdout.write(output)
        found = re.findall(r"stat::number_of_executed_units: (\d+)|(\d+) inputs", output)
        count = max((int(first or second) for first, second in found), default=0)
        sys.stdout.write(f"{name}: {'failed' if process.returncode else 'passed'}, {count:,} inputs\n")
        sys.stdout.flush()
    return failed


def main() -> int:
    """Run all targets, or the given one in this process. The exit status is 1 if one has failed."""
    parser = argparse.ArgumentParser(prog="python -m tools.fuzz", description=__doc__)
    parser.add_argument("--seconds", type=int, default=600, help="for each target")
    parser.add_argument("--target", help="only this one")
    parser.add_argument("--random", action="store_true", help="use hypothesis even if there is atheris")
    options = parser.parse_args()
    if not options.target:
        return 1 if _run_all(sys.argv[1:]) else 0
    try:
        atheris = None if options.random else import_module("atheris")
    except ImportError:
        atheris = None
    if atheris is None:
        _random(options.target, options.seconds)
    else:
        _guided(atheris, options.target, options.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
