"""``python -m bench.plans``: how long it takes to delete a large folder and to bring it back, on twistedkv and etcd.

The times include planning. While the folder is deleted, one client watches it, and another one writes a key again and
again. As many other keys as the folder has are written before it comes back.
"""

import argparse
import sys
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import react

from bench.report import markdown
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, TwistedkvProcess
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanReceipt
from twistedkv.keyspace.plans.kinds import plan_bring_back, plan_delete, plan_revert, plan_undo
from twistedkv.keyspace.plans.plan import Plan
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_end
from twistedkv.scheduling.reactor import Reactor

SERVERS = {"twistedkv": TwistedkvProcess, "etcd-3.5": EtcdProcess, "etcd-3.7": Etcd37Process}
_FOLDER = b"/app/settings/"
_VALUE = b"v" * 100


class Measurement:
    """The figures of one server.

    Args:
        other: for the clients that watch and write meanwhile.
        server_cpu_s: returns the CPU time that the server has used.
    """

    def __init__(self, channel: Channel, other: Channel, keys: int, server_cpu_s: Callable[[], float]) -> None:
        self._channel = channel
        self._other = other
        self._keys = keys
        self._server_cpu_s = server_cpu_s
        self._is_deleting = False
        self.figures: dict[str, str] = {}

    async def run(self) -> None:
        """Fill in :attr:`figures`."""
        revision = await self._fill(_FOLDER)
        self._is_deleting = True
        writing = Deferred.fromCoroutine(self._write())
        watching = Deferred.fromCoroutine(self._watch(revision + 1))
        receipt = await self._time("delete", plan_delete(self._planner(), _FOLDER))
        largest_bytes = await watching
        self._is_deleting = False
        self.figures["delete: largest message for a watcher, MiB"] = f"{largest_bytes / (1 << 20):.1f}"
        self.figures["delete: slowest put of another client, s"] = f"{await writing:.2f}"
        await self._fill(b"/other/")
        receipt = await self._time("undo", plan_undo(self._planner(), receipt))
        await self._time("redo", plan_undo(self._planner(), receipt))
        await self._time("bring back", plan_bring_back(self._planner(), _FOLDER, revision))
        await self._time("delete again", plan_delete(self._planner(), _FOLDER))
        await self._time("revert", plan_revert(self._planner(), _FOLDER, revision))

    def _planner(self) -> Planner:
        return Planner(channel=self._channel, leases=LeasePolicy(), limit_bytes=1 << 30)

    async def _fill(self, prefix: bytes) -> int:
        """Write the keys, and return the revision."""
        for start in range(0, self._keys, 100):
            numbers = range(start, min(start + 100, self._keys))
            puts = [pb.PutRequest(key=b"%s%08d" % (prefix, number), value=_VALUE) for number in numbers]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=each) for each in puts])
            response = await self._channel.unary(methods.TXN, request)
        return response.header.revision

    async def _time(self, name: str, planning: Coroutine[Any, Any, Plan]) -> PlanReceipt:
        start_s, client_s, server_s = time.monotonic(), time.process_time(), self._server_cpu_s()
        plan = await planning
        application = PlanExecutor(self._channel, plan)
        async for _ in application.transactions():
            pass
        if application.done != self._keys:
            raise AssertionError(f"{name} has changed {application.done} keys")
        cpu = f"{time.process_time() - client_s:.1f} + {self._server_cpu_s() - server_s:.1f}"
        self.figures[f"{name}: s (CPU of client + server)"] = f"{time.monotonic() - start_s:.1f} ({cpu})"
        self.figures[f"{name}: transactions"] = str(len(plan.parts))
        return application.receipt

    async def _write(self) -> float:
        """Write while the folder is deleted, and return the time of the slowest put."""
        longest_s = 0.0
        while self._is_deleting:
            start_s = time.monotonic()
            await self._other.unary(methods.PUT, pb.PutRequest(key=b"/probe"))
            longest_s = max(longest_s, time.monotonic() - start_s)
        return longest_s

    async def _watch(self, revision: int) -> int:
        """Wait for all deletions, and return the size of the largest message."""
        stream = await self._other.stream(methods.WATCH)
        create = pb.WatchCreateRequest(key=_FOLDER, range_end=prefix_end(_FOLDER), start_revision=revision)
        stream.send(pb.WatchRequest(create_request=create))
        events = largest_bytes = 0
        async for response in stream:
            events += len(response.events)
            largest_bytes = max(largest_bytes, response.ByteSize())
            if events >= self._keys:
                break
        stream.cancel()
        return largest_bytes


async def measure(reactor: Reactor, names: list[str], keys: int) -> None:
    """Measure each of these servers, and print the table."""
    columns = []
    for name in names:
        with TemporaryDirectory() as directory:
            server = SERVERS[name](Path(directory))
            try:
                server.start()
                endpoints = [Endpoint.parse(server.address)]
                async with Channel(endpoints, reactor) as channel, Channel(endpoints, reactor, timeout_s=60) as other:
                    measurement = Measurement(channel, other, keys, server.cpu_seconds)
                    await measurement.run()
            finally:
                server.kill9()
        columns.append([name, *measurement.figures.values()])
    sys.stdout.write(f"{markdown([[f'{keys:,} keys', *measurement.figures], *columns])}\n")


def main(arguments: list[str]) -> None:
    """Run the measurements, and exit."""
    parser = argparse.ArgumentParser(prog="python -m bench.plans", description=__doc__)
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=list(SERVERS))
    parser.add_argument("--keys", type=int, default=100_000, help="in the folder (%(default)s)")
    options = parser.parse_args(arguments)
    react(lambda reactor: Deferred.fromCoroutine(measure(reactor, options.servers, options.keys)))


if __name__ == "__main__":
    main(sys.argv[1:])
