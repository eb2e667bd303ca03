"""The memory that the calls of one connection share: requests wait at the client, and responses wait to be built.

A request counts until its response is sent. One that does not fit into its stream's window gets the credit for its
rest in turn. Holding back the credit of the connection instead would be a deadlock, because clients interleave their
requests. If the requests exceed the limit, a connection that has only gRPC calls is also *throttled*: it lowers the
window of all streams to ``SMALL_BYTES`` (RFC 9113 §6.9.2). httpx and the JDK's client fail if that happens.

For example, a client sends 100 puts of 1 MB. After 16 MiB, all are incomplete, and the window is lowered. The first 17
get credit for their rest. Each response lets one more continue. Lease renewals need no credit, so they do not wait.

HAProxy forwards frames in their order, so a stream without credit blocks all others. Therefore a connection that does
not use its credit gets the full window back, and credit for all requests. Then only the limits of the port apply.
"""

import sys
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from twistedkv.errors import Code, RPCError, TooManyRequestsError
from twistedkv.pb.methods import CAMPAIGN, LOCK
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

CHECK_S: Final = 0.25  # While requests or writes wait, their progress is checked at this interval.
UNUSED_CREDIT_CHECKS: Final = 3  # If credit is not used for this many checks, the connection is no longer throttled,
LASTING_CHECKS: Final = 48  # and likewise if no request ends for this many. That is longer than the timeout of a write.
UNTHROTTLED_S: Final = 60.0  # It can be throttled again when it has kept its limit for this long.
STALLED_CHECKS: Final = 12  # See CallConnection.unavailable.
REMINDER_S: Final = 0.02  # See CallConnection.remind.
THROTTLED_S: Final = 1.0  # The window stays low for at least this long, because a change costs time for each stream.
LARGE_RESPONSES: Final = 4  # This many responses of any size fit into a limit, because reading one may take long.

_LOCKING_PATHS: Final = tuple(path for method in (LOCK, CAMPAIGN) for path in (method.path, *method.json_paths))
_MAX_REMINDERS: Final = 100
_MIN_CALLS: Final = 8  # A connection may always have this many calls.
_MIN_WRITE_ROOM_BYTES: Final = 1 << 20
_STREAM_CREDIT_BYTES: Final = 64 << 10  # While throttled, a stream of small messages gets this much at a time.


class CallConnection(ServerConnection[GrpcRequest]):
    """The state that the calls of one connection share.

    Args:
        max_message_bytes: limit for a request message.
        log_failure: called for unexpected exceptions in handlers.

    Attributes:
        held_bytes: the buffered data of incomplete requests and paused calls.
        requests: the requests above ``SMALL_BYTES`` that are complete, or have got credit.
        share_bytes: the limit for those requests. The port lowers it.
        is_paused: whether the port withholds the credit for further requests.
        max_calls: further calls are refused.
        reads, writes: the room that is reserved for their responses. The port lowers these limits, too.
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
        self.share_bytes = limits.request_bytes
        self.is_paused = False
        self.max_calls = limits.concurrent_streams
        self.reads = Shares(limits.read_response_bytes)
        self.writes = Shares(limits.write_response_bytes)
        self._complete = Shares(0)  # The requests above SMALL_BYTES that are complete.
        self._unread = Shares(limits.unsent_bytes)  # All complete responses above SMALL_BYTES that are not sent yet.
        self.is_sharing = False
        self.check_s = self.reminder_s = inf
        self._reminders = 0
        self._idle_checks = 0  # The checks since a request or a write has ended.
        self._unused_credit_checks = 0
        self._is_only_grpc = True
        self._unthrottled_until_s = -inf
        self._throttled_s: float | None = None  # When the limit was last exceeded, while the connection is throttled.

    @property
    def request_bytes(self) -> int:
        """The approximate memory of the requests and open calls."""
        return self.held_bytes + self._complete.used_bytes + CALL_BYTES * len(self.streams) + self.unparsed_bytes

    @property
    def complete_bytes(self) -> int:
        """The size of the requests above ``SMALL_BYTES`` whose response is not sent yet."""
        return self._complete.used_bytes

    @property
    def wants_credit(self) -> bool:
        """Whether a request waits that would get credit unless the connection is paused."""
        return self.requests.can_admit_below(self._credit_limit_bytes)

    @property
    def _credit_limit_bytes(self) -> int:
        return sys.maxsize if self._now_s < self._unthrottled_until_s else self.share_bytes

    @property
    def served_bytes(self) -> int:
        """The size of the requests that wait for the member, and not for the client."""
        complete = self._complete.sizes.items()
        return sum(size for each, size in complete if not (each.local_closed or self._waits_for_room(each)))

    @property
    def has_too_much_unread(self) -> bool:
        """Whether new calls are refused. Only responses that did not wait for room can add up to that."""
        return self._unread.used_bytes > self._unread.limit_bytes

    # --- requests -----------------------------------------------------------------------------------

    def hold(self, stream: ServerStream, size: int) -> None:
        """Add ``size``, which may be negative, to the buffered request data. This may refuse the stream's request."""
        self.held_bytes += size
        if size > 0:
            is_exceeded = self.held_bytes > self.limits.held_bytes + SMALL_BYTES * len(self.streams)
            if is_exceeded and self._is_only_grpc and self._now_s >= self._unthrottled_until_s:
                stream.refuse(caused_by("incomplete_requests", TooManyRequestsError()))
            self._throttle_if_full()

    def ask_for_data(self, stream: ServerStream, buffered_bytes: int, size_bytes: int) -> None:
        """Give the client credit for the rest of a message, in its turn. ``size_bytes`` is 0 between two messages."""
        if stream.remote_closed:
            return
        # Data that arrives during a wait changes both terms by the same amount.
        increment = size_bytes - buffered_bytes + stream.unconsumed_bytes
        is_throttled, has_share = self._throttled_s is not None, stream in self.requests.sizes
        if size_bytes > SMALL_BYTES and (is_throttled or has_share or increment >= self.limits.stream_window_bytes):
            if buffered_bytes > SMALL_BYTES:
                self._unused_credit_checks = 0
            self.is_sharing = True
            ask = self.requests.ask if has_share else self.requests.enqueue
            ask(stream, size_bytes, partial(self._grant, stream, increment))
            self.signal()
        elif not is_throttled:
            self.credit(stream)
        elif stream.unconsumed_bytes > SMALL_BYTES // 2:
            self._grant(stream, stream.unconsumed_bytes + _STREAM_CREDIT_BYTES)

    def serve(self, stream: ServerStream, size_bytes: int, path: str) -> None:
        """Count a complete request until its response is sent, unless it may wait for a lock."""
        if path.endswith(_LOCKING_PATHS):
            self.release(stream)
            return
        self.is_sharing = True
        self.requests.take(stream, size_bytes)
        self._complete.take(stream, size_bytes)
        self._throttle_if_full()

    def limit_calls(self, size_bytes: int) -> None:
        """Refuse new calls while the open ones need this much without their data."""
        self.max_calls = min(max(size_bytes // CALL_BYTES, _MIN_CALLS), self.limits.concurrent_streams)

    def _grant(self, stream: ServerStream, increment: int) -> None:
        if increment > 0:
            stream.unconsumed_bytes -= increment
            self.flow.out.append(frames.window_update(stream.stream_id, increment))
            if not self._is_only_grpc:
                self._reminders, self.reminder_s = min(len(self.streams) - 1, _MAX_REMINDERS), self._now_s + REMINDER_S
            self.signal()

    def remind(self, now_s: float) -> None:
        """Send a PING while credit is unused, once for each other stream.

        If another request of httpx reads the WINDOW_UPDATE, the upload waits until it reads a frame itself.
        """
        self.reminder_s = inf
        if self._reminders and len(self.requests.sizes) > len(self._complete.sizes):
            self._reminders, self.reminder_s = self._reminders - 1, now_s + REMINDER_S
            self.flow.out.append(frames.ping(b"reminder"))
            self.signal()

    def _throttle_if_full(self) -> None:
        if self.held_bytes + self.requests.used_bytes <= self.share_bytes or self.closing:
            return
        if self._now_s < self._unthrottled_until_s:
            self._unthrottled_until_s = self._now_s + UNTHROTTLED_S
            return
        if self._is_only_grpc:
            was_throttled, self._throttled_s = self._throttled_s is not None, self._now_s
            if not was_throttled:
                self.is_sharing = True
                self._set_window(SMALL_BYTES)

    def _stop_throttling(self) -> None:
        if self._throttled_s is None:
            return
        self._throttled_s = None
        self.share_bytes = self.limits.request_bytes
        for stream in list(self.requests.waiting):
            self.requests.release(stream)
        self._set_window(self.limits.stream_window_bytes)

    def _set_window(self, size_bytes: int) -> None:
        self.flow.out.append(frames.settings(((frames.INITIAL_WINDOW_SIZE, size_bytes),)))
        for stream in list(self.streams.values()):
            if stream.unconsumed_bytes > 0 and isinstance(stream, ServerStream):
                stream.ask_for_data()
        self.signal()

    # --- responses ----------------------------------------------------------------------------------

    def when_room(self, stream: ServerStream, size_bytes: int, build: Callable[[], None], is_write: bool) -> None:
        """See :meth:`twistedkv.protocols.rpc.Call.when_room`."""
        self.is_sharing = True
        limit_bytes = self.limits.write_response_bytes if is_write else self.limits.read_response_bytes
        (self.writes if is_write else self.reads).ask(stream, min(size_bytes, limit_bytes // LARGE_RESPONSES), build)
        self.signal()

    def limit_responses(self, size_bytes: int) -> None:
        """Reserve at most this much room. Writes always have enough to keep their order, unless they are a burst."""
        self.reads.limit_bytes = min(size_bytes, self.limits.read_response_bytes)
        self.writes.limit_bytes = min(max(size_bytes, _MIN_WRITE_ROOM_BYTES), self.limits.write_response_bytes)

    @property
    def reserved_bytes(self) -> int:
        """The room that is reserved for responses."""
        return self.reads.used_bytes + self.writes.used_bytes

    @property
    def uses_room(self) -> bool:
        """Whether room for responses is reserved, or will be."""
        return bool(self.reads.sizes or self.reads.waiting or self.writes.sizes or self.writes.waiting)

    def _waits_for_room(self, stream: HTTP2Stream) -> bool:
        return stream in self.reads.waiting or stream in self.writes.waiting

    def end(self, stream: HTTP2Stream, tail: bytes) -> None:
        if stream.queued_bytes > SMALL_BYTES:
            self.is_sharing = True
            self._unread.take(stream, min(stream.queued_bytes, self._unread.limit_bytes // LARGE_RESPONSES))
        super().end(stream, tail)

    # --- taking turns -------------------------------------------------------------------------------

    def release(self, stream: HTTP2Stream) -> None:
        """End the shares of a stream, and its waits."""
        if stream in self.requests.sizes or stream in self.writes.sizes:
            self._idle_checks = 0
        for shares in self._all_shares():
            shares.release(stream)

    def admit(self) -> None:
        """Let waiting calls continue, as far as there is room."""
        self.requests.limit_bytes = 0 if self.is_paused else self._credit_limit_bytes
        for shares in self._all_shares():
            shares.admit()
        if self.requests.waiting or self.writes.waiting:
            if self.check_s == inf and self._waits_for_own_calls:
                self.check_s = self._now_s
        elif (
            self._throttled_s is not None
            and not 0 <= self._now_s - self._throttled_s < THROTTLED_S
            and self.held_bytes + self.requests.used_bytes <= self.share_bytes // 2
        ):
            self._stop_throttling()

    def after_output(self) -> None:
        """Ask for another turn if sending has made room."""
        if self.requests.can_admit or self.reads.can_admit or self.writes.can_admit:
            self.signal()
        elif not (self.requests.sizes or self.requests.waiting or self.uses_room or self._unread.sizes):
            self.admit()
            self.is_sharing = self._throttled_s is not None

    @property
    def _waits_for_own_calls(self) -> bool:
        """A connection that only waits for a turn of the port needs no checks."""
        return bool((self.requests.waiting and self.requests.sizes) or self.writes.waiting)

    def check_progress(self, now_s: float) -> None:
        """Stop throttling if the requests that have their turn do not complete, or do not end."""
        requests = self.requests
        is_waiting = self._waits_for_own_calls
        self.check_s = now_s + CHECK_S if is_waiting else inf
        self._idle_checks = self._idle_checks + 1 if is_waiting else 0
        has_credit = bool(requests.waiting) and len(requests.sizes) > len(self._complete.sizes)
        self._unused_credit_checks = self._unused_credit_checks + 1 if has_credit else 0
        is_lasting = bool(requests.waiting) and self._idle_checks >= LASTING_CHECKS and self.served_bytes > 0
        if is_lasting or self._unused_credit_checks >= UNUSED_CREDIT_CHECKS:
            self._unthrottled_until_s = now_s + UNTHROTTLED_S
            self._stop_throttling()
            self.signal()

    def unavailable(self, stream: ServerStream, text: str) -> None:
        """A call is about to fail with UNAVAILABLE. If none has ended for seconds, so do those that wait behind it.

        Without a quorum, each turn would otherwise take a whole timeout.
        """
        if self._idle_checks >= STALLED_CHECKS and (stream in self.requests.sizes or stream in self.writes.sizes):
            self._idle_checks = 0
            for waiting in (*self.requests.waiting, *self.writes.waiting):
                if isinstance(waiting, ServerStream):
                    waiting.refuse(RPCError(Code.UNAVAILABLE, text))

    def _all_shares(self) -> tuple[Shares, ...]:
        return self._unread, self._complete, self.requests, self.reads, self.writes

    def _local_end(self, stream: HTTP2Stream) -> None:
        super()._local_end(stream)
        if self.is_sharing:
            self.release(stream)

    def _forget(self, stream: HTTP2Stream) -> None:
        super()._forget(stream)
        if self.is_sharing:
            self.release(stream)
