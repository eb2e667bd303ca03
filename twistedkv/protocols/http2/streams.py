"""The state of one HTTP/2 stream, and the events that its connection reports to it. RFC 9113 §5.

There is no field for the states of RFC 9113 §5.1. A connection's table has only open and half-closed streams, which
``remote_closed`` and ``local_closed`` tell apart. Ids above the last opened one are idle; all other ids are closed.
"""

from twistedkv.errors import KVError
from twistedkv.protocols.parts import Part


class HTTP2Stream:
    """Base class for the streams of a connection.

    The defaults are class attributes, because most streams are a small request with a small response and never change
    them. That makes creating such a stream cheap.
    """

    stream_id: int
    remote_closed: bool = False  # Whether END_STREAM was received.
    local_closed: bool = False  # Whether END_STREAM was sent, or is queued in ``tail``.
    send_delta: int = 0  # The stream's send window minus the peer's INITIAL_WINDOW_SIZE.
    # The bytes received for which no credit was given yet. The window that we announced limits them.
    unconsumed_bytes: int = 0
    # The data that waits for a flow control window or the transport. The list is never empty.
    queue: list[Part] | None = None
    queued_bytes: int = 0  # The size of ``queue``.
    tail: bytes | None = None  # The trailers to send after the queue. b"" ends the stream without trailers.
    in_turn: bool = False  # Whether the stream is in SendQueue.turns.
    stuffed: bool = False  # Whether the queue is longer than the send buffer.

    def data_received(self, data: bytes) -> None:
        """Handle the content of a DATA frame; ``remote_closed`` is true if it is the last one.

        The peer gets flow control credit only when ``HTTP2Connection.credit`` is called.
        """
        raise NotImplementedError

    def trailers_received(self) -> None:
        """The peer has ended the stream with trailers."""
        raise NotImplementedError

    def closed(self, code: int) -> None:
        """The stream was aborted: by RST_STREAM from either side, or because the connection was lost."""
        raise NotImplementedError

    def room(self) -> None:
        """Called when the stream can accept more data again."""


class ServerStream(HTTP2Stream):
    """A request on the server's side."""

    def ask_for_data(self) -> None:
        """Ask the connection to give the client credit, if the stream can take more."""
        raise NotImplementedError

    def refuse(self, error: KVError) -> None:
        """End a request that has changed nothing."""
        raise NotImplementedError
