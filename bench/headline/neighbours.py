"""How long a quiet client waits beside a noisy one.

The two clients are processes with different certificates. Every few milliseconds, the quiet one gets a key, puts it,
and waits for the event of its watch.
"""

import gc
import itertools
import multiprocessing
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from multiprocessing.synchronize import Event
from time import perf_counter, sleep  # noqa: TID251 - sets the pace of the quiet client
from typing import Any, Final

from bench.connections import GrpcLoad
from bench.headline.clusters import Server, Setup, started_cluster
from bench.load import allow_open_files, key_of
from bench.report import Figures
from bench.streaming import FanOut, PutLoad, WatchLoad
from tests.support.load.loop import LoadError, Loop
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import PUT, RANGE
from twistedkv.protocols.grpc.client import GrpcClientConnection

LISTED_KEYS: Final = 20_000  # Each key has 1,000 bytes, so a list has 20 MB.

_PAUSE_S: Final = 0.005  # The pause between two requests of the quiet client.
_WARM_UP_S: Final = 1.0
_START_TIMEOUT_S: Final = 60.0
_QUIET_KEY: Final = b"quiet"
_OPEN_FILES: Final = 4096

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


_LISTS: Final[dict[str, Noise]] = {
    "One loop of 20 MB lists": partial(_lists, loops=1),
    "32 loops of 20 MB lists": partial(_lists, loops=32),
}
NOISES: Final[dict[str, Noise]] = {
    "None": _silence,
    **_LISTS,
    "500 puts in flight": partial(_puts, connections=5, streams=100, value_bytes=256),
    "The same on 500 connections": partial(_puts, connections=500, streams=1, value_bytes=256),
    "50 puts of 500 kB in flight": partial(_puts, connections=5, streams=10, value_bytes=500_000),
    "5,000 busy watches": _watches,
}


@dataclass(frozen=True, slots=True)
class Waits:
    """The figures of one run."""

    p99_ms: dict[str, float]  # of the quiet client, for "get", "put" and "event"
    noisy_rate: float


@dataclass(frozen=True, slots=True)
class Neighbours:
    """A quiet and a noisy client of the leader."""

    setup: Setup
    noise: str  # a key of NOISES

    def run(self, server: Server, seconds: float) -> Waits:
        """Run both clients on a new cluster. Raises :class:`LoadError` if one of them gets an error."""
        allow_open_files(_OPEN_FILES)
        with started_cluster(self.setup, server) as cluster:
            if self.noise in _LISTS:
                _fill(cluster.leader())
            gc.disable()
            try:
                return _measure(cluster.leader(), NOISES[self.noise], seconds)
            finally:
                gc.enable()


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


def _be_quiet(loop: Loop, seconds: float) -> dict[str, float]:
    """Get, put and watch for so long, and return the 99th percentiles. An event's wait begins with its put."""
    waits = {name: Figures() for name in ("get", "put", "event")}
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
    return {name: figures.percentile(99) for name, figures in waits.items()}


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


def _measure(server: ServerProcess, noise: Noise, seconds: float) -> Waits:
    forking = multiprocessing.get_context("fork")
    ready, count = forking.Event(), forking.RawValue("q", 0)
    noisy = forking.Process(target=_be_noisy, args=(noise, partial(_loop_of, server, is_quiet=False), ready, count))
    noisy.start()
    loop = _loop_of(server, is_quiet=True)
    try:
        if ready.wait(_START_TIMEOUT_S):
            began_s, before = perf_counter(), count.value
            waits = Waits(_be_quiet(loop, seconds), (count.value - before) / (perf_counter() - began_s))
            if noisy.is_alive() and (count.value or noise is _silence):
                return waits
        raise LoadError(f"the noisy client has failed; {server.label} logged:\n{server.log_tail()}")
    finally:
        loop.close()
        noisy.terminate()
        noisy.join()
