"""Writes by where a member keeps its data, and by kine on the same database server; see :mod:`bench.databases`."""

import atexit
import subprocess
import sys
import tempfile
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from bench import kine
from bench.databases import DATABASE_SERVERS, DatabaseServer
from bench.headline.clusters import KINE, Server, Setup
from bench.headline.generators import VALUE, LoadFailed
from bench.load import WARM_UP_S, Job, run_in_process
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles

# The method of each load (see Job), and its number of clients. "create" and "update" are Kubernetes' transactions.
LOADS: Final = {
    "Put, 50 clients": ("put", 50),
    "create, 50 clients": ("create", 50),
    "update, 50 clients": ("update", 50),
    "create, 1 client": ("create", 1),
    "update, 1 client": ("update", 1),
}
_KEYS: Final = 10_000  # The number of distinct keys that the puts write.


@dataclass(frozen=True, slots=True)
class Written:
    """The figures of one load; None if the server cannot run it. CPU times are for one write."""

    rate: float | None = None
    cpu_us: float | None = None
    database_cpu_us: float | None = None


@dataclass(frozen=True, slots=True)
class Storage:
    """One server with mutual TLS and an empty database gets each load in turn."""

    database: str = ""  # a key of DATABASE_SERVERS; empty for SQLite
    options: tuple[str, ...] = ()  # of twistedkv
    setup = Setup(members=1)

    def run(self, server: Server, seconds: float) -> dict[str, Written]:
        """Run each load for so many seconds. kine only runs on the database servers, and only if it can be built."""
        results = dict.fromkeys(LOADS, Written())
        if server is KINE and not (self.database and _can_build_kine()):
            return results
        database = _started(self.database) if self.database else None
        with tempfile.TemporaryDirectory() as scratch, database.database() if database else nullcontext("") as url:
            process = self._make(server, Path(scratch), url)
            try:
                process.start()
                for title, (method, clients) in LOADS.items():
                    # kine 0.17.8 can crash when two clients put a key. Kubernetes only sends transactions.
                    if method != "put" or server is not KINE:
                        results[title] = _measure(process, database, method, clients, seconds)
            finally:
                process.kill9()
        return results

    def _make(self, server: Server, directory: Path, url: str) -> ServerProcess:
        tls = TLSFiles.make(directory / "pki")
        if server is KINE:
            return kine.KineProcess(directory / "server", tls, kine.build(), url)
        options = [*self.options, *(option(directory) for option in server.options)]
        return server.kind(directory / "server", tls, ["--storage", url, *options] if url else options)


@cache
def _started(name: str) -> DatabaseServer:
    """The database server that all runs share."""
    database = DATABASE_SERVERS[name]()
    atexit.register(database.close)
    return database


@cache
def _can_build_kine() -> bool:
    try:
        return kine.build().exists()
    except kine.KineMissingError as error:
        sys.stderr.write(f"no figures for kine: {error}\n")
        return False


def _measure(
    server: ServerProcess, database: DatabaseServer | None, method: str, clients: int, seconds: float
) -> Written:
    assert server.tls is not None
    job = Job(
        host=server.host,
        port=server.port,
        server_pids=[server.pid],
        tls=(str(server.tls.ca), str(server.tls.client_cert), str(server.tls.client_key)),
        api="grpc",
        method=method,
        connections=clients,
        streams=1,
        keys=_KEYS,
        value_bytes=len(VALUE),
        seconds=seconds,
    )
    before_s = database.cpu_s() if database else 0.0
    try:
        result = run_in_process(job)
    except subprocess.CalledProcessError as error:
        raise LoadFailed(f"the load {method} failed; {server.label} logged:\n{server.log_tail()}") from error
    rate = len(result.latencies_us) / result.seconds
    # The database's CPU time includes the warm-up.
    database_us = 1e6 * (database.cpu_s() - before_s) / (rate * (result.seconds + WARM_UP_S)) if database else None
    return Written(rate, 1e6 * result.server_cpu_s / len(result.latencies_us), database_us)
