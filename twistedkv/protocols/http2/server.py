"""The server side of an HTTP/2 connection: opening streams and closing down. RFC 9113 §3.4, §5.1, §6.8."""

from collections.abc import Callable
from math import inf
from typing import Final

from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.connection import HTTP2Connection
from twistedkv.protocols.http2.frames import MAX_STREAM_ID, ErrorCode, ProtocolError, StreamError
from twistedkv.protocols.http2.keepalive import DEFAULT_KEEPALIVE, KeepaliveSettings, PingLimiter
from twistedkv.protocols.http2.limits import RESET_POINTS, HTTP2Limits
from twistedkv.protocols.http2.streams import HTTP2Stream
from twistedkv.protocols.parts import PIECE_BYTES

_DRAIN_PING: Final = b"draining"
_KEEPALIVE_PING: Final = bytes(8)  # grpc-go uses the same payload.
_BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))  # Source: grpc-go internal/transport/bdp_estimator.go.
_BANDWIDTH_ACK: Final = frames.ping(_BANDWIDTH_PING, ack=True)
_DRAIN_TIMEOUT_S: Final = 1.0  # How long to wait for the answer to the ping in go_away.


class ServerConnection[H](HTTP2Connection[H]):
    """The server side of an HTTP/2 connection: the peer opens streams, and we respond.

    To estimate the bandwidth, grpc-go sends a ping whenever it receives data and its last ping is answered. A prompt
    answer would double the reads and writes of both sides for small requests. So the answer is sent with the next
    output instead.

    Attributes:
        owes_ack: a bandwidth ping is not answered yet. If no output comes soon, call :meth:`send_owed_ack`.
    """

    piece_bytes = PIECE_BYTES

    def __init__(self, limits: HTTP2Limits, keepalive: KeepaliveSettings = DEFAULT_KEEPALIVE) -> None:
        super().__init__(limits)
        self._keepalive = keepalive
        self._ping_limiter = PingLimiter(keepalive.min_time_s) if keepalive.policed else None
        self._pinged_s = -inf  # When we last sent a keepalive ping.
        self.owes_ack = False
        self._greeted = False
        self._last_id = 0  # The last stream that the client opened.
        self._earlier_id = 0  # The value of _last_id before the data that is being received.
        self._draining = False  # Whether go_away was called.
        self._drain_since_s: float | None = None
        self._final_id = MAX_STREAM_ID  # Streams with higher ids are refused.

    def start(self, on_output: Callable[[], None] = lambda: None) -> None:
        """Queue our SETTINGS. ``on_output`` is called when there is new output, except during :meth:`receive`."""
        self._announce((frames.MAX_CONCURRENT_STREAMS, self.limits.concurrent_streams), on_output)

    def take_output(self) -> bytes:
        data = super().take_output()
        if self.owes_ack and data and not self.closing:
            self.owes_ack = False
            data += _BANDWIDTH_ACK
        if self._draining and not self.streams and self._final_id != MAX_STREAM_ID:
            self.closing = True
        return data

    def send_owed_ack(self) -> None:
        """Answer the client's ping for the bandwidth now, unless that has been done."""
        if self.owes_ack and not self.closing:
            self.owes_ack = False
            self.flow.out.append(_BANDWIDTH_ACK)
            self.signal()

    def go_away(self) -> None:
        """Refuse new streams, let the open ones finish, then set ``closing``.

        This takes two steps, so that no request gets lost (RFC 9113 §6.8). First we send a GOAWAY that refuses nothing,
        and a PING. We still serve streams that arrive before the answer to the PING, and then send the final GOAWAY.
        """
        if not self._draining:
            self._draining = True
            self.flow.out += (frames.goaway(MAX_STREAM_ID, ErrorCode.NO_ERROR), frames.ping(_DRAIN_PING))
            self.signal()

    def expire(self, now_s: float) -> None:
        """Handle timeouts. Call it regularly."""
        if self._draining and self._final_id == MAX_STREAM_ID:
            if self._drain_since_s is None:
                self._drain_since_s = now_s
            elif now_s - self._drain_since_s >= _DRAIN_TIMEOUT_S:
                self._finish_drain()

    def keep_alive(self, now_s: float) -> float | None:
        """Ping the client if it has been silent for the keepalive interval.

        Returns:
            When to call this again (``inf``: never), or None if the client did not answer and must be disconnected.
        """
        keepalive = self._keepalive
        if self.closing or not keepalive.pings:
            return inf
        heard_s = self._now_s
        if heard_s < self._pinged_s:
            due_s = self._pinged_s + keepalive.timeout_s
            return due_s if now_s < due_s else None
        due_s = heard_s + keepalive.interval_s
        if now_s >= due_s:
            self._pinged_s = now_s
            self.flow.out.append(frames.ping(_KEEPALIVE_PING))
            self.signal()
            due_s = now_s + keepalive.timeout_s
        return due_s

    def _on_ping(self, flags: int, payload: bytes) -> None:
        if payload == _BANDWIDTH_PING and not flags & frames.ACK and not self.owes_ack:
            self.owes_ack = True
        else:
            super()._on_ping(flags, payload)
        if flags & frames.ACK:
            if self._draining and payload == _DRAIN_PING:
                self._finish_drain()
        elif self._ping_limiter is not None:
            self._ping_limiter.count(self._now_s, self.flow.progress, self.idle)

    def _on_rst_stream(self, stream_id: int, payload: bytes) -> None:
        """Cancelling calls is ordinary. Only a reset that arrives together with its request counts as a flood."""
        if stream_id > self._earlier_id and stream_id in self.streams:
            self._control_frames.points += RESET_POINTS
        super()._on_rst_stream(stream_id, payload)

    def _finish_drain(self) -> None:
        if self._final_id == MAX_STREAM_ID:
            self._final_id = self._last_id
            self.flow.out.append(frames.goaway(self._last_id, ErrorCode.NO_ERROR))
            self.signal()

    def _take_preface(self, data: bytes) -> int:
        if not frames.PREFACE.startswith(data[: len(frames.PREFACE)]):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "no HTTP/2 preface")
        if len(data) < len(frames.PREFACE):
            return 0
        self._greeted = True
        return len(frames.PREFACE)

    def _is_idle(self, stream_id: int) -> bool:
        return stream_id > self._last_id or not stream_id & 1

    def _last_peer_id(self) -> int:
        return min(self._last_id, self._final_id)

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._decoder_only(block)
            if stream.remote_closed:
                raise StreamError(stream_id, ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
            if not flags & frames.END_STREAM:
                raise StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")  # RFC 9113 §8.1
            stream.remote_closed = True
            stream.trailers_received()
            self._remote_end(stream)
            return
        if not stream_id & 1:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a client's stream id is even")  # RFC 9113 §5.1.1
        if stream_id <= self._last_id:
            self._decoder_only(block)
            if stream_id not in self._reset_ids:
                raise ProtocolError(ErrorCode.STREAM_CLOSED, "HEADERS on a closed stream")
            return
        self._last_id = stream_id
        if stream_id > self._final_id:  # RFC 9113 §6.8: ignore the stream; the GOAWAY tells the client
            self._decoder_only(block)
            self._remember_reset(stream_id)
            return
        head = self._head_of(stream_id, block)
        if len(self.streams) >= self.limits.concurrent_streams:
            raise StreamError(stream_id, ErrorCode.REFUSED_STREAM, "too many streams")  # RFC 9113 §5.1.2
        self._open(stream_id, head, bool(flags & frames.END_STREAM))

    @property
    def blocked_bytes(self) -> int:
        """The size of the responses that wait for the client's credit or for its socket; 0 while some can be sent."""
        return 0 if self.flow.can_pump else self.flow.unsent_bytes

    @property
    def sent_bytes(self) -> int:
        """How much of the responses that had to wait has been sent."""
        return self.flow.pumped_bytes

    def _decoder_only(self, block: bytes) -> None:
        """Decode a header block that we ignore, only to update the decoder's table. RFC 9113 §4.3."""
        changes = self._decoder.changes
        self._decoder.decode(block)
        if self._decoder.changes != changes:
            self._memo.clear()

    def _open(self, stream_id: int, head: H, ended: bool) -> None:
        """Handle a new request: add a stream to the table, or respond at once."""
        raise NotImplementedError

    def _local_end(self, stream: HTTP2Stream) -> None:
        self.streams.pop(stream.stream_id, None)
        self._blocked.pop(stream, None)
        if not stream.remote_closed:
            # RFC 9113 §8.1: the response is complete, so the client need not send the rest of the request.
            self._send_reset(stream.stream_id, ErrorCode.NO_ERROR)
