"""``python -m bench.headline``: compare two servers by latency, failover, throughput and CPU time.

Each run starts a new cluster. The two runs of a pair follow each other, so that a machine that gets slower or faster
does so for both, and the next pair begins with the other server. The tables go to standard output, progress to
standard error. Tables whose members are apart need root, to create network namespaces.
"""

import argparse
import shelve
import sys
import tempfile
from collections.abc import Sequence
from itertools import product
from pathlib import Path

from bench.headline.clusters import KINE, SERVERS, Server
from bench.headline.report import Pairs, Results, as_markdown, cell, chart
from bench.headline.tables import DEFAULT_TABLES, SUMMARY, TABLES, Table
from bench.report import machine
from tests.support.etcd.clients import benchmark_binary
from tests.support.servers.faults.network import can_create_namespaces, run_in_new_network


def measure(
    tables: Sequence[Table],
    baseline: Server,
    candidate: Server,
    seconds: float,
    pairs: int,
    shelf: Path,
) -> Results:
    """Run all experiments, and then all again, so that a bad minute of the machine does not spoil all pairs of one.

    Args:
        shelf: a file that gets each finished pair. The pairs that it has already are not measured again.
    """
    rows = [(table, title, experiment) for table in tables for title, experiment in table.rows.items()]
    # Several tables can show the same experiment.
    keys = {experiment: repr((baseline.name, candidate.name, seconds, experiment)) for _, _, experiment in rows}
    with shelve.open(shelf) as saved:
        results = {experiment: saved.get(key, Pairs()) for experiment, key in keys.items()}
    for turn, experiment in product(range(pairs), results):
        if turn < len(results[experiment].baseline):
            continue
        sides = [(baseline, results[experiment].baseline), (candidate, results[experiment].candidate)]
        for server, runs in reversed(sides) if turn % 2 else sides:
            if experiment.setup.round_trip_ms:
                runs.append(run_in_new_network(experiment.run, server, seconds))
            else:
                runs.append(experiment.run(server, seconds))
            for table, title, shown in rows:
                if shown == experiment:
                    parts = [runs[-1][key] for key in table.parts] or runs[-1:]
                    figure = f"{cell(table.compared, parts)} {table.compared.title}"
                    sys.stderr.write(f"pair {turn + 1} of {pairs}: {table.title}: {title}: {server.name} {figure}\n")
        with shelve.open(shelf) as saved:  # It is closed each time, so that a run that is killed keeps its pairs.
            saved[keys[experiment]] = results[experiment]
    return results


def main(arguments: list[str]) -> int:
    """Run the measurements and print the tables; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.headline", description=__doc__)
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument("--summary", action="store_true", help="choose the rows of README's chart")
    selection.add_argument("--tables", nargs="+", choices=TABLES, default=DEFAULT_TABLES, help="default: %(default)s")
    parser.add_argument("--baseline", choices=SERVERS, default="etcd")
    parser.add_argument("--candidate", choices=SERVERS, default="twistedkv")
    parser.add_argument("--seconds", type=float, default=4.0, help="of load in each run, at least")
    parser.add_argument("--pairs", type=int, default=5, help="of runs for each row")
    parser.add_argument("--chart", type=Path, help="draw the tables into this SVG file")
    parser.add_argument("--results", type=Path, help="keep the runs in this directory, and reuse those that it has")
    chosen = parser.parse_args(arguments)
    if not (chosen.seconds > 0 and chosen.pairs > 0):
        parser.error("--seconds and --pairs must be above 0")
    if chosen.chart and not chosen.chart.parent.is_dir():
        parser.error(f"--chart: there is no directory {chosen.chart.parent}")
    tables = SUMMARY if chosen.summary else [TABLES[name] for name in chosen.tables]
    baseline, candidate = SERVERS[chosen.baseline], SERVERS[chosen.candidate]
    if KINE in (baseline, candidate) and tables != [TABLES["storages"]]:
        parser.error("kine can only be compared in --tables=storages")
    if TABLES["storages"] in tables and SERVERS["etcd"] in (baseline, candidate):
        parser.error("etcd has only one storage; for --tables=storages, choose kine or a release as --baseline")
    distant = [table.title for table in tables if any(row.setup.round_trip_ms for row in table.rows.values())]
    if distant and not can_create_namespaces():
        parser.error(f"these tables need root, to create network namespaces: {'; '.join(distant)}")
    if distant:
        benchmark_binary()  # Build it now, because Go cannot download its modules in those namespaces.
    if chosen.results:
        chosen.results.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        shelf = Path(chosen.results or scratch, "pairs")
        results = measure(tables, baseline, candidate, chosen.seconds, chosen.pairs, shelf)
    for table in tables:
        sys.stdout.write(f"{as_markdown(table, results)}\n\n")
    sys.stdout.write(
        f"Each cell has {chosen.baseline} / {chosen.candidate}, from the median one of at least {chosen.pairs} "
        f"pairs of runs. Each load lasts at least {chosen.seconds:g} s. {machine()}.\n"
    )
    if chosen.chart:
        chosen.chart.write_text(chart(tables, results, (chosen.baseline, chosen.candidate), machine()))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
