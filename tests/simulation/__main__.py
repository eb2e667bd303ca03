"""Runs seeds manually: ``python -m tests.simulation 17``, or ``python -m tests.simulation 0 200`` for a range.

If a single seed fails, its last events are shown. A range is shared between all cores.
"""

import argparse
import sys
import time
import traceback
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from twisted.logger import globalLogBeginner

from tests.simulation.checks.truth import Violation
from tests.simulation.plan import ALL_FEATURES
from tests.simulation.sabotage import LACKING
from tests.simulation.world import World, run_seed, scratch


class Outcome(NamedTuple):
    """The result of one seed."""

    has_failed: bool
    summary: str
    details: str = ""


def digest(seed: int, directory: Path) -> str:
    """The number of events of a run with all features, and their checksum."""
    world = World(seed, directory, keep=None, **ALL_FEATURES)
    world.run()
    lines = world.lines()
    return f"{len(lines)} lines, {crc32(chr(10).join(lines).encode()):08x}"


def try_seed(seed: int, without: str | None) -> Outcome:
    """Run one seed, perhaps with members that lack a safeguard."""
    began_s = time.process_time()
    with scratch() as directory, LACKING[without]() if without else nullcontext():
        try:
            world = run_seed(seed, Path(directory))
        except Violation as violation:
            return Outcome(True, f"seed {seed} FAILED: {violation.__cause__}", str(violation))
        except Exception as error:  # of a check itself; the other seeds go on
            return Outcome(True, f"seed {seed} FAILED: {error!r}", traceback.format_exc())
    summary = (
        f"seed {seed}: {time.process_time() - began_s:.1f} s, {world.truth.last} entries,"
        f" {world.counts['fault']} faults, {world.checks.elections} elections, {world.history.answers} answers;"
        f" {' '.join(world.plan.features)}"
    )
    return Outcome(False, summary)


def main() -> int:
    """Run the command line, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("first", type=int, help="the seed, or the first one of a range")
    parser.add_argument("end", type=int, nargs="?", help="the seed after the range")
    parser.add_argument("--without", choices=LACKING, help="take a safeguard out, and stop at the first failure")
    parser.add_argument("--jobs", type=int, help="the number of processes")
    parser.add_argument("--digest", action="store_true", help="print a checksum of the run, to compare runs")
    arguments = parser.parse_args()
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)  # each run judges its log itself

    if arguments.digest:
        with scratch() as directory:
            print(digest(arguments.first, Path(directory)))
        return 0
    if arguments.end is None:
        outcome = try_seed(arguments.first, arguments.without)
        print(outcome.details or outcome.summary)
        return int(outcome.has_failed)
    passed = failed = 0
    # With the default, forkserver, the workers cannot import a function from a package's __main__.
    with get_context("fork").Pool(arguments.jobs, maxtasksperchild=50) as pool:
        for outcome in pool.imap(partial(try_seed, without=arguments.without), range(arguments.first, arguments.end)):
            print(outcome.summary, flush=True)
            failed += outcome.has_failed
            passed += not outcome.has_failed
            if failed and arguments.without:
                break
    print(f"{passed} passed, {failed} failed")
    return min(failed, 1)


if __name__ == "__main__":
    sys.exit(main())
