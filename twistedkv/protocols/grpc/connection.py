"""The memory that the calls of one connection share: requests wait at the client, and responses wait to be built.

A request counts until its response is sent. If the requests exceed the limit, the connection is *throttled*: it lowers
the window of all streams to ``SMALL_BYTES`` (RFC 9113 §6.9.2), and gives larger requests their credit in turn. Holding
back the credit of the connection instead would be a deadlock, because clients interleave their requests.

For example, a client sends 100 puts of 1 MB. After 16 MiB, all are incomplete, and the window is lowered. The first 17
get credit for their rest. Each response lets one more continue. Lease renewals need no credit, so they do not wait.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from twistedkv.errors import Code, RPCError, TooManyRequestsError
from twistedkv.protocols.grpc.heads import GrpcRequest
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.keepalive import KeepaliveSettings
from twistedkv.protocols.http2.limits import CALL_BYTES, SMALL_BYTES, HTTP2Limits
from twistedkv.protocols.http2.server import ServerConnection
from twistedkv.protocols.http2.shares import Shares
from twistedkv.protocols.http2.streams import HTTP2Stream, ServerStream
from twistedkv.protocols.limitlog import caused_by
from twistedkv.protocols.rpc import CallObserver
from twistedkv.protocols.status import LogFailure

CHECK_S: Final = 1.0  # While calls wait, their progress is checked at this interval.
STALLED_CHECKS: Final = 3  # After this many checks without progress, incomplete requests lose their turn.
LASTING_CHECKS: Final = 12  # So do complete ones after this many. They outlast the timeout of a write, as a lock may.
THROTTLED_S: Final = 1.0  # The window stays low for at least this long, because a change costs time for each stream.
LARGE_RESPONSES: Final = 4  # This many responses of any size fit into a limit, because reading one may take long.

_STREAM_CREDIT_BYTES: Final = 64 << 10  # While throttled, a stream of small messages gets this much at a time.


class CallConnection(ServerConnection[GrpcRequest]):
    """The state that the calls of one connection share.

    Args:
        max_message_bytes: limit for a request message.
        log_failure: called for unexpected exceptions in handlers.

    Attributes:
        held_bytes: the buffered data of incomplete requests and paused calls.
        requests: the requests above ``SMALL_BYTES`` that are complete, or have got credit. The port lowers the limit.
        responses: the room that is reserved for responses. The port lowers this limit, too.
        is_sharing: whether :meth:`admit` has to be called before output is taken, and :meth:`release` when a call ends.
        check_s: when :meth:`check_progress` has to be called.
    """

    def __init__(
        self,
        limits: HTTP2Limits,
        keepalive: KeepaliveSettings,
        max_message_bytes: int,
        log_failure: LogFailure,
        observer: CallObserver | None,
    ) -> None:
        super().__init__(limits, keepalive)
        self.max_message_bytes = max_message_bytes
        self.log_failure = log_failure
        self.observer = observer
        self.held_bytes = 0
        self.requests = Shares(limits.request_bytes)
        self.responses = Shares(limits.response_bytes)
        self._unread = Shares(limits.unsent_bytes)  # All complete responses above SMALL_BYTES that are not sent yet.
        self.is_sharing = False
        self.check_s = inf
        self._idle_checks = 0
        self._throttled_s: float | None = None  # When the limit was last exceeded, while the connection is throttled.

    @property
    def request_bytes(self) -> int:
        """The approximate memory of the requests and open calls."""
        return self.held_bytes + self.requests.used_bytes + CALL_BYTES * len(self.streams)

    @property
    def served_bytes(self) -> int:
        """The size of the requests that wait for the member, and not for the client."""
        shares, unbuilt = self.requests.sizes.items(), self.responses.waiting
        return sum(size for each, size in shares if each.remote_closed and not (each.local_closed or each in unbuilt))

    @property
    def has_too_much_unread(self) -> bool:
        """Whether new calls are refused. Only responses that did not wait for room can add up to that."""
        return self._unread.used_bytes > self._unread.limit_bytes

    # --- requests -----------------------------------------------------------------------------------

    def hold(self, stream: ServerStream, size: int) -> None:
        """Add ``size``, which may be negative, to the buffered request data. This may refuse the stream's request."""
        self.held_bytes += size
        if size > 0:
            if self.held_bytes > self.limits.held_bytes + SMALL_BYTES * len(self.streams):
                stream.refuse(caused_by("incomplete_requests", TooManyRequestsError()))
            self._throttle_if_full()

    def ask_for_data(self, stream: ServerStream, buffered_bytes: int, size_bytes: int) -> None:
        """Give the client credit for the rest of a message, in its turn. ``size_bytes`` is 0 between two messages."""
        if stream.remote_closed:
            return
        if self._throttled_s is None:
            self.credit(stream)
        elif size_bytes > SMALL_BYTES:
            if buffered_bytes > SMALL_BYTES:
                self.note_progress()
            self.is_sharing = True
            # Data that arrives during the wait changes both terms by the same amount.
            increment = size_bytes - buffered_bytes + stream.unconsumed_bytes
            self.requests.ask(stream, size_bytes, partial(self._grant, stream, increment))
        elif stream.unconsumed_bytes > SMALL_BYTES // 2:
            self._grant(stream, stream.unconsumed_bytes + _STREAM_CREDIT_BYTES)

    def serve(self, stream: ServerStream, size_bytes: int) -> None:
        """Count a complete request until its response is sent."""
        self.is_sharing = True
        self.requests.take(stream, size_bytes)
        self._throttle_if_full()

    def shed(self, size_bytes: int) -> None:
        """Free about this much by refusing the newest calls that are incomplete, or wait for room."""
        until_bytes = self.request_bytes - size_bytes
        for stream in reversed(list(self.streams.values())):
            if self.request_bytes <= until_bytes:
                break
            if isinstance(stream, ServerStream) and (not stream.remote_closed or stream in self.responses.waiting):
                stream.refuse(caused_by("open_requests", TooManyRequestsError()))

    def _grant(self, stream: ServerStream, increment: int) -> None:
        if increment > 0:
            stream.unconsumed_bytes -= increment
            self.flow.out.append(frames.window_update(stream.stream_id, increment))
            self.signal()

    def _throttle_if_full(self) -> None:
        if self.held_bytes + self.requests.used_bytes <= self.requests.limit_bytes or self.closing:
            return
        was_throttled, self._throttled_s = self._throttled_s is not None, self._now_s
        if not was_throttled:
            self.is_sharing = True
            self._set_window(SMALL_BYTES)

    def _set_window(self, size_bytes: int) -> None:
        self.flow.out.append(frames.settings(((frames.INITIAL_WINDOW_SIZE, size_bytes),)))
        for stream in list(self.streams.values()):
            if stream.unconsumed_bytes > 0 and isinstance(stream, ServerStream):
                stream.ask_for_data()
        self.signal()

    # --- responses ----------------------------------------------------------------------------------

    def when_room(self, stream: ServerStream, size_bytes: int, build: Callable[[], None]) -> None:
        """See :meth:`twistedkv.protocols.rpc.Call.when_room`."""
        self.is_sharing = True
        self.responses.ask(stream, min(size_bytes, self.limits.response_bytes // LARGE_RESPONSES), build)
        self.signal()

    def end(self, stream: HTTP2Stream, tail: bytes) -> None:
        if stream.queued_bytes > SMALL_BYTES:
            self.is_sharing = True
            self._unread.take(stream, min(stream.queued_bytes, self._unread.limit_bytes // LARGE_RESPONSES))
        super().end(stream, tail)

    # --- taking turns -------------------------------------------------------------------------------

    def release(self, stream: HTTP2Stream) -> None:
        """End the shares of a stream, and its waits."""
        if stream in self.requests.sizes or stream in self.responses.sizes:
            self.note_progress()
        self.requests.release(stream)
        self.responses.release(stream)
        self._unread.release(stream)

    def admit(self) -> None:
        """Let waiting calls continue, as far as there is room."""
        requests, responses = self.requests, self.responses
        self._unread.admit()
        requests.admit()
        responses.admit()
        if requests.waiting or responses.waiting:
            if self.check_s == inf:
                self.check_s = self._now_s
        elif (
            self._throttled_s is not None
            and not 0 <= self._now_s - self._throttled_s < THROTTLED_S
            and self.held_bytes + requests.used_bytes <= requests.limit_bytes // 2
        ):
            self._throttled_s = None
            requests.limit_bytes = self.limits.request_bytes
            self._set_window(self.limits.stream_window_bytes)

    def after_output(self) -> None:
        """Ask for another turn if sending has made room."""
        requests, responses = self.requests, self.responses
        if requests.can_admit or responses.can_admit:
            self.signal()
        elif not (requests.sizes or responses.sizes or self._unread.sizes):
            self.admit()
            self.is_sharing = self._throttled_s is not None

    def note_progress(self) -> None:
        """Record that the waiting calls have come closer to their turn."""
        self._idle_checks = 0

    def check_progress(self, now_s: float) -> None:
        """Take the turn from requests that keep others waiting, because they do not complete or do not end."""
        is_waiting = bool(self.requests.waiting or self.responses.waiting)
        self.check_s = now_s + CHECK_S if is_waiting else inf
        self._idle_checks = self._idle_checks + 1 if is_waiting else 0
        if self._idle_checks >= STALLED_CHECKS:
            for stream in list(self.requests.sizes):
                is_lasting = self._idle_checks >= LASTING_CHECKS and not stream.local_closed
                if not stream.remote_closed or (is_lasting and stream not in self.responses.waiting):
                    self.requests.release(stream)
            self.signal()

    def unavailable(self, stream: ServerStream, text: str) -> None:
        """A call is about to fail with UNAVAILABLE. If nothing has moved for seconds, so do those that wait behind it.

        Without a quorum, each turn would otherwise take a whole timeout.
        """
        if self._idle_checks >= STALLED_CHECKS and (stream in self.requests.sizes or stream in self.responses.sizes):
            self.note_progress()
            for waiting in (*self.requests.waiting, *self.responses.waiting):
                if isinstance(waiting, ServerStream):
                    waiting.refuse(RPCError(Code.UNAVAILABLE, text))

    def _local_end(self, stream: HTTP2Stream) -> None:
        super()._local_end(stream)
        if self.is_sharing:
            self.release(stream)

    def _forget(self, stream: HTTP2Stream) -> None:
        super()._forget(stream)
        if self.is_sharing:
            self.release(stream)
