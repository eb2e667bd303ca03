"""``python -m bench.instructions``: fails if a Put, a Range or a watch event needs 3 % more instructions than recorded.

The last line has the form of trial's, so that ``tools/ci.py`` counts each figure as a test.
"""

import argparse
import compileall
import shutil
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import EXTENSION_SUFFIXES

from bench.instructions import ROOT, CountError
from bench.instructions.cluster import count_cluster
from bench.instructions.loads import FEATURES, PUT, Cost, count_put, count_single
from bench.instructions.record import FILE, NoReferenceError, Record, Verdict, reference, this_environment

_COMMAND = "python -m bench.instructions"
_RECORD = f"run `{_COMMAND} --record`, and commit {FILE} with the change"
_ADVICE = {
    Verdict.SLOWER: f"Compare the output of `{_COMMAND} --where` before and after your change. "
    f"If the change is worth its cost, {_RECORD}.",
    Verdict.FASTER: f"A recorded figure is too high, and would hide the next slowdown: {_RECORD}.",
}
_FUNCTIONS = 30  # The number of functions in each list of --where.


def main() -> int:
    """Count, and compare or record. Returns the exit status."""
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__.splitlines()[0].partition(": ")[2])
    parser.add_argument("--record", action="store_true", help=f"write the figures to {FILE}")
    parser.add_argument("--where", action="store_true", help="also list the functions that execute the most")
    parser.add_argument("--features", action="store_true", help="also count encryption, backups and checksums")
    parser.add_argument("--cluster", action="store_true", help="count only the cluster, and do not compare")
    arguments = parser.parse_args()
    if arguments.cluster and (arguments.record or arguments.features):
        parser.error("--record and --features need the single member, which --cluster leaves out")
    if shutil.which("valgrind") is None:
        raise CountError("valgrind is missing; on Debian, run `apt-get install valgrind`")
    if arguments.record and _is_compiled():
        raise CountError("the figures are those of plain Python; record them in a checkout without compiled modules")
    compileall.compile_dir(ROOT / "twistedkv", quiet=2)  # under valgrind, that would take much longer

    environment = this_environment()
    count = count_cluster if arguments.cluster else _count_all
    with ThreadPoolExecutor(max_workers=1) as beside:
        expected = None if arguments.record or arguments.cluster else beside.submit(_reference, environment)
        costs = count()
    counted = {title: cost.each for title, cost in costs.items()}
    if arguments.where:
        _show_functions("instructions, by C function", costs)
        _show_functions("bytecodes, by Python function", count(counts_bytecodes=True))
    if arguments.features:
        _show_features(counted[PUT])
    if expected is None:
        _show(counted)
        if arguments.record:
            Record(counted, environment).write(ROOT)
            print(f"Recorded in {FILE}.")
        return 0
    try:
        return compare(counted, expected.result())
    except NoReferenceError as error:
        _show(counted)
        print(f"NOT COMPARED: {error}.\nTo get figures for this environment, run `{_COMMAND} --record`.")
        print(f"PASSED (skips={len(counted)})")
        return 0


def compare(counted: Mapping[str, int], expected: Mapping[str, int]) -> int:
    """Print the figures side by side, and what to do about a difference. Returns the exit status."""
    if counted.keys() != expected.keys():
        raise CountError(f"other operations were recorded: {_RECORD}")
    verdicts = {title: Verdict.of(count, expected[title]) for title, count in counted.items()}
    print(f"{'instructions for each':<50}{'now':>9}{'reference':>11}")
    for title, count in counted.items():
        change = count / expected[title] - 1
        print(f"{title:<50}{count:>9,}{expected[title]:>11,}{change:>+9.2%}  {verdicts[title].value}")
    for verdict, advice in _ADVICE.items():
        if verdict in verdicts.values():
            print(advice)
    successes = list(verdicts.values()).count(Verdict.SAME)
    failures = len(verdicts) - successes
    print(f"FAILED (failures={failures}, successes={successes})" if failures else f"PASSED (successes={successes})")
    return int(failures > 0)


def _count_all(counts_bytecodes: bool = False) -> dict[str, Cost]:
    with ThreadPoolExecutor(max_workers=1) as beside:
        cluster = beside.submit(count_cluster, counts_bytecodes)
        return count_single(counts_bytecodes) | cluster.result()


def _reference(environment: dict[str, str]) -> dict[str, int]:
    if _is_compiled():
        raise NoReferenceError("this checkout has compiled modules, and the figures are those of plain Python")
    return reference(ROOT, environment)


def _is_compiled() -> bool:
    return any((ROOT / "twistedkv").rglob(f"*{EXTENSION_SUFFIXES[0]}"))


def _show(counted: Mapping[str, int]) -> None:
    print("instructions for each")
    for title, count in counted.items():
        print(f"{title:<50}{count:>9,}")


def _show_functions(unit: str, costs: Mapping[str, Cost]) -> None:
    for title, cost in costs.items():
        print(f"{title}: {cost.each:,} {unit}")
        for function, count in cost.by_function.most_common(_FUNCTIONS):
            name = "(functions without symbols, as in Python, SQLite and OpenSSL)" if function == "???" else function
            print(f"{count / cost.operations:>11,.1f}{count / cost.by_function.total():>8.1%}  {name}")
        print()


def _show_features(plain: int) -> None:
    for title, setup in FEATURES.items():
        count = count_put(setup).each
        print(f"{'Put ' + title:<50}{count:>9,}{plain:>11,}{count / plain - 1:>+9.2%}", flush=True)
    print()


if __name__ == "__main__":
    try:
        sys.exit(main())
    except CountError as problem:
        sys.exit(f"cannot count the instructions: {problem}")
