"""The CPU time of a cluster that is idle, or serves a few reads a second. Most clusters spend most of their time so."""

import time
from dataclasses import dataclass
from threading import Event
from typing import Final

from bench.headline.clusters import Cluster, Server, Setup, started_cluster
from bench.headline.generators import H2load, Load, Method
from bench.headline.runs import total_cpu_s

# A cluster is measured idle last, when the work of its start is over.
RATES: Final = {f"{rate} reads per second": rate for rate in (200, 10, 0)}
_WARM_UP_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class LightLoad:
    """One client sends linearizable reads to the leader at a fixed rate."""

    setup: Setup

    def run(self, server: Server, seconds: float) -> dict[str, float]:
        """Serve each rate for so many seconds, and return the share of one core that all members use together."""
        with started_cluster(self.setup, server) as cluster:
            _measure(cluster, max(RATES.values()), _WARM_UP_S)
            return {title: _measure(cluster, rate, seconds) for title, rate in RATES.items()}


def _measure(cluster: Cluster, rate: int, seconds: float) -> float:
    leader = cluster.leader()
    began_s, before_s = time.monotonic(), total_cpu_s(cluster.members)
    if rate:
        load = Load(Method.RANGE, connections=1, per_second=rate)
        load.check_rate(H2load().send(leader, load, seconds, None))
    else:
        Event().wait(seconds)
    return (total_cpu_s(cluster.members) - before_s) / (time.monotonic() - began_s)
