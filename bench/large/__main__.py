"""``python -m bench.large``: large requests and large stores, on etcd and on twistedkv with each storage.

Each data set gets new members, one server after the other, and all use mutual TLS. The tables go to standard output as
Markdown, progress to standard error. The exit status is 1 after a wrong answer or another error, and if twistedkv had
an election or an expired lease, or has exceeded the limits of a start.
"""

import argparse
import sys
import time
import traceback
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.databases import DATABASE_SERVERS
from bench.large import report
from bench.large.dataset import DataSet, Row
from bench.large.deployment import SERVERS, Deployment, Environment, Figures
from bench.large.directories import Flat, Folders, SmallFlat, SmallFolders
from bench.large.history import History, Rewrites
from bench.large.keys import Cluster, Keys
from bench.large.objects import Objects, Values
from bench.large.probe import Probe
from bench.large.starts import Million, TenMillion
from bench.large.v2 import Tree
from tests import ROOT
from tests.support.servers.launchers.processes import TLSFiles

_TABLES = (
    ("one member", (Keys, Objects, Values, History, Rewrites, Tree), report.ONE_MEMBER),
    ("a directory of the HTTP API", (SmallFlat, Flat, SmallFolders, Folders), report.WITHOUT_ETCD),
    ("three members", (Cluster,), report.THREE_MEMBERS),
    ("many keys", (Million, TenMillion), report.STARTS),
)
_DATA_SETS = [kind for _, kinds, _ in _TABLES for kind in kinds]
_LOG_CHARACTERS = 1500  # This much of each member's log is shown after a failure.
_BEGAN_S = time.monotonic()


def measure(
    environment: Environment,
    kind: type[DataSet],
    rows: Sequence[Row],
    server: str,
    size: float,
    results: report.Results,
) -> None:
    """Measure rows of one data set on one server. After a row has failed, the others get new members."""
    waiting = deque(rows)
    while waiting:
        with Deployment(environment, server, kind.members, round(kind.cache_bytes * size), kind.needs_v2) as deployment:
            data, figures = kind(deployment, size), Figures()
            while waiting and not figures.error:
                row, figures = waiting.popleft(), Figures()
                try:
                    if not deployment.members:
                        deployment.start()
                        pids = ", ".join(str(each.pid) for each in deployment.members)
                        _say(f"{kind.name} on {server} at size {size:g}, pid {pids}")
                    data.run(row, figures)
                except Exception as error:
                    figures.error = " ".join(f"{type(error).__name__}: {error}".split())[:300]
                    logs = (each.log_tail()[-_LOG_CHARACTERS:] for each in deployment.members if each.log_path.exists())
                    _say("\n".join([f"  {row.name} failed", traceback.format_exc(), *logs]))
                else:
                    columns = (each for each in report.THREE_MEMBERS if server in each.servers)
                    shown = ", ".join(f"{each.heading} {each.text(figures)}" for each in columns)
                    _say(f"  {row.name}: {figures.seconds:.2f} s, {shown}")
                results.add(size, row, server, figures)


def main(arguments: list[str]) -> int:
    """Run the measurements and print the tables; the exit status."""
    options = _parse(arguments)
    results = report.Results(options.results, keep=options.keep)
    with ExitStack() as stack:
        chosen = (name for name in DATABASE_SERVERS if name in options.servers)
        databases = {name: stack.enter_context(closing(DATABASE_SERVERS[name]())) for name in chosen}
        tls = TLSFiles.make(Path(stack.enter_context(TemporaryDirectory())))
        environment = Environment(tls, stack.enter_context(closing(Probe(tls))), databases, options.profiler)
        for size, kind, server in product(options.size, _DATA_SETS, options.servers):
            rows = [row for row in kind.rows if _is_chosen(options, kind, row, server)]
            measure(environment, kind, rows, server, size, results)
    for size, (heading, kinds, columns) in product(results.sizes, _TABLES):
        if table := results.table(heading, size, [row for kind in kinds for row in kind.rows], columns):
            sys.stdout.write(f"{table}\n\n")
    sys.stdout.write(f"{report.LEGEND}\n")
    sys.stdout.flush()
    failures = list(results.failures([row for kind in _DATA_SETS for row in kind.rows]))
    _say("\n".join([f"{len(failures)} failures; the results are in {options.results}", *failures]))
    return int(bool(failures))


def _is_chosen(options: argparse.Namespace, kind: type[DataSet], row: Row, server: str) -> bool:
    names = {kind.name, row.name}
    if server not in kind.servers or not names.isdisjoint(options.skip):
        return False
    return server in row.usual_servers if options.rows is None else not names.isdisjoint(options.rows)


def _parse(arguments: list[str]) -> argparse.Namespace:
    def words(text: str) -> list[str]:
        return text.split(",") if text else []

    def numbers(text: str) -> list[float]:
        return [float(each) for each in words(text)]

    listed = "\n".join(f"  {kind.name}: {' '.join(row.name for row in kind.rows)}" for kind in _DATA_SETS)
    parser = argparse.ArgumentParser(
        prog="python -m bench.large",
        description=__doc__,
        epilog=f"data sets and their rows:\n{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--rows",
        type=words,
        help="comma list of rows and data sets (all but million and ten-million; cluster-* only on sqlite)",
    )
    parser.add_argument("--skip", type=words, default="", help="rows and data sets to leave out, such as cluster")
    parser.add_argument("--servers", type=words, default=",".join(SERVERS), help="comma list (%(default)s)")
    parser.add_argument("--size", type=numbers, default="0.1,1", help="comma list; 1 is the full size (%(default)s)")
    parser.add_argument("--results", type=Path, default=ROOT / "build" / "bench-large.jsonl", help="(%(default)s)")
    parser.add_argument("--keep", action="store_true", help="keep the earlier results that this run does not replace")
    parser.add_argument(
        "--profiler",
        default="",
        metavar="COMMAND",
        help="runs during each measurement of twistedkv until SIGINT, as in 'py-spy record -p {pid} -o {row}-{server}'",
    )
    options = parser.parse_args(arguments)
    names = {name for kind in _DATA_SETS for name in (kind.name, *(row.name for row in kind.rows))}
    for name in sorted({*(options.rows or ()), *options.skip} - names | {*options.servers} - {*SERVERS}):
        parser.error(f"there is no {name!r}; --help lists the rows and the servers")
    if not all(size >= 0.001 for size in options.size):
        parser.error("--size must be at least 0.001")
    return options


def _say(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - _BEGAN_S), 60)
    sys.stderr.write(f"{minutes:2}:{seconds:02} {text}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
