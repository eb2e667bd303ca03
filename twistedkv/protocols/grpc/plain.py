"""Plain HTTP requests on an HTTP/2 connection, next to gRPC. No I/O."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

from twistedkv.errors import Code, KVError, RequestTimeoutError
from twistedkv.protocols.grpc.connection import CallConnection
from twistedkv.protocols.grpc.heads import PlainRequest
from twistedkv.protocols.http import UNBUFFERED, CompleteResponse, HeaderFields, error_text, is_refusal
from twistedkv.protocols.http1.bodies import BODILESS
from twistedkv.protocols.http2.frames import DEFAULT_FRAME_BYTES, ErrorCode, StreamError
from twistedkv.protocols.http2.hpack import encode_block
from twistedkv.protocols.http2.limits import SMALL_BYTES
from twistedkv.protocols.http2.streams import ServerStream
from twistedkv.protocols.rpc import CallPeer

_UNKNOWN_REST_BYTES: Final = 256 << 10  # A large body without a length gets credit for this much at a time.
_UNAVAILABLE: Final = (500, 503, 504)  # The JSON APIs differ in the status for a timeout.
_CONTINUE: Final = encode_block(((b":status", b"100"),))


class PlainStream(ServerStream):
    """One request, and the :class:`~twistedkv.protocols.http.ResponseWriter` for its response."""

    def __init__(self, connection: CallConnection, stream_id: int, request: PlainRequest, peer: CallPeer) -> None:
        self.on_writable: Callable[[], None] | None = None
        self.stream_id = stream_id
        self._connection = connection
        self._head, self._route, self._date = request
        self._peer = peer
        self._body: list[bytes] = []
        self._size = 0  # The size of the body that was received so far.
        self._held_bytes = 0  # How much of the body is buffered.
        self._begun = False  # Whether a streamed response was started.
        self._over = False  # Whether the response is complete, or the client has disconnected.
        self._cancel: Callable[[], None] | None = None

    # --- called by the connection -----------------------------------------------------------------------

    def start(self) -> None:
        """Start handling the request. ``remote_closed`` is true if it has no body."""
        if self.remote_closed:
            self.data_received(b"")
        elif self._head.expects:
            self._connection.flow.send_headers(self.stream_id, _CONTINUE, 0)

    def data_received(self, data: bytes) -> None:
        """Receive a part of the body. We respond only after its end, even if the body is ignored or too long.

        An earlier response would require a reset afterwards (RFC 9113 §8.1), which makes curl 7.88 lose the response.
        """
        if self._over:
            return  # The request was refused.
        route, length = self._route, self._head.length
        self._size += len(data)
        if length and (self._size > length or (self.remote_closed and self._size != length)):
            raise StreamError(self.stream_id, ErrorCode.PROTOCOL_ERROR, "body differs from content-length")
        if self._size > route.limit_bytes:
            self._release()
        elif route.too_long is not None:
            self._body.append(data)
            self._held_bytes += len(data)
            self._connection.hold(self, len(data))
        if self._over or not self.remote_closed:
            self.ask_for_data()
        elif self._size > route.limit_bytes and route.too_long is not None:
            self.respond(route.too_long(self._size))
        else:
            self._serve()

    def ask_for_data(self) -> None:
        if not self._over:
            is_kept = self._route.too_long is not None and self._size <= self._route.limit_bytes
            rest_bytes = _UNKNOWN_REST_BYTES if self._size > DEFAULT_FRAME_BYTES else 0
            size_bytes = min(self._head.length or self._size + rest_bytes, self._route.limit_bytes + 1)
            self._connection.ask_for_data(self, self._size, size_bytes if is_kept else 0)

    def refuse(self, error: KVError) -> None:
        if not self._over:
            self._peer.report_error(error)
            cancel = self._cancel
            self._release()
            self.respond(error_text(503 if error.code is Code.UNAVAILABLE else 429, error.text))
            if cancel is not None:
                cancel()

    def trailers_received(self) -> None:
        self.data_received(b"")

    def closed(self, code: int) -> None:
        self._release()
        self._over = True
        cancel, self._cancel, self.on_writable = self._cancel, None, None
        if cancel is not None:
            cancel()

    def room(self) -> None:
        if self.on_writable is not None and not self._over:
            self.on_writable()

    def go_away(self) -> None:
        """Abort a streamed response when the server shuts down, because it may never end."""
        if self._begun and not self._over:
            self._connection.reset(self, ErrorCode.CANCEL)
            self.closed(ErrorCode.CANCEL)

    # --- ResponseWriter ---------------------------------------------------------------------------------

    @property
    def writable(self) -> bool:
        if self._connection.flow.paused:
            self._connection.block(self)
            return False
        return not self.stuffed

    @property
    def unsent_bytes(self) -> int:
        return self.queued_bytes

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        def admitted() -> None:
            build()
            if self._head.method == "GET" and not self._over:  # It may be a long poll.
                self._connection.release(self)

        if not self._over:
            self._connection.when_room(self, size_bytes, admitted, is_write)

    def respond(self, response: CompleteResponse) -> None:
        if self._over:
            return
        status, fields, body, measured, parts = response
        size = sum(map(len, parts)) if parts else len(body)
        if status in _UNAVAILABLE:
            self._connection.unavailable(self, RequestTimeoutError.text)
        if self._size and is_refusal(status):
            self._connection.count_points(self._size >> 10)
        length = b"%d" % size if measured and status not in BODILESS else b""  # RFC 9110 §8.6
        block = self._opening(status, fields, length)
        if size and self._head.method != "HEAD":
            self._connection.flow.send_headers(self.stream_id, block, 0)
            if parts:
                self._connection.flow.send_parts(self, parts)
            else:
                self._connection.flow.send_data(self, body)
            block = b""
        self._finish(block)

    def begin(self, fields: HeaderFields) -> None:
        if not self._over:
            self._begun = True
            self._connection.release(self)  # The response may never end.
            block = self._opening(200, HeaderFields.of(fields.block + UNBUFFERED.block))
            self._connection.flow.send_headers(self.stream_id, block, 0)
            self._connection.signal()

    def write(self, data: bytes) -> None:
        if not self._over:
            self._connection.flow.send_data(self, data)
            self._connection.signal()

    def write_parts(self, parts: Sequence[bytes]) -> None:
        if not self._over:
            self._connection.flow.send_parts(self, parts)
            self._connection.signal()

    def end(self) -> None:
        if not self._over:
            self._finish(b"")

    def abort(self) -> None:
        if self.stream_id in self._connection.streams:
            self._connection.reset(self, ErrorCode.CANCEL)
            self.closed(ErrorCode.CANCEL)

    def _finish(self, tail: bytes) -> None:
        self._over = True
        self._cancel = self.on_writable = None
        self._connection.end(self, tail)

    def _opening(self, status: int, fields: HeaderFields, length: bytes = b"") -> bytes:
        """The header block of a response; ``length`` is the body's, or empty if unknown."""
        block = _encoded_start(status, self._route.fields.block) + _encoded(fields.block)
        if length:
            block += encode_block(((b"content-length", length),))
        return block + encode_block(((b"date", self._date()),))

    def _serve(self) -> None:
        body = b"".join(self._body)
        self._release()
        if len(body) > SMALL_BYTES:
            self._connection.serve(self, len(body), self._head.target)
        try:
            cancel = self._route.handler.serve(body, self._peer, self)
        except Exception as error:
            self._connection.log_failure(error, self._head.target)
            self._connection.reset(self, ErrorCode.INTERNAL_ERROR)
            self._over = True
            return
        if not self._over:
            self._cancel = cancel

    def _release(self) -> None:
        self._body.clear()
        self._connection.hold(self, -self._held_bytes)
        self._held_bytes = 0


@lru_cache(64)  # This is cached separately from a response's own fields, which may differ each time.
def _encoded_start(status: int, block: bytes) -> bytes:
    return encode_block([(b":status", b"%d" % status)]) + _encoded(block)


@lru_cache(256)
def _encoded(block: bytes) -> bytes:
    """Encode header fields, with lower-case names as HTTP/2 requires."""
    return encode_block((name.lower(), value) for name, value in HeaderFields.of(block).pairs)
