"""The leader's CPU time for reads and watchers that it serves itself, and for the same on two replicas.

Run by ``python -m bench.replicas``. The leader is the only voter, or with ``--voters=3`` one of three. It has no
replicas yet while it serves the clients itself. All connections use TLS.
"""

import argparse
import itertools
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from bench.connections import GrpcLoad
from bench.streaming import FanOut, PutLoad, WatchLoad
from tests.support.clients.v3 import GrpcioClient
from tests.support.load.loop import ConnectionLoad, Loop
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

REPLICAS = 2
CONNECTIONS = 50  # Each connection has one read in flight, or an equal share of the watchers.
_KEY, _VALUE = b"bench/replicas", b"v" * 256


class SpreadLoop(Loop):
    """Opens each connection to the next of several servers."""

    def __init__(self, servers: Sequence[ServerProcess]) -> None:
        tls = servers[0].tls
        assert tls is not None
        self._addresses = itertools.cycle([(each.host, each.port) for each in servers])
        super().__init__((servers[0].host, servers[0].port), tls.client_context("h2"))

    def add(self, load: ConnectionLoad) -> None:
        self._address = next(self._addresses)
        super().add(load)


def reading(loop: Loop, reads: int) -> Callable[[], bool]:
    """Start linearizable reads of one key. Returns a function that says whether all are answered."""
    requests = itertools.repeat(pb.RangeRequest(key=_KEY).SerializeToString(), reads)
    answered: list[float] = []
    for _ in range(CONNECTIONS):
        loop.add(GrpcLoad("/etcdserverpb.KV/Range", requests, len(_VALUE), 1, answered.append))
    return lambda: len(answered) == reads


def watching(loop: Loop, watchers: int, puts: int) -> Callable[[], bool]:
    """Start watchers of one key, and one put after the other. Returns a function that says whether all have arrived."""
    delivered: list[float] = []
    fan_out = FanOut(loop, PutLoad(_KEY, _VALUE), 1, delivered.append)
    each = watchers // CONNECTIONS
    fan_out.start([WatchLoad(_KEY, each, fan_out.got) for _ in range(CONNECTIONS)], each * CONNECTIONS)
    return lambda: len(delivered) >= puts


def measure(
    leader: ServerProcess, serving: Sequence[ServerProcess], start: Callable[[Loop], Callable[[], bool]]
) -> tuple[float, float]:
    """Run a load on these servers. Returns the CPU seconds of the leader, and of the other servers among them."""
    servers = [leader, *(each for each in serving if each is not leader)]
    before = [each.cpu_nanoseconds() for each in servers]
    with closing(SpreadLoop(serving)) as loop:
        is_done = start(loop)
        while not is_done():
            loop.turn()
        used_s = [(each.cpu_nanoseconds() - began) / 1e9 for each, began in zip(servers, before, strict=True)]
    return used_s[0], sum(used_s[1:])


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("reads", 100_000), ("watchers", 1_000), ("puts", 1_000), ("voters", 1)):
        parser.add_argument(f"--{name}", type=int, default=default)
    size = parser.parse_args()
    if size.watchers <= 0 or size.watchers % CONNECTIONS:
        parser.error(f"--watchers must be a multiple of {CONNECTIONS}")
    loads: dict[str, Callable[[Loop], Callable[[], bool]]] = {
        f"{size.reads:,} linearizable reads": lambda loop: reading(loop, size.reads),
        f"{size.puts:,} puts to {size.watchers:,} watchers": lambda loop: watching(loop, size.watchers, size.puts),
    }
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = ClusterOfProcesses(directory, [TwistedkvProcess] * size.voters, (f"--max-learners={REPLICAS}",))
        stack.callback(cluster.kill_all)
        cluster.start()
        leader = cluster.leader()
        with closing(GrpcioClient(leader)) as client:
            client.call(pb.PutRequest(key=_KEY, value=_VALUE))
        alone = {name: measure(leader, [leader], start)[0] for name, start in loads.items()}
        replicas = [cluster.join_replica() for _ in range(REPLICAS)]
        spread = {name: measure(leader, replicas, start) for name, start in loads.items()}
        if cluster.leader() is not leader:
            sys.exit("the leader has changed; run this again")
    sys.stdout.write("| work | leader serves it | leader, with replicas | both replicas |\n")
    sys.stdout.write("| --- | ---: | ---: | ---: |\n")
    for name in loads:
        sys.stdout.write(f"| {name} | {' | '.join(f'{each:.2f} s' for each in (alone[name], *spread[name]))} |\n")


if __name__ == "__main__":
    main()
