"""Thousands of Go clients: all their handshakes at once, and their leases during a rolling restart."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import Final

from bench.headline.clusters import Cluster, Server, Setup, started_cluster
from bench.headline.generators import LoadFailed
from bench.headline.runs import total_cpu_s
from tests.applications.programs import etcd_go_program
from tests.support.servers.launchers.processes import HANG_S

_TTL_S: Final = 10.0  # as in fleet.go
_BETWEEN_RESTARTS_S: Final = 3.0  # from when a member is healthy until the next one stops
_PROBES_PER_S: Final = 20


@dataclass(frozen=True, slots=True)
class StormResult:
    """The figures of one storm."""

    failed: int
    longest_wait_ms: int  # of a client that was connected before
    cpu_ms: float  # of the member, for each connection


@dataclass(frozen=True, slots=True)
class Storm:
    """Clients connect at the same time, send one HTTP request each, and do not retry."""

    setup: Setup
    clients: int

    def run(self, server: Server, seconds: float) -> StormResult:
        """Connect to a new member. That takes as long as it needs, whatever ``seconds`` is."""
        with started_cluster(self.setup, server) as cluster:
            member = cluster.leader()
            url = f"https://{member.host}:{member.http_port}"
            with _clients(cluster, "probe", _PROBES_PER_S, url) as longest_wait_ms:
                before_s = total_cpu_s([member])
                with _clients(cluster, "storm", self.clients, url) as failed:
                    cpu_ms = (total_cpu_s([member]) - before_s) * 1000 / self.clients
                    return StormResult(longest_wait_ms=longest_wait_ms(), failed=failed(), cpu_ms=cpu_ms)


@dataclass(frozen=True, slots=True)
class RestartResult:
    """The figures of one rolling restart."""

    lost_leases: int
    share_at_rest: float  # of one core, for all members before the restart


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """Each client has a connection to every member, a lease and a watch, while one member after the other restarts."""

    setup: Setup
    clients: int

    def run(self, server: Server, seconds: float) -> RestartResult:
        """Restart a new cluster. That takes as long as it needs, whatever ``seconds`` is."""
        pause = Event().wait
        with (
            started_cluster(self.setup, server) as cluster,
            _clients(cluster, "leases", self.clients, *(member.endpoint for member in cluster.members)) as lost,
        ):
            pause(_TTL_S / 2)  # The members finish the work that the new clients have caused.
            before_s = total_cpu_s(cluster.members)
            pause(_TTL_S)
            share = (total_cpu_s(cluster.members) - before_s) / _TTL_S
            for member in cluster.members:
                member.restart()
                pause(_BETWEEN_RESTARTS_S)
            pause(1.5 * _TTL_S)  # By then, each client knows whether it has lost its lease.
            return RestartResult(lost(), share)


@contextmanager
def _clients(cluster: Cluster, mode: str, count: int, *urls: str) -> Iterator[Callable[[], int]]:
    """Start fleet.go and wait until it is ready. Yields a function that ends it and returns its result."""
    program, tls = etcd_go_program(Path(__file__).with_suffix(".go")), cluster.tls
    command = [program, mode, str(count), tls.ca, tls.client_cert, tls.client_key, *urls]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            if not process.stdout.readline():
                raise LoadFailed(f"the clients of the mode {mode} did not start")
            yield lambda: int(process.communicate(timeout=HANG_S)[0])
        finally:
            process.kill()
