"""``python -m bench.headline``: compare two servers under the load of h2load and of etcd's ``benchmark``.

Each run starts a new cluster. The two runs of a pair follow each other, so that a machine that gets slower or faster
does so for both, and the next pair begins with the other server. The table goes to standard output, progress to
standard error.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Final, TypeVar

from bench.headline.generators import EtcdBenchmark, Generator, H2load, Load, Method
from bench.headline.report import Pairs, chart, table
from bench.headline.runs import SERVERS, Row, Server, run
from bench.report import machine

T = TypeVar("T")

_GENERATORS: Final[Mapping[str, Generator]] = {each.name: each for each in (H2load(), EtcdBenchmark())}
_LOADS: Final = {
    load.name: load for method in Method for load in (Load(method, 50, 1), Load(method, 10, 20), Load(method, 1, 1))
}
# Three members and a generator with many clients would mostly measure how four processes share the machine's cores.
_DEFAULT_LOADS: Final = {1: [*_LOADS.values()], 3: [_LOADS["put-1x1"], _LOADS["range-1x1"]]}
_MEMBERS: Final = {str(members): members for members in _DEFAULT_LOADS}


def measure(rows: Sequence[Row], baseline: Server, candidate: Server, seconds: float, pairs: int) -> list[Pairs]:
    """Run all rows, and then all again, so that a bad minute of the machine does not spoil all pairs of a row."""
    results = [Pairs(row) for row in rows]
    for turn, result in product(range(pairs), results):
        sides = [(baseline, result.baseline), (candidate, result.candidate)]
        for server, runs in reversed(sides) if turn % 2 else sides:
            done = run(result.row, server, seconds)
            runs.append(done)
            sys.stderr.write(
                f"pair {turn + 1} of {pairs}, {result.title}: {server.name} {done.rate:,.0f}/s "
                f"for {done.seconds:.0f} s, {done.cpu_us:,.1f} µs each\n"
            )
    return results


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.headline", description=__doc__)
    _add_list(parser, "--generators", _GENERATORS)
    parser.add_argument(
        "--loads",
        type=_chooser(_LOADS),
        help=f"some of {','.join(_LOADS)}; by default all for one member, and those with one client for three",
    )
    _add_list(parser, "--members", _MEMBERS)
    parser.add_argument("--baseline", choices=SERVERS, default="etcd")
    parser.add_argument("--candidate", choices=SERVERS, default="twistedkv")
    parser.add_argument("--seconds", type=float, default=7.0, help="of load in each run, at least")
    parser.add_argument("--pairs", type=int, default=3, help="of runs for each row")
    parser.add_argument("--chart", type=Path, help="draw the ratios into this SVG file")
    chosen = parser.parse_args(arguments)
    if chosen.seconds <= 0 or chosen.pairs < 1:
        parser.error("--seconds and --pairs must be above 0")
    rows = [
        Row(generator, load, members)
        for members, generator in product(chosen.members, chosen.generators)
        for load in chosen.loads or _DEFAULT_LOADS[members]
    ]
    results = measure(rows, SERVERS[chosen.baseline], SERVERS[chosen.candidate], chosen.seconds, chosen.pairs)
    sys.stdout.write(
        f"{table(results)}\n\nEach cell has {chosen.baseline} / {chosen.candidate}, from the median one of "
        f"{chosen.pairs} pairs of runs of at least {chosen.seconds:g} s. {machine()}.\n"
    )
    if chosen.chart:
        chosen.chart.write_text(chart(results, chosen.baseline, chosen.candidate, machine()))
    return 0


def _add_list(parser: argparse.ArgumentParser, flag: str, known: Mapping[str, T]) -> None:
    names = ",".join(known)
    parser.add_argument(flag, type=_chooser(known), default=names, help=f"some of {names}; by default all")


def _chooser(known: Mapping[str, T]) -> Callable[[str], list[T]]:
    def choose(text: str) -> list[T]:
        try:
            return [known[name] for name in text.split(",")]
        except KeyError as error:
            raise argparse.ArgumentTypeError(f"there is no {error}; choose from {', '.join(known)}") from None

    return choose


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
