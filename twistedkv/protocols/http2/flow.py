"""Flow control in both directions, and the queue of outgoing data. RFC 9113 §5.2, §6.9."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import HEAD, ErrorCode, ProtocolError, StreamError
from twistedkv.protocols.http2.streams import HTTP2Stream
from twistedkv.protocols.parts import COPIED_BYTES, PIECE_BYTES, Part, take

_TINY_BYTES: Final = 1024  # Sending a message of this size takes no longer than creating it.
_MAX_OVERTAKES: Final = 64  # After this many small messages have gone first, a large one has its turn.

_HEAD_PACK: Final = HEAD.pack


class ReceiveWindow:
    """The receive window of a connection. Credit is returned to the peer when half of the window is used.

    Args:
        window_bytes: size of the window; the owner announces it by a WINDOW_UPDATE at the start.
    """

    __slots__ = ("_half_bytes", "_window_bytes", "used_bytes")

    def __init__(self, window_bytes: int) -> None:
        self._window_bytes = window_bytes
        self._half_bytes = window_bytes // 2
        self.used_bytes = 0  # The bytes received since the last credit.

    def take(self, size: int) -> int:
        """Count received bytes; returns the credit to give to the peer now, usually 0.

        Raises:
            ProtocolError: the peer has exceeded the window (RFC 9113 §6.9.1).
        """
        self.used_bytes += size
        if self.used_bytes < self._half_bytes:
            return 0
        if self.used_bytes > self._window_bytes:
            raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "connection window exceeded")
        credit, self.used_bytes = self.used_bytes, 0
        return credit


class SendQueue:
    """Outgoing frames, and the data of streams that have to wait for a flow control window.

    A little data that fits the windows becomes a frame at once. Other data is queued in its stream, without a copy.
    Streams take turns, one frame each, and small messages go first, so that large responses do not delay them (RFC
    9113 §5.2.1 leaves the order to us).

    Args:
        send_buffer_bytes: a stream with more queued data is ``stuffed``.
    """

    __slots__ = (
        "_credited_bytes",
        "_dropped_turns",
        "_header_blocks",
        "_overtakes",
        "_send_buffer_bytes",
        "framed_bytes",
        "initial_window",
        "max_frame_bytes",
        "out",
        "paused",
        "prefix",
        "pumped_bytes",
        "quick_bytes",
        "turns",
        "unsent_bytes",
        "window",
    )

    def __init__(self, send_buffer_bytes: int) -> None:
        self._send_buffer_bytes = send_buffer_bytes
        self.out: list[Part] = []  # The encoded frames, in order.
        self.framed_bytes = 0  # The bytes that send_data has added to ``out`` since that was last emptied.
        self.window = frames.DEFAULT_WINDOW_BYTES  # The connection's send window.
        self._credited_bytes = frames.DEFAULT_WINDOW_BYTES  # The initial window plus all credit received.
        self._header_blocks = 0  # The number of header blocks that send_headers has sent.
        self.initial_window = frames.DEFAULT_WINDOW_BYTES  # This comes from the peer's SETTINGS.
        self.max_frame_bytes = frames.DEFAULT_FRAME_BYTES  # This also comes from the peer's SETTINGS.
        self.paused = False  # While the transport's buffer is full, this is set and no DATA frames are sent.
        self.prefix = b""  # An HPACK table size update to send with the next header block.
        self.turns: deque[HTTP2Stream] = deque()  # The streams with queued data and room in their own window.
        # The number of streams that were dropped while in ``turns``, since that was last cleaned.
        self._dropped_turns = 0
        self._overtakes = 0  # The number of small messages put first in ``turns`` since a large frame was sent.
        self.unsent_bytes = 0  # The total size of all queues.
        self.pumped_bytes = 0  # The bytes sent from the queues so far.
        # On the fast path, a stream that has sent nothing yet may send a DATA frame up to this size, if it fits
        # ``window``. This is 0 if the fast path cannot be used now.
        self.quick_bytes = 0
        self.update_quick_bytes()

    @property
    def progress(self) -> int:
        """A number that increases with every response. Derived from the window, so that sending needs no counter."""
        return self._credited_bytes - self.window + self._header_blocks

    @property
    def can_pump(self) -> bool:
        """Whether :meth:`pump` would send something."""
        return bool(self.turns) and self.window > 0 and not self.paused

    def update_quick_bytes(self) -> None:
        """Recalculate ``quick_bytes``. Call it after changing anything it depends on."""
        free = not (self.paused or self.turns or self.prefix)
        self.quick_bytes = min(COPIED_BYTES, self.initial_window) if free else 0

    def send_headers(self, stream_id: int, block: bytes, flags: int) -> None:
        """Send a header block immediately; flow control does not apply to headers."""
        if self.prefix:
            block, self.prefix = self.prefix + block, b""
            self.update_quick_bytes()
        self._header_blocks += 1
        self.out.append(frames.headers_frames(stream_id, block, flags, self.max_frame_bytes))

    def send_data(self, stream: HTTP2Stream, data: bytes) -> None:
        """Send ``data`` now if flow control allows it; otherwise queue it."""
        size = len(data)
        if (
            not stream.queue
            and size <= self.window
            and size <= self.initial_window + stream.send_delta
            and (size <= _TINY_BYTES or (size <= COPIED_BYTES and self.framed_bytes < PIECE_BYTES))
            and not self.paused
            and not self.turns
        ):
            self.window -= size
            stream.send_delta -= size
            self.framed_bytes += size
            self.out += (_HEAD_PACK(size << 8, 0, stream.stream_id), data)
        else:
            self.send_parts(stream, (data,))

    def send_parts(self, stream: HTTP2Stream, parts: Sequence[bytes]) -> None:
        """Queue the concatenation of ``parts``."""
        size = sum(map(len, parts))
        if not size:
            return
        if stream.queue is None:
            stream.queue = []
        stream.queue += parts
        stream.queued_bytes += size
        self.unsent_bytes += size
        if stream.queued_bytes > self._send_buffer_bytes:
            stream.stuffed = True
        self.schedule(stream)

    def end(self, stream: HTTP2Stream, tail: bytes) -> bool:
        """End our side of ``stream`` after its queued data; returns whether the end was already sent.

        Args:
            tail: the encoded trailers; if empty, the stream ends with an empty DATA frame.
        """
        stream.local_closed = True
        if stream.queue:
            stream.tail = tail
            return False
        self._send_tail(stream.stream_id, tail)
        return True

    def schedule(self, stream: HTTP2Stream) -> None:
        """Add ``stream`` to the turns if it has queued data and room in its window."""
        if stream.queue and not stream.in_turn and self.initial_window + stream.send_delta > 0:
            stream.in_turn = True
            if stream.queued_bytes <= _TINY_BYTES and self._overtakes < _MAX_OVERTAKES:
                self._overtakes += 1
                self.turns.appendleft(stream)
            else:
                self.turns.append(stream)
            self.quick_bytes = 0

    def drop(self, stream: HTTP2Stream) -> None:
        """Discard the queued data of ``stream``."""
        if stream.queue:
            self.unsent_bytes -= stream.queued_bytes
            stream.queue = None
            stream.queued_bytes = 0
            stream.tail = None
            if stream.in_turn:
                self._count_dropped_turn()

    def pump(self, left: int) -> tuple[list[HTTP2Stream], list[HTTP2Stream]]:
        """Send queued data as far as windows and transport allow, but at most ``left`` bytes.

        Returns:
            The streams that were sent completely, and those that can accept more data again.
        """
        ended: list[HTTP2Stream] = []
        relieved: list[HTTP2Stream] = []
        turns = self.turns
        while turns and self.window > 0 and left > 0 and not self.paused:
            stream = turns.popleft()
            queue = stream.queue
            room = min(self.window, self.initial_window + stream.send_delta, self.max_frame_bytes)
            if not queue or room <= 0:  # The stream was dropped, or its window is used up.
                stream.in_turn = False
                continue
            size = min(room, left, stream.queued_bytes)
            stream.queued_bytes -= size
            left -= size
            self.window -= size
            self.unsent_bytes -= size
            self.pumped_bytes += size
            stream.send_delta -= size
            if size > _TINY_BYTES:
                self._overtakes = 0
            self.out += (_HEAD_PACK(size << 8, frames.DATA, stream.stream_id), *take(queue, size))
            if stream.stuffed and stream.queued_bytes <= self._send_buffer_bytes:
                stream.stuffed = False
                relieved.append(stream)
            if stream.queued_bytes:
                turns.append(stream)
                continue
            stream.queue = None
            stream.in_turn = False
            if stream.tail is not None:
                self._send_tail(stream.stream_id, stream.tail)
                stream.tail = None
                ended.append(stream)
        self.update_quick_bytes()
        return ended, relieved

    def credit_connection(self, increment: int) -> None:
        """Handle a WINDOW_UPDATE for the connection. RFC 9113 §6.9.1."""
        self.window += increment
        self._credited_bytes += increment
        if self.window > frames.MAX_WINDOW_BYTES:
            raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "connection window above 2^31-1")

    def credit_stream(self, stream: HTTP2Stream, increment: int) -> None:
        """Handle a WINDOW_UPDATE for a stream. RFC 9113 §6.9.1."""
        stream.send_delta += increment
        if self.initial_window + stream.send_delta > frames.MAX_WINDOW_BYTES:
            raise StreamError(stream.stream_id, ErrorCode.FLOW_CONTROL_ERROR, "stream window above 2^31-1")
        self.schedule(stream)

    def set_initial_window(self, size: int, streams: Iterable[HTTP2Stream]) -> None:
        """Handle INITIAL_WINDOW_SIZE. It changes the window of every open stream, even below zero. RFC 9113 §6.9.2."""
        self.initial_window = size
        for stream in streams:
            if size + stream.send_delta > frames.MAX_WINDOW_BYTES:
                raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "stream window above 2^31-1")
            self.schedule(stream)
        self.update_quick_bytes()

    def _count_dropped_turn(self) -> None:
        """Count a dropped stream, and remove all dropped streams from ``turns`` once they may make up half of it.

        :meth:`pump` removes them, too, but it never runs for a peer that gives no credit for the connection.
        """
        self._dropped_turns += 1
        if 2 * self._dropped_turns > len(self.turns):
            self.turns = deque(stream for stream in self.turns if stream.queue)
            self._dropped_turns = 0
            self.update_quick_bytes()

    def _send_tail(self, stream_id: int, tail: bytes) -> None:
        if tail:
            self.send_headers(stream_id, tail, frames.END_STREAM)
        else:
            self.out.append(frames.frame(frames.DATA, frames.END_STREAM, stream_id))
