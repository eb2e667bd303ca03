"""``python -m bench.lightload``: the CPU time of three members that are idle, or serve a few reads a second.

Most clusters spend most of their time like this. One client sends linearizable reads to the leader at a fixed rate.
Each run starts a new cluster, and the two runs of a pair follow each other, as in :mod:`bench.headline`.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Mapping, Sequence
from threading import Event
from typing import Final

from bench.headline.clusters import SERVERS, Server, Setup, started_cluster
from bench.headline.generators import H2load, Load, Method
from bench.headline.report import Ratio, median_pair
from bench.headline.runs import total_cpu_s
from bench.report import machine, markdown
from tests.support.servers.launchers.cluster import ClusterOfProcesses

# The rates are in reads per second. A cluster is measured idle last, when the work of its start is over.
RATES: Final = (200, 10, 0)

_SETUP: Final = Setup(members=3, demands_certificate=False)  # h2load cannot present one
_WARM_UP_S: Final = 2.0

Shares = Mapping[int, float]  # of one core, for all members together, by the rate


def run(server: Server, seconds: float) -> Shares:
    """Serve each rate for so many seconds on a new cluster."""
    with started_cluster(_SETUP, server) as cluster:
        _measure(cluster, RATES[0], _WARM_UP_S)
        return {rate: _measure(cluster, rate, seconds) for rate in RATES}


def _measure(cluster: ClusterOfProcesses, rate: int, seconds: float) -> float:
    leader = cluster.leader()
    began_s, before_s = time.monotonic(), total_cpu_s(cluster.members)
    if rate:
        load = Load(Method.RANGE, connections=1, per_second=rate)
        load.check_rate(H2load().send(leader, load, seconds, None))
    else:
        Event().wait(seconds)
    return (total_cpu_s(cluster.members) - before_s) / (time.monotonic() - began_s)


def table(baseline: Sequence[Shares], candidate: Sequence[Shares]) -> str:
    """A row for each rate. Two runs with the same position are a pair."""
    rows = [("reads per second", "share of a core", "ratio of CPU")]
    for rate in RATES:
        theirs, ours = [shares[rate] for shares in baseline], [shares[rate] for shares in candidate]
        shown = " / ".join(f"{share:.2%}" for share in median_pair(theirs, ours, float))
        rows.append((str(rate), shown, str(Ratio.of(theirs, ours))))
    return markdown(list(zip(*rows, strict=True)))


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.lightload", description=__doc__)
    parser.add_argument("--seconds", type=float, default=10.0, help="at each rate in each run")
    parser.add_argument("--pairs", type=int, default=3, help="of runs")
    chosen = parser.parse_args(arguments)
    if chosen.seconds < 1 or chosen.pairs < 1:
        parser.error("--seconds and --pairs must be at least 1")
    runs: dict[str, list[Shares]] = {"etcd": [], "twistedkv": []}
    for turn in range(chosen.pairs):
        for name in reversed(runs) if turn % 2 else runs:
            runs[name].append(run(SERVERS[name], chosen.seconds))
    sys.stdout.write(
        f"{table(runs['etcd'], runs['twistedkv'])}\n\nEach cell has etcd / twistedkv, from the median one of "
        f"{chosen.pairs} pairs of runs of {chosen.seconds:g} s. {machine()}.\n"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
