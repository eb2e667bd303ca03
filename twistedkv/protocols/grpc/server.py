"""The server side of a gRPC connection: turns requests into calls, and replies into frames. No I/O.

There is a fast path for the usual request: one HEADERS frame, and one DATA frame with a single message. Frames of other
requests may come between them. ``_take_whole`` handles such frames in one loop, and creates no object except a
:class:`GrpcCall`. If the flow control windows allow it, the reply is written in one step. All other frames are handled
one by one in :class:`ServerConnection`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from mypy_extensions import mypyc_attr

from twistedkv.errors import Code, KVError, RPCError, StoppedError
from twistedkv.pb.methods import ENDLESS_PATHS
from twistedkv.protocols.grpc.framing import PREFIX, PREFIX_BYTES, WHOLE, MessageReader, frame_message, frame_messages
from twistedkv.protocols.grpc.heads import Request, is_grpc, parse_plain, parse_request, trailers, trailers_only
from twistedkv.protocols.grpc.plain import PlainStream
from twistedkv.protocols.http import Site
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import END_HEADERS, END_STREAM, HEAD, WORD, ErrorCode, StreamError
from twistedkv.protocols.http2.hpack import Fields
from twistedkv.protocols.http2.keepalive import DEFAULT_KEEPALIVE, Keepalive
from twistedkv.protocols.http2.limits import CALL_BYTES, STREAM_POINTS, Limits, limit_exceeded
from twistedkv.protocols.http2.server import ServerConnection
from twistedkv.protocols.http2.streams import Stream
from twistedkv.protocols.parts import COPIED_BYTES
from twistedkv.protocols.rpc import Call, CallObserver, MethodTable, Peer, ServerMethod
from twistedkv.protocols.status import DEADLINE_EXCEEDED_TEXT, LogFailure, status_of

_REQUESTS: Final = 256  # parsed requests cached per connection
_REQUEST_BYTES: Final = 2048  # requests with longer headers are not cached
_BATCHED_BYTES: Final = 1024  # messages of this average size are joined, however many they are
_ALWAYS_SENT_BYTES: Final = 4096  # a response up to this size is sent even to a client with too much unread
_RESPONSE_DROPPED: Final = (
    "the request was carried out, but this connection has too many unread responses for its result"
)

_WHOLE_PACK: Final = WHOLE.pack
_WHOLE_UNPACK: Final = WHOLE.unpack_from
_WORD_PACK: Final = WORD.pack

_OK_BLOCK: Final = trailers(0, "")
_OK_START: Final = HEAD.pack(len(_OK_BLOCK) << 8 | frames.HEADERS, END_HEADERS | END_STREAM, 0)[:5]


@mypyc_attr(native_class=False)  # calls have weak references, which outlive the objects of a native class
class GrpcCall(Call, Stream):
    """One RPC over HTTP/2. It is both the call that the handler sees and the connection's stream."""

    # What every call uses. The other attributes have defaults in the class, so that most calls need no dictionary.
    __slots__ = ("_headed", "connection", "reader", "remote_closed", "request", "stream_id")

    deadline_s: float = inf
    _held_bytes = 0  # size of the data buffered in the reader
    _body_bytes = 0  # total size received, to compare with content-length
    _handed = False  # the request message is complete
    _half_closed = False  # on_half_close was called
    _paused = False
    _delivering = False

    def __init__(
        self, connection: GrpcServerConnection, stream_id: int, request: Request, method: ServerMethod, peer: Peer
    ) -> None:
        Call.__init__(self, method, request.head, peer)
        self.connection = connection
        self.stream_id = stream_id
        self.request = request
        self.remote_closed = False
        self.reader: MessageReader | None = None  # None as long as the fast path is enough
        self._headed = False  # the response's headers were sent

    # --- called by the handler ----------------------------------------------------------------------

    @property
    def writable(self) -> bool:
        return not (self.stuffed or self.connection.flow.paused)

    @property
    def unsent_bytes(self) -> int:
        return self.queued_bytes

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        connection = self.connection
        flow = connection.flow
        size = len(message) + PREFIX_BYTES
        if size <= flow.quick_bytes and size <= flow.window and self.remote_closed and not self._headed:
            self.done = True
            self.on_cancel = None  # see Call.forget_callbacks
            flow.window -= size
            request = self.request
            stream_id = self.stream_id
            word = _WORD_PACK(stream_id)
            flow.out += (
                request.answer_start,
                word,
                request.answer_block,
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
            if connection.observer is not None:
                connection.observer.handled(self, 0)
        else:
            self.reply_parts((message,))

    def reply_parts(self, parts: Sequence[bytes]) -> None:
        if self.done:
            return
        # Many writes may have been admitted before the first one was answered, and they cannot wait for the client.
        if self.connection.has_too_much_unread and sum(map(len, parts)) > _ALWAYS_SENT_BYTES:
            self._finish(int(Code.RESOURCE_EXHAUSTED), _RESPONSE_DROPPED)
            return
        self._send_message(parts)
        self._finish(0, "")

    def fail(self, error: BaseException) -> None:
        if not self.done:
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

    def begin(self) -> None:
        """Start the handler if the client sends a stream; otherwise wait for the request message."""
        self._begin_reading()
        if not self.request.whole:
            self._run(self.method.handler, self)
        if self.remote_closed and not self.done:
            self.data_received(b"")

    def data_received(self, data: bytes) -> None:
        if self.done:
            return  # give no flow control credit
        reader = self._begin_reading() if self.reader is None else self.reader
        length = self.request.content_length
        if length is not None:
            self._body_bytes += len(data)
            if self._body_bytes > length or (self.remote_closed and self._body_bytes != length):
                raise StreamError(self.stream_id, ErrorCode.PROTOCOL_ERROR, "body differs from content-length")
        reader.feed(data)
        self._account(len(reader))
        self._deliver(reader)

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
        """The handler or one of its callbacks has raised ``error``."""
        if self.done:
            self.connection.log_failure(error, self.head.path)
        else:
            self.fail(error)

    # --- private ------------------------------------------------------------------------------------

    def _begin_reading(self) -> MessageReader:
        self.reader = MessageReader(self.connection.max_message_bytes, self.request.gzip)
        return self.reader

    def _run(self, callback: Callable[..., None], *args: object) -> None:
        try:
            callback(*args)
        except Exception as error:
            self.broke(error)

    def _send_head(self) -> None:
        if not self._headed:
            self._headed = True
            self.connection.flow.send_headers(self.stream_id, self.request.answer_block, 0)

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
        if self.stream_id in connection.streams:  # otherwise it was reset, or the connection is lost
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
            held_bytes += len(self.message)  # a complete message waits for the end of the request
        more = held_bytes - self._held_bytes
        self._held_bytes = held_bytes
        self.connection.hold(more)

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
            if not self._paused:
                self.connection.credit(self)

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


class GrpcServerConnection(ServerConnection[Request]):
    """The server side of one gRPC connection, without I/O.

    The transport calls :meth:`start` once and passes received data to :meth:`receive`. After each :meth:`receive`, and
    whenever ``on_output`` is called, it writes the result of :meth:`take_output`. It closes the connection when
    ``closing`` is true and everything is written.

    Args:
        max_message_bytes: limit for a request message.
        log_failure: called for unexpected exceptions in handlers.
        site: answers requests that are not gRPC; None: they are refused.
    """

    def __init__(
        self,
        methods: MethodTable,
        peer: Peer,
        limits: Limits,
        max_message_bytes: int,
        log_failure: LogFailure,
        observer: CallObserver | None = None,
        keepalive: Keepalive = DEFAULT_KEEPALIVE,
        site: Site | None = None,
    ) -> None:
        super().__init__(limits, keepalive)
        self.max_message_bytes = max_message_bytes
        self.log_failure = log_failure
        self.observer = observer
        self.user_agent = b""  # of the first call that has one
        self._methods = methods
        self._peer = peer
        self._site = site
        self._requests: dict[Fields, Request] = {}
        self._held_bytes = 0  # buffered request data of all calls
        self._soonest_s = inf  # no open call has an earlier deadline
        # Longer messages do not fit into one frame, and so not on the fast path.
        self._quick_bytes = min(max_message_bytes, frames.DEFAULT_FRAME_BYTES - PREFIX_BYTES)

    def receive(self, data: bytes, now_s: float) -> None:
        if self.observer is not None:
            self.observer.received(len(data))
        super().receive(data, now_s)

    def take_output(self) -> bytes:
        data = super().take_output()
        if self.observer is not None:
            self.observer.sent(len(data))
        return data

    def go_away(self) -> None:
        super().go_away()
        for stream in list(self.streams.values()):
            if isinstance(stream, PlainStream):
                stream.go_away()
            elif isinstance(stream, GrpcCall):
                self._end_if_endless(stream)

    def interrupt_calls(self) -> None:
        """Give the open calls a status, because the connection is about to be aborted."""
        for stream in list(self.streams.values()):
            if isinstance(stream, GrpcCall):
                stream.interrupt(StoppedError())

    def _end_if_endless(self, call: GrpcCall) -> None:
        """End a call that would outlast the connection, so that its client continues on another one.

        If a connection is lost after a GOAWAY, grpc-go 1.38 reports UNKNOWN, and etcd's client gives up its watches.
        """
        if call.head.path not in ENDLESS_PATHS:
            return
        if call.queue:  # the status would wait behind messages that the client does not read
            call.abandon()
        else:
            call.interrupt(StoppedError())

    def expire(self, now_s: float) -> None:
        """End calls whose deadline has passed."""
        super().expire(now_s)
        if now_s < self._soonest_s:
            return
        calls = [stream for stream in self.streams.values() if isinstance(stream, GrpcCall)]
        self._soonest_s = min((call.deadline_s for call in calls if call.deadline_s > now_s), default=inf)
        for call in calls:
            if call.deadline_s <= now_s:
                call.time_out()

    @property
    def request_bytes(self) -> int:
        """The approximate memory of incomplete requests and open calls."""
        return self._held_bytes + CALL_BYTES * len(self.streams)

    def hold(self, size: int) -> None:
        """Add ``size``, which may be negative, to the number of buffered request bytes.

        Raises:
            ProtocolError: the limit is exceeded.
        """
        self._held_bytes += size
        if size > 0 and self._held_bytes > self.limits.held_bytes:
            raise limit_exceeded("too many incomplete requests")

    def _take_whole(self, data: bytes, at: int, end: int) -> int:
        streams = self.streams
        limits = self.limits
        observer = self.observer
        arrived = incomplete = 0
        while end - at >= WHOLE.size:
            word, flags, stream_id, packed, size = _WHOLE_UNPACK(data, at)
            stop = at + frames.HEAD_BYTES + (word >> 8)
            if stop > end:
                break
            if word & 0xFF == frames.HEADERS:
                if (
                    flags != END_HEADERS
                    or not self._last_id < stream_id <= self._final_id
                    or not stream_id & 1
                    or len(streams) >= limits.concurrent_streams
                    or self.flow.unsent_bytes > limits.unsent_bytes
                    or word >> 8 > frames.DEFAULT_FRAME_BYTES
                ):
                    break
                self._last_id = stream_id
                block = data[at + frames.HEAD_BYTES : stop]
                at = stop
                try:
                    request = self._memo.get(block) or self._head_of(stream_id, block)
                except StreamError as malformed:
                    self._fail_stream(malformed)
                    break
                method = request.method
                if method is None or not request.quick:
                    self._open(stream_id, request, False)
                    break
                head = request.head
                call = streams[stream_id] = GrpcCall(self, stream_id, request, method, self._peer)
                incomplete += 1
                if head.timeout_s is not None:
                    self._set_deadline(call, head.timeout_s)
                if observer is not None:
                    observer.started(call)
            else:
                waiting = streams.get(stream_id)
                if (
                    word != (size + PREFIX_BYTES) << 8  # not a DATA frame with exactly one message
                    or flags != END_STREAM
                    or packed
                    or size > self._quick_bytes
                    or type(waiting) is not GrpcCall
                    or waiting.reader is not None
                    or waiting.remote_closed
                    or waiting.done
                    or waiting.request.content_length not in (None, size + PREFIX_BYTES)
                ):
                    break
                at = stop
                arrived += size + PREFIX_BYTES
                incomplete -= 1
                waiting.remote_closed = True
                waiting.message = data[stop - size : stop]
                try:
                    waiting.method.handler(waiting)
                except Exception as error:
                    waiting.broke(error)
                if self.closing:  # the handler has closed the connection
                    return end
        if incomplete:
            self._control_frames.points += incomplete * STREAM_POINTS
        if arrived:
            credit = self._inflow.take(arrived)
            if credit:
                self.flow.out.append(frames.window_update(0, credit))
        return at

    def _parse_head(self, stream_id: int, fields: Fields) -> Request:
        """Parse a request's headers. Requests that differ only in their grpc-timeout share the parsed rest."""
        timeout: bytes | None = None
        all_fields = fields
        for number, (name, value) in enumerate(fields):
            if name == b"grpc-timeout":
                timeout = value
                fields = fields[:number] + fields[number + 1 :]
                break
        request = self._requests.get(fields)
        if request is None:
            if self._site is not None and not is_grpc(fields):
                return parse_plain(stream_id, all_fields, self._site, self._peer.secure)
            request = parse_request(stream_id, fields, self._methods)
            self.user_agent = self.user_agent or dict(fields).get(b"user-agent", b"")
            if sum(len(name) + len(value) for name, value in fields) <= _REQUEST_BYTES:
                if len(self._requests) >= _REQUESTS:
                    self._requests.clear()
                self._requests[fields] = request
        return request if timeout is None else request.with_timeout(timeout)

    def _open(self, stream_id: int, head: Request, ended: bool) -> None:
        if not ended:
            self._control_frames.points += STREAM_POINTS
        if head.plain is not None:
            plain = PlainStream(self, stream_id, head.plain, self._peer, hold=self.hold, log_failure=self.log_failure)
            self.streams[stream_id] = plain
            plain.start(ended)
            return
        method = head.method
        if head.refusal is not None or method is None:
            if head.refusal is not None:
                self.flow.send_headers(stream_id, head.refusal, END_STREAM)
            if not ended:
                self._send_reset(stream_id, ErrorCode.NO_ERROR)
            return
        call = GrpcCall(self, stream_id, head, method, self._peer)
        call.remote_closed = ended
        self.streams[stream_id] = call
        if head.head.timeout_s is not None:
            self._set_deadline(call, head.head.timeout_s)
        if self.observer is not None:
            self.observer.started(call)
        if self._draining:  # the client has not seen the GOAWAY yet
            self._end_if_endless(call)
        if not call.done:
            call.begin()

    def _set_deadline(self, call: GrpcCall, timeout_s: float) -> None:
        call.deadline_s = deadline_s = self._now_s + timeout_s
        if deadline_s < self._soonest_s:
            self._soonest_s = deadline_s
