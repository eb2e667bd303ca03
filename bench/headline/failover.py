"""One failover: clients write through the followers while the leader is killed or cut off."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import cycle, pairwise
from threading import Event
from typing import Final

from bench.headline.clusters import Server, Setup, started_cluster
from bench.headline.generators import KEY, VALUE, LoadFailed
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.pb.rpc_pb2 import PutRequest

CLIENTS: Final = 20

_CLIENT_TIMEOUT_S: Final = 10.0  # This is longer than the servers' own timeout.
_BEFORE_S: Final = 1.0  # The clients write for so long before the failure.
# All clients may be waiting for a lost write when the cluster is back, so further writes probe for that.
_PROBE_INTERVAL_S: Final = 0.02
_PROBE_TIMEOUT_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Outage:
    """The figures of one failover."""

    seconds: float  # the longest time in which no write was acknowledged
    failed_clients: int  # A client stops at its first error.


@dataclass(frozen=True, slots=True)
class Failover:
    """A failure of the leader."""

    setup: Setup
    is_killed: bool  # with SIGKILL; otherwise its packets are dropped

    def run(self, server: Server, seconds: float) -> Outage:
        """Let the leader of a new cluster fail. That takes as long as it needs, whatever ``seconds`` is."""
        with started_cluster(self.setup, server) as cluster, ExitStack() as stack:
            leader, followers = cluster.leader(), cycle(cluster.followers())
            clients = [stack.enter_context(closing(GrpcioClient(next(followers)))) for _ in range(CLIENTS)]
            writes = stack.enter_context(closing(_Writes(clients)))
            writes.probe_until_success(after_s=time.monotonic() + _BEFORE_S)
            cluster.check_leader(leader)
            if writes.failed_clients:
                raise LoadFailed(f"{server.name} has refused a write before the failure")
            failed_s = time.monotonic()
            if self.is_killed:
                leader.kill9()
            else:
                cluster.cut_off(leader)
            writes.probe_until_success(after_s=time.monotonic())
            writes.close()
            return Outage(longest_gap_s(writes.acknowledged_s, failed_s), writes.failed_clients)


def longest_gap_s(times_s: Sequence[float], since_s: float) -> float:
    """The longest interval between two consecutive times that ends after ``since_s``."""
    return max(later - earlier for earlier, later in pairwise(sorted(times_s)) if later > since_s)


class _Writes:
    """Each client sends one write after the other, until it fails or this is closed."""

    def __init__(self, clients: Sequence[GrpcioClient]) -> None:
        self.acknowledged_s: list[float] = []
        self._began_s = [0.0]  # when the acknowledged writes were sent
        self._clients = cycle(clients)
        self._closed = Event()
        self._threads = ThreadPoolExecutor(len(clients) + round(2 * _PROBE_TIMEOUT_S / _PROBE_INTERVAL_S))
        self._loops = [self._threads.submit(self._write_until_closed, client) for client in clients]

    @property
    def failed_clients(self) -> int:
        """How many have had an error."""
        return sum(loop.done() and not loop.result() for loop in self._loops)

    def probe_until_success(self, after_s: float) -> None:
        """Send writes that do not wait for each other, until one succeeds that was sent after this time."""
        while max(self._began_s) < after_s:
            if time.monotonic() > after_s + HANG_S:
                raise LoadFailed(f"no write has succeeded for {HANG_S:.0f} s")
            self._threads.submit(self._write, next(self._clients), _PROBE_TIMEOUT_S)
            self._closed.wait(_PROBE_INTERVAL_S)

    def close(self) -> None:
        """Wait for the results of the writes in progress. Can be called twice."""
        self._closed.set()
        self._threads.shutdown()

    def _write_until_closed(self, client: GrpcioClient) -> bool:
        while not self._closed.is_set():
            if not self._write(client, _CLIENT_TIMEOUT_S):
                return False
        return True

    def _write(self, client: GrpcioClient, timeout_s: float) -> bool:
        began_s = time.monotonic()
        if client.call(PutRequest(key=KEY, value=VALUE), timeout_s).message is None:
            return False
        self.acknowledged_s.append(time.monotonic())
        self._began_s.append(began_s)
        return True
