"""Streams of server-sent events. Each is a call of the Watch service with one watch."""

from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.api.rest.exchange import RestExchange
from twistedkv.api.rest.problems import ProblemError, ProblemKind
from twistedkv.api.rest.requests import RestHeaders, RestRequest
from twistedkv.api.rest.revisions import RevisionResolver
from twistedkv.api.rest.watching import events
from twistedkv.api.rest.watching.events import EncodedEvents, EncodingState, StreamPosition
from twistedkv.errors import Code, FutureRevisionError, KVError, RPCError, error_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import WATCH
from twistedkv.protocols.http import CompleteResponse, HeaderFields
from twistedkv.protocols.rpc import Call, CallHeaders
from twistedkv.protocols.status import for_client
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.fairness import Client
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.storage.mvcc.store import Store

HEARTBEAT_S: Final = 15.0  # Proxies close a response that is silent for a minute.
KEPT_ENCODINGS: Final = 4  # This many encodings of large responses are kept for other streams of the same keys.

# Without the charset, some clients assume Latin-1.
_FIELDS: Final = HeaderFields([(b"Content-Type", b"text/event-stream; charset=utf-8")])
_SMALL_BYTES: Final = 16 << 10  # A response up to this size is encoded at once.
_PROGRESS: Final = pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString()
_MISSED: Final = (
    "Some changes can no longer be sent, because {}. Read the keys again, and continue from this event's id."
)


@dataclass(kw_only=True, eq=False)
class EventStreams:
    """Opens streams of server-sent events, and encodes each large response only once for all of them."""

    store: Store
    resolver: RevisionResolver
    clock: IReactorTime
    slicer: Slicer

    def __post_init__(self) -> None:
        self._encodings: OrderedDict[tuple[object, ...], EncodedEvents | DeferredGroup[EncodedEvents]] = OrderedDict()

    async def open(self, exchange: RestExchange, request: RestRequest, *, only_head: bool) -> CompleteResponse | None:
        """Begin a stream with the changes after ``Last-Event-ID``, or after the request's revision, or from now on."""
        event_id = exchange.headers.last_event_id
        position = StreamPosition.parse(event_id) if event_id else None
        try:
            call = await exchange.catch_up(request)
            login = exchange.stay_logged_in()
            if position is None:
                position = StreamPosition(await self.resolver.revision(exchange, request) or self.store.revision)
        except KVError as error:
            return refusal(exchange.explain(error), exchange.headers)
        if only_head:
            return CompleteResponse(200, _FIELDS, b"", measured=False)
        if position.revision > self.store.revision:
            if not event_id:
                raise FutureRevisionError
            problem = ProblemError(
                ProblemKind.COMPACTED, _MISSED.format("the store is older than the last event, as after a restore")
            )
            return CompleteResponse(200, _FIELDS, events.compacted(problem, self.store.revision))
        if not exchange.is_over:
            head = call.head._replace(path=WATCH.path, credentials=login or call.head.credentials)
            _Stream(self, exchange, head, position).start(request)
        return None

    def encode(self, message: Sequence[bytes], state: EncodingState, client: Client) -> Steps[EncodedEvents]:
        """Encode a large watch response in slices, which are scheduled as work of ``client``.

        If another stream has encoded the same response, or is encoding it, that result is used instead.
        """
        name = (state, *message)
        known = self._encodings.get(name)
        if isinstance(known, EncodedEvents):
            return known
        is_new = known is None
        waiting = DeferredGroup[EncodedEvents]() if known is None else known
        encoded = waiting.add()
        if is_new:
            self._encodings[name] = waiting
            if len(self._encodings) > KEPT_ENCODINGS:
                self._encodings.popitem(last=False)
            encoding = self.slicer.run(events.encode(message, state, self.slicer.size), client)
            encoding.addBoth(self._encoded, name, waiting)
        result: EncodedEvents = yield encoded
        return result

    def _encoded(
        self, result: EncodedEvents | Failure, name: tuple[object, ...], waiting: DeferredGroup[EncodedEvents]
    ) -> None:
        if isinstance(result, Failure):
            self._encodings.pop(name, None)
        elif name in self._encodings:
            self._encodings[name] = result
        waiting.fire(result)


def refusal(problem: ProblemError, headers: RestHeaders) -> CompleteResponse:
    """The response to a stream that cannot begin.

    A browser gives up a stream for good at any status but 200. So a client that resumes is told by an event that it
    should try again, as it must during each restart and election. That event repeats the client's ID, because by the
    standard, a client forgets it at the first event of a new connection.
    """
    # An exceeded quota may be temporary, too, because the client's lost stream may still count as a watch.
    is_temporary = problem.kind.is_temporary or problem.kind is ProblemKind.QUOTA_EXCEEDED
    if headers.wants_stream and headers.last_event_id and is_temporary:
        return CompleteResponse(200, _FIELDS, StreamPosition.parse(headers.last_event_id).line + events.failed(problem))
    return problem.response()


class _Stream(Call):
    """One event stream, as a call of the Watch service.

    It is not writable while it encodes a large response, so that the service holds back later responses.
    """

    __slots__ = ("_encoding", "_exchange", "_has_begun", "_heartbeat", "_queue", "_start", "_state", "_streams")

    def __init__(self, streams: EventStreams, exchange: RestExchange, head: CallHeaders, start: StreamPosition) -> None:
        table = exchange.services.table
        super().__init__(table.find(head) or table.by_path[head.path], head, exchange.peer)
        self._streams = streams
        self._exchange = exchange
        self._start = start
        self._state = EncodingState(resumed_at=start if start.sent else None)
        # The responses that are not written yet. The first one is being encoded.
        self._queue: deque[Sequence[bytes]] = deque()
        self._encoding: Deferred[None] | None = None  # The work that encodes and writes the queue.
        self._heartbeat: IDelayedCall | None = None
        self._has_begun = False

    @property
    def writable(self) -> bool:
        return self._exchange.writer.writable and not self._queue

    @property
    def unsent_bytes(self) -> int:
        return self._exchange.writer.unsent_bytes

    def start(self, request: RestRequest) -> None:
        """Create the watch."""
        key, range_end = request.keys
        create = pb.WatchCreateRequest(
            key=key, range_end=range_end, start_revision=self._start.next_revision, fragment=True
        )
        self._exchange.on_cancel = self._disconnected
        self._exchange.writer.on_writable = self._has_room
        self._exchange.services.observer.started(self)
        try:
            self.method.handler(self)
        except Exception as error:
            self.fail(error)
        self._request(pb.WatchRequest(create_request=create).SerializeToString())

    def send(self, message: bytes) -> None:
        if self._queue or len(message) > _SMALL_BYTES:
            self.send_parts((message,))
        elif not self.done:
            self._write(events.encode_small(message, self._state))

    def send_parts(self, parts: Sequence[bytes]) -> None:
        if self.done:
            return
        self._queue.append(parts)
        if len(self._queue) == 1:
            encoding = self._streams.slicer.run(self._write_queue(), self.client)
            if not encoding.called:  # Otherwise the watch service is still sending, and has not seen a full stream.
                self._encoding = encoding.addCallback(lambda _: self._has_room())
            encoding.addErrback(self._broke)

    def fail(self, error: BaseException) -> None:
        if self.done:
            return
        problem = self._exchange.explain(error)
        if self._has_begun:
            self._end(for_client(error).code, events.failed(problem))
        else:
            self._close(for_client(error).code)
            self._exchange.respond(refusal(problem, self._exchange.headers))

    def abandon(self) -> None:
        self._exchange.cancel()
        self._exchange.writer.abort()

    def _request(self, message: bytes) -> None:
        if self.on_message is not None:
            self._exchange.services.observer.message_received(self)
            try:
                self.on_message(message)
            except Exception as error:
                self.fail(error)

    def _write_queue(self) -> Steps[None]:
        while self._queue:
            encoded = yield from self._streams.encode(self._queue[0], self._state, self.client)
            self._write(encoded)
            if self._queue:  # The queue is empty if the write has ended the stream.
                self._queue.popleft()

    def _write(self, encoded: EncodedEvents) -> None:
        writer = self._exchange.writer
        self._exchange.services.observer.message_sent(self)
        self._state = encoded.state
        if encoded.end is not None:
            self._watch_ended(encoded.end)
        elif not self._has_begun:  # The first response says that the watch exists.
            self._has_begun = True
            writer.begin(_FIELDS)
            writer.write(events.ready(self._start))
            self._heartbeat = self._streams.clock.callLater(HEARTBEAT_S, self._beat)
        else:
            for part in encoded.parts:
                writer.write(part)

    def _watch_ended(self, response: pb.WatchResponse) -> None:
        if response.compact_revision:
            problem = ProblemError(ProblemKind.COMPACTED, _MISSED.format("they have been compacted"))
            self.cancel_after(self._end, Code.OK, events.compacted(problem, self._streams.store.revision))
        else:
            self.interrupt(_refusal_of_watch(response.cancel_reason))

    def _beat(self) -> None:
        """Send a heartbeat, so that proxies keep the stream open, and request a progress notification.

        The notification gives the client a newer event ID, from which it can still resume after older revisions are
        compacted.
        """
        self._heartbeat = self._streams.clock.callLater(HEARTBEAT_S, self._beat)
        if self.writable:
            self._exchange.writer.write(events.COMMENT)
            self._request(_PROGRESS)

    def _has_room(self) -> None:
        if self.on_writable is not None and self.writable:
            self.on_writable()

    def _broke(self, failure: Failure) -> None:
        if failure.value is not None and not failure.check(CancelledError):
            self.cancel_after(self.fail, failure.value)

    def _disconnected(self) -> None:
        if not self.done:
            self.cancel_after(self._close, Code.CANCELLED)

    def _end(self, code: Code, last_event: bytes) -> None:
        self._close(code)
        self._exchange.is_over = True
        self._exchange.writer.write(last_event)
        self._exchange.writer.end()

    def _close(self, code: Code) -> None:
        self.done = True
        self.forget_callbacks()
        self._exchange.on_cancel = None
        self._queue.clear()
        if self._encoding is not None:
            self._encoding.cancel()
        if self._heartbeat is not None:
            self._heartbeat.cancel()
        self._exchange.services.observer.handled(self, code)


def _refusal_of_watch(cancel_reason: str) -> KVError:
    """The error for which the Watch service has refused or ended a watch."""
    _, is_status, text = cancel_reason.partition(" desc = ")
    if is_status:
        return error_of(Code.PERMISSION_DENIED, text)
    # The only other reason to refuse a valid watch is that there are too many.
    return RPCError(Code.RESOURCE_EXHAUSTED, cancel_reason)
