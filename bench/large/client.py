"""The benchmark's clients: grpcio for single calls of any size, and cheaper connections for many calls or watches."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import grpc
from google.protobuf.message import Message

from tests.support.clients.v3 import BY_REQUEST, SNAPSHOT, WATCH, Rpc
from tests.support.load.loop import LoadError, Loop
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event
from twistedkv.protocols.grpc.client import GrpcClientConnection
from twistedkv.scheduling.slices import in_slices

TIMEOUT_S = 300.0
_WATCHES_PER_CONNECTION = 100


def expect(what: str, found: object, expected: object) -> None:
    """Raise :class:`LoadError` unless a part of an answer is as expected."""
    if found != expected:
        raise LoadError(f"{what}: expected {expected!r:.200}, but got {found!r:.200}")


class Client:
    """A connection of grpcio."""

    def __init__(self, address: str, tls: TLSFiles) -> None:
        options = [
            ("grpc.max_receive_message_length", -1),
            ("grpc.use_local_subchannel_pool", 1),  # else all clients of a process share one connection
            ("grpc.enable_http_proxy", 0),
        ]
        files = (each.read_bytes() for each in (tls.ca, tls.client_key, tls.client_cert))
        self.channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options)

    def call(self, request: Message) -> Any:
        """Make a call, and return the parsed response."""
        return BY_REQUEST[type(request)].response.FromString(self.begin(request).result())

    def begin(self, request: Message) -> grpc.Future:
        """Begin a call. Its result is not parsed, so that the client's work can wait until after a measurement."""
        method = self.channel.unary_unary(BY_REQUEST[type(request)].path)
        return method.future(request.SerializeToString(), timeout=TIMEOUT_S, wait_for_ready=True)

    def snapshot(self) -> Iterator[bytes]:
        """The parts of a snapshot. The last part is its checksum."""
        method = self.channel.unary_stream(SNAPSHOT.path, response_deserializer=pb.SnapshotResponse.FromString)
        return (response.blob for response in method(b"", timeout=TIMEOUT_S))

    def close(self) -> None:
        """Close the connection."""
        self.channel.close()


class Connections(Loop):
    """Connections to one member, which make progress only inside the methods of this class."""

    def __init__(self, member: ServerProcess, protocol: str = "h2") -> None:
        assert member.tls is not None
        port = member.port if protocol == "h2" else member.http_port
        super().__init__((member.host, port), member.tls.client_context(protocol))

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Send and receive until ``condition`` holds."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline_s:
                raise LoadError(f"responses are still missing after {TIMEOUT_S:.0f} s")
            self.turn()

    def call[T](self, requests: Iterable[Message], in_flight: int, keep: Callable[[Any], T]) -> list[T]:
        """Make calls over a new connection, and return what ``keep`` makes of the response to each."""
        calls = _Calls(iter(requests), in_flight, keep)
        self.add(calls)
        self.run_until(lambda: not calls.in_flight)
        return calls.results

    def write(self, requests: Iterable[Message], in_flight: int) -> list[int]:
        """Make writes, and return the revision of each. The comparisons of a transaction must hold."""
        return self.call(requests, in_flight, _revision_of)

    def watch(self, requests: Sequence[pb.WatchCreateRequest], on_events: Callable[[Sequence[Event]], object]) -> None:
        """Create watches, and wait until the server has confirmed them."""
        streams = [_Watches(some, on_events) for some in in_slices(requests, _WATCHES_PER_CONNECTION)]
        for stream in streams:
            self.add(stream)
        self.run_until(lambda: not any(stream.in_flight for stream in streams))


class _GrpcLoad:
    def __init__(self) -> None:
        self.in_flight = 0
        self._connection = GrpcClientConnection()
        self._connection.start()

    def start(self) -> bytes:
        return self._output()

    def receive(self, data: bytes) -> bytes:
        self._connection.receive(data)
        return self._output()

    def _output(self) -> bytes:
        return b"".join(iter(self._connection.take_output, b""))  # each call returns a limited amount


class _Calls(_GrpcLoad):
    def __init__(self, requests: Iterator[Message], in_flight: int, keep: Callable[[Any], object]) -> None:
        super().__init__()
        self.results: list[Any] = []
        self._requests = requests
        self._keep = keep
        for _ in range(in_flight):
            self._send()

    def _send(self) -> None:
        if (request := next(self._requests, None)) is not None:
            rpc = BY_REQUEST[type(request)]
            on_reply = partial(self._on_reply, len(self.results), rpc)
            self.results.append(None)
            self.in_flight += 1
            self._connection.call(rpc.path, request.SerializeToString(), on_reply)

    def _on_reply(self, number: int, rpc: Rpc, code: int, text: str, message: bytes) -> None:
        if code:
            raise LoadError(f"{rpc.path} failed with {code}: {text}")
        self.results[number] = self._keep(rpc.response.FromString(message))
        self.in_flight -= 1
        self._send()


class _Watches(_GrpcLoad):
    def __init__(
        self, requests: Sequence[pb.WatchCreateRequest], on_events: Callable[[Sequence[Event]], object]
    ) -> None:
        super().__init__()
        self.in_flight = len(requests)  # not yet confirmed
        self._on_events = on_events
        stream = self._connection.open_stream(WATCH.path, self._on_message, self._on_end)
        for request in requests:
            stream.send(pb.WatchRequest(create_request=request).SerializeToString())

    def _on_message(self, message: bytes) -> None:
        response = pb.WatchResponse.FromString(message)
        if response.canceled:
            raise LoadError(f"a watch was cancelled: {response}")
        self.in_flight -= response.created
        if response.events:
            self._on_events(response.events)

    def _on_end(self, code: int, text: str) -> None:
        raise LoadError(f"a stream of watches ended with {code}: {text}")


def _revision_of(response: Any) -> int:
    expect("the comparisons hold", getattr(response, "succeeded", True), True)
    return response.header.revision
