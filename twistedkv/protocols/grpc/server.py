"""The server side of a gRPC connection: turns requests into calls, and replies into frames. No I/O.

There is a fast path for the usual request: one HEADERS frame, and one DATA frame with a single message. Frames of other
requests may come between them, because nghttp2 and Go both interleave requests. ``_take_whole`` handles such frames in
one loop, and creates no object except a :class:`GrpcCall`. If the flow control windows allow it, the reply is written
in one step. All other frames are handled one by one in :class:`~twistedkv.protocols.http2.server.ServerConnection`.
"""

from math import inf
from typing import Final

from twistedkv.errors import Code, RPCError, StoppedError, TooManyRequestsError
from twistedkv.pb.methods import ENDLESS_PATHS, LEASE_KEEP_ALIVE
from twistedkv.protocols.grpc.call import GrpcCall
from twistedkv.protocols.grpc.connection import CallConnection
from twistedkv.protocols.grpc.framing import PREFIX_BYTES, WHOLE
from twistedkv.protocols.grpc.heads import GrpcRequest, is_grpc, parse_plain, parse_request
from twistedkv.protocols.grpc.plain import PlainStream
from twistedkv.protocols.http import Site
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import END_HEADERS, END_STREAM, ErrorCode, StreamError
from twistedkv.protocols.http2.hpack import Fields
from twistedkv.protocols.http2.keepalive import DEFAULT_KEEPALIVE, KeepaliveSettings
from twistedkv.protocols.http2.limits import SILENT_POINTS, SMALL_BYTES, HTTP2Limits
from twistedkv.protocols.http2.streams import HTTP2Stream, ServerStream
from twistedkv.protocols.limitlog import REFUSED, caused_by
from twistedkv.protocols.rpc import CallObserver, CallPeer, MethodTable
from twistedkv.protocols.status import LogFailure

_REQUESTS: Final = 256  # Each connection caches this many parsed requests.
_REQUEST_BYTES: Final = 2048  # Requests with longer headers are not cached.
# Beyond this many streams, a handler starts only with the first data, so that a silent stream costs next to nothing.
_STARTED_STREAMS: Final = 4096

_WHOLE_UNPACK: Final = WHOLE.unpack_from


class GrpcServerConnection(CallConnection):
    """The server side of one gRPC connection, without I/O.

    The transport calls :meth:`start` once and passes received data to :meth:`receive`. After each :meth:`receive`, and
    whenever ``on_output`` is called, it writes the result of :meth:`take_output`. It closes the connection when
    ``closing`` is true and everything is written.

    Args:
        site: answers requests that are not gRPC; None: they are refused.
    """

    def __init__(
        self,
        methods: MethodTable,
        peer: CallPeer,
        limits: HTTP2Limits,
        max_message_bytes: int,
        log_failure: LogFailure,
        observer: CallObserver | None = None,
        keepalive: KeepaliveSettings = DEFAULT_KEEPALIVE,
        site: Site | None = None,
    ) -> None:
        super().__init__(limits, keepalive, max_message_bytes, log_failure, observer)
        self.user_agent = b""  # The user agent of the first call that has one.
        self.authority = b""  # The host and port that the client has dialed, as its first call names them.
        self._methods = methods
        self._peer = peer
        self._site = site
        self._requests: dict[Fields, GrpcRequest] = {}
        self._soonest_s = inf  # No open call has an earlier deadline.
        # Longer messages do not fit into one frame, and so not on the fast path.
        self._quick_bytes = min(max_message_bytes, frames.DEFAULT_FRAME_BYTES - PREFIX_BYTES)

    def receive(self, data: bytes, now_s: float) -> None:
        if self.observer is not None:
            self.observer.received(len(data))
        self._earlier_id = self._last_id
        super().receive(data, now_s)

    def take_output(self) -> bytes:
        if self.is_sharing and not self.closing:
            self.quiet = True
            self.admit()
            data = super().take_output()
            self.after_output()
        else:
            data = super().take_output()
        if self.observer is not None:
            self.observer.sent(len(data))
        return data

    def go_away(self) -> None:
        super().go_away()
        self._for_each(list(self.streams.values()), self._go_away_from)

    def _go_away_from(self, stream: HTTP2Stream) -> None:
        if isinstance(stream, PlainStream):
            stream.go_away()
        else:
            self._end_if_endless(stream)

    def _drop_streams(self, code: int) -> None:
        self._peer.sender.dropped_calls += len(self.streams)
        super()._drop_streams(code)

    def _drop(self, code: int, stream: HTTP2Stream) -> None:
        super()._drop(code, stream)
        self._peer.sender.dropped_calls -= 1
        self._peer.sender.notify()

    @property
    def has_endless_call(self) -> bool:
        """Whether a call is open that never ends by itself."""
        return any(isinstance(each, GrpcCall) and each.head.path in ENDLESS_PATHS for each in self.streams.values())

    def end_endless_calls(self) -> None:
        """End those calls as :meth:`go_away` does, but accept new ones."""
        self._for_each(list(self.streams.values()), self._end_if_endless)

    def interrupt_calls(self) -> None:
        """Give the open calls a status, because the connection is about to be aborted."""
        for stream in list(self.streams.values()):
            if isinstance(stream, GrpcCall):
                stream.interrupt(StoppedError())

    def shed(self, size_bytes: int, limit: str) -> None:
        """Free about this much by refusing the newest calls that are incomplete, or wait for room."""
        until_bytes = self.request_bytes - size_bytes
        for stream in reversed(list(self.streams.values())):
            if self.request_bytes <= until_bytes:
                break
            is_incomplete = not (stream.remote_closed or (isinstance(stream, GrpcCall) and stream.is_established))
            if isinstance(stream, ServerStream) and (is_incomplete or self._waits_for_room(stream)):
                stream.refuse(caused_by(limit, TooManyRequestsError()))

    def _end_if_endless(self, call: HTTP2Stream) -> None:
        """End a call that would outlast the connection, so that its client continues on another one.

        If a connection is lost after a GOAWAY, grpc-go 1.38 reports UNKNOWN, and etcd's client gives up its watches.
        """
        if not isinstance(call, GrpcCall) or call.head.path not in ENDLESS_PATHS:
            return
        if call.queue:  # The status would wait behind messages that the client does not read.
            call.abandon()
        else:
            call.interrupt(StoppedError())

    @property
    def next_deadline_s(self) -> float:
        """The earliest time at which :meth:`expire` may have something to do, apart from ``check_s``; or ``inf``."""
        return -inf if self._draining else self._soonest_s

    def expire(self, now_s: float) -> None:
        """End calls whose deadline has passed."""
        super().expire(now_s)
        if now_s >= self.check_s:
            self.check_progress(now_s)
        if now_s >= self.reminder_s:
            self.remind(now_s)
        if now_s < self._soonest_s:
            return
        calls = [stream for stream in self.streams.values() if isinstance(stream, GrpcCall)]
        self._soonest_s = min((call.deadline_s for call in calls if call.deadline_s > now_s), default=inf)
        for call in calls:
            if call.deadline_s <= now_s:
                call.time_out()

    def _take_whole(self, data: bytes, at: int, end: int) -> int:
        streams = self.streams
        observer = self.observer
        arrived = 0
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
                    or len(streams) >= self.max_calls
                    or (self.flow.unsent_bytes and self.has_too_much_unread)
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
                if head.timeout_s is not None:
                    self._set_deadline(call, head.timeout_s)
                if observer is not None:
                    observer.started(call)
            else:
                waiting = streams.get(stream_id)
                if (
                    word != (size + PREFIX_BYTES) << 8  # This is not a DATA frame with exactly one message.
                    or flags != END_STREAM
                    or packed
                    or size > self._quick_bytes
                    or type(waiting) is not GrpcCall
                    or waiting.reader is not None
                    or not waiting.request.quick
                    or waiting.remote_closed
                    or waiting.done
                    or waiting.request.content_length not in (None, size + PREFIX_BYTES)
                ):
                    break
                at = stop
                arrived += size + PREFIX_BYTES
                waiting.remote_closed = True
                waiting.message = data[stop - size : stop]
                if size > SMALL_BYTES:
                    self.serve(waiting, size, waiting.head.path)
                try:
                    waiting.method.handler(waiting)
                except Exception as error:
                    waiting.broke(error)
                if self.closing:  # The handler has closed the connection.
                    return end
        if arrived:
            credit = self._inflow.take(arrived)
            if credit:
                self.flow.out.append(frames.window_update(0, credit))
        return at

    def _parse_head(self, stream_id: int, fields: Fields) -> GrpcRequest:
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
            self.authority = self.authority or dict(fields).get(b":authority", b"")
            if sum(len(name) + len(value) for name, value in fields) <= _REQUEST_BYTES:
                if len(self._requests) >= _REQUESTS:
                    self._requests.clear()
                self._requests[fields] = request
        return request if timeout is None else request.with_timeout(timeout)

    def _open(self, stream_id: int, head: GrpcRequest, ended: bool) -> None:
        if head.plain is not None:
            self._is_only_grpc = False
            self._stop_throttling()
            plain = self.streams[stream_id] = PlainStream(self, stream_id, head.plain, self._peer)
            plain.remote_closed = ended
            if not self._refuses(plain, self.max_calls):
                plain.start()
            return
        method = head.method
        if head.refusal is not None or method is None:
            if head.refusal is not None:
                self.flow.send_headers(stream_id, head.refusal, END_STREAM)
            if not ended:
                self._control_frames.points += 1
                self._send_reset(stream_id, ErrorCode.NO_ERROR)
            return
        call = GrpcCall(self, stream_id, head, method, self._peer)
        call.remote_closed = ended
        self.streams[stream_id] = call
        if head.head.timeout_s is not None:
            self._set_deadline(call, head.head.timeout_s)
        if self.observer is not None:
            self.observer.started(call)
        if self._draining:  # The client has not seen the GOAWAY yet.
            self._end_if_endless(call)
        if call.done or self._refuses(call, self._max_calls_of(method.path)):
            return
        if not (ended or head.whole) and len(self.streams) > self.limits.free_streams:
            call.silent_points = SILENT_POINTS
            self.count_points(SILENT_POINTS)
        elif ended or len(self.streams) <= _STARTED_STREAMS:
            call.data_received(b"")

    def _max_calls_of(self, path: str) -> int:
        """Endless calls leave room for those that end, and all leave room for renewals."""
        if path not in ENDLESS_PATHS or self.max_calls == self.limits.concurrent_streams:
            return self.max_calls
        return self.max_calls * (9 if path == LEASE_KEEP_ALIVE.path else 7) // 8

    def _refuses(self, stream: ServerStream, max_calls: int) -> bool:
        """Refuse a new call if too many are open, or their responses are unread. Returns whether it is refused."""
        if len(self.streams) > max_calls:
            stream.refuse(caused_by("open_requests", TooManyRequestsError()))
            return True
        if not self.has_too_much_unread:
            return False
        self.count_points(SILENT_POINTS)
        text = "twistedkv: this connection has too many unread responses; read them first"
        stream.refuse(caused_by("unread_responses", RPCError(Code.RESOURCE_EXHAUSTED, text)))
        return True

    def _fail_stream(self, error: StreamError) -> None:
        if error.code is ErrorCode.REFUSED_STREAM:
            self._peer.report("concurrent_streams", REFUSED, "see --max-concurrent-streams")
        super()._fail_stream(error)

    def _set_deadline(self, call: GrpcCall, timeout_s: float) -> None:
        call.deadline_s = deadline_s = self._now_s + timeout_s
        if deadline_s < self._soonest_s:
            self._soonest_s = deadline_s
