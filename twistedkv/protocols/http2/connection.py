"""The part of an HTTP/2 connection that client and server share: frames, streams, settings, flow control. RFC 9113.

There is no I/O: received data goes into ``receive``, and ``take_output`` returns the data to send. ``client.py`` and
``server.py`` add what differs between the two sides. The meaning of headers and the content of streams are added by the
gRPC server and client, which may also handle a whole request or response in one step (``_take_whole``) instead of frame
by frame. Server push, priorities and CONNECT are not supported.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final

from mypy_extensions import mypyc_attr

from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.flow import ReceiveWindow, SendQueue
from twistedkv.protocols.http2.frames import HEAD, HEAD_BYTES, MAX_STREAM_ID, ErrorCode, ProtocolError, StreamError
from twistedkv.protocols.http2.hpack import NO_TABLE, Fields, HeaderDecoder
from twistedkv.protocols.http2.limits import MAX_WAITS, RESET_POINTS, ControlFrames, HTTP2Limits, limit_exceeded
from twistedkv.protocols.http2.streams import HTTP2Stream

SLICE_STREAMS: Final = 64  # Ending this many streams takes about a millisecond.
_MEMO_BLOCKS: Final = 256  # Each connection caches this many decoded header blocks.
_MEMO_BLOCK_BYTES: Final = 1024  # Longer blocks are not cached.
# We remember this many streams that we have reset, and ignore frames that the peer had already sent on them.
_RESET_IDS: Final = 256

# Only frames with exactly these flags are offered to _take_whole.
_QUICK_FLAGS: Final = {frames.HEADERS: frames.END_HEADERS, frames.DATA: frames.END_STREAM}
_UNPACK_HEAD: Final = HEAD.unpack_from


@mypyc_attr(allow_interpreted_subclasses=True)  # The client is not compiled.
class HTTP2Connection[H]:
    """One side of an HTTP/2 connection. ``H`` is the type of parsed headers, which the subclass defines.

    Attributes:
        closing: if true, close the transport after writing the result of :meth:`take_output`.
        held: if true, the peer has sent too many control frames: do not read the transport, and call :meth:`resume`
            after ``WINDOW_S``.
        error: the error of the peer for which the connection is closing.
        run_in_slices: runs the work of ending more than ``SLICE_STREAMS`` streams; by default, without a pause.
    """

    piece_bytes = 1 << 20  # One call of take_output returns at most this much queued data.

    def __init__(self, limits: HTTP2Limits) -> None:
        self._on_output: Callable[[], None] = lambda: None  # See _announce().
        self.run_in_slices: Callable[[Generator[None]], object] = list
        self.closing = False
        self.held = False
        self.error: tuple[ErrorCode, str] | None = None
        self.flow = SendQueue(limits.send_buffer_bytes)
        self.limits = limits
        self._inflow = ReceiveWindow(limits.connection_window_bytes)
        self._decoder = HeaderDecoder(limits.header_list_bytes)
        # A cache of parsed header blocks. It is cleared when the decoder's table changes.
        self._memo: dict[bytes, H] = {}
        self.streams: dict[int, HTTP2Stream] = {}
        self._blocked: dict[HTTP2Stream, None] = {}  # The streams that have found the transport paused.
        self._reset_ids: dict[int, None] = {}
        self._control_frames = ControlFrames(limits.control_frame_points)
        self._waits = 0  # How many times in a row the peer had to wait, and got no response.
        self._waited_progress = 0  # The value of ``flow.progress`` after the last wait.
        self._partial = b""  # An incomplete frame.
        self.unparsed_bytes = 0  # The size of that and of ``_block``.
        self._block: bytearray | None = None  # A header block whose END_HEADERS has not arrived yet.
        self._block_head = (0, 0)  # The stream ID and the flags of that block.
        self._continuations = 0
        self._greeted = True  # Whether the peer's preface was received. Servers do not send one.
        self._settled = False  # Whether the peer's first SETTINGS frame was received.
        self._peer_streams = MAX_STREAM_ID  # How many streams we may have open.
        # If this is set, _on_output need not be called: we are inside receive, or have already called it.
        self.quiet = False
        self._unread_bytes = 0  # The size of the output that was created while the transport was paused.
        self._unread_frames = 0  # How many elements of flow.out are counted in _unread_bytes.
        self._now_s = 0.0

    @property
    def idle(self) -> bool:
        """Whether no stream is open."""
        return not self.streams

    # --- called by the transport --------------------------------------------------------------------

    def receive(self, data: bytes, now_s: float) -> None:
        """Handle received data. Invalid data closes the connection; it raises no exception."""
        if self.closing:
            return
        self._now_s = now_s
        self.quiet = True
        if self._partial:
            data = self._partial + data
        if self.held:
            self._partial, self.unparsed_bytes = data, len(data)
            return
        try:
            done = self._take_frames(data)
            if done < len(data) or self._block is not None:
                self._partial = data[done:]
                self.unparsed_bytes = len(self._partial) + (0 if self._block is None else len(self._block))
            else:
                self._partial, self.unparsed_bytes = b"", 0
            if self.flow.paused:
                self._count_unread()
        except ProtocolError as error:
            self._abort(error)

    def resume(self, now_s: float) -> None:
        """Handle the data that was :attr:`held`. It may be held again, but not indefinitely."""
        self.held = False
        self._control_frames.begin(now_s)
        self.receive(b"", now_s)
        self._waits = self._waits + 1 if self.held and self.flow.progress == self._waited_progress else 0
        self._waited_progress = self.flow.progress
        if self._waits > MAX_WAITS:
            self._abort(limit_exceeded("too many frames that are no requests"))

    def count_points(self, points: int) -> None:
        """Count work that the peer has caused without a useful request; see :class:`ControlFrames`."""
        self._control_frames.points += points

    def take_output(self) -> bytes:
        """Return the data to send now. If there is much, ``on_output`` is called for the rest."""
        flow = self.flow
        if flow.turns:
            self.quiet = True
            self._pump()
        self.quiet = False
        if flow.turns and flow.can_pump:
            self.signal()
        if not flow.out:
            return b""
        data = b"".join(flow.out)
        flow.out.clear()
        flow.framed_bytes = self._unread_frames = 0
        return data

    def pause_output(self) -> None:
        """The transport's buffer is full: send no DATA frames until :meth:`resume_output`."""
        self.flow.paused = True
        self.flow.update_quick_bytes()

    def resume_output(self) -> None:
        """Resume sending, because the transport's buffer has room again."""
        if self.closing:
            return
        self.flow.paused = False
        self._unread_bytes = 0
        self.flow.update_quick_bytes()
        blocked, self._blocked = self._blocked, {}
        for stream in blocked:
            if not stream.stuffed:
                stream.room()
        if self.flow.turns:
            self.signal()

    def lost(self) -> None:
        """The transport has closed. Notifies all open streams; see :attr:`run_in_slices`."""
        self.closing = True
        self._drop_streams(ErrorCode.CANCEL)
        self.flow.out.clear()
        self.flow.turns.clear()
        # The transport refers to us, and a reference cycle would have to wait for the garbage collector.
        self._on_output = lambda: None

    def _count_unread(self) -> None:
        """Limit the output for a peer that does not read. Flow control covers only DATA, not acks and refusals."""
        out = self.flow.out
        self._unread_bytes += sum(map(len, out[self._unread_frames :]))
        self._unread_frames = len(out)
        if self._unread_bytes > self.limits.unsent_bytes:
            raise limit_exceeded("too much unread output")

    # --- called by streams --------------------------------------------------------------------------

    def signal(self) -> None:
        """Call ``on_output``, unless that is unnecessary."""
        if not self.quiet:
            self.quiet = True
            self._on_output()

    def block(self, stream: HTTP2Stream) -> None:
        """Call the stream's ``room`` method when the transport is no longer paused."""
        if stream.stream_id in self.streams:
            self._blocked[stream] = None

    def credit(self, stream: HTTP2Stream) -> None:
        """Give the peer credit for data that ``stream`` has consumed, once that is half of the window."""
        if stream.unconsumed_bytes >= self.limits.stream_window_bytes // 2 and not stream.remote_closed:
            self.flow.out.append(frames.window_update(stream.stream_id, stream.unconsumed_bytes))
            stream.unconsumed_bytes = 0
            self.signal()

    def end(self, stream: HTTP2Stream, tail: bytes) -> None:
        """End our side of ``stream``; ``tail`` has the encoded trailers, or is empty."""
        if self.flow.end(stream, tail):
            self._local_end(stream)
        self.signal()

    def reset(self, stream: HTTP2Stream, code: ErrorCode) -> None:
        """Abort ``stream`` by RST_STREAM. Its ``closed`` method is not called."""
        self._send_reset(stream.stream_id, code)
        self._forget(stream)
        self.signal()

    # --- frames -------------------------------------------------------------------------------------

    def _announce(self, setting: tuple[int, int], on_output: Callable[[], None]) -> None:
        """Queue our SETTINGS: ``setting``, and those that client and server have in common.

        Args:
            on_output: called when there is new output, except during :meth:`receive`; at most once before
                :meth:`take_output` is called.
        """
        self._on_output = on_output
        limits = self.limits
        self.flow.out += (
            frames.settings(
                (
                    setting,
                    (frames.INITIAL_WINDOW_SIZE, limits.stream_window_bytes),
                    (frames.MAX_HEADER_LIST_SIZE, limits.header_list_bytes),
                )
            ),
            frames.window_update(0, limits.connection_window_bytes - frames.DEFAULT_WINDOW_BYTES),
        )
        self.signal()

    def _take_frames(self, data: bytes) -> int:
        """Handle all complete frames in ``data``; returns the position of the first incomplete one."""
        at, end = 0, len(data)
        control_frames = self._control_frames
        if not self._greeted:
            at = self._take_preface(data)
            if not at:
                return 0
        while end - at >= HEAD_BYTES:
            if control_frames.points >= control_frames.limit and control_frames.must_wait(self._now_s):
                self.held = True
                break
            word, flags, stream_id = _UNPACK_HEAD(data, at)
            kind = word & 0xFF
            if flags == _QUICK_FLAGS.get(kind) and self._settled and self._block is None:
                after = self._take_whole(data, at, end)
                if after > at:
                    at = after
                    continue
            length = word >> 8
            if length > frames.DEFAULT_FRAME_BYTES:  # We never announce a larger frame size.
                raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "frame too large")
            start = at + HEAD_BYTES
            if start + length > end:
                break
            at = start + length
            try:
                self._take_frame(kind, flags, stream_id & MAX_STREAM_ID, data[start:at])
            except StreamError as error:
                self._fail_stream(error)
            if self.closing:
                return end
        return at

    def _take_preface(self, data: bytes) -> int:
        """Check the peer's preface; returns its length, or 0 if it is incomplete."""
        raise NotImplementedError

    def _take_whole(self, data: bytes, at: int, end: int) -> int:
        """Fast path for complete requests or responses from ``at`` on; returns the position after them, or ``at``."""
        return at

    def _take_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block is not None and kind != frames.CONTINUATION:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "header block interrupted")  # RFC 9113 §4.3
        if not self._settled and kind != frames.SETTINGS:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")  # RFC 9113 §3.4
        if kind == frames.DATA:
            self._on_data(flags, stream_id, payload)
        elif kind == frames.HEADERS:
            self._on_headers(flags, stream_id, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._on_window_update(stream_id, payload)
        elif kind == frames.CONTINUATION:
            self._on_continuation(flags, stream_id, payload)
        else:
            self._control_frames.points += 1
            if kind == frames.RST_STREAM:
                self._on_rst_stream(stream_id, payload)
            elif kind == frames.PRIORITY:
                if not stream_id:
                    raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
                if len(payload) != 5:
                    raise StreamError(stream_id, ErrorCode.FRAME_SIZE_ERROR, "PRIORITY is not 5 bytes")
            elif kind == frames.PUSH_PROMISE:
                # This is never allowed, because we disable server push.
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE")
            elif kind in (frames.SETTINGS, frames.PING, frames.GOAWAY):
                if stream_id:
                    raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "connection frame on a stream")
                if kind == frames.SETTINGS:
                    self._on_settings(flags, payload)
                elif kind == frames.PING:
                    self._on_ping(flags, payload)
                else:
                    self._on_goaway(*frames.parse_goaway(payload))
            # A frame of unknown type is ignored. RFC 9113 §4.1.

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        credit = self._inflow.take(size)
        if credit:
            self.flow.out.append(frames.window_update(0, credit))
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_missing(stream_id)
            return
        if stream.remote_closed:
            raise StreamError(stream_id, ErrorCode.STREAM_CLOSED, "DATA after END_STREAM")
        if flags & frames.PADDED:
            payload = frames.unpad(flags & frames.PADDED, payload)
        stream.unconsumed_bytes += size
        if stream.unconsumed_bytes > self.limits.stream_window_bytes:
            raise StreamError(stream_id, ErrorCode.FLOW_CONTROL_ERROR, "stream window exceeded")
        if flags & frames.END_STREAM:
            stream.remote_closed = True
        elif size < HEAD_BYTES:  # The payload is smaller than the frame's own header.
            self._control_frames.points += 1
        stream.data_received(payload)
        self._remote_end(stream)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        if flags & (frames.PADDED | frames.PRIORITY_FLAG):
            payload = frames.unpad(flags, payload)
        if flags & frames.END_HEADERS:
            self._on_block(flags, stream_id, payload)
        else:
            self._block = bytearray(payload)
            self._block_head = (stream_id, flags)
            self._continuations = 0

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block is None or stream_id != self._block_head[0]:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without its HEADERS")  # RFC 9113 §6.10
        self._continuations += 1
        self._block += payload
        if self._continuations > self.limits.continuation_frames or len(self._block) > self.limits.header_list_bytes:
            raise limit_exceeded("header block too large")
        if flags & frames.END_HEADERS:
            block, self._block = bytes(self._block), None
            self._on_block(self._block_head[1], stream_id, block)

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        raise NotImplementedError

    def _head_of(self, stream_id: int, block: bytes) -> H:
        """Parse a header block, using the cache if possible.

        Raises:
            StreamError: the headers are malformed (RFC 9113 §8.1.1).
        """
        head = self._memo.get(block)
        if head is None:
            changes = self._decoder.changes
            fields = self._decoder.decode(block)
            if self._decoder.changes != changes and self._memo:
                self._memo.clear()
            head = self._parse_head(stream_id, fields)
            if self._decoder.changes == changes and len(block) <= _MEMO_BLOCK_BYTES:
                if len(self._memo) >= _MEMO_BLOCKS:
                    self._memo.clear()
                self._memo[block] = head
        return head

    def _parse_head(self, stream_id: int, fields: Fields) -> H:
        """Parse headers. The result is cached for equal blocks, so it must not depend on the stream."""
        raise NotImplementedError

    def _on_rst_stream(self, stream_id: int, payload: bytes) -> None:
        code = frames.parse_word(payload)
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            return
        self._forget(stream)
        stream.closed(code)

    def _on_window_update(self, stream_id: int, payload: bytes) -> None:
        increment = frames.parse_word(payload) & frames.MAX_WINDOW_BYTES
        if not stream_id:
            if not increment:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
            self.flow.credit_connection(increment)
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
        elif not increment:
            raise StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
        else:
            self.flow.credit_stream(stream, increment)

    def _on_settings(self, flags: int, payload: bytes) -> None:
        if flags & frames.ACK:
            if payload:
                raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS ack with a payload")
            return
        if not self._settled:
            self._settled = True
            self._control_frames.begin(self._now_s)
        for name, value in frames.parse_settings(payload):
            if name == frames.INITIAL_WINDOW_SIZE:
                self.flow.set_initial_window(value, self.streams.values())
            elif name == frames.MAX_FRAME_SIZE:
                self.flow.max_frame_bytes = value
            elif name == frames.HEADER_TABLE_SIZE and value < frames.DEFAULT_TABLE_BYTES:
                # We never use the dynamic table, so an update to 0 is correct for any size.
                self.flow.prefix = NO_TABLE
            elif name == frames.MAX_CONCURRENT_STREAMS:
                self._peer_streams = value
        self.flow.update_quick_bytes()
        self.flow.out.append(frames.SETTINGS_ACK)

    def _on_ping(self, flags: int, payload: bytes) -> None:
        if len(payload) != 8:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "PING is not 8 bytes")
        if not flags & frames.ACK:
            self.flow.out.append(frames.ping(payload, ack=True))

    def _on_goaway(self, last_id: int, code: int, debug: bytes) -> None:
        """Handle a GOAWAY frame, after which the peer accepts no new streams."""

    # --- stream states ------------------------------------------------------------------------------

    def _is_idle(self, stream_id: int) -> bool:
        """Whether the stream has not been opened yet."""
        raise NotImplementedError

    def _check_not_idle(self, stream_id: int) -> None:
        """Check a frame that is allowed on closed streams, but not on idle ones (RFC 9113 §5.1)."""
        if not stream_id or self._is_idle(stream_id):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "frame on an idle stream")

    def _check_missing(self, stream_id: int) -> None:
        """Check a frame for a stream that is not open; it is allowed only if we have reset it. RFC 9113 §5.1."""
        self._check_not_idle(stream_id)
        if stream_id not in self._reset_ids:
            raise StreamError(stream_id, ErrorCode.STREAM_CLOSED, "frame on a closed stream")

    def _fail_stream(self, error: StreamError) -> None:
        """Reset a stream after an error of the peer.

        This counts towards the limit of control frames, as a defence against the "made you reset" attack.
        """
        stream = self.streams.get(error.stream_id)
        # Data may still be on its way for more streams than _reset_ids can hold.
        is_late = stream is None and error.code is ErrorCode.STREAM_CLOSED
        self._control_frames.points += 1 if is_late else RESET_POINTS
        self._send_reset(error.stream_id, error.code)
        if stream is not None:
            self._forget(stream)
            stream.closed(error.code)

    def _send_reset(self, stream_id: int, code: ErrorCode) -> None:
        self.flow.out.append(frames.rst_stream(stream_id, code))
        self._remember_reset(stream_id)

    def _remember_reset(self, stream_id: int) -> None:
        """Ignore frames that may still arrive on this stream."""
        self._reset_ids[stream_id] = None
        if len(self._reset_ids) > _RESET_IDS:
            del self._reset_ids[next(iter(self._reset_ids))]

    def _forget(self, stream: HTTP2Stream) -> None:
        """Remove ``stream`` and its queued data."""
        self.flow.drop(stream)
        self.streams.pop(stream.stream_id, None)
        self._blocked.pop(stream, None)

    def _local_end(self, stream: HTTP2Stream) -> None:
        """Update the state of ``stream`` after we have sent END_STREAM."""
        raise NotImplementedError

    def _remote_end(self, stream: HTTP2Stream) -> None:
        """Remove ``stream`` if both sides have ended it and all data is sent."""
        if stream.remote_closed and stream.local_closed and not stream.queue:
            self.streams.pop(stream.stream_id, None)

    def _pump(self) -> None:
        """Send a piece of the queued data, and notify the streams that can send again."""
        ended, relieved = self.flow.pump(self.piece_bytes)
        for stream in ended:
            self._local_end(stream)
        for stream in relieved:
            stream.room()

    def _abort(self, error: ProtocolError) -> None:
        """Close the connection after an error of the peer."""
        self.flow.out.append(frames.goaway(self._last_peer_id(), error.code, error.text.encode()))
        self.closing = True
        self.error = (error.code, error.text)
        self._partial = b""
        self._drop_streams(error.code)

    def _last_peer_id(self) -> int:
        """The peer's last stream that we may have processed."""
        return 0

    def _drop_streams(self, code: int) -> None:
        self.pause_output()  # A stream may still respond until it is notified.
        streams, self.streams = list(self.streams.values()), {}
        self._for_each(streams, partial(self._drop, code))

    def _drop(self, code: int, stream: HTTP2Stream) -> None:
        self._forget(stream)
        stream.closed(code)

    def _for_each(self, streams: list[HTTP2Stream], action: Callable[[HTTP2Stream], None]) -> None:
        """Empty the list, and call ``action`` for each stream. Only for a few streams does that happen at once."""
        if len(streams) > SLICE_STREAMS:
            self.run_in_slices(_in_slices(streams, action))
        else:
            list(_in_slices(streams, action))


def _in_slices(streams: list[HTTP2Stream], action: Callable[[HTTP2Stream], None]) -> Generator[None]:
    streams.reverse()
    for count in range(1, len(streams) + 1):
        action(streams.pop())
        if not count % SLICE_STREAMS:
            yield
