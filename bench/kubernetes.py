"""``python -m bench.kubernetes``: Kubernetes' API server on etcd 3.7 and on a twistedkv member, in turns.

Both stores run during the whole measurement, each with an API server of its own, and get each request in turn, so that
other work on the machine affects both alike. The figures are medians over all turns: the time until a client has the
API server's response, and the CPU time of the store alone. The table goes to standard output as Markdown, progress to
standard error.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final

from tests.kubernetes.client import KubernetesClient, Object
from tests.kubernetes.processes import ApiServerProcess
from tests.support.etcd import V3_7
from tests.support.servers.launchers.cluster import ClusterOfProcesses, Make
from tests.support.servers.launchers.processes import Etcd37Process, TwistedkvProcess

OBJECTS: Final = 1000
THREADS: Final = 16
REPEATS: Final = 20  # How often each single request is repeated in a turn.
VALUE_BYTES: Final = 256
_PATH: Final = "/api/v1/namespaces/bench"


SERVERS: Final[dict[str, Make]] = {f"etcd {V3_7}": Etcd37Process, "twistedkv": TwistedkvProcess}


class KubernetesLoad:
    """What a client does in each turn, on one API server. Each method returns the milliseconds that it measured."""

    def __init__(self, server: ApiServerProcess) -> None:
        self._client = KubernetesClient(server)
        self._numbers = count()
        self._names: list[str] = []

    def prepare(self) -> None:
        """Create the namespace."""
        self._client.create("/api/v1/namespaces", {"metadata": {"name": "bench"}})

    def create_many(self) -> float:
        """Create 1,000 objects by 16 threads."""
        self._names = [f"object-{next(self._numbers)}" for _ in range(OBJECTS)]
        return self._by_threads(self._create)

    def delete_many(self) -> float:
        """Delete them again."""
        return self._by_threads(lambda name: self._client.delete(f"{_PATH}/configmaps/{name}"))

    def create_one(self) -> float:
        """Create an object."""
        return _milliseconds(lambda: self._create(f"single-{next(self._numbers)}"))

    def list_all(self) -> float:
        """List all objects after a change of another resource, when the API server has to ask whether its cache is
        complete."""
        self._create(f"secret-{next(self._numbers)}", "secrets")
        return _milliseconds(lambda: self._client.get(f"{_PATH}/configmaps"))

    def watch_one(self) -> float:
        """Create an object, and wait until a watch has its event."""
        version = self._client.get(f"{_PATH}/configmaps", limit=1)["metadata"]["resourceVersion"]
        watch = self._client.watch(f"{_PATH}/configmaps", resourceVersion=version)
        try:
            started_s = time.perf_counter()
            self._create(f"watched-{next(self._numbers)}")
            watch.wait_for(bool)
            return (time.perf_counter() - started_s) * 1000
        finally:
            watch.close()

    def _create(self, name: str, resource: str = "configmaps") -> Object:
        data = {"data": "eHh4" * (VALUE_BYTES // 4)}  # Base64, as secrets demand it
        return self._client.create(f"{_PATH}/{resource}", {"metadata": {"name": name}, "data": data})

    def _by_threads(self, function: Callable[[str], object]) -> float:
        with ThreadPoolExecutor(THREADS) as pool:
            return _milliseconds(lambda: list(pool.map(function, self._names)))


# The measurement of each row, and how often it is made in each turn.
ROWS: Final[dict[str, tuple[Callable[[KubernetesLoad], float], int]]] = {
    f"create {OBJECTS:,} objects, {THREADS} threads": (KubernetesLoad.create_many, 1),
    "create one": (KubernetesLoad.create_one, REPEATS),
    f"list {OBJECTS:,} after another change": (KubernetesLoad.list_all, REPEATS),
    "create one, until a watch has it": (KubernetesLoad.watch_one, REPEATS),
    f"delete {OBJECTS:,} objects, {THREADS} threads": (KubernetesLoad.delete_many, 1),
}


class KubernetesBench:
    """All turns. Times and CPU times are in milliseconds, by server and row."""

    def __init__(self, members: int, turns: int) -> None:
        self._members = members
        self._turns = turns
        self.times: dict[tuple[str, str], list[float]] = {(name, row): [] for name in SERVERS for row in ROWS}
        self.cpu_times: dict[tuple[str, str], list[float]] = {(name, row): [] for name in SERVERS for row in ROWS}

    def run(self) -> None:
        """Start all servers and run all measurements."""
        with ExitStack() as cleanup:
            scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            stores, loads = {}, {}
            for name, kind in SERVERS.items():
                store = stores[name] = ClusterOfProcesses(scratch / kind.__name__, [kind] * self._members)
                cleanup.callback(store.kill_all)
                store.start()
                assert store.tls is not None
                server = ApiServerProcess(scratch / f"{kind.__name__}-api", store.tls, store.members)
                cleanup.callback(server.kill9)
                server.start()
                loads[name] = KubernetesLoad(server)
                loads[name].prepare()
            for turn in range(self._turns):
                _say(f"turn {turn + 1} of {self._turns}")
                for row, (measure, repeats) in ROWS.items():
                    self._measure(row, measure, repeats, stores, loads)

    def _measure(
        self,
        row: str,
        measure: Callable[[KubernetesLoad], float],
        repeats: int,
        stores: dict[str, ClusterOfProcesses],
        loads: dict[str, KubernetesLoad],
    ) -> None:
        """Measure both stores by turns. The CPU time includes what a store does after its response."""
        before = {name: _cpu_milliseconds(store) for name, store in stores.items()}
        times: dict[str, list[float]] = {name: [] for name in stores}
        for _ in range(repeats):
            for name, load in loads.items():
                times[name].append(measure(load))
        for name, store in stores.items():
            cpu = (_cpu_milliseconds(store) - before[name]) / repeats
            self.times[name, row].append(median(times[name]))
            self.cpu_times[name, row].append(cpu)
            _say(f"  {row}: {name} {median(times[name]):,.1f} ms, CPU {cpu:.2f} ms")

    def table(self) -> str:
        """The medians as Markdown, and the median of the ratios in each turn."""
        first, second = SERVERS
        lines: list[Sequence[str]] = [["load"], ["---"]]
        for what in ("ms", "CPU ms"):
            lines[0] = [*lines[0], f"{first} {what}", f"{second} {what}", "ratio"]
            lines[1] = [*lines[1], *["---:"] * 3]
        for row in ROWS:
            line = [row]
            for figures in (self.times, self.cpu_times):
                pair = figures[first, row], figures[second, row]
                ratios = [theirs and ours / theirs for theirs, ours in zip(*pair, strict=True)]
                line += [*(f"{median(each):,.1f}" for each in pair), f"{median(ratios):.2f}"]
            lines.append(line)
        return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.kubernetes", description="Kubernetes, by its store.")
    parser.add_argument("--members", type=int, default=1, help="of each store")
    parser.add_argument("--turns", type=int, default=5, help="of each store")
    options = parser.parse_args(arguments)
    bench = KubernetesBench(options.members, options.turns)
    bench.run()
    sys.stdout.write(f"{bench.table()}\n")
    return 0


def _milliseconds(function: Callable[[], object]) -> float:
    started_s = time.perf_counter()
    function()
    return (time.perf_counter() - started_s) * 1000


def _cpu_milliseconds(store: ClusterOfProcesses) -> float:
    return sum(member.cpu_nanoseconds() for member in store.members) / 1e6


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
