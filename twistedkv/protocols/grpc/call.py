"""One call on the server side of a gRPC connection: reads its messages, and turns its replies into frames."""

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final

from mypy_extensions import mypyc_attr

from twistedkv.errors import Code, KVError, RPCError
from twistedkv.protocols.grpc.connection import CallConnection
from twistedkv.protocols.grpc.framing import PREFIX, PREFIX_BYTES, WHOLE, MessageReader, frame_message, frame_messages
from twistedkv.protocols.grpc.heads import GrpcRequest, trailers, trailers_only
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import END_HEADERS, END_STREAM, HEAD, WORD, ErrorCode, StreamError
from twistedkv.protocols.http2.limits import SMALL_BYTES
from twistedkv.protocols.http2.streams import ServerStream
from twistedkv.protocols.parts import COPIED_BYTES
from twistedkv.protocols.rpc import Call, CallPeer, ServerMethod
from twistedkv.protocols.status import DEADLINE_EXCEEDED_TEXT, status_of

_BATCHED_BYTES: Final = 1024  # Messages up to this average size are joined, however many there are.

_WHOLE_PACK: Final = WHOLE.pack
_WORD_PACK: Final = WORD.pack

_OK_BLOCK: Final = trailers(0, "")
_OK_START: Final = HEAD.pack(len(_OK_BLOCK) << 8 | frames.HEADERS, END_HEADERS | END_STREAM, 0)[:5]


@mypyc_attr(native_class=False)  # Calls have weak references, which outlive the objects of a native class.
class GrpcCall(Call, ServerStream):
    """One RPC over HTTP/2. It is both the call that the handler sees and the connection's stream."""

    # Every call uses these attributes. The others have defaults in the class, so that most calls need no dictionary.
    __slots__ = ("_headed", "connection", "reader", "remote_closed", "request", "stream_id")

    deadline_s: float = inf
    silent_points = 0  # What the stream has cost for being opened. Its first data takes that back.
    _held_bytes = 0  # The size of the data that is buffered in the reader.
    _body_bytes = 0  # The total size received, to compare with content-length.
    _handed = False  # Whether the request message is complete.
    _half_closed = False  # Whether on_half_close was called.
    _paused = False
    _delivering = False

    def __init__(
        self, connection: CallConnection, stream_id: int, request: GrpcRequest, method: ServerMethod, peer: CallPeer
    ) -> None:
        Call.__init__(self, method, request.head, peer)
        self.connection = connection
        self.stream_id = stream_id
        self.request = request
        self.remote_closed = False
        self.reader: MessageReader | None = None  # This is None as long as the fast path is enough.
        self._headed = False  # Whether the response's headers were sent.

    # --- called by the handler ----------------------------------------------------------------------

    @property
    def writable(self) -> bool:
        if self.connection.flow.paused:
            self.connection.block(self)
            return False
        return not self.stuffed

    @property
    def unsent_bytes(self) -> int:
        return self.queued_bytes

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        if not self.done:
            self.connection.when_room(self, size_bytes, partial(self.build_safely, build), is_write)

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        connection = self.connection
        flow = connection.flow
        size = len(message) + PREFIX_BYTES
        if size <= flow.quick_bytes and size <= flow.window and self.remote_closed and not self._headed:
            self.done = True
            self.on_cancel = None  # See Call.forget_callbacks.
            flow.window -= size
            request = self.request
            stream_id = self.stream_id
            word = _WORD_PACK(stream_id)
            flow.out += (
                request.response_start,
                word,
                request.response_block,
                _WHOLE_PACK(size << 8, 0, stream_id, 0, size - PREFIX_BYTES),
                message,
                _OK_START,
                word,
                _OK_BLOCK,
            )
            del connection.streams[stream_id]
            if not connection.quiet:
                connection.signal()
            if self.reader is not None:
                self._release()
            if connection.is_sharing:
                connection.release(self)
            if connection.observer is not None:
                connection.observer.handled(self, 0)
        else:
            self.reply_parts((message,))

    def reply_parts(self, parts: Sequence[bytes]) -> None:
        if self.done:
            return
        self._send_message(parts)
        self._finish(0, "")

    def fail(self, error: BaseException) -> None:
        if not self.done:
            self.peer.report_error(error)
            self._finish(*status_of(error, self.head.path, self.connection.log_failure, not self.request.whole))

    def send(self, message: bytes) -> None:
        if len(message) > COPIED_BYTES:
            self.send_parts((message,))
        elif not self.done:
            connection = self.connection
            if not self._headed:
                self._send_head()
            connection.flow.send_data(self, frame_message(message))
            if connection.observer is not None:
                connection.observer.message_sent(self)
            if not connection.quiet:
                connection.signal()

    def send_parts(self, parts: Sequence[bytes]) -> None:
        if not self.done:
            self._send_message(parts)
            if self.connection.observer is not None:
                self.connection.observer.message_sent(self)
            self.connection.signal()

    def send_all(self, messages: Sequence[bytes]) -> None:
        if self.done:
            return
        connection = self.connection
        if not self._headed:
            self._send_head()
        if sum(map(len, messages)) <= max(COPIED_BYTES, _BATCHED_BYTES * len(messages)):
            connection.flow.send_data(self, b"".join(frame_messages(messages)))
        else:
            connection.flow.send_parts(self, frame_messages(messages))
        if connection.observer is not None:
            for _ in messages:
                connection.observer.message_sent(self)
        if not connection.quiet:
            connection.signal()

    def finish(self) -> None:
        if not self.done:
            self._finish(0, "")

    def interrupt(self, error: KVError) -> None:
        self.cut(int(error.code), error.text)

    def abandon(self) -> None:
        # A message may have been sent in part, so trailers would be invalid. Of all codes for a reset, gRPC's clients
        # report only this one as UNAVAILABLE, after which they repeat a read or resume a watch. They may repeat any
        # call that ends this way, so only reads and watches may be abandoned.
        if self.stream_id in self.connection.streams:
            self.connection.reset(self, ErrorCode.REFUSED_STREAM)
        Call.abandon(self)

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        if self.reader is not None and not (self.done or self._delivering):
            self._deliver(self.reader)

    # --- called by the connection -------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """The first call starts the handler if the client sends a stream. Otherwise it waits for the whole request."""
        if self.reader is None and not self.done:
            self._begin_reading()
        reader = self.reader
        if reader is None:
            return  # The call has ended. Give no flow control credit.
        length = self.request.content_length
        if length is not None:
            self._body_bytes += len(data)
            if self._body_bytes > length or (self.remote_closed and self._body_bytes != length):
                raise StreamError(self.stream_id, ErrorCode.PROTOCOL_ERROR, "body differs from content-length")
        reader.feed(data)
        self._deliver(reader)

    @property
    def is_established(self) -> bool:
        """Whether the client sends a stream, such as a watch or renewals, and no large message of it is incomplete."""
        return not self.request.whole and self._held_bytes <= SMALL_BYTES

    def ask_for_data(self) -> None:
        reader = self.reader
        if reader is not None and not self._paused:
            # Data after the request's message is ignored, and its length is not checked.
            self.connection.ask_for_data(self, len(reader), 0 if self._handed else reader.expected_bytes)

    def refuse(self, error: KVError) -> None:
        if not self.done:
            self.peer.report_error(error)
            self.interrupt(error)

    def trailers_received(self) -> None:
        self.data_received(b"")

    def closed(self, code: int) -> None:
        self.cut(int(Code.CANCELLED), "")

    def room(self) -> None:
        if self.on_writable is not None and not self.done:
            self._run(self.on_writable)

    def cut(self, code: int, text: str) -> None:
        """End the call from outside its handler, and notify the handler."""
        if not self.done:
            self._run(self.cancel_after, self._finish, code, text)

    def time_out(self) -> None:
        """End the call because its deadline has passed.

        If data is still queued, a message may have been sent in part, and trailers after it would be invalid. So the
        stream is reset with CANCEL, which grpc-go and grpc-core treat as DEADLINE_EXCEEDED after the deadline.
        """
        if self.queue:
            self.connection.reset(self, ErrorCode.CANCEL)
        self.cut(int(Code.DEADLINE_EXCEEDED), DEADLINE_EXCEEDED_TEXT)

    def broke(self, error: Exception) -> None:
        """Handle an exception from the handler or its callbacks. It fails the call, or is logged if that is done."""
        if self.done:
            self.connection.log_failure(error, self.head.path)
        else:
            self.fail(error)

    # --- private ------------------------------------------------------------------------------------

    def _begin_reading(self) -> None:
        self.reader = MessageReader(self.connection.max_message_bytes, self.request.gzip)
        if not self.request.whole:
            self.connection.count_points(-self.silent_points)
            self._delivering = True  # Deliver nothing before the data is there, even if the handler pauses and resumes.
            self._run(self.method.handler, self)
            self._delivering = False

    def _run(self, callback: Callable[..., None], *args: object) -> None:
        try:
            callback(*args)
        except Exception as error:
            self.broke(error)

    def _send_head(self) -> None:
        if not self._headed:
            self._headed = True
            self.connection.flow.send_headers(self.stream_id, self.request.response_block, 0)

    def _send_message(self, parts: Sequence[bytes]) -> None:
        self._send_head()
        size = sum(map(len, parts))
        framed = (PREFIX.pack(0, size), *parts)
        if size <= COPIED_BYTES:
            self.connection.flow.send_data(self, b"".join(framed))
        else:
            self.connection.flow.send_parts(self, framed)

    def _finish(self, code: int, text: str) -> None:
        self.done = True
        self.forget_callbacks()
        self._release()
        connection = self.connection
        if code == Code.UNAVAILABLE:
            connection.unavailable(self, text)
        if self.stream_id in connection.streams:  # Otherwise it was reset, or the connection is lost.
            tail = trailers(code, text) if self._headed else trailers_only(self.request.content_type, code, text)
            connection.end(self, tail)
        if connection.observer is not None:
            connection.observer.handled(self, code)

    def _release(self) -> None:
        self.reader = None
        self._account(0)

    def _account(self, held_bytes: int) -> None:
        """Report to the connection how many bytes of the request are buffered."""
        if not (self.remote_closed or self.done):
            held_bytes += len(self.message)  # A complete message waits for the end of the request.
        more = held_bytes - self._held_bytes
        self._held_bytes = held_bytes
        self.connection.hold(self, more)

    def _deliver(self, reader: MessageReader) -> None:
        """Pass complete messages to the handler, and give flow control credit unless the call is paused."""
        self._delivering = True
        try:
            if self.request.whole:
                self._deliver_request(reader)
            else:
                self._deliver_messages(reader)
        except RPCError as error:
            # As in grpc-go, a truncated message gives UNKNOWN for unary methods and INTERNAL for streams.
            self.cut(int(error.code), error.text)
        finally:
            self._delivering = False
        if not self.done:
            self._account(len(reader))
            self.ask_for_data()

    def _deliver_request(self, reader: MessageReader) -> None:
        """Start the handler once the request is complete. Like grpc-go, ignore data after the message."""
        if not self._handed:
            message = reader.next()
            if message is not None:
                self._handed = True
                self.message = message
        if not self.remote_closed:
            return
        if self._handed:
            self._account(len(reader))
            if len(self.message) > SMALL_BYTES:
                self.connection.serve(self, len(self.message), self.head.path)
            self._run(self.method.handler, self)
        elif len(reader):
            raise RPCError(Code.UNKNOWN, "unexpected EOF")
        else:
            raise RPCError(Code.UNKNOWN, "EOF")

    def _deliver_messages(self, reader: MessageReader) -> None:
        while not (self._paused or self.done):
            message = reader.next()
            if message is None:
                break
            if self.connection.is_sharing:
                self.connection.release(self)
            if self.connection.observer is not None:
                self.connection.observer.message_received(self)
            if self.on_message is not None:
                self._run(self.on_message, message)
        if self.remote_closed and not (self._paused or self.done or self._half_closed):
            if len(reader):
                raise RPCError(Code.INTERNAL, "unexpected EOF")
            self._half_closed = True
            if self.on_half_close is not None:
                self._run(self.on_half_close)
