"""``python -m bench.storages``: writes by where a member keeps its data, and by kine on the same server.

Each pass starts the servers in turn, each with an empty database, and runs every load on it. The database servers sync
every commit to disk; see :mod:`bench.databases`. All have the same certificates for clients. The table goes to standard
output as Markdown. Progress goes to standard error, with the CPU time per write, which varies less on a busy machine.

With ``--baseline``, each storage runs with an earlier release and with this code in turn, and the table has the ratios.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean

from bench.databases import DATABASE_SERVERS, DatabaseServer
from bench.headline.report import Ratio
from bench.kine import VERSION, KineMissingError, KineProcess, build
from bench.load import WARM_UP_S, Job, run_in_process
from tests.support.released.program import PROCESSES
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles, TwistedkvProcess

VALUE_BYTES = 256
KEYS = 10_000  # The number of distinct keys that the puts write.


@dataclass(frozen=True, slots=True)
class Load:
    """One column of the table."""

    title: str
    method: str  # see Job
    clients: int


LOADS = (
    Load("Put, 50 clients", "put", 50),
    Load("create, 50 clients", "create", 50),
    Load("update, 50 clients", "update", 50),
    Load("create, 1 client", "create", 1),
    Load("update, 1 client", "update", 1),
)


@dataclass(frozen=True, slots=True)
class Row:
    """One row of the table."""

    make: Callable[[Path, TLSFiles, str], ServerProcess]  # from its directory and the URL of an empty database
    database: DatabaseServer | None = None


def member(
    kind: type[TwistedkvProcess], directory: Path, tls: TLSFiles, url: str, options: Sequence[str] = ()
) -> ServerProcess:
    """A member with its data at ``url``, or in SQLite if that is empty."""
    return kind(directory, tls, ["--storage", url, *options] if url else [])


def storages(databases: Sequence[DatabaseServer], kind: type[TwistedkvProcess] = TwistedkvProcess) -> dict[str, Row]:
    """A member on each storage, by the title of its row."""
    found = {"SQLite": Row(partial(member, kind))}
    for each in databases:
        found[each.name] = Row(partial(member, kind), each)
        found[f"{each.name} with --log-in-storage"] = Row(partial(member, kind, options=["--log-in-storage"]), each)
    return found


def kines(databases: Sequence[DatabaseServer]) -> dict[str, Row]:
    """kine on each database server, or nothing if it cannot be built."""
    try:
        program = build()
    except KineMissingError as error:
        _say(f"no rows for kine: {error}")
        return {}
    return {
        f"kine {VERSION} on {each.name}": Row(
            lambda directory, tls, url: KineProcess(directory, tls, program, url), each
        )
        for each in databases
    }


class StorageBench:
    """All passes.

    Args:
        servers: what is compared, by its name.
        seconds: of each load in each pass.
        passes: turns of each server.
    """

    def __init__(self, servers: dict[str, Row], seconds: float, passes: int) -> None:
        self._servers = servers
        self._seconds = seconds
        self._passes = passes
        self._rates: dict[tuple[str, Load], list[float]] = {(name, load): [] for name in servers for load in LOADS}

    def run(self) -> dict[tuple[str, Load], list[float]]:
        """Return the writes per second of each pass, by server and load."""
        with tempfile.TemporaryDirectory() as scratch:
            tls = TLSFiles.make(Path(scratch) / "tls")
            for turn in range(self._passes):
                # Every other pass is reversed, so that a machine that gets slower is no disadvantage for one server.
                rows = reversed(self._servers.items()) if turn % 2 else self._servers.items()
                for number, (name, row) in enumerate(rows):
                    _say(f"{name}, pass {turn + 1}")
                    with row.database.database() if row.database else nullcontext("") as url:
                        self._run_loads(name, row.make(Path(scratch) / f"{turn}-{number}", tls, url), tls)
        return self._rates

    def _run_loads(self, name: str, server: ServerProcess, tls: TLSFiles) -> None:
        try:
            server.start()
            for load in LOADS:
                # kine 0.17.8 can crash when two clients put a key. Kubernetes only sends transactions.
                if load.method != "put" or server.label != "kine":
                    self._measure(name, server, tls, load)
        finally:
            server.kill9()

    def _measure(self, name: str, server: ServerProcess, tls: TLSFiles, load: Load) -> None:
        job = Job(
            host="127.0.0.1",
            port=server.port,
            server_pids=[server.pid],
            tls=(str(tls.ca), str(tls.client_cert), str(tls.client_key)),
            api="grpc",
            method=load.method,
            connections=load.clients,
            streams=1,
            keys=KEYS,
            value_bytes=VALUE_BYTES,
            seconds=self._seconds,
        )
        database = self._servers[name].database
        before_s = database.cpu_s() if database else 0.0
        try:
            result = run_in_process(job)
        except subprocess.CalledProcessError as error:
            raise RuntimeError(f"{load.title} failed; {name} logged:\n{server.log_tail()}") from error
        rate = len(result.latencies_us) / result.seconds
        self._rates[name, load].append(rate)
        database_s = database.cpu_s() - before_s if database else 0.0  # includes the warm-up
        own_us = 1e6 * result.server_cpu_s / (rate * result.seconds)
        database_us = 1e6 * database_s / (rate * (result.seconds + WARM_UP_S))
        _say(f"  {load.title}: {rate:,.0f}/s, CPU per write {own_us:,.0f} us, and {database_us:,.0f} in the database")


def mean_rates(databases: Sequence[DatabaseServer], seconds: float, passes: int) -> str:
    """Measure this code and kine, and return the table."""
    rows = storages(databases) | kines(databases)
    rates = StorageBench(rows, seconds, passes).run()
    return _table(
        "writes per second", rows, lambda name, load: f"{fmean(rates[name, load]):,.0f}" if rates[name, load] else "-"
    )


def ratios_to(release: str, databases: Sequence[DatabaseServer], seconds: float, passes: int) -> str:
    """Measure an earlier release and this code in pairs of runs, and return the table."""
    earlier, rows = storages(databases, PROCESSES[release]), {}
    for name, row in storages(databases).items():
        rows |= {f"{release} on {name}": earlier[name], name: row}
    rates = StorageBench(rows, seconds, passes).run()
    return _table(
        f"writes per second, relative to {release}",
        earlier,
        lambda name, load: str(Ratio.of(rates[f"{release} on {name}", load], rates[name, load])),
    )


def _table(title: str, names: Iterable[str], cell: Callable[[str, Load], str]) -> str:
    lines = [[title, *(load.title for load in LOADS)], ["---", *["---:"] * len(LOADS)]]
    lines += [[name, *(cell(name, load) for load in LOADS)] for name in names]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.storages", description="Writes by storage, and kine.")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each load in each pass")
    parser.add_argument("--passes", type=int, default=3, help="turns of each server")
    parser.add_argument("--databases", nargs="*", choices=DATABASE_SERVERS, default=list(DATABASE_SERVERS))
    parser.add_argument("--baseline", choices=PROCESSES, help="compare with this release instead of kine")
    options = parser.parse_args(arguments)
    measure = partial(ratios_to, options.baseline) if options.baseline else mean_rates
    with ExitStack() as stack:
        databases = [stack.enter_context(closing(DATABASE_SERVERS[name]())) for name in options.databases]
        sys.stdout.write(f"{measure(databases, options.seconds, options.passes)}\n")
    return 0


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
