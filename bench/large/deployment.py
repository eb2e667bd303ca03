"""The running members of one data set, and the measurement of what they do."""

import http.client
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event

from prometheus_client.parser import text_string_to_metric_families

from bench.databases import DATABASE_SERVERS, DatabaseServer
from bench.etcd import TwoPortEtcdProcess
from bench.large.client import TIMEOUT_S, Client
from bench.large.probe import Probe, Target
from bench.large.usage import cpu_s
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TLSFiles, TwistedkvProcess
from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.persistence.writebehind import DELAY_S

ETCD, SQLITE, POSTGRESQL, MYSQL = SERVERS = ("etcd", "sqlite", "postgresql", "mysql")
OURS = (SQLITE, POSTGRESQL, MYSQL)
_OPTIONS = ("--max-txn-ops=1000", f"--max-request-bytes={10 << 20}", f"--quota-backend-bytes={8 << 30}")
_ETCD_DELAY_S = 0.1  # This is etcd's --backend-batch-interval.
_WINDOW_S = 0.125  # The window is longer than the pauses in the background work of both servers.
_IDLE_SHARE = 0.04  # A process that uses less than this share of a core in a window is idle.
_MAX_SETTLE_S = 60.0


@dataclass(slots=True)
class Figures:
    """The result of one row on one server."""

    seconds: float = 0.0  # until the client had its answers
    cpu_s: float = 0.0  # of all members, until they were idle again
    database_cpu_s: float = 0.0  # of the database server
    added_bytes: int = 0  # the peak of a member's memory, above what it had before
    stall_s: float = 0.0
    slow_turns: int | None = None  # by twistedkv's own metric
    elections: int = 0
    expired_leases: int = 0
    database_bytes: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class Environment:
    """What all deployments of a run share."""

    tls: TLSFiles
    probe: Probe
    databases: Mapping[str, DatabaseServer]  # by their names in SERVERS
    profiler: str  # a command that runs during each measurement; see --profiler


class Deployment(ExitStack):
    """Members with empty databases. They run inside the ``with`` block, and their data is deleted after it.

    Args:
        server: one of :data:`SERVERS`.
        needs_v2: etcd must be release 3.5.
    """

    def __init__(self, environment: Environment, server: str, members: int, cache_bytes: int, needs_v2: bool) -> None:
        super().__init__()
        self.server = server
        self._environment = environment
        self._database = environment.databases[server] if server in DATABASE_SERVERS else None
        self._count = members
        self._cache_bytes = cache_bytes
        self._needs_v2 = needs_v2
        self.members: list[ServerProcess] = []
        self.storages: dict[ServerProcess, str] = {}  # the URL of each member of twistedkv
        self._clients: dict[ServerProcess, Client] = {}

    def start(self) -> None:
        """Start the members, and wait until they are ready."""
        kind, options = TwistedkvProcess, (f"--value-cache-bytes={self._cache_bytes}",)
        if self.server == ETCD:
            kind, options = (EtcdProcess, ("--enable-v2",)) if self._needs_v2 else (TwoPortEtcdProcess, ())
        directory = Path(self.enter_context(TemporaryDirectory(prefix="twistedkv-bench-")))
        cluster = ClusterOfProcesses(directory, [kind] * self._count, (*_OPTIONS, *options), tls=self._environment.tls)
        self.members = cluster.members
        if self.server != ETCD:
            for member in self.members:
                self.storages[member] = self._new_storage(member)
                member.options += ("--storage", self.storages[member])
        self.callback(cluster.kill_all)
        self.callback(self._disconnect)
        cluster.start()

    def client(self, member: ServerProcess) -> Client:
        """The connection to a member."""
        if member not in self._clients:
            self._clients[member] = Client(member.address, self._environment.tls)
        return self._clients[member]

    def status(self, member: ServerProcess) -> pb.StatusResponse:
        """Ask a member for its status."""
        return self.client(member).call(pb.StatusRequest())

    def leader(self) -> ServerProcess:
        """Wait until a member is the leader, and return it."""

        def leaders() -> list[ServerProcess]:
            statuses = {each: self.status(each) for each in self.members if each.running}
            return [each for each, status in statuses.items() if status.leader == status.header.member_id]

        until("there is a leader", lambda: len(leaders()) == 1)
        return leaders()[0]

    def stop(self, member: ServerProcess, *, kill: bool = False) -> None:
        """Stop a member, by SIGKILL or SIGTERM."""
        self._disconnect()  # or a client would wait for seconds before it connects again
        member.kill9() if kill else member.stop()

    def metric(self, member: ServerProcess, name: str, **labels: str) -> float | None:
        """The sum of a member's samples with this name and these labels; None if it has none."""
        lines = [line for line in self.http(member, "GET", "/metrics").decode().splitlines() if line.startswith(name)]
        samples = [each for family in text_string_to_metric_families("\n".join(lines)) for each in family.samples]
        values = [each.value for each in samples if labels.items() <= each.labels.items()]
        return sum(values) if values else None

    def http_connection(self, member: ServerProcess) -> closing[http.client.HTTPSConnection]:
        """A new connection for HTTP/1.1."""
        context = self._environment.tls.client_context("http/1.1")
        return closing(http.client.HTTPSConnection(member.host, member.http_port, timeout=TIMEOUT_S, context=context))

    def http(self, member: ServerProcess, verb: str, path: str, body: bytes | None = None) -> bytes:
        """Make an HTTP request, and return the body of a successful response."""
        with self.http_connection(member) as connection:
            connection.request(verb, path, body)
            response = connection.getresponse()
            if response.status != http.HTTPStatus.OK:
                raise http.client.HTTPException(f"{verb} {path}: {response.status} {response.read(500)!r}")
            return response.read()

    def settle(self, *, writes: bool) -> tuple[float, float]:
        """Wait until the members and their database are idle, and return the CPU time of both that was not idling.

        Args:
            writes: there may be changes that the members have yet to begin writing to their databases.
        """
        began_s, pause = time.monotonic(), Event()
        # A write that begins at the end of its delay needs a window in which it shows.
        earliest_s = began_s + writes * ((_ETCD_DELAY_S if self.server == ETCD else DELAY_S) + 2 * _WINDOW_S)
        members_s = database_s = 0.0
        idle_windows = 0
        before = self._cpu_s()
        while (idle_windows < 2 or time.monotonic() < earliest_s) and time.monotonic() < began_s + _MAX_SETTLE_S:
            pause.wait(_WINDOW_S)
            now = self._cpu_s()
            spent, before = (now[0] - before[0], now[1] - before[1]), now
            idle_windows += 1
            if sum(spent) > _IDLE_SHARE * _WINDOW_S * len(self.members):
                members_s, database_s, idle_windows = members_s + spent[0], database_s + spent[1], 0
        return members_s, database_s

    @contextmanager
    def measuring(self, row: str, figures: Figures, *, writes: bool, starting: ServerProcess | None) -> Iterator[None]:
        """Measure the ``with`` block, and the work that it leaves behind, into ``figures``.

        Args:
            writes: see :meth:`settle`.
            starting: a stopped member, whose start is the first part of what is measured.
        """
        running = [each for each in self.members if each.running]
        terms = [self.status(each).raftTerm for each in running]
        slow_turns = self._slow_turns()
        self.settle(writes=False)
        targets = [Target(each.pid, each.address, has_lease=len(self.members) > 1) for each in running]
        if starting is not None:
            starting.spawn()
            targets.append(Target(starting.pid, "", has_lease=False))
        with self._profiled(row, starting), self._environment.probe.observing(targets) as observed:
            began_s, before = time.monotonic(), self._cpu_s()
            if starting is not None:
                figures.cpu_s = cpu_s(starting.pid)
                starting.wait_until_ready()
            yield
            figures.seconds, after = time.monotonic() - began_s, self._cpu_s()
            later = self.settle(writes=writes)
        figures.cpu_s += after[0] - before[0] + later[0]
        figures.database_cpu_s = after[1] - before[1] + later[1]
        figures.added_bytes, figures.stall_s = observed.added_bytes, observed.stall_s
        figures.expired_leases = observed.expired_leases
        status = self.status(self.leader())
        figures.elections = status.raftTerm - max(terms, default=status.raftTerm)
        figures.database_bytes = status.dbSize
        if (slow_turns_now := self._slow_turns()) is not None:
            figures.slow_turns = slow_turns_now - slow_turns

    def _new_storage(self, member: ServerProcess) -> str:
        if self._database is None:
            return f"sqlite:///{member.directory / 'data' / DATABASE_NAME}"
        return self.enter_context(self._database.database())

    def _disconnect(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def _cpu_s(self) -> tuple[float, float]:
        """The CPU time of the members so far, and that of their database server."""
        members_s = sum(cpu_s(each.pid) for each in self.members if each.running)
        return members_s, self._database.cpu_s() if self._database else 0.0

    def _slow_turns(self) -> int | None:
        if self.server == ETCD:
            return None
        members = (each for each in self.members if each.running)
        counts = [self.metric(each, "twistedkv_reactor_slow_turns_total", cause="cpu") for each in members]
        return None if None in counts else round(sum(counts))

    @contextmanager
    def _profiled(self, row: str, starting: ServerProcess | None) -> Iterator[None]:
        """Run the profiler on the starting member, or else on the leader."""
        if not self._environment.profiler or self.server == ETCD:
            yield
            return
        command = self._environment.profiler.format(pid=(starting or self.leader()).pid, row=row, server=self.server)
        with subprocess.Popen(shlex.split(command), stdout=sys.stderr) as profiler:
            try:
                if starting is None:
                    self.settle(writes=False)  # meanwhile the profiler attaches
                yield
            finally:
                profiler.send_signal(signal.SIGINT)
