"""``python -m bench.storages``: writes by where a member keeps its data, and by kine on the same server.

Each pass starts the servers in turn, each with an empty database, and runs every load on it. The database servers sync
every commit to disk; see :mod:`bench.databases`. All have the same certificates for clients. The table goes to standard
output as Markdown. Progress goes to standard error, with the CPU time per write, which varies less on a busy machine.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.databases import DATABASE_SERVERS, DatabaseServer
from bench.kine import VERSION, KineMissingError, KineProcess, build
from bench.load import WARM_UP_S, Job, run_in_process
from tests.support.servers.processes import ServerProcess, TLSFiles, TwistedkvProcess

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


def twistedkv(directory: Path, tls: TLSFiles, url: str, options: Sequence[str] = ()) -> ServerProcess:
    """A member with its data at ``url``, or in SQLite if that is empty."""
    return TwistedkvProcess(directory, tls, ["--storage", url, *options] if url else [])


def servers(databases: Sequence[DatabaseServer]) -> dict[str, Row]:
    """What is compared, by the title of its row. Without kine if that cannot be built."""
    try:
        program = build()
    except KineMissingError as error:
        program = None
        _say(f"no rows for kine: {error}")
    found = {"SQLite": Row(twistedkv)}
    for each in databases:
        found[each.name] = Row(twistedkv, each)
        found[f"{each.name} with --log-in-storage"] = Row(partial(twistedkv, options=["--log-in-storage"]), each)
        if program is not None:
            found[f"kine {VERSION} on {each.name}"] = Row(
                lambda directory, tls, url: KineProcess(directory, tls, program, url), each
            )
    return found


class StorageBench:
    """All passes.

    Args:
        servers: see :func:`servers`.
        seconds: of each load in each pass.
        passes: turns of each server.
    """

    def __init__(self, servers: dict[str, Row], seconds: float, passes: int) -> None:
        self._servers = servers
        self._seconds = seconds
        self._passes = passes
        self.rates: dict[tuple[str, Load], list[float]] = {(name, load): [] for name in servers for load in LOADS}

    def run(self) -> None:
        """Run all measurements."""
        with tempfile.TemporaryDirectory() as scratch:
            tls = TLSFiles.make(Path(scratch) / "tls")
            for turn in range(self._passes):
                for number, (name, row) in enumerate(self._servers.items()):
                    _say(f"{name}, pass {turn + 1}")
                    with row.database.database() if row.database else nullcontext("") as url:
                        self._run_loads(name, row.make(Path(scratch) / f"{turn}-{number}", tls, url), tls)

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
        self.rates[name, load].append(rate)
        database_s = database.cpu_s() - before_s if database else 0.0  # includes the warm-up
        own_us = 1e6 * result.server_cpu_s / (rate * result.seconds)
        database_us = 1e6 * database_s / (rate * (result.seconds + WARM_UP_S))
        _say(f"  {load.title}: {rate:,.0f}/s, CPU per write {own_us:,.0f} us, and {database_us:,.0f} in the database")

    def table(self) -> str:
        """The mean rates as Markdown."""
        lines: list[Sequence[str]] = [["writes per second", *(load.title for load in LOADS)]]
        lines.append(["---", *["---:"] * len(LOADS)])
        for name in self._servers:
            rates = (self.rates[name, load] for load in LOADS)
            lines.append([name, *(f"{sum(each) / len(each):,.0f}" if each else "-" for each in rates)])
        return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.storages", description="Writes by storage, and kine.")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each load in each pass")
    parser.add_argument("--passes", type=int, default=3, help="turns of each server")
    parser.add_argument("--databases", nargs="*", choices=DATABASE_SERVERS, default=list(DATABASE_SERVERS))
    options = parser.parse_args(arguments)
    with ExitStack() as stack:
        databases = [stack.enter_context(closing(DATABASE_SERVERS[name]())) for name in options.databases]
        bench = StorageBench(servers(databases), options.seconds, options.passes)
        bench.run()
    sys.stdout.write(f"{bench.table()}\n")
    return 0


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
