"""The JSON gateway: etcd's gRPC methods as ``POST /v3/...`` with JSON bodies.

Each method declares its HTTP paths in :mod:`twistedkv.pb.methods`. Services get each request as a
:class:`GatewayCall`, which has the same interface as a gRPC call. The call starts after the whole request body was
read; Go's HTTP/1.1 server also reads it all before it sends a response. Over a WebSocket
(:mod:`twistedkv.api.http.websocket`), the requests of a stream arrive one by one.

The responses serve clients of etcd 3.5 and of 3.7: errors have the fields of both.

Sources: grpc-gateway v1.16 and v2.29 ``runtime/{context,errors,handler}.go``; etcd ``server/embed/serve.go`` and the
``.gw.go`` files; reference: the responses of etcd 3.5.33 and 3.7.4.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from itertools import chain
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.api.http.jsonpb import from_json, stream_from_json, to_json
from twistedkv.api.http.jsonslices import from_json_in_steps, has_many_items, slice_bytes, to_json_parts
from twistedkv.errors import Code, RateLimitedError, RPCError
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.gocompat.jsontext import go_string
from twistedkv.pb.methods import StreamingKind
from twistedkv.protocols.grpc.framing import UNITS_S, too_long
from twistedkv.protocols.http import (
    GATEWAY_JSON,
    JSON,
    CompleteResponse,
    FixedHandler,
    HeaderFields,
    RequestHandler,
    ResponseWriter,
)
from twistedkv.protocols.rpc import Call, CallHeaders, CallObserver, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.status import DEADLINE_EXCEEDED_TEXT, LogFailure, status_of
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer

# etcd 3.5 no longer has /v3alpha/; it is kept for clients of etcd 3.3 and older.
PREFIXES: Final = ("/v3/", "/v3beta/", "/v3alpha/")

HTTP_STATUS: Final[Mapping[int, HTTPStatus]] = {
    Code.OK: HTTPStatus.OK,
    Code.CANCELLED: HTTPStatus.REQUEST_TIMEOUT,
    Code.UNKNOWN: HTTPStatus.INTERNAL_SERVER_ERROR,
    Code.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Code.DEADLINE_EXCEEDED: HTTPStatus.GATEWAY_TIMEOUT,
    Code.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Code.ALREADY_EXISTS: HTTPStatus.CONFLICT,
    Code.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Code.FAILED_PRECONDITION: HTTPStatus.BAD_REQUEST,
    Code.ABORTED: HTTPStatus.CONFLICT,
    Code.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Code.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Code.INTERNAL: HTTPStatus.INTERNAL_SERVER_ERROR,
    Code.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    Code.DATA_LOSS: HTTPStatus.INTERNAL_SERVER_ERROR,
    Code.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
}

# JSON is longer than protobuf (base64, escapes): a body may have twice the message limit, plus this.
BODY_SLACK_BYTES: Final = 64 * 1024

_METADATA_PREFIX: Final = "grpc-metadata-"
# As in grpc-gateway, this syntax is less strict than gRPC's.
_TIMEOUT: Final = re.compile(r"([+-]?[0-9]{1,19})([HMSmun])")


@dataclass(eq=False)
class JSONGateway:
    """Turns HTTP requests into calls of gRPC methods. Paths of other methods are answered with 404."""

    table: MethodTable
    clock: IReactorTime
    max_message_bytes: int  # The size limit for a request, encoded as protobuf.
    log_failure: LogFailure
    observer: CallObserver
    # Converts large messages. It is not the member's slicer, whose work would then wait for thousands of streams.
    slicer: Slicer

    def __post_init__(self) -> None:
        self.slice_bytes = slice_bytes(self.slicer.size)
        self.methods = {  # The keys are HTTP paths.
            prefix + path: method
            for method in self.table.by_path.values()
            for path in method.json_paths
            for prefix in PREFIXES
        }
        self.max_body_bytes = 2 * self.max_message_bytes + BODY_SLACK_BYTES

    def find(self, http_method: str, path: str, fields: tuple[tuple[str, str], ...]) -> RequestHandler:
        """Find the handler for a request head. It is :class:`FixedHandler` if the request is refused."""
        method = self.methods.get(path)
        if method is None:
            return FixedHandler(NOT_FOUND)
        if http_method != "POST":
            return FixedHandler(NOT_POST)
        try:
            return GatewayMethod(self, method, request_head(method.path, fields))
        except RPCError as error:
            return FixedHandler(error_response(error.code, str(error)))

    def too_long(self, length: int) -> CompleteResponse:
        """The response to a body of ``length`` bytes, which is more than ``max_body_bytes``."""
        error = too_long(length, self.max_message_bytes)
        return error_response(error.code, str(error))

    def call(
        self,
        method: ServerMethod,
        head: CallHeaders,
        peer: CallPeer,
        body: bytes,
        writer: ResponseWriter,
        messages: Iterator[Message | None] | None = None,
    ) -> GatewayCall | None:
        """Start a call. It writes its response to ``writer``, possibly before this returns.

        Args:
            messages: a stream of requests, used instead of ``body``. It yields None while the next request has not
                arrived; call :meth:`GatewayCall.feed` once it has.

        Returns:
            The call, to be cancelled if the client disconnects; None if the request was refused.
        """
        method = self.table.find(head) or method
        call = GatewayCall(self, method, head, peer, writer)
        takes_stream = method.kind is StreamingKind.BIDI or method.kind is StreamingKind.CLIENT_STREAM
        incoming: Iterator[Message | None] | None = None
        try:
            if takes_stream:
                incoming = _with_first_read(messages or stream_from_json(body, method.request))
            elif has_many_items(body, self.slicer.size):
                call.start_after_reading(body)
                return call
            else:
                call.message = self.checked(from_json(body, method.request))
        except JSONError as error:
            # For a stream of requests, grpc-gateway returns the decoder's error without a gRPC code.
            code = Code.UNKNOWN if takes_stream else Code.INVALID_ARGUMENT
            writer.respond(error_response(code, str(error)))
            return None
        except RPCError as error:
            writer.respond(error_response(error.code, str(error)))
            return None
        call.start(incoming)
        return call

    def checked(self, message: Message) -> bytes:
        """Encode ``message`` and check its size.

        Raises:
            RPCError: the message is too long. The error has grpc-go's text.
        """
        encoded = message.SerializeToString()
        if len(encoded) > self.max_message_bytes:
            raise too_long(len(encoded), self.max_message_bytes)
        return encoded


class GatewayMethod(NamedTuple):
    """Answers the JSON gateway's requests that have the same method and metadata."""

    gateway: JSONGateway
    method: ServerMethod
    head: CallHeaders

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        call = self.gateway.call(self.method, self.head, peer, body, writer)
        return None if call is None else call.cancel


class GatewayCall(Call):
    """A call that was made through the gateway and is answered in JSON."""

    __slots__ = (
        "_begun",
        "_converting_bytes",
        "_deadline",
        "_feeding",
        "_gateway",
        "_incoming",
        "_paused",
        "_queue",
        "_work",
        "_writer",
    )

    def __init__(
        self, gateway: JSONGateway, method: ServerMethod, head: CallHeaders, peer: CallPeer, writer: ResponseWriter
    ) -> None:
        super().__init__(method, head, peer)
        self._gateway = gateway
        self._writer = writer
        self._begun = False  # Whether the head of a streamed response has been sent.
        self._deadline: IDelayedCall | None = None
        self._incoming: Iterator[Message | None] | None = None  # The requests that have not been delivered yet.
        self._paused = False
        self._feeding = False
        self._queue: list[Steps[None]] = []  # The conversion of a large response, and the output that has to follow it.
        self._converting_bytes = 0  # The total size of the responses in ``_queue``.
        # The work in progress, which reads a large request or runs ``_queue``.
        self._work: Deferred[None] | None = None

    @property
    def writable(self) -> bool:
        return self._writer.writable and not self._queue

    @property
    def unsent_bytes(self) -> int:
        return self._converting_bytes if self._queue else self._writer.unsent_bytes

    @property
    def waits_for_client(self) -> bool:
        return not self._queue

    def start_after_reading(self, body: bytes) -> None:
        """Decode a large request in slices, and then start the call."""
        self._run(self._read(body))

    def start(self, incoming: Iterator[Message | None] | None) -> None:
        """Run the handler, then deliver the messages of a request stream."""
        if self.method.kind is not StreamingKind.UNARY:
            self._writer.on_writable = self._has_room
        self._gateway.observer.started(self)
        timeout_s = self.head.timeout_s
        if timeout_s is not None:
            if timeout_s <= 0:
                self._close(Code.DEADLINE_EXCEEDED)
                self._writer.respond(error_response(Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_TEXT))
                return
            self._deadline = self._gateway.clock.callLater(timeout_s, self.expire)
        self._incoming = incoming
        self._feeding = True  # Deliver nothing before the handler has returned, even if it pauses and resumes.
        try:
            self.method.handler(self)
        except Exception as error:
            self.fail(error)
        self._feeding = False
        self.feed()

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        self._writer.when_room(size_bytes, partial(self.build_safely, build), is_write)

    def reply(self, message: bytes) -> None:
        if len(message) > self._gateway.slice_bytes:
            self.reply_parts((message,))
        elif body := self._encoded(message):
            self._close(Code.OK)
            self._writer.respond(CompleteResponse(200, GATEWAY_JSON, body))

    @property
    def is_json(self) -> bool:
        return True

    def reply_parts(self, parts: Sequence[bytes]) -> None:
        if not self.done:
            self._close(Code.OK)
            self._convert(
                parts, lambda body: self._writer.respond(CompleteResponse(200, GATEWAY_JSON, b"", parts=body))
            )

    def fail(self, error: BaseException) -> None:
        if self.done:
            return
        self.peer.report_error(error)
        code, text = status_of(error, self.method.path, self._gateway.log_failure)
        self._close(code)
        self._after_queue(partial(self._write_error, code, text))

    def _write_error(self, code: int, text: str) -> None:
        if self._begun:
            self._writer.write(_error_line(code, text))
            self._writer.end()
        elif self.method.kind is not StreamingKind.UNARY and self.method.kind is not StreamingKind.CLIENT_STREAM:
            self._writer.respond(
                CompleteResponse(HTTP_STATUS[code].value, _fields_of(code, text), _error_line(code, text))
            )
        else:
            self._writer.respond(error_response(code, text))

    def send(self, message: bytes) -> None:
        if self._queue or len(message) > self._gateway.slice_bytes:
            self.send_parts((message,))
        elif body := self._encoded(message):
            self._begin(GATEWAY_JSON)
            self._writer.write(b'{"result":' + body + b"}\n")
            self._gateway.observer.message_sent(self)

    def send_parts(self, parts: Sequence[bytes]) -> None:
        if not self.done:
            self._convert(parts, self._write_result)
            self._gateway.observer.message_sent(self)

    def _write_result(self, body: list[bytes]) -> None:
        self._begin(GATEWAY_JSON)
        self._writer.write_parts([b'{"result":', *body, b"}\n"])

    def finish(self) -> None:
        if not self.done:
            self._close(Code.OK)
            self._after_queue(self._write_end)

    def _write_end(self) -> None:
        # This has an effect only if no message was sent. grpc-gateway then has no gRPC headers to add.
        self._begin(JSON)
        self._writer.end()

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        self.feed()

    def feed(self) -> None:
        """Deliver the requests that have arrived. As in grpc-gateway, invalid JSON just ends the request stream."""
        if self._feeding:
            return
        self._feeding = True
        if self._feed_one() and self._feed_one():  # A single request, such as a keepalive, waits for no other work.
            self._gateway.slicer.run(self._feed_rest(), self.client).addErrback(self._broke)
        else:
            self._feeding = False

    def _feed_rest(self) -> Steps[None]:
        while self._feed_one():
            yield
        self._feeding = False

    def _feed_one(self) -> bool:
        """Deliver the next request, or the end of the stream. Returns whether more may have arrived."""
        if self._incoming is None or self._paused:
            return False
        try:
            try:
                message = next(self._incoming)
            except JSONError, StopIteration:
                self._incoming = None
                if self.on_half_close is not None:
                    self.on_half_close()
                return False
            if message is not None and self.on_message is not None:
                self._gateway.observer.message_received(self)
                self.on_message(self._gateway.checked(message))
        except Exception as error:
            self.fail(error)
            return False
        return message is not None

    def expire(self) -> None:
        """End the call with DEADLINE_EXCEEDED, then cancel the handler."""
        self._deadline = None
        self.interrupt(RPCError(Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_TEXT))

    def abandon(self) -> None:
        self.cancel()
        self._writer.abort()

    def cancel(self) -> None:
        """Cancel the handler, because the client has disconnected."""
        if self._work is not None:
            self._work.cancel()
        self._queue.clear()
        if not self.done:
            self.cancel_after(self._close, Code.CANCELLED)

    # --- large messages ----------------------------------------------------------------------------------------------

    def _run(self, steps: Steps[None]) -> None:
        work = self._gateway.slicer.run(steps, self.client)
        if not work.called:
            self._work = work
            work.addCallback(lambda _: self._has_room())
        work.addErrback(self._broke)

    def _read(self, body: bytes) -> Steps[None]:
        gateway = self._gateway
        # The call counts as done until it starts, so that the observer cannot see its end before its start.
        self.done = True
        try:
            request = yield from from_json_in_steps(body, self.method.request, gateway.slicer.size)
            self.message = gateway.checked(request)
        except JSONError as error:
            self._writer.respond(error_response(Code.INVALID_ARGUMENT, str(error)))
        except RPCError as error:
            self._writer.respond(error_response(error.code, str(error)))
        else:
            self.done = False
            self.start(None)

    def _convert(self, parts: Sequence[bytes], write: Callable[[list[bytes]], None]) -> None:
        """Convert a response to JSON, and pass it to ``write`` after all earlier responses."""
        self._converting_bytes += sum(map(len, parts))
        self._queue.append(_then(to_json_parts(parts, self.method.response, self._gateway.slicer.size), write))
        if len(self._queue) == 1:
            self._run(self._run_queue())

    def _after_queue(self, write: Callable[[], None]) -> None:
        if self._queue:
            self._queue.append(_only(write))
        else:
            write()

    def _run_queue(self) -> Steps[None]:
        queue = self._queue
        while queue:
            yield from queue[0]
            del queue[:1]
        self._converting_bytes = 0

    def _broke(self, failure: Failure) -> None:
        """End the call because work in slices has failed."""
        self._queue.clear()
        if failure.check(CancelledError):
            return
        assert failure.value is not None
        code, text = status_of(failure.value, self.method.path, self._gateway.log_failure)
        if self.done:
            self._write_error(code, text)
        else:
            self.interrupt(RPCError(Code(code), text))

    # --- private -----------------------------------------------------------------------------------------------------

    def _encoded(self, message: bytes) -> bytes:
        """Return a response message as JSON, or empty if the call has ended. A malformed message fails the call."""
        if not self.done:
            try:
                return to_json(self.method.response.FromString(message))
            except DecodeError as error:
                self.fail(error)
        return b""

    def _has_room(self) -> None:
        if self.on_writable is not None and self.writable:
            self.on_writable()

    def _begin(self, fields: HeaderFields) -> None:
        if not self._begun:
            self._begun = True
            self._writer.begin(fields)

    def _close(self, code: int) -> None:
        self.done = True
        self.forget_callbacks()
        self._incoming = None
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        self._gateway.observer.handled(self, code)


def request_head(path: str, headers: Iterable[tuple[str, str]]) -> CallHeaders:
    """Translate HTTP headers into a call's metadata and timeout.

    Args:
        path: the gRPC method's path.
        headers: names and values in the order received; the first one of each name counts.

    Raises:
        RPCError: a header is malformed.
    """
    metadata: dict[str, str] = {}
    timeout_s: float | None = None
    for name, value in headers:
        name = name.lower()
        if name == "authorization":
            metadata.setdefault("authorization", value)
        elif name == "grpc-timeout":
            if timeout_s is None and value:
                timeout_s = _seconds(value)
        elif name.startswith(_METADATA_PREFIX):
            metadata.setdefault(name.removeprefix(_METADATA_PREFIX), value)
    return CallHeaders.of(path, metadata, timeout_s)


def _fields_of(code: int, text: str) -> HeaderFields:
    """The header fields of an error response, with ``Retry-After`` if a rate limit was exceeded.

    One second is always enough, because no rate limit above 0 makes a user wait longer.
    """
    is_rate = code == Code.RESOURCE_EXHAUSTED and text.startswith(RateLimitedError.text)
    return HeaderFields([*JSON.pairs, (b"Retry-After", b"1")]) if is_rate else JSON


def error_response(code: int, text: str) -> CompleteResponse:
    """The error response of a method that does not return a stream. Only etcd 3.5 has its field ``error``."""
    quoted = go_string(text)
    body = f'{{"error":{quoted},"code":{int(code)},"message":{quoted}}}'
    fields = _fields_of(code, text)
    if code == Code.UNAUTHENTICATED:
        fields = HeaderFields([*JSON.pairs, (b"Www-Authenticate", " ".join(text.split()).encode("latin-1", "replace"))])
    return CompleteResponse(HTTP_STATUS[code].value, fields, body.encode("utf-8"))


NOT_FOUND: Final = error_response(Code.NOT_FOUND, "Not Found")
NOT_POST: Final = error_response(Code.UNIMPLEMENTED, "Method Not Allowed")


def _error_line(code: int, text: str) -> bytes:
    """The last line of a stream that failed: the fields of etcd 3.5, and ``code``, which 3.7 has instead."""
    status = HTTP_STATUS[code]
    line = (
        f'{{"error":{{"grpc_code":{int(code)},"http_code":{status.value},"message":{go_string(text)},'
        f'"http_status":"{status.phrase}","code":{int(code)}}}}}\n'
    )
    return line.encode("utf-8")


def _then[T](steps: Steps[T], finish: Callable[[T], None]) -> Steps[None]:
    finish((yield from steps))


def _only(action: Callable[[], None]) -> Steps[None]:
    action()
    yield from ()


def _with_first_read(messages: Iterator[Message | None]) -> Iterator[Message | None]:
    """Decode the first message now, so that its error is raised here. Returns all messages."""
    first = next(messages, None)
    return iter(()) if first is None else chain([first], messages)


def _seconds(value: str) -> float:
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        raise RPCError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {value}")
    return int(match[1]) * UNITS_S[match[2].encode()]
