"""The client side of a gRPC connection, without I/O: converts calls to frames, and responses to callbacks.

It is optimized for speed: header blocks are built once per method, and a typical response (HEADERS, one DATA frame with
one message, and trailers, all in one read) is processed in one step. Deadlines are sent to the server, but not enforced
here. The owner is responsible for reconnecting, load balancing and retries.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from twistedkv.errors import Code, RPCError
from twistedkv.protocols.grpc.clientheads import HeaderBlock, format_timeout, parse_header_block
from twistedkv.protocols.grpc.framing import (
    PREFIX_BYTES,
    WHOLE,
    MessageReader,
    frame_message,
)
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.client import ClientConnection
from twistedkv.protocols.http2.frames import END_HEADERS, END_STREAM, HEAD, MAX_STREAM_ID, ErrorCode, StreamError
from twistedkv.protocols.http2.hpack import Fields, encode_block
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.http2.streams import HTTP2Stream

# The arguments are the status code, its text, and the message, which is empty if the code is not 0.
OnReply = Callable[[int, str, bytes], None]
OnMessage = Callable[[bytes], None]
OnEnd = Callable[[int, str], None]  # The arguments are the status code and its text.
Metadata = Sequence[tuple[str, str]]

# The status text of a call that the server has certainly not processed (RFC 9113 §8.7), in grpc-go's wording.
REFUSED: Final = "stream terminated by RST_STREAM with error code: REFUSED_STREAM"

_BLOCKS: Final = 256  # Each connection caches this many request header blocks.
_MAX_MESSAGE_BYTES: Final = 2**31 - 1  # This is the limit of etcd's client.
_NO_TRAILERS: Final = "server closed the stream without sending trailers"

_WHOLE_PACK: Final = WHOLE.pack
_WHOLE_UNPACK: Final = WHOLE.unpack_from
_HEAD_UNPACK: Final = HEAD.unpack_from
_HEAD_PACK: Final = HEAD.pack

# gRPC codes for RST_STREAM. Source: grpc/grpc doc/PROTOCOL-HTTP2.md, "Errors"
_CODE_OF_RESET: Final = {
    ErrorCode.REFUSED_STREAM: Code.UNAVAILABLE,
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Code.PERMISSION_DENIED,
}


class MessageLimits(NamedTuple):
    """The maximum sizes of a call's messages. A larger message ends the call with RESOURCE_EXHAUSTED."""

    request_bytes: int = _MAX_MESSAGE_BYTES
    response_bytes: int = _MAX_MESSAGE_BYTES


DEFAULT_LIMITS: Final = MessageLimits()


class _ClientStream(HTTP2Stream):
    """The base class of unary and streaming calls."""

    stream_id = 0  # This is 0 until the stream is opened.
    connection: GrpcClientConnection
    size_limits: MessageLimits
    done = False
    paused = False  # While this is set, the server gets no flow control credit, so it stops sending.
    _headed = False
    _reader: MessageReader | None = None

    def answered(self, block: HeaderBlock) -> None:
        """Handle a header block of the response."""
        if block.interim:
            return
        if self.remote_closed:
            if block.code is None:
                self._drop(int(Code.INTERNAL), _NO_TRAILERS)
            else:
                self.ended(block.code, block.text)
                if self.stream_id in self.connection.streams and (self.queue or not self.local_closed):
                    # RFC 9113 §8.1: the response is complete, so the rest of our request is not needed.
                    self.connection.reset(self, ErrorCode.CANCEL)
        elif block.code is not None:  # The response is not gRPC. A body may follow, which is ignored.
            self._drop(block.code, block.text)
        elif self._headed:
            self._drop(int(Code.INTERNAL), "server sent a second head")
        else:
            self._headed = True
            self._reader = MessageReader(self.size_limits.response_bytes, block.gzip)

    def data_received(self, data: bytes) -> None:
        reader = self._reader
        if reader is None:
            raise StreamError(self.stream_id, ErrorCode.PROTOCOL_ERROR, "DATA before HEADERS")
        reader.feed(data)
        try:
            while not self.done and (message := reader.next()) is not None:
                self.got(message)
        except RPCError as error:
            self._drop(int(error.code), error.text)
            return
        if self.done:
            return
        if self.remote_closed:
            self._drop(int(Code.INTERNAL), _NO_TRAILERS)
        elif not self.paused:
            self.connection.credit(self)

    def trailers_received(self) -> None:
        """Does nothing, because ``answered`` handles the trailers."""

    def closed(self, code: int) -> None:
        try:
            status = _CODE_OF_RESET.get(ErrorCode(code), Code.INTERNAL)
            name = ErrorCode(code).name
        except ValueError:
            status, name = Code.INTERNAL, str(code)
        self.ended(int(status), f"stream terminated by RST_STREAM with error code: {name}")

    def got(self, message: bytes) -> None:
        """Handle one message of the response."""
        raise NotImplementedError

    def ended(self, code: int, text: str) -> None:
        """End the call with the response's status, or with an error if there is none. Only the first call counts."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Cancel the call; its callback gets CANCELLED."""
        if not self.done:
            self._drop(int(Code.CANCELLED), "context canceled")

    def refuse_request(self, size_bytes: int) -> None:
        """End the call because a request is too large, with grpc-go's text."""
        text = f"trying to send message larger than max ({size_bytes} vs. {self.size_limits.request_bytes})"
        self._drop(int(Code.RESOURCE_EXHAUSTED), text)

    def _drop(self, code: int, text: str) -> None:
        """End the call before the server does."""
        if self.stream_id in self.connection.streams:
            self.connection.reset(self, ErrorCode.CANCEL)
        self.ended(code, text)


class UnaryCall(_ClientStream):
    """A unary call in progress."""

    def __init__(self, connection: GrpcClientConnection, on_reply: OnReply, limits: MessageLimits) -> None:
        self.connection = connection
        self.size_limits = limits
        self.on_reply = on_reply
        self._message: bytes | None = None

    def got(self, message: bytes) -> None:
        if self._message is not None:
            self._drop(int(Code.INTERNAL), "more than one message answers a unary call")
        else:
            self._message = message

    def ended(self, code: int, text: str) -> None:
        if self.done:
            return
        self.done = True
        if code:
            self.on_reply(code, text, b"")
        elif self._message is None:
            self.on_reply(int(Code.INTERNAL), "no message answers a unary call", b"")
        else:
            self.on_reply(0, text, self._message)


class ClientStream(_ClientStream):
    """A streaming call."""

    def __init__(
        self, connection: GrpcClientConnection, on_message: OnMessage, on_end: OnEnd, limits: MessageLimits
    ) -> None:
        self.connection = connection
        self.size_limits = limits
        self.on_message = on_message
        self.on_end = on_end
        self._early: list[bytes] = []  # The framed messages that were sent before the stream could be opened.

    def send(self, message: bytes) -> None:
        """Send one message."""
        if self.done or self.local_closed:
            return
        if len(message) > self.size_limits.request_bytes:
            self.refuse_request(len(message))
            return
        if not self.stream_id:
            self._early.append(frame_message(message))
            return
        self.connection.flow.send_data(self, frame_message(message))
        self.connection.signal()

    def half_close(self) -> None:
        """Tell the server that there are no more messages."""
        if self.done or self.local_closed:
            return
        if not self.stream_id:
            self.local_closed = True
            return
        self.connection.end(self, b"")

    def pause(self) -> None:
        """Let flow control stop the server until :meth:`resume`. What is already on its way still arrives."""
        self.paused = True

    def resume(self) -> None:
        """Let the server send again."""
        if self.paused:
            self.paused = False
            if not self.done:
                self.connection.credit(self)

    def opened(self) -> None:
        """Send the queued messages, now that the stream has an id."""
        for framed in self._early:
            self.connection.flow.send_data(self, framed)
        self._early.clear()
        if self.local_closed:
            self.connection.end(self, b"")

    def got(self, message: bytes) -> None:
        self.on_message(message)

    def ended(self, code: int, text: str) -> None:
        if not self.done:
            self.done = True
            self.on_end(code, text)


class GrpcClientConnection(ClientConnection[HeaderBlock]):
    """The client side of one HTTP/2 connection for gRPC, without I/O.

    The owner calls :meth:`start`, and then :meth:`receive` with all received data. After each :meth:`receive`, and when
    ``on_output`` is called, it sends the result of :meth:`take_output`. Callbacks run inside :meth:`receive`.

    Args:
        authority: the :authority of requests.
        scheme: "https" with TLS, otherwise "http".
    """

    def __init__(
        self,
        authority: str = "localhost",
        scheme: str = "https",
    ) -> None:
        super().__init__(HTTP2Limits())
        self._blocks: dict[tuple[str, tuple[tuple[str, str], ...]], bytes] = {}
        self._opening = ((b":method", b"POST"), (b":scheme", scheme.encode()), (b":authority", authority.encode()))
        self._closing = (
            (b"content-type", b"application/grpc"),
            (b"user-agent", b"twistedkv"),
            (b"te", b"trailers"),
        )
        self._unopened: deque[tuple[_ClientStream, bytes, bytes | None]] = deque()

    def call(
        self,
        path: str,
        message: bytes,
        on_reply: OnReply,
        metadata: Metadata = (),
        timeout: float | None = None,
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> UnaryCall:
        """Make a unary call. ``on_reply`` is called exactly once."""
        call = UnaryCall(self, on_reply, limits)
        if len(message) > limits.request_bytes:
            call.refuse_request(len(message))
            return call
        block = self._blocks.get((path, tuple(metadata))) or self._make_block(path, metadata)
        if timeout is not None:
            block += _timeout_field(timeout)
        flow = self.flow
        size = len(message) + PREFIX_BYTES
        stream_id = self._next_id
        if (
            size <= flow.quick_bytes
            and size <= flow.window
            and len(self.streams) < self._peer_streams
            and len(block) <= flow.max_frame_bytes
            and stream_id < self._last_served_id
            and not self.closing
            and not self._unopened
        ):
            self._next_id = stream_id + 2
            flow.window -= size
            call.stream_id = stream_id
            call.local_closed = True
            self.streams[stream_id] = call
            flow.out += (
                _HEAD_PACK(len(block) << 8 | frames.HEADERS, END_HEADERS, stream_id),
                block,
                _WHOLE_PACK(size << 8, END_STREAM, stream_id, 0, size - PREFIX_BYTES),
                message,
            )
            if not self.quiet:
                self.signal()
        else:
            self._unopened.append((call, block, frame_message(message)))
            self._open_waiting()
        return call

    def open_stream(
        self,
        path: str,
        on_message: OnMessage,
        on_end: OnEnd,
        metadata: Metadata = (),
        timeout: float | None = None,
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> ClientStream:
        """Start a call of any kind. ``on_message`` is called for each response message, and ``on_end`` exactly once."""
        stream = ClientStream(self, on_message, on_end, limits)
        block = self._blocks.get((path, tuple(metadata))) or self._make_block(path, metadata)
        if timeout is not None:
            block += _timeout_field(timeout)
        self._unopened.append((stream, block, None))
        self._open_waiting()
        return stream

    def receive(self, data: bytes, now_s: float = 0.0) -> None:
        super().receive(data, now_s)
        if self._unopened:
            self._open_waiting()

    def lost(self) -> None:
        self.closing = True
        for stream in list(self.streams.values()):
            if isinstance(stream, _ClientStream):
                stream.ended(int(Code.UNAVAILABLE), f"transport is closing{self.goaway_suffix}")
        super().lost()
        self._open_waiting()

    # --- private ------------------------------------------------------------------------------------

    def _make_block(self, path: str, metadata: Metadata) -> bytes:
        own = tuple((name.lower().encode(), value.encode()) for name, value in metadata)
        block = encode_block((*self._opening, (b":path", path.encode()), *self._closing, *own))
        if len(self._blocks) >= _BLOCKS:
            self._blocks.clear()
        self._blocks[path, tuple(metadata)] = block
        return block

    def _open_waiting(self) -> None:
        """Open queued streams in order, up to the server's limit (RFC 9113 §5.1.2); if it shuts down, fail them."""
        while self._unopened:
            leaving = self.closing or self.is_leaving or self._next_id > MAX_STREAM_ID
            if not leaving and len(self.streams) >= self._peer_streams:
                return
            stream, block, framed = self._unopened.popleft()
            if leaving:  # After a GOAWAY, the caller may repeat even a write, because it has not been sent.
                stream.ended(int(Code.UNAVAILABLE), REFUSED if self.is_leaving else "transport is closing")
            elif not stream.done:
                self._open(stream, block, framed)

    def _open(self, stream: _ClientStream, block: bytes, framed: bytes | None) -> None:
        stream.stream_id = self._next_id
        self._next_id += 2
        self.streams[stream.stream_id] = stream
        self.flow.send_headers(stream.stream_id, block, 0)
        if framed is not None:
            self.flow.send_data(stream, framed)
            self.end(stream, b"")
        elif isinstance(stream, ClientStream):
            stream.opened()
        self.signal()

    def _take_whole(self, data: bytes, at: int, end: int) -> int:
        streams = self.streams
        memo = self._memo
        arrived = 0
        while end - at > frames.HEAD_BYTES:
            word, flags, stream_id = _HEAD_UNPACK(data, at)
            body = at + frames.HEAD_BYTES + (word >> 8)
            if word & 0xFF != frames.HEADERS or flags != END_HEADERS or body + WHOLE.size > end:
                break
            data_word, data_flags, data_id, packed, size = _WHOLE_UNPACK(data, body)
            tail = body + WHOLE.size + size
            if (
                data_word != (size + PREFIX_BYTES) << 8  # This is not a DATA frame with exactly one message.
                or data_flags
                or data_id != stream_id
                or packed
                or tail + frames.HEAD_BYTES > end
                or size > frames.DEFAULT_FRAME_BYTES - PREFIX_BYTES
            ):
                break
            tail_word, tail_flags, tail_id = _HEAD_UNPACK(data, tail)
            stop = tail + frames.HEAD_BYTES + (tail_word >> 8)
            if (
                tail_word & 0xFF != frames.HEADERS
                or tail_flags != END_HEADERS | END_STREAM
                or tail_id != stream_id
                or stop > end
            ):
                break
            # Both blocks must be cached. If only one was decoded here, the HPACK decoder would get out of step.
            head = memo.get(data[at + frames.HEAD_BYTES : body])
            trailer = memo.get(data[tail + frames.HEAD_BYTES : stop])
            call = streams.get(stream_id)
            if (
                head is None
                or trailer is None
                or head.code is not None
                or head.interim
                or not head.is_head
                or trailer.code is None
                or trailer.is_head
                or type(call) is not UnaryCall
                or not call.local_closed
                or call.queue
                or call._headed
                or size > call.size_limits.response_bytes
            ):
                break
            arrived += size + PREFIX_BYTES
            at = stop
            del streams[stream_id]
            call.done = True
            call.on_reply(trailer.code, trailer.text, b"" if trailer.code else data[tail - size : tail])
            if self.closing:
                return end
        if arrived:
            credit = self._inflow.take(arrived)
            if credit:
                self.flow.out.append(frames.window_update(0, credit))
        return at

    def _parse_head(self, stream_id: int, fields: Fields) -> HeaderBlock:
        return parse_header_block(fields)

    def _on_response(self, stream: HTTP2Stream, head: HeaderBlock) -> None:
        if isinstance(stream, _ClientStream):
            stream.answered(head)


@lru_cache(_BLOCKS)
def _timeout_field(timeout_s: float) -> bytes:
    return encode_block(((b"grpc-timeout", format_timeout(timeout_s)),))
