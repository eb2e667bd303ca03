"""``python -m bench.neighbours``: how long a quiet client waits beside a noisy one, on etcd and on twistedkv.

The two clients are processes with different certificates. Every few milliseconds, the quiet one gets a key, puts it,
and waits for the event of its watch. Each row has a new server. Below the table, it lists each 99th
percentile beside a noisy client that is higher than etcd's.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import multiprocessing
import ssl
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from multiprocessing.synchronize import Event
from pathlib import Path
from time import perf_counter, sleep  # noqa: TID251 - sets the pace of the quiet client
from typing import Any, Final

from bench.connections import GrpcLoad
from bench.etcd import TwoPortEtcdProcess
from bench.load import allow_open_files, key_of
from bench.report import Figures, machine, markdown
from bench.streaming import FanOut, PutLoad, WatchLoad
from tests.support.load.loop import LoadError, Loop
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import PUT, RANGE
from twistedkv.protocols.grpc.client import GrpcClientConnection

LISTED_KEYS: Final = 20_000  # Each key has 1,000 bytes, so a list has 20 MB.

_SERVERS: Final[dict[str, type[ServerProcess]]] = {"etcd": TwoPortEtcdProcess, "twistedkv": TwistedkvProcess}
_PAUSE_S: Final = 0.005  # The pause between two requests of the quiet client.
_WARM_UP_S: Final = 1.0
_START_TIMEOUT_S: Final = 60.0
_QUIET_KEY: Final = b"quiet"
_WAITS: Final = ("get", "put", "event")

Noise = Callable[[Loop, Callable[[float], None]], None]
"""Adds the noisy client's connections to a loop. They call the function for each request that has ended."""


class _Uploads(GrpcLoad):
    """Sends large requests, of which the connection returns only a piece at a time."""

    def receive(self, data: bytes) -> bytes:
        return b"".join([super().receive(data), *iter(self._connection.take_output, b"")])


def _silence(loop: Loop, done: Callable[[float], None]) -> None:
    """Adds nothing."""


def _lists(loop: Loop, done: Callable[[float], None], *, loops: int) -> None:
    everything = pb.RangeRequest(key=key_of(0), range_end=key_of(LISTED_KEYS)).SerializeToString()
    for _ in range(loops):
        loop.add(GrpcLoad(RANGE.path, itertools.repeat(everything), LISTED_KEYS * 1000, 1, done))


def _puts(loop: Loop, done: Callable[[float], None], *, connections: int, streams: int, value_bytes: int) -> None:
    requests = itertools.cycle(_put_requests(100, value_bytes))
    for _ in range(connections):
        loop.add(_Uploads(PUT.path, requests, 1, streams, done))


def _watches(loop: Loop, done: Callable[[float], None]) -> None:
    fan_out = FanOut(loop, PutLoad(key_of(0), bytes(256)), 2, done)
    fan_out.start([WatchLoad(key_of(0), 500, fan_out.got) for _ in range(10)], 5000)


def _put_requests(keys: int, value_bytes: int) -> list[bytes]:
    return [pb.PutRequest(key=key_of(each), value=bytes(value_bytes)).SerializeToString() for each in range(keys)]


@dataclass(frozen=True, slots=True)
class Row:
    """One kind of noisy client."""

    name: str  # on the command line
    title: str
    noise: Noise
    needs_keys: bool = False


ROWS: Final = (
    Row("alone", "nobody", _silence),
    Row("list-1", "one loop of 20 MB lists", partial(_lists, loops=1), needs_keys=True),
    Row("list-32", "32 loops of 20 MB lists", partial(_lists, loops=32), needs_keys=True),
    Row("put-500", "500 puts in flight", partial(_puts, connections=5, streams=100, value_bytes=256)),
    Row("put-500x1", "the same on 500 connections", partial(_puts, connections=500, streams=1, value_bytes=256)),
    Row("put-large", "50 puts of 500 kB in flight", partial(_puts, connections=5, streams=10, value_bytes=500_000)),
    Row("watch-5000", "5,000 busy watches", _watches),
)


class _Caller:
    """A connection that makes one call at a time."""

    def __init__(self) -> None:
        self.in_flight = 0
        self._connection = GrpcClientConnection()

    def start(self) -> bytes:
        self._connection.start()
        return self._connection.take_output()

    def receive(self, data: bytes) -> bytes:
        self._connection.receive(data)
        return self._connection.take_output()

    def call(self, path: str, message: bytes) -> bytes:
        """The bytes that make a call."""
        self.in_flight += 1
        self._connection.call(path, message, self._on_reply)
        return self._connection.take_output()

    def _on_reply(self, code: int, text: str, _: bytes) -> None:
        if code:
            raise LoadError(f"the quiet client got status {code}: {text}")
        self.in_flight -= 1


@dataclass(slots=True)
class Outcome:
    """What one server has done in one row, over all passes."""

    waits: dict[str, Figures] = field(default_factory=lambda: {name: Figures() for name in _WAITS})
    noisy: Figures = field(default_factory=Figures)


def _be_quiet(loop: Loop, seconds: float, waits: dict[str, Figures]) -> None:
    """Get, put and watch for so long. An event's wait begins with its put."""
    event_times: list[float] = []
    caller, watch = _Caller(), WatchLoad(_QUIET_KEY, 1, lambda _: event_times.append(perf_counter()))

    def note(name: str, waited_s: float) -> None:
        if perf_counter() > begin_s:
            waits[name].latencies_us.append(round(waited_s * 1e6))

    def ask(name: str, path: str, message: bytes) -> float:
        sleep(_PAUSE_S)
        asked_s = perf_counter()
        loop.send(caller, caller.call(path, message))
        while caller.in_flight:
            loop.turn()
        note(name, perf_counter() - asked_s)
        return asked_s

    loop.add(caller)
    loop.add(watch)
    while not watch.created:
        loop.turn()
    get = pb.RangeRequest(key=_QUIET_KEY).SerializeToString()
    put = pb.PutRequest(key=_QUIET_KEY, value=bytes(256)).SerializeToString()
    begin_s = perf_counter() + _WARM_UP_S
    while perf_counter() < begin_s + seconds:
        ask("get", RANGE.path, get)
        put_s = ask("put", PUT.path, put)
        while not event_times:
            loop.turn()
        note("event", event_times.pop() - put_s)


def _be_noisy(noise: Noise, connect: Callable[[], Loop], ready: Event, count: Any) -> None:
    """Run until the process is terminated."""

    def done(_: float) -> None:
        count.value += 1

    loop = connect()
    noise(loop, done)
    ready.set()
    while True:
        loop.turn()


def _loop_of(server: ServerProcess, *, is_quiet: bool) -> Loop:
    tls = server.tls
    assert tls is not None
    context = ssl.create_default_context(cafile=str(tls.ca))
    # The server's certificate is also valid for clients, and has another name.
    context.load_cert_chain(*((tls.server_cert, tls.server_key) if is_quiet else (tls.client_cert, tls.client_key)))
    context.set_alpn_protocols(["h2"])
    return Loop(("127.0.0.1", server.port), context)


def _fill(server: ServerProcess) -> None:
    loop = _loop_of(server, is_quiet=False)
    loop.add(GrpcLoad(PUT.path, iter(_put_requests(LISTED_KEYS, 1000)), 1, 100, lambda _: None))
    while loop.in_flight:
        loop.turn()
    loop.close()


def measure(server: ServerProcess, row: Row, seconds: float, outcome: Outcome) -> None:
    """Run both clients once.

    Raises:
        LoadError: one of them has got an error.
    """
    if row.needs_keys:
        _fill(server)
    forking = multiprocessing.get_context("fork")
    ready, count = forking.Event(), forking.RawValue("q", 0)
    noisy = forking.Process(target=_be_noisy, args=(row.noise, partial(_loop_of, server, is_quiet=False), ready, count))
    noisy.start()
    loop = _loop_of(server, is_quiet=True)
    try:
        if ready.wait(_START_TIMEOUT_S):
            began_s, before = perf_counter(), count.value
            _be_quiet(loop, seconds, outcome.waits)
            outcome.noisy.seconds += perf_counter() - began_s
            outcome.noisy.count += count.value - before
        if not (ready.is_set() and noisy.is_alive() and (count.value or row.noise is _silence)):
            raise LoadError(f"the noisy client has failed; {server.label} logged:\n{server.log_tail()}")
    finally:
        loop.close()
        noisy.terminate()
        noisy.join()


def table(outcomes: dict[Row, dict[str, Outcome]], names: Sequence[str]) -> str:
    """The 99th percentiles and the noisy client's rate, with the servers side by side in each cell."""

    def column(heading: str, cell: Callable[[Outcome], str]) -> list[str]:
        return [heading, *(" / ".join(cell(servers[name]) for name in names) for servers in outcomes.values())]

    def slowest(wait: str, outcome: Outcome) -> str:
        return f"{outcome.waits[wait].percentile(99):.1f}"

    columns = [[f"beside ({' / '.join(names)})", *(row.title for row in outcomes)]]
    columns += [column(f"{wait}, p99 ms", partial(slowest, wait)) for wait in _WAITS]
    columns.append(column("noisy requests per second", lambda outcome: f"{outcome.noisy.rate:,.0f}"))
    return markdown(columns)


def misses(outcomes: dict[Row, dict[str, Outcome]]) -> list[str]:
    """Where twistedkv is slower than etcd beside a noisy client."""
    found = []
    for (row, servers), wait in itertools.product(outcomes.items(), _WAITS):
        slowest = {name: outcome.waits[wait].percentile(99) for name, outcome in servers.items()}
        if row.noise is not _silence and slowest.get("twistedkv", 0.0) > slowest.get("etcd", inf):
            found.append(f"Slower than etcd: {wait} beside {row.title}.")
    return found


def main(arguments: list[str]) -> None:
    """Run the measurements and print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.neighbours", description="A quiet and a noisy client.")
    by_name = {row.name: row for row in ROWS}
    parser.add_argument("--rows", default=",".join(by_name), help=f"comma list of {', '.join(by_name)}")
    parser.add_argument("--servers", default="etcd,twistedkv", help="comma list, in the order of their turns")
    parser.add_argument("--seconds", type=float, default=6.0, help="for each row and pass")
    parser.add_argument("--passes", type=int, default=2, help="turns of each server")
    chosen = parser.parse_args(arguments)
    wanted, names = chosen.rows.split(","), chosen.servers.split(",")
    for name in [*(set(wanted) - set(by_name)), *(set(names) - set(_SERVERS))]:
        parser.error(f"there is no {name!r}; rows: {', '.join(by_name)}; servers: {', '.join(_SERVERS)}")
    allow_open_files(4096)
    gc.disable()
    outcomes = {by_name[each]: {name: Outcome() for name in names} for each in wanted}
    for _, row, name in itertools.product(range(chosen.passes), outcomes, names):
        sys.stderr.write(f"{name} beside {row.title}\n")
        with tempfile.TemporaryDirectory() as scratch:
            cluster = ClusterOfProcesses(Path(scratch), [_SERVERS[name]], (), secure=True)
            try:
                cluster.start()
                measure(cluster.leader(), row, chosen.seconds, outcomes[row][name])
            finally:
                cluster.kill_all()
    sys.stdout.write("\n".join([table(outcomes, names), "", machine(), *misses(outcomes), ""]))


if __name__ == "__main__":
    main(sys.argv[1:])
