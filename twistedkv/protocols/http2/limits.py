"""Limits that protect the server from abusive connections.

A client that sends too many frames that ask for nothing is not read for a while, so that others are served. If it goes
on, or its headers are too large, the connection is closed by GOAWAY with ENHANCE_YOUR_CALM (RFC 9113 §10.5). For the
memory of requests and responses, see :mod:`twistedkv.protocols.grpc.connection`.

The defaults allow the busiest legitimate clients that we know: grpc-go sends one PING per round trip to estimate the
bandwidth, and a client that cancels all its watches resets all their streams at once.
"""

from dataclasses import dataclass
from typing import Final

from twistedkv.protocols.http2.frames import ErrorCode, ProtocolError

WINDOW_S: Final = 0.2
MAX_WAITS: Final = 25  # A connection is closed if it waits for more windows in a row, and gets no response meanwhile.
RESET_POINTS: Final = 20  # The cost of a stream that is reset as soon as it is opened, or after an error of the peer.
SILENT_POINTS: Final = 4  # The cost of a stream until its first data, if more than ``free_streams`` are open.
CALL_BYTES: Final = 2048  # The approximate memory of an open call, without its request.
SMALL_BYTES: Final = 1024  # A request or a response up to this size never waits for memory.


@dataclass(frozen=True, slots=True)
class HTTP2Limits:
    """The limits of a single HTTP/2 connection."""

    concurrent_streams: int = 4096  # This is announced to the peer. Further streams are refused.
    # Opening this many streams costs no points. Node.js sends the headers of all its calls before their data.
    free_streams: int = 32_768
    # This is announced to the peer. It limits both the encoded size and the size as RFC 9113 §6.5.2 defines it.
    header_list_bytes: int = 65536
    continuation_frames: int = 16  # The limit for one header block.
    control_frame_points: int = 5_000  # The limit for one window. See ControlFrames.
    request_bytes: int = 16 << 20  # With more requests in progress than this, further ones wait at the client.
    read_response_bytes: int = 4 << 20  # With more room than this reserved for responses, further reads wait.
    write_response_bytes: int = 32 << 20  # The same for writes, which keep their room until they are committed.
    unsent_bytes: int = 128 << 20  # With more unread responses than this, further calls are refused.
    held_bytes: int = 64 << 20  # With more incomplete requests and data of paused calls, a call that grows is refused.
    connection_window_bytes: int = 16 << 20  # The receive window of the connection.
    stream_window_bytes: int = 1 << 20  # The receive window of a stream.
    send_buffer_bytes: int = 64 << 10  # A stream with more queued data is not writable.


class ControlFrames:
    """Counts the work that a peer causes without a request, such as answers to PINGs, in points of up to 10 µs.

    A client that causes too much of this work within ``WINDOW_S`` has to wait for the next window. Work within the
    limit is done at once, so it delays only the few requests of other clients that arrive at that moment.

    Args:
        limit: points per window.
    """

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.points = 0
        self._since_s = 0.0  # The start of the window.

    def begin(self, now_s: float) -> None:
        """Begin a new window."""
        self._since_s = now_s
        self.points = 0

    def must_wait(self, now_s: float) -> bool:
        """Whether the peer has to wait, now that the limit is reached. If the window is over, a new one begins."""
        if now_s - self._since_s < WINDOW_S:
            return True
        self.begin(now_s)
        return False


def limit_exceeded(text: str) -> ProtocolError:
    """The error for a peer that has exceeded a limit."""
    return ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, text)
