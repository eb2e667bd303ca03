"""The latency of writes at a healthy follower, some time after the leader has become slow."""

import random
import statistics
import time
from contextlib import closing, nullcontext
from dataclasses import dataclass
from threading import Event
from typing import Final

from bench.headline.clusters import Server, Setup, started_cluster
from bench.headline.generators import KEY, VALUE, LoadFailed
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.faults.starvation import PERIOD_S, starved
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb.rpc_pb2 import PutRequest

SETTLING_S: Final = 30  # from the start of the fault to the measurement
_MEASURED_S: Final = 20  # at least


@dataclass(frozen=True, slots=True)
class SlowLeader:
    """A fault of the first leader, which lasts until the end of the run."""

    setup: Setup
    is_starved: bool = False
    round_trip_ms: float = 0  # between it and the others; 0: that of the setup

    def run(self, server: Server, seconds: float) -> float:
        """Return the median latency in milliseconds."""
        with started_cluster(self.setup, server) as cluster:
            slow, follower = cluster.leader(), cluster.followers()[0]
            if self.round_trip_ms:
                cluster.move_away(slow, self.round_trip_ms)
            with starved(slow) if self.is_starved else nullcontext():
                _put_latencies_ms(follower, SETTLING_S)
                # That follower may lead by now, which would save its clients a round trip.
                leader = cluster.leader()
                follower = next(each for each in cluster.members if each not in (slow, leader))
                latencies_ms = _put_latencies_ms(follower, max(seconds, _MEASURED_S))
                cluster.check_leader(leader)
            return statistics.median(latencies_ms)


def _put_latencies_ms(member: ServerProcess, seconds: float) -> list[float]:
    latencies_ms, pause, end_s = [], Event(), time.monotonic() + seconds
    with closing(GrpcioClient(member)) as client:
        while time.monotonic() < end_s:
            # Without this pause, most Puts would be sent while a starved leader runs.
            pause.wait(random.uniform(0, PERIOD_S))
            began_s = time.monotonic()
            result = client.call(PutRequest(key=KEY, value=VALUE))
            if result.message is None:
                raise LoadFailed(f"{member.label} has refused a write: {result.text}")
            latencies_ms.append((time.monotonic() - began_s) * 1000)
    return latencies_ms
