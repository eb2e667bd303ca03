"""Watches that continue on another server when the connection is lost.

Source: etcd ``client/v3/watch.go``.
"""

from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogPublisher

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.refusals import with_denied_keys
from twistedkv.client.transport.retry import WRONG_SERVER, is_transient
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import (
    NO_REPLY,
    Code,
    CompactedError,
    KVError,
    PermissionDeniedError,
    QuotaExceededError,
    RPCError,
    error_of,
)
from twistedkv.pb.methods import RANGE, WATCH
from twistedkv.pb.rpc_pb2 import (
    RangeRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from twistedkv.scheduling.backoff import Backoff

_FIRST_PAUSE_S: Final = 0.05  # The first pause between attempts to resume. It doubles with each attempt.
_LONGEST_PAUSE_S: Final = 1.0
_FRESH_S: Final = 3.0  # A watch leaves a slow server only after a progress notice that is at most this old.
_REASON: Final = "rpc error: code = "  # Some versions of etcd put a whole gRPC status into cancel_reason.

_log = Logger()
_no_log = Logger(observer=LogPublisher())


class Watcher:
    """One watch. Iterate over it for the responses: ``async for response in watcher``.

    The responses are the server's: first the one that says ``created``, then those with events, and progress notices if
    the request asks for them. Fragments are joined. If the connection is lost, the watch resumes after the last
    revision that was seen, if necessary on another server. No event is missing or repeated.

    The iteration ends after :meth:`cancel` or a ``with`` block, and after a response that says ``canceled``. It raises:

    - :class:`CompactedError` if events that it needs were compacted; it has the compact revision. Also if a backup was
      restored, because revisions have another meaning then: the cluster has another ID, or a revision that is lower
      than the last one that was seen;
    - :class:`ConnectError` if no server could be reached at the start, and :class:`NotForLearnerError` if only
      learners were. Later, the watch tries again until it succeeds, or a server says that its certificate was revoked;
    - :class:`PermissionDeniedError`, which names the keys, if the user may not read them;
    - another :class:`KVError` if the server refuses the call.

    Args:
        is_quiet: do not log outages, because another watch of the caller does.
        joins_fragments: False returns each fragment as it comes. Then a connection that is lost between two fragments
            is an error, because the watch would repeat events.
        on_resumed: called when the watch continues on a new stream, before the events from there.

    Attributes:
        cancel_reason: the server's text, if it has canceled the watch.
    """

    def __init__(
        self,
        channel: Channel,
        request: WatchCreateRequest,
        *,
        is_quiet: bool = False,
        joins_fragments: bool = True,
        on_resumed: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_resumed = on_resumed
        self._joins_fragments = joins_fragments
        # Whether the caller has received some, but not all, fragments of a response.
        self._is_between_fragments = False
        self._log = _no_log if is_quiet else _log
        self._name = request.key.decode(errors="backslashreplace")
        self._channel = channel
        self._request = WatchCreateRequest()
        self._request.CopyFrom(request)
        self._created = False
        self._cluster_id = 0
        self._newest = 0  # The highest revision that a server has reported.
        self._learners_since_s: float | None = None  # The time since which only learners have answered.
        self._ended = False
        self._stream: StreamingCall[WatchRequest, WatchResponse] | None = None
        # The call that the iteration is waiting for, unless it is waiting for the stream.
        self._calling: Deferred[Any] | None = None
        self._fragments: WatchResponse | None = None
        self._backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, channel.random)
        self._last_reason = ""
        self.cancel_reason = ""
        self._has_warned = False  # Whether the current outage has been logged as a warning.
        self._wants_progress = False  # Whether the caller waits for a progress notice that it has requested.
        self._moved_at = 0  # The revision after the progress notice with which the watch has left a slow server.
        self._move_until_s = -inf

    def __repr__(self) -> str:
        what = "prefix" if self._request.range_end else "key"
        return f"<watch of {what} {self._request.key.decode(errors='replace')!r} from revision {self.next_revision}>"

    @property
    def next_revision(self) -> int:
        """The revision from which the watch would resume; 0 before it was created."""
        return self._request.start_revision

    @property
    def is_connected(self) -> bool:
        """Whether the watch is live: created, not ended, and not waiting to resume after the loss of its stream."""
        return self._created and not (self._ended or self._backoff.delay_s)

    def cancel(self) -> None:
        """End the watch, and the iteration with it."""
        self._ended = True
        if self._calling is not None:
            self._calling.cancel()
        if self._stream is not None:
            self._stream.cancel()

    def request_progress(self) -> None:
        """Ask the server for a progress notice. There is no answer while the watch is behind."""
        self._wants_progress = True
        if self._stream is not None:
            self._stream.send(WatchRequest(progress_request=WatchProgressRequest()))

    def __enter__(self) -> Watcher:
        return self

    def __exit__(self, *exception: object) -> None:
        self.cancel()

    def __aiter__(self) -> Watcher:
        return self

    async def __anext__(self) -> WatchResponse:
        while not self._ended:
            try:
                if self._stream is None:
                    self._stream = await self._call(self._open())
                    response = await self._first_response(self._stream)
                else:
                    response = await anext(self._stream)
                if response.created and response.header.revision < self._newest:
                    await self._call(self._check_history())
            except StopAsyncIteration:  # A server that shuts down may end the stream without an error.
                self._lost("the server ended the stream")
            except CancelledError:
                if self._ended:
                    break
                raise
            except KVError as error:
                if self._ended:
                    break
                reached = self._created or (self._stream is not None and not self._finds_only_learners(error))
                if not self._channel.refused(error) and (not reached or not is_transient(error)):
                    self.cancel()
                    raise
                self._lost(error.text)
            else:
                complete = self._receive(response)
                if complete is not None:
                    return complete
        raise StopAsyncIteration

    async def _call[T](self, call: Coroutine[Any, Any, T]) -> T:
        """Wait for a call that :meth:`cancel` ends."""
        self._calling = calling = Deferred.fromCoroutine(call)
        try:
            return await calling
        finally:
            self._calling = None

    async def _open(self) -> StreamingCall[WatchRequest, WatchResponse]:
        if self._backoff.delay_s:
            await deferLater(self._channel.reactor, self._backoff.next_delay_s())
        stream = await self._channel.stream(WATCH, require_leader=True)
        stream.send(WatchRequest(create_request=self._request))
        stream.on_draining = self._prepare_move
        return stream

    def _prepare_move(self) -> None:
        """Ask for a revision from which to resume elsewhere, because that of the last event may be compacted."""
        now_s = self._channel.reactor.seconds()
        if self._stream is not None and now_s >= self._move_until_s:
            self._move_until_s = now_s + _FRESH_S
            self._stream.send(WatchRequest(progress_request=WatchProgressRequest()))

    async def _first_response(self, stream: StreamingCall[WatchRequest, WatchResponse]) -> WatchResponse:
        """Wait for the confirmation of the watch. Pings would take much longer to show that the server is dead."""
        timeout_s = min(self._channel.timeout_s, sum(self._channel.pings_s))
        try:
            return await Deferred.fromCoroutine(stream.__anext__()).addTimeout(timeout_s, self._channel.reactor)
        except TimeoutError:
            stream.abandon()
            raise RPCError(Code.UNAVAILABLE, f"{NO_REPLY} {timeout_s:g} s") from None

    async def _check_history(self) -> None:
        """Check that a server with an older revision only lags behind the others.

        Otherwise, the watch would wait until the revisions after a restored backup have reached the old ones.

        Raises:
            CompactedError: the whole cluster has an older revision.
        """
        request = RangeRequest(key=self._request.key, limit=1, keys_only=True)  # This read is linearizable.
        try:
            revision = (await self._channel.unary(RANGE, request)).header.revision
        except KVError as error:
            if error.code != Code.DEADLINE_EXCEEDED:
                raise
            raise RPCError(Code.UNAVAILABLE, error.text) from error  # The watch tries again.
        if revision < self._newest:
            raise CompactedError(revision)

    def _finds_only_learners(self, error: KVError) -> bool:
        """Whether learners have refused the watch for so long that there seems to be no other server."""
        if not isinstance(error, WRONG_SERVER):
            self._learners_since_s = None
            return False
        now_s: float = self._channel.reactor.seconds()
        if self._learners_since_s is None:
            self._learners_since_s = now_s
        return now_s - self._learners_since_s >= self._channel.connect_timeout_s

    def _lost(self, reason: str) -> None:
        """Continue with a new stream, after a pause that grows until a response arrives."""
        if self._is_between_fragments:
            self.cancel()
            raise RPCError(Code.UNAVAILABLE, reason)
        if self._stream is not None:
            self._stream.cancel()
            self._stream = None
        self._fragments = None
        if self._backoff.delay_s and not self._has_warned:  # Do not warn if the first attempt to resume succeeds.
            self._log.warn("cannot watch {key!r}, trying again: {reason}", key=self._name, reason=reason)
            self._has_warned, self._last_reason = True, reason
        self._backoff.failed()
        if reason != self._last_reason:
            self._log.info("resuming the watch of {key!r}: {reason}", key=self._name, reason=reason)
            self._last_reason = reason

    def _receive(self, response: WatchResponse) -> WatchResponse | None:
        """Update the state. Returns the response for the caller, or None."""
        if response.canceled:
            return self._canceled(response)
        self._is_between_fragments = response.fragment and not self._joins_fragments
        if self._is_between_fragments:
            return response
        if self._fragments is not None:
            self._fragments.events.extend(response.events)
            self._fragments.fragment = response.fragment
            response = self._fragments
        if response.fragment:
            self._fragments = response
            return None
        self._fragments = None
        if self._has_warned:
            self._log.info("the watch of {key!r} works again", key=self._name)
        self._backoff.reset()
        self._last_reason, self._has_warned = "", False
        self._newest = max(self._newest, response.header.revision)
        request = self._request
        if response.created:
            first, self._created = not self._created, True
            before, self._cluster_id = self._cluster_id, response.header.cluster_id
            if before not in (0, response.header.cluster_id):
                self.cancel()
                raise CompactedError(response.header.revision)
            if not request.start_revision:
                request.start_revision = response.header.revision + 1
            if not first:
                self._on_resumed()
            return response if first else None
        if response.events:
            # The header may be ahead of the events of a watch that catches up.
            request.start_revision = response.events[-1].kv.mod_revision + 1
            return response
        return self._progressed(response)

    def _progressed(self, notice: WatchResponse) -> WatchResponse | None:
        if self._stream is not None and self._stream.is_draining:
            if self._channel.reactor.seconds() < self._move_until_s:
                self._stream.cancel()
                self._stream, self._moved_at = None, notice.header.revision + 1
            # Before 3.4.31 and 3.5.13, etcd may send a requested notice ahead of events. So the watch resumes from
            # its last event, and relies on this notice only if that revision is compacted.
            if not self._wants_progress:
                return None
        self._wants_progress = False
        self._request.start_revision = max(self._request.start_revision, notice.header.revision + 1)
        return notice

    def _canceled(self, response: WatchResponse) -> WatchResponse | None:
        if self._request.start_revision < response.compact_revision <= self._moved_at:
            self._request.start_revision = self._moved_at
            self._lost("its revision was compacted")
            return None
        if response.compact_revision:
            self.cancel()
            raise CompactedError(response.compact_revision)
        error = cancel_error(response)
        # A server may not have noticed yet that the earlier connection was lost, and still count the watch on it.
        if self._channel.refused(error) or (self._created and isinstance(error, QuotaExceededError)):
            self._lost(response.cancel_reason)
            return None
        self.cancel()
        self.cancel_reason = response.cancel_reason
        if isinstance(error, PermissionDeniedError):
            raise with_denied_keys(error, self._request)
        return response


def cancel_error(response: WatchResponse) -> KVError:
    """The error for a response that says ``canceled``."""
    code, text = Code.FAILED_PRECONDITION, response.cancel_reason  # The code is the one that etcd's client uses.
    if text.startswith(_REASON):
        text = text.partition(" desc = ")[2]
    return error_of(code, text or "etcdserver: watch canceled")
