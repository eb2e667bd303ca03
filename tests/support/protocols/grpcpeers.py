"""Support for tests of the gRPC codec: a client that uses the ``h2`` library, in memory, and simple methods."""

from collections.abc import Callable, Iterable
from struct import pack
from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.settings

from twistedkv.errors import KeyNotFoundError
from twistedkv.pb import rpc_pb2
from twistedkv.pb.methods import KEYS, Method, StreamingKind
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.keepalive import DEFAULT_KEEPALIVE, KeepaliveSettings
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.rpc import Call, CallObserver, CallPeer, MethodTable, ServerMethod

PUT = "/etcdserverpb.KV/Put"
BROKEN = "/etcdserverpb.KV/Broken"
LATER = "/etcdserverpb.KV/Later"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
COLLECT = "/etcdserverpb.KV/Collect"
WATCH = "/etcdserverpb.Watch/Watch"
PEER = CallPeer("192.0.2.1", 4711, "client", True)

Headers = list[tuple[str, str]]


def framed(message: bytes, flag: int = 0) -> bytes:
    """A gRPC message with its prefix."""
    return pack(">BI", flag, len(message)) + message


def put_bytes(key: bytes = b"k", value: bytes = b"v") -> bytes:
    """A PutRequest."""
    return rpc_pb2.PutRequest(key=key, value=value).SerializeToString()


class ToyService:
    """One method of each kind; records their calls."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.cancelled: list[Call] = []
        self.messages: list[bytes] = []
        self.half_closed = 0
        self.writable_again = 0
        self.failures: list[tuple[BaseException, str]] = []

    def table(self) -> MethodTable:
        """A table of the methods."""
        put, range_ = rpc_pb2.PutRequest, rpc_pb2.RangeResponse
        kinds: list[tuple[str, StreamingKind, Callable[[Call], None]]] = [
            (PUT, StreamingKind.UNARY, self.put),
            (BROKEN, StreamingKind.UNARY, self.broken),
            (LATER, StreamingKind.UNARY, self.later),
            (SNAPSHOT, StreamingKind.SERVER_STREAM, self.snapshot),
            (COLLECT, StreamingKind.CLIENT_STREAM, self.collect),
            (WATCH, StreamingKind.BIDI, self.watch),
        ]
        return MethodTable(
            ServerMethod(Method(path, put, range_, access=KEYS, kind=kind), handler) for path, kind, handler in kinds
        )

    def put(self, call: Call) -> None:
        """Return the request, or fail with etcd's error if the key is empty."""
        self.calls.append(call)
        request = rpc_pb2.PutRequest.FromString(call.message)
        if not request.key:
            call.fail(KeyNotFoundError())
        else:
            call.reply(call.message)

    def broken(self, call: Call) -> None:
        """Raise an unexpected exception."""
        raise LookupError("no such thing")

    def later(self, call: Call) -> None:
        """Record the call, which the test must answer."""
        self._keep(call)

    def snapshot(self, call: Call) -> None:
        """Send three messages and end the call."""
        self._keep(call)
        for number in range(3):
            call.send(b"%d" % number + call.message)
        call.finish()

    def collect(self, call: Call) -> None:
        """Return all messages of the request stream in one response."""
        self._keep(call)
        call.on_message = self.messages.append
        call.on_half_close = lambda: call.reply(b"".join(self.messages))

    def watch(self, call: Call) -> None:
        """Echo each message until the client ends its stream."""
        self._keep(call)

        def on_message(message: bytes) -> None:
            self.messages.append(message)
            call.send(b"echo " + message)

        def on_half_close() -> None:
            self.half_closed += 1
            call.finish()

        call.on_message = on_message
        call.on_half_close = on_half_close

    def log_failure(self, error: BaseException, path: str) -> None:
        """Record what a server would log."""
        self.failures.append((error, path))

    def _keep(self, call: Call) -> None:
        self.calls.append(call)
        call.on_cancel = lambda: self.cancelled.append(call)

        def on_writable() -> None:
            self.writable_again += 1

        call.on_writable = on_writable


class StreamResponse:
    """The response on one stream."""

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.trailers: dict[str, str] = {}
        self.body = b""
        self.ended = False
        self.reset: int | None = None

    @property
    def status(self) -> tuple[int, str]:
        """grpc-status and grpc-message, from the trailers, or from the headers if there are no trailers."""
        fields = self.trailers or self.headers
        return int(fields["grpc-status"]), fields["grpc-message"]

    @property
    def messages(self) -> list[bytes]:
        """The messages in the body."""
        found, at = [], 0
        while at < len(self.body):
            size = int.from_bytes(self.body[at + 1 : at + 5], "big")
            found.append(self.body[at + 5 : at + 5 + size])
            at += 5 + size
        return found


class H2Client:
    """The ``h2`` library as a client of one ``GrpcServerConnection``; ``pump`` transfers data in both directions."""

    def __init__(
        self,
        limits: HTTP2Limits | None = None,
        max_message_bytes: int = 2097152,
        observer: CallObserver | None = None,
        cut: Callable[[bytes], Iterable[bytes]] = lambda data: (data,),
        settings: dict[int, int] | None = None,
        keepalive: KeepaliveSettings = DEFAULT_KEEPALIVE,
        table: MethodTable | None = None,
    ) -> None:
        self.service = ToyService()
        self.server = GrpcServerConnection(
            table or self.service.table(),
            PEER,
            limits or HTTP2Limits(),
            max_message_bytes,
            self.service.log_failure,
            observer,
            keepalive,
        )
        self.announced = 0
        self.now_s = 100.0
        self.answers: dict[int, StreamResponse] = {}
        self.goaway: h2.events.ConnectionTerminated | None = None
        self.goaways: list[Any] = []
        self.auto_ack = True  # acknowledge received data, so that the server can send more
        self._bodies: dict[int, tuple[bytes, bool]] = {}  # data not sent yet, by stream, and whether it ends the stream
        self._cut = cut
        config = h2.config.H2Configuration(
            client_side=True, validate_outbound_headers=False, normalize_outbound_headers=False, header_encoding="utf-8"
        )
        self.h2 = h2.connection.H2Connection(config)
        if settings:
            self.h2.local_settings = h2.settings.Settings(client=True, initial_values=settings)
        self.h2.initiate_connection()
        self.server.start(self._announce)
        self.pump()

    def _announce(self) -> None:
        self.announced += 1

    def headers(self, path: str, **more: str | None) -> Headers:
        """Request headers. ``more`` adds or replaces headers; None removes one.

        Underscores in names mean dashes; ``method``, ``scheme`` and ``authority`` mean the pseudo headers.
        """
        fields: dict[str, str | None] = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path,
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        for name, value in more.items():
            name = name.replace("_", "-")
            fields[":" + name if name in ("method", "scheme", "authority") else name] = value
        return [(name, value) for name, value in fields.items() if value is not None]

    def open(self, path: str, end_stream: bool = False, **more: str | None) -> int:
        """Send the headers of a request."""
        stream_id: int = self.h2.get_next_available_stream_id()
        self.h2.send_headers(stream_id, self.headers(path, **more), end_stream=end_stream)
        return stream_id

    def request(self, path: str, *messages: bytes, **more: str | None) -> StreamResponse:
        """Send a complete request and return its response."""
        stream_id = self.send(path, *messages, **more)
        self.pump()
        return self.answers[stream_id]

    def send(self, path: str, *messages: bytes, **more: str | None) -> int:
        """Send a complete request as far as the windows allow; ``pump`` sends the rest."""
        stream_id = self.open(path, **more)
        self.send_body(stream_id, b"".join(framed(message) for message in messages), end_stream=True)
        return stream_id

    def send_body(self, stream_id: int, body: bytes, end_stream: bool = False) -> None:
        """Send ``body`` as far as the windows allow; ``pump`` sends the rest."""
        self._bodies[stream_id] = (self._bodies.get(stream_id, (b"", False))[0] + body, end_stream)
        self._send_bodies()

    def _send_bodies(self) -> None:
        for stream_id, (body, end_stream) in list(self._bodies.items()):
            while True:
                size = min(16384, max(self.h2.local_flow_control_window(stream_id), 0), len(body))
                last = size == len(body)
                if not size and not last:
                    self._bodies[stream_id] = (body, end_stream)
                    break
                self.h2.send_data(stream_id, body[:size], end_stream=end_stream and last)
                body = body[size:]
                if last:
                    del self._bodies[stream_id]
                    break

    def pump(self) -> None:
        """Transfer data until both sides are idle."""
        while True:
            self._send_bodies()
            outbound = self.h2.data_to_send()
            for part in self._cut(outbound) if outbound else ():
                self.server.receive(part, self.now_s)
            inbound = self.server.take_output()
            if not outbound and not inbound:
                return
            if inbound:
                self.take(inbound)

    def raw(self, data: bytes) -> None:
        """Send bytes to the server that the library would not create, and read the response."""
        self.server.receive(data, self.now_s)
        inbound = self.server.take_output()
        if inbound:
            self.take(inbound)

    def take(self, inbound: bytes) -> None:
        """Pass data from the server to the library."""
        for event in self.h2.receive_data(inbound):
            self._note(event)

    def _note(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            self.goaway = event
            self.goaways.append(event)
            return
        stream_id = getattr(event, "stream_id", None)
        if not stream_id:
            return
        answer = self.answers.setdefault(stream_id, StreamResponse())
        if isinstance(event, h2.events.ResponseReceived):
            answer.headers = dict(event.headers)  # type: ignore[arg-type]
        elif isinstance(event, h2.events.TrailersReceived):
            answer.trailers = dict(event.headers)  # type: ignore[arg-type]
        elif isinstance(event, h2.events.DataReceived):
            answer.body += event.data
            if self.auto_ack:
                self.h2.acknowledge_received_data(event.flow_controlled_length, stream_id)
        elif isinstance(event, h2.events.StreamEnded):
            answer.ended = True
        elif isinstance(event, h2.events.StreamReset):
            answer.reset = int(event.error_code)
            self._bodies.pop(stream_id, None)


class Counts:
    """An observer that records its calls."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, int | None]] = []
        self.messages: list[tuple[str, str]] = []
        self.received_bytes = 0
        self.sent_bytes = 0

    def started(self, call: Call) -> None:
        self.calls.append((call.head.path, None))

    def handled(self, call: Call, code: int) -> None:
        self.calls.append((call.head.path, code))

    def message_received(self, call: Call) -> None:
        self.messages.append((call.head.path, "received"))

    def message_sent(self, call: Call) -> None:
        self.messages.append((call.head.path, "sent"))

    def received(self, size: int) -> None:
        self.received_bytes += size

    def sent(self, size: int) -> None:
        self.sent_bytes += size
