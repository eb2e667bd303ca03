"""The client side of an HTTP/2 connection; :mod:`twistedkv.protocols.grpc.client` makes calls with it."""

from collections.abc import Callable
from math import inf
from typing import Final

from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.connection import HTTP2Connection
from twistedkv.protocols.http2.frames import MAX_STREAM_ID, ErrorCode, StreamError
from twistedkv.protocols.http2.limits import ControlFrames, HTTP2Limits
from twistedkv.protocols.http2.streams import HTTP2Stream

_SHOWN_DEBUG_BYTES: Final = 256


class ClientConnection[H](HTTP2Connection[H]):
    """The client side of an HTTP/2 connection: we open streams, and the peer responds."""

    def __init__(self, limits: HTTP2Limits) -> None:
        super().__init__(limits)
        # There is no limit, because a client has no other connections to protect.
        self._control_frames = ControlFrames(inf)
        self._next_id = 1
        # The last stream ID in the server's GOAWAY. After a GOAWAY, no new streams are opened.
        self._last_served_id = MAX_STREAM_ID
        self.goaway_suffix = ""  # For error messages: the reason of a GOAWAY that had an error code.

    @property
    def has_settings(self) -> bool:
        """Whether the server's first SETTINGS frame was received."""
        return self._settled

    @property
    def is_leaving(self) -> bool:
        """Whether the server is about to close the connection, and accepts no new streams."""
        return self._last_served_id != MAX_STREAM_ID

    def ping(self) -> None:
        """Send a PING frame, which the server must answer."""
        self.flow.out.append(frames.ping(bytes(8)))
        self.signal()

    def probe(self) -> None:
        """Send empty SETTINGS, which the server must acknowledge. gRPC servers disconnect a client that pings often."""
        self.flow.out.append(frames.settings(()))
        self.signal()

    def start(self, on_output: Callable[[], None] = lambda: None) -> None:
        """Queue the preface and our SETTINGS. ``on_output`` is called as for the server's connection."""
        self.flow.out.append(frames.PREFACE)
        self._announce((frames.ENABLE_PUSH, 0), on_output)

    def take_output(self) -> bytes:
        data = super().take_output()
        if self.is_leaving and not self.streams:
            self.closing = True
        return data

    def _is_idle(self, stream_id: int) -> bool:
        return stream_id >= self._next_id or not stream_id & 1

    def _on_goaway(self, last_id: int, code: int, debug: bytes) -> None:
        """Abort the streams above ``last_id``, which the server did not process (RFC 9113 §6.8)."""
        self._last_served_id = min(last_id, MAX_STREAM_ID - 1)
        if code != ErrorCode.NO_ERROR:  # The wording is grpc-go's, and repr() escapes control characters.
            text = debug[:_SHOWN_DEBUG_BYTES].decode(errors="replace")
            name = next((known.name for known in ErrorCode if known == code), code)
            self.goaway_suffix = f", received prior goaway: code: {name}" + (f", debug data: {text!r}" if text else "")
        for stream_id in [stream_id for stream_id in self.streams if stream_id > last_id]:
            stream = self.streams[stream_id]
            self._forget(stream)
            stream.closed(ErrorCode.REFUSED_STREAM)

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        head = self._head_of(stream_id, block)
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_missing(stream_id)
            return
        if stream.remote_closed:
            raise StreamError(stream_id, ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
        if flags & frames.END_STREAM:
            stream.remote_closed = True
        self._on_response(stream, head)
        self._remote_end(stream)

    def _on_response(self, stream: HTTP2Stream, head: H) -> None:
        """Handle headers from the server, or trailers if ``remote_closed`` is true."""
        raise NotImplementedError

    def _local_end(self, stream: HTTP2Stream) -> None:
        self._remote_end(stream)
