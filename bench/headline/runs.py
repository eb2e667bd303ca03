"""One run: a new cluster, a warm-up, the load, and the work that the load leaves behind."""

from __future__ import annotations

import base64
import resource
import secrets
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import Final

from bench.etcd import TwoPortEtcdProcess
from bench.headline.generators import KEY, VALUE, Generator, Load, LoadFailed, Method
from bench.large.usage import cpu_s
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cluster import ClusterOfProcesses
from tests.support.servers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.server.persistence.writebehind import DELAY_S

_WARM_UPS: Final = 2  # The first warm-up determines how many requests the second one needs.
_WARM_UP_S: Final = 1.0
_QUOTA: Final = f"--quota-backend-bytes={8 << 30}"
_IDLE_WINDOW_S: Final = 0.25
_IDLE_SHARE: Final = 0.1  # The cluster is idle if it uses less than this share of a core for each member.


def _no_options(directory: Path) -> list[str]:
    return []


def _encryption(directory: Path) -> list[str]:
    path = directory / "keys"
    path.touch(mode=0o600)
    path.write_bytes(base64.b64encode(secrets.token_bytes(32)))
    return [f"--encryption-key-file={path}"]


def _shipping(directory: Path) -> list[str]:
    path = directory / "backups"
    path.mkdir()
    return [f"--backup-dir={path}"]


@dataclass(frozen=True, slots=True)
class Server:
    """A program and its options."""

    name: str
    kind: type[ServerProcess]
    options: Callable[[Path], list[str]] = _no_options  # may create files in the directory that it gets


SERVERS: Final = {
    server.name: server
    for server in (
        Server("etcd", TwoPortEtcdProcess),
        Server("twistedkv", TwistedkvProcess),
        Server("encryption", TwistedkvProcess, _encryption),
        Server("shipping", TwistedkvProcess, _shipping),
    )
}


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table."""

    generator: Generator
    load: Load
    members: int


@dataclass(frozen=True, slots=True)
class Run:
    """The figures of one run."""

    rate: float  # requests per second
    cpu_us: float  # of all members for a request, until they were idle again
    generator_share: float  # of one core
    seconds: float
    p99_ms: float | None


def run(row: Row, server: Server, seconds: float) -> Run:
    """Put a new cluster under load for at least so many seconds."""
    with started_cluster(row, server) as cluster:
        leader = cluster.leader()
        try:
            rate = None
            for _ in range(_WARM_UPS):
                rate = row.generator.send(leader, row.load, min(seconds, _WARM_UP_S), rate).rate
            measured = _measure(row, cluster, seconds, rate)
            while measured.seconds < seconds:  # it has had too few requests
                measured = _measure(row, cluster, seconds, measured.rate)
            return measured
        except LoadFailed as error:
            error.add_note(f"{server.name} logged:\n{leader.log_tail()}")
            raise


@contextmanager
def started_cluster(row: Row, server: Server) -> Iterator[ClusterOfProcesses]:
    """A new cluster that has the key which the generators read."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        cluster = ClusterOfProcesses(directory, [server.kind] * row.members, [_QUOTA, *server.options(directory)])
        for member in cluster.members:
            member.demands_certificate = row.generator.has_certificate
        try:
            cluster.start()
            _put(cluster.leader())
            yield cluster
        finally:
            cluster.kill_all()


def _measure(row: Row, cluster: ClusterOfProcesses, seconds: float, rate: float | None) -> Run:
    leader, writes = cluster.leader(), row.load.method is Method.PUT
    revision = _put(leader)
    _wait_until_idle(cluster.members, writes=writes)
    servers_before_s, generator_before_s = total_cpu_s(cluster.members), _children_cpu_s()
    sent = row.generator.send(leader, row.load, seconds, rate)
    generator_s = _children_cpu_s() - generator_before_s
    _wait_until_idle(cluster.members, writes=writes)
    servers_s = total_cpu_s(cluster.members) - servers_before_s
    written = _put(leader) - revision - 1
    if writes and written < sent.requests:
        raise LoadFailed(f"{row.generator.name} counted {sent.requests:,} puts, but the server only {written:,}")
    if cluster.leader() is not leader:
        raise LoadFailed("the cluster has elected another leader")
    return Run(
        rate=sent.rate,
        cpu_us=servers_s * 1e6 / sent.requests,
        generator_share=generator_s / sent.seconds,
        seconds=sent.seconds,
        p99_ms=sent.p99_ms,
    )


def _put(server: ServerProcess) -> int:
    """Write the key that is read, and return the revision."""
    with closing(GrpcioClient(server)) as client:
        result = client.call(PutRequest(key=KEY, value=VALUE))
    if result.message is None:
        raise LoadFailed(f"the server refuses a put: {result.text}")
    return result.message.header.revision


def _wait_until_idle(members: Sequence[ServerProcess], *, writes: bool) -> None:
    """Wait until the members have done the work that they have put off."""
    began_s, pause = time.monotonic(), Event()
    earliest_s = began_s + (DELAY_S if writes else 0)
    while time.monotonic() < began_s + HANG_S:
        is_late_enough = time.monotonic() >= earliest_s
        before_s = total_cpu_s(members)
        pause.wait(_IDLE_WINDOW_S)
        if is_late_enough and total_cpu_s(members) - before_s < _IDLE_SHARE * _IDLE_WINDOW_S * len(members):
            return
    raise LoadFailed(f"the members are still busy {HANG_S:.0f} s after the load")


def total_cpu_s(members: Sequence[ServerProcess]) -> float:
    """The CPU time that the members have used together."""
    return sum(cpu_s(member.pid) for member in members)


def _children_cpu_s() -> float:
    """The CPU time of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
