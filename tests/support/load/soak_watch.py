"""Many watchers under load. Each must receive all changes of its key, once and in order.

A thousand watchers watch a hundred keys, while fifty clients write as fast as they get responses. One more watcher of
all keys only starts reading when the others have finished. The events are compared with the responses that the writers
got. One event loop in one process runs all clients.
"""

import re
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import chain
from random import Random

from tests.support.clients.v3 import connect_http
from tests.support.load.loop import Loop
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.grpc.client import GrpcClientConnection

WATCH, PUT = "/etcdserverpb.Watch/Watch", "/etcdserverpb.KV/Put"
_PREFIX, _PREFIX_END = b"soak/", b"soak0"
_VALUE_BYTES = 500
_TIMEOUT_S = HANG_S


class SoakFailed(Exception):
    """A watcher missed an event, or received a wrong one."""


@dataclass(frozen=True, slots=True)
class SoakResult:
    """The result of a successful run."""

    puts: int
    events: int
    rss_before: int  # of the server in bytes, after a third of the time
    rss_after: int  # at the end of the writing
    slow_watchers: int  # as the server counts them, at the end of the writing


class Watched:
    """One watch and the events it received."""

    def __init__(self, key: bytes, range_end: bytes = b"") -> None:
        self.request = pb.WatchCreateRequest(key=key, range_end=range_end)
        self.key = key
        self.created = False
        self.revisions: list[int] = []

    def on_message(self, message: bytes) -> None:
        """Process a response."""
        response = pb.WatchResponse.FromString(message)
        if response.created:
            self.created = True
        elif response.canceled or not response.events:
            raise SoakFailed(f"the watch of {self.key!r} got {response}")
        for event in response.events:
            if not self.request.range_end and event.kv.key != self.key:
                raise SoakFailed(f"the watch of {self.key!r} got {event.kv.key!r}")
            self.revisions.append(event.kv.mod_revision)


class Watches:
    """Watches over one connection, each on its own stream."""

    in_flight = 0

    def __init__(self, watches: list[Watched]) -> None:
        self.watches = watches
        self._connection = GrpcClientConnection()

    def start(self) -> bytes:
        """The first bytes to send."""
        self._connection.start()
        for watch in self.watches:
            stream = self._connection.open_stream(WATCH, watch.on_message, self._on_end)
            stream.send(pb.WatchRequest(create_request=watch.request).SerializeToString())
        return self._connection.take_output()

    def receive(self, data: bytes) -> bytes:
        """Process received data, and return the data to send."""
        self._connection.receive(data)
        return self._connection.take_output()

    def _on_end(self, code: int, text: str) -> None:
        raise SoakFailed(f"a watch ended with {code}: {text}")


class SoakWriter:
    """Consecutive puts over one connection.

    Args:
        keys: to choose from.
        dice: chooses.
        history: revisions by key, as they are answered.
    """

    def __init__(self, keys: list[bytes], dice: Random, history: dict[bytes, list[int]]) -> None:
        self.in_flight = 0
        self.writing = True
        self._keys = keys
        self._dice = dice
        self._history = history
        self._connection = GrpcClientConnection()

    def start(self) -> bytes:
        """The first bytes to send."""
        self._connection.start()
        return self._next()

    def receive(self, data: bytes) -> bytes:
        """Process received data, and return the data to send."""
        self._connection.receive(data)
        return self._next()

    def _next(self) -> bytes:
        if self.writing and not self.in_flight:
            self.in_flight = 1
            key = self._dice.choice(self._keys)

            def on_reply(code: int, text: str, message: bytes) -> None:
                if code:
                    raise SoakFailed(f"a put failed with {code}: {text}")
                self.in_flight = 0
                self._history[key].append(pb.PutResponse.FromString(message).header.revision)

            request = pb.PutRequest(key=key, value=self._dice.randbytes(_VALUE_BYTES))
            self._connection.call(PUT, request.SerializeToString(), on_reply)
        return self._connection.take_output()


def soak(
    server: ServerProcess, seconds: float, watchers: int = 1_000, keys: int = 100, writers: int = 50, seed: int = 1
) -> SoakResult:
    """Run the test against a running server.

    Raises:
        SoakFailed: a watcher did not see exactly the history, in its order.
    """
    loop = Loop(("127.0.0.1", server.port), server.tls.client_context("h2") if server.tls else None)
    names = [b"%s%03d" % (_PREFIX, number) for number in range(keys)]
    history: dict[bytes, list[int]] = defaultdict(list)
    all_watches = [Watched(names[number % keys]) for number in range(watchers)]
    connections = [Watches(all_watches[start : start + 50]) for start in range(0, watchers, 50)]
    lazy = Watches([Watched(_PREFIX, _PREFIX_END)])
    sources = [SoakWriter(names, Random(seed * 1_000 + number), history) for number in range(writers)]
    try:
        for load in (*connections, lazy):
            loop.add(load)
        _until(loop, lambda: all(watch.created for watch in (*all_watches, *lazy.watches)), "watches are not confirmed")
        loop.stop_reading(lazy)
        for source in sources:
            loop.add(source)
        end = time.monotonic() + seconds
        rss_before = 0
        while (now := time.monotonic()) < end:
            loop.turn()
            if not rss_before and end - now < seconds * 2 / 3:
                rss_before = server.rss_bytes()
        rss_after, slow = server.rss_bytes(), slow_watchers(server)
        for source in sources:
            source.writing = False
        _until(loop, lambda: not any(source.in_flight for source in sources), "puts are not answered")
        wanted = {key: sorted(revisions) for key, revisions in history.items()}
        _until(
            loop,
            lambda: all(len(watch.revisions) >= len(wanted.get(watch.key, ())) for watch in all_watches),
            "events are missing",
        )
        loop.read_again(lazy)
        total = sum(map(len, wanted.values()))
        _until(loop, lambda: len(lazy.watches[0].revisions) >= total, "events of the one that did not read are missing")
    finally:
        loop.close()
    for watch in all_watches:
        if watch.revisions != wanted.get(watch.key, []):
            raise SoakFailed(f"a watch of {watch.key!r} saw something else than what happened")
    if lazy.watches[0].revisions != sorted(chain.from_iterable(wanted.values())):
        raise SoakFailed("the watch that did not read for long saw something else than what happened")
    return SoakResult(total, sum(len(watch.revisions) for watch in all_watches), rss_before, rss_after, slow)


def visit(server: ServerProcess, watches: int = 1_000, connections: int = 100) -> None:
    """Watch keys with gRPC and with both HTTP APIs, and then disconnect. The server must have no TLS.

    Each visit uses the same keys, so that the server's cache of request heads does not grow.
    """
    requests = (
        ("/kv/{}/", {"Accept": "text/event-stream"}),
        ("/v2/keys/{}?wait=true", {}),
    )
    with ExitStack() as stack:
        for number in range(connections):
            for target, headers in requests:
                connection = stack.enter_context(closing(connect_http(server, _TIMEOUT_S)))
                connection.request("GET", target.format(number), headers=headers)
                if stack.enter_context(connection.getresponse()).status != 200:
                    raise SoakFailed(f"{target} was refused")
        loop = stack.enter_context(closing(Loop(("127.0.0.1", server.port), None)))
        all_watches = [Watched(b"%d" % number) for number in range(watches)]
        for start in range(0, watches, 50):
            loop.add(Watches(all_watches[start : start + 50]))
        _until(loop, lambda: all(watch.created for watch in all_watches), "watches are not confirmed")


def slow_watchers(server: ServerProcess) -> int:
    """Return the number of slow watchers, from the server's metrics."""
    context = server.tls.client_context("http/1.1") if server.tls else None
    with urllib.request.urlopen(f"{server.endpoint}/metrics", context=context, timeout=_TIMEOUT_S) as answer:
        found = re.search(rb"^etcd_debugging_mvcc_slow_watcher_total (\d+)", answer.read(), re.MULTILINE)
    if found is None:
        raise SoakFailed("the server does not count slow watchers")
    return int(found[1])


def _until(loop: Loop, done: Callable[[], bool], trouble: str) -> None:
    deadline = time.monotonic() + _TIMEOUT_S
    while not done():
        loop.turn()
        if time.monotonic() > deadline:
            raise SoakFailed(f"{trouble} after {_TIMEOUT_S:.0f} s")
