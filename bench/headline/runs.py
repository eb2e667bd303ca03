"""One run under load: a new cluster, a warm-up, the load, and the work that the load leaves behind."""

import resource
import time
from collections.abc import Sequence
from dataclasses import dataclass
from threading import Event
from typing import Final

from bench.headline.clusters import Cluster, Server, Setup, put, started_cluster
from bench.headline.generators import EtcdBenchmark, Generator, Load, LoadFailed, Method, Sent
from bench.large.usage import cpu_s
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.server.persistence.writebehind import DELAY_S

_WARM_UPS: Final = 3  # Each warm-up determines how many requests the next one needs.
_WARM_UP_S: Final = 0.7
_IDLE_WINDOW_S: Final = 0.25
_IDLE_SHARE: Final = 0.1  # The cluster is idle if it uses less than this share of a core for each member.


@dataclass(frozen=True, slots=True)
class Run:
    """The figures of one run."""

    sent: Sent
    cpu_us: float  # of all members for a request, until they were idle again
    generator_share: float  # of one core


@dataclass(frozen=True, slots=True)
class LoadTest:
    """A load that one member of a cluster gets."""

    setup: Setup
    load: Load
    at_follower: bool = False
    generator: Generator = EtcdBenchmark()

    def run(self, server: Server, seconds: float) -> Run:
        """Put a new cluster under load for at least so many seconds."""
        with started_cluster(self.setup, server) as cluster:
            leader = cluster.leader()
            member = cluster.followers()[0] if self.at_follower else leader
            try:
                rate = None
                for _ in range(_WARM_UPS):
                    rate = self.generator.send(member, self.load, min(seconds, _WARM_UP_S), rate).rate
                measured = self._measure(cluster, member, seconds, rate)
                while measured.sent.seconds < seconds:  # it has had too few requests
                    measured = self._measure(cluster, member, seconds, measured.sent.rate)
                self.load.check_rate(measured.sent)
                cluster.check_leader(leader)
                return measured
            except LoadFailed as error:
                error.add_note(f"{server.name} logged:\n{member.log_tail()}")
                raise

    def _measure(self, cluster: Cluster, member: ServerProcess, seconds: float, rate: float | None) -> Run:
        writes, revision = self.load.method is Method.PUT, put(member)
        _wait_until_idle(cluster.members, writes=writes)
        servers_before_s, generator_before_s = total_cpu_s(cluster.members), _children_cpu_s()
        sent = self.generator.send(member, self.load, seconds, rate)
        generator_s = _children_cpu_s() - generator_before_s
        _wait_until_idle(cluster.members, writes=writes)
        servers_s = total_cpu_s(cluster.members) - servers_before_s
        written = put(member) - revision - 1
        if writes and written < sent.requests:
            raise LoadFailed(f"{self.generator.name} counted {sent.requests:,} puts, but the server only {written:,}")
        return Run(sent, cpu_us=servers_s * 1e6 / sent.requests, generator_share=generator_s / sent.seconds)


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
