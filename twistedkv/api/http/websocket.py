"""Streams of the JSON gateway over a WebSocket, for example to watch keys in a browser.

Each message is a JSON object, in both directions. As in etcd, only methods with a stream of requests are answered: the
others wait for the client to close its sending side, which a WebSocket client cannot do.

Sources: RFC 6455; the responses of etcd 3.5.33, whose gateway uses grpc-websocket-proxy.
"""

import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from hashlib import sha1
from itertools import chain
from struct import Struct
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message
from wsproto.frame_protocol import CloseReason, FrameProtocol, Opcode, ParseFailed

from twistedkv.api.http.gateway import GatewayCall, GatewayMethod, error_response
from twistedkv.api.http.jsonpb import next_from_json
from twistedkv.errors import Code
from twistedkv.gocompat.jsonparse import IncompleteJSONError, JSONError
from twistedkv.pb.methods import StreamingKind
from twistedkv.protocols.http import (
    ERROR_TEXT,
    CompleteResponse,
    FixedHandler,
    HeaderFields,
    RequestHandler,
    RequestHead,
    ResponseWriter,
    error_text,
)
from twistedkv.protocols.httpserver import HTTP1Connection
from twistedkv.protocols.rpc import CallHeaders, CallPeer

_GUID: Final = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455 §1.3
_LONG_TEXT: Final = Struct(">BBQ")  # The header of a frame with at least 64 KiB of payload. RFC 6455 §5.2.
_PROTOCOL: Final = "sec-websocket-protocol"
# A request may span at most this many WebSocket messages, because each one causes the whole request to be parsed again.
_MAX_PIECES: Final = 64
_COOKIE: Final = re.compile(r"(?:.*;)?\s*token=([^;]*).*")
_VERSION: Final = HeaderFields([(b"Sec-Websocket-Version", b"13"), *ERROR_TEXT.pairs])


def handshake(head: RequestHead) -> bytes | CompleteResponse:
    """Return the bytes that accept the client's handshake, or an error response. RFC 6455 §4.2."""
    fields = dict(reversed(head.fields))  # The first field of each name counts.
    key = fields.get("sec-websocket-key")
    if head.method != "GET":
        return error_text(405, "Method Not Allowed", _VERSION)
    if not key or fields.get("sec-websocket-version") != "13":
        return error_text(400, "Bad Request", _VERSION)
    accept = b64encode(sha1((key + _GUID).encode("latin-1"), usedforsecurity=False).digest())
    protocol = b"Sec-WebSocket-Protocol: Bearer\r\n" if fields.get(_PROTOCOL, "").startswith("Bearer,") else b""
    return (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Accept: %b\r\n%b\r\n" % (accept, protocol)
    )


class WebSocketHandshake(NamedTuple):
    """Turns the connection of a request into a WebSocket, or refuses an invalid handshake.

    Args:
        handler: the handler that was found for the path of the request.
        head: the head of the request.
    """

    handler: RequestHandler
    head: RequestHead

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        assert isinstance(writer, HTTP1Connection)  # Only an HTTP/1.1 request can ask for a WebSocket.
        accepted = handshake(self.head)
        if isinstance(accepted, CompleteResponse):
            writer.respond(accepted)
            return None
        socket = WebSocket(writer, self.handler, self.head, peer)
        writer.upgrade(accepted, socket.receive)
        return socket.lost


class WebSocket:
    """One accepted WebSocket, and the :class:`~twistedkv.protocols.http.ResponseWriter` of its call.

    Args:
        connection: the connection to the client.
        handler: the handler that was found for the path of the handshake.
        head: the head of the handshake request.
        peer: the client.
    """

    def __init__(self, connection: HTTP1Connection, handler: RequestHandler, head: RequestHead, peer: CallPeer) -> None:
        self.on_writable: Callable[[], None] | None = None
        self._connection = connection
        connection.on_writable = self._has_room
        self._handler = handler
        self._peer = peer
        self._token = _token(head)
        self._frames = FrameProtocol(client=False, extensions=[])
        self._requests: _Requests | None = None
        self._call: GatewayCall | None = None
        self._ping: bytes | None = None  # The payload of the last ping, until it is answered.
        self._over = False

    @property
    def writable(self) -> bool:
        """Whether a stream may send more; false while the client reads too slowly."""
        return self._connection.writable

    @property
    def unsent_bytes(self) -> int:
        """How much output waits for the client to read it."""
        return self._connection.unsent_bytes

    def receive(self, data: bytes) -> None:
        """Process data from the client."""
        self._frames.receive_bytes(data)
        try:
            for frame in self._frames.received_frames():
                payload: Any = frame.payload
                if self._over:
                    return
                if frame.opcode is Opcode.PING:
                    self._ping = payload
                    self._answer_ping()
                elif frame.opcode is Opcode.CLOSE:
                    self._close(payload[0], "")
                elif frame.opcode is not Opcode.PONG:
                    text = payload if isinstance(payload, str) else payload.decode("utf-8", "surrogateescape")
                    self._take(text, frame.message_finished)
        except ParseFailed as error:
            self._close(error.code, str(error))
        if self._requests is not None:
            self._connection.request_bytes = len(self._requests.text)

    def lost(self) -> None:
        """Cancel the call; the client has disconnected."""
        self._over = True
        # Break the reference cycles, because both refer to this object.
        call, self._call, self.on_writable = self._call, None, None
        if call is not None:
            call.cancel()

    # The following methods implement ResponseWriter for the call.

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        build()

    def respond(self, response: CompleteResponse) -> None:
        """Send the body of ``response``, which is always an error, as the last message."""
        self.write(response.body)
        self.end()

    def begin(self, fields: HeaderFields) -> None:
        """Do nothing: a WebSocket sends no header fields."""

    def write(self, data: bytes) -> None:
        """Send one message."""
        if not self._over:
            self._connection.send(bytes(self._frames.send_data(data.decode("utf-8").rstrip("\n"))))

    def write_parts(self, parts: Sequence[bytes]) -> None:
        """Send one message from several parts. A large one bypasses wsproto, which would need it in one piece."""
        parts = [*parts[:-1], parts[-1].rstrip(b"\n")]
        size = sum(map(len, parts))
        if size < 1 << 16:
            self.write(b"".join(parts))
        elif not self._over:
            self._connection.send(_LONG_TEXT.pack(0x80 | Opcode.TEXT, 127, size), *parts)

    def end(self) -> None:
        """Close the connection without a close frame, like etcd."""
        if not self._over:
            self._over = True
            self._connection.close()

    def abort(self) -> None:
        """Close the connection without sending the rest."""
        self._over = True
        self._connection.abort()

    def _take(self, text: str, finished: bool) -> None:
        """Process a fragment of a message."""
        handler = self._handler
        if isinstance(handler, FixedHandler):
            self.respond(handler.response)
        elif isinstance(handler, GatewayMethod) and handler.method.kind is StreamingKind.BIDI:
            if self._requests is None:
                self._requests = _Requests(handler.method.request)
            requests = self._requests
            requests.text, requests.position = requests.text[requests.position :] + text, 0
            if len(requests.text) > handler.gateway.max_body_bytes:
                self._close(CloseReason.MESSAGE_TOO_BIG, "")
            elif finished:
                requests.text += "\n"
                if self._call is None:
                    self._begin_call(handler, requests)
                else:
                    self._call.feed()

    def _begin_call(self, handler: GatewayMethod, requests: _Requests) -> None:
        try:
            first = next(requests)
        except JSONError as error:
            self.respond(error_response(Code.UNKNOWN, str(error)))
            return
        if first is not None:
            gateway, method, head = handler
            credentials = self._token or head.metadata.get("token") or head.metadata.get("authorization")
            head = CallHeaders.of(head.path, {"authorization": credentials} if credentials else {})
            self._call = gateway.call(method, head, self._peer, b"", self, chain([first], requests))

    def _answer_ping(self) -> None:
        """Answer the last ping, if the client is reading. Earlier pings need no answer (RFC 6455 §5.5.3)."""
        if self._ping is not None and self.writable and not self._over:
            self._connection.send(bytes(self._frames.pong(self._ping)))
            self._ping = None

    def _has_room(self) -> None:
        self._answer_ping()
        if self.on_writable is not None:
            self.on_writable()

    def _close(self, code: int, reason: str) -> None:
        """Send a close frame, close the connection and cancel the call."""
        self._connection.send(bytes(self._frames.close(code, reason)))
        self.end()
        self.lost()


class _Requests(Iterator[Message | None]):
    """Iterates over the requests in the received text; yields None while the next one is incomplete."""

    def __init__(self, message_type: type[Message]) -> None:
        self.text = ""
        self.position = 0  # Where the next request begins in ``text``.
        self._message_type = message_type
        self._pieces = 0  # The number of messages received so far for the next request.

    def __next__(self) -> Message | None:
        try:
            found = next_from_json(self.text, self._message_type, self.position)
        except IncompleteJSONError:
            self._pieces += 1
            if self._pieces < _MAX_PIECES:
                return None
            raise
        if found is None:
            return None
        message, self.position = found
        self._pieces = 0
        return message


def _token(head: RequestHead) -> str:
    """The ``Authorization`` value from a cookie or the sub-protocol, because browsers cannot send that field."""
    fields = dict(reversed(head.fields))
    if cookie := _COOKIE.fullmatch(fields.get("cookie", "")):
        return f"Bearer {cookie[1]}"
    token = fields.get(_PROTOCOL, "").partition("Bearer,")[2].strip()
    return f"Bearer {token}" if token else ""
