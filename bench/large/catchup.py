"""A follower that has missed more than the leader's log has."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

from bench.large.client import expect
from bench.large.dataset import DataSet, value_of
from bench.large.deployment import ETCD
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

PUTS_PER_S = 2_000
_IN_FLIGHT = 50
_VALUE_BYTES = 256
_SNAPSHOTS = "etcd_network_snapshot_receive_success"  # This metric counts the snapshots since the member's start.
_KEPT_S = 32  # Both servers keep their log for half a minute after a catch-up.


def measure_catch_up_under_writes(data: DataSet) -> None:
    """Measure a catch-up during which clients write, and check that twistedkv needs only one snapshot."""
    deployment = data.deployment
    follower = leave_behind(data)
    done = Event()

    def has_caught_up() -> bool:
        revision = deployment.status(data.leader).header.revision
        return deployment.status(follower).header.revision >= revision - PUTS_PER_S

    with data.connections() as connections, ThreadPoolExecutor(1) as thread:
        writing = thread.submit(connections.write, _steady_puts(follower, done), _IN_FLIGHT)
        try:
            with data.measuring(writes=True, starting=follower):
                until("the follower has caught up", has_caught_up)
                done.set()
                writing.result()
        finally:
            done.set()
    snapshots = deployment.metric(follower, _SNAPSHOTS)
    expect("by snapshot", bool(snapshots), True)
    if deployment.server != ETCD:
        expect("snapshots", snapshots, 1)


def leave_behind(data: DataSet) -> ServerProcess:
    """Stop a follower, and write until it needs a snapshot. Returns the follower."""
    if any(data.deployment.metric(each, _SNAPSHOTS) for each in data.deployment.members):
        Event().wait(_KEPT_S)
    follower = next(each for each in data.deployment.members if each is not data.leader)
    data.deployment.stop(follower)
    # Both servers drop the beginning of the log when it has twice --snapshot-catchup-entries.
    data.load([pb.PutRequest(key=b"filler")] * 11_000, 200)
    return follower


def _steady_puts(follower: ServerProcess, done: Event) -> Iterator[pb.PutRequest]:
    """Puts at a fixed rate, from the start of the follower until ``done``."""
    while not follower.running and not done.wait(0.01):
        pass
    began_s = time.monotonic()
    for number in count():
        if done.wait(max(0.0, began_s + number / PUTS_PER_S - time.monotonic())):
            return
        yield pb.PutRequest(key=b"filler", value=value_of(number, _VALUE_BYTES))
