"""The HTTP/1.1 server of the client port and of the peer port.

A connection answers its requests in order and writes once per reactor turn. Clients that reuse a connection usually
send identical request heads, so parsed heads are cached. Heads that differ only in their target share an entry if their
route allows it. An idle connection, or one that waits for an event, uses only memory: a single timer checks the
timeouts of all connections.

A put through the JSON gateway costs 10 µs with this server and our JSON conversion, and 100 µs with ``twisted.web``.
"""

from collections.abc import Callable, Sequence
from http import HTTPStatus
from math import inf
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.errors import TooManyRequestsError
from twistedkv.protocols.http import (
    STATUS_LINES,
    CompleteResponse,
    FixedHandler,
    HeaderFields,
    RequestHandler,
    RequestHead,
    RequestRefusedError,
    Route,
    Site,
    error_text,
    is_refusal,
)
from twistedkv.protocols.http1.bodies import (
    LAST_CHUNK,
    BodyDecoder,
    ChunkedBody,
    InvalidDataError,
    SizedBody,
    chunk,
    chunk_of_parts,
)
from twistedkv.protocols.http1.heads import EMPTY_LINES, HEAD_END, MAX_HEAD_BYTES, parse_head, refuse_incomplete
from twistedkv.protocols.http1.responses import encode_beginning, encode_response
from twistedkv.protocols.http1.states import (
    ANSWERING,
    CLOSED,
    CLOSING,
    DETACHED,
    IDLE,
    READING,
    RECEIVING,
    RESPONDING,
    STREAMING,
    TRANSITIONS,
    UPGRADED,
    UPLOADING,
    HTTP1State,
)
from twistedkv.protocols.limitlog import CLOSED_CONNECTION, REFUSED
from twistedkv.protocols.parts import COPIED_BYTES, PIECE_BYTES, Part, take
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.sockets.sweep import sweep
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.uploads import BodySink

IDLE_TIMEOUT_S: Final = 300.0  # The time allowed between requests. Source: etcd embed/etcd.go, ReadTimeout.
# The time allowed from the first byte of a request to its last, or between two pieces of an upload.
REQUEST_TIMEOUT_S: Final = 60.0
CHECK_INTERVAL_S: Final = 10.0  # A timeout may be noticed this much later.
# Reading from a client is paused while more than this of its pipelined requests is buffered.
MAX_WAITING_BYTES: Final = 64 * 1024
# If a request larger than this is refused, the response is delayed and the connection is closed. Otherwise a client
# that sends only such requests would take much of the member's time.
LARGE_BODY_BYTES: Final = 64 * 1024
REFUSAL_DELAY_S: Final = 0.5
MAX_UNSENT_BYTES: Final = 64 * 1024  # When a stream has sent this much in one reactor turn, ``writable`` becomes false.

# The cache has room for the heads of 10,000 keys of the v2 API: a get needs a fifth less CPU time if its head is there.
MAX_CACHE_BYTES: Final = 16 << 20  # The approximate memory limit for parsed heads.
_MAX_CACHED_HEAD_BYTES: Final = 2048
_HEAD_BYTES: Final = 800  # The memory for a head and its route, without text and header fields.
_FIELD_BYTES: Final = 170  # The memory for each header field.
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_CANCELLABLE: Final = RESPONDING | {UPGRADED}

Known = tuple[RequestHead, Route]


class HTTP1Server:
    """Creates the HTTP/1.1 connections of one port, and holds the state they share.

    Args:
        clock: the reactor, for timeouts.
        site: answers the requests.
        write_batch: collects the output of a reactor turn, so that each connection writes only once.
    """

    def __init__(
        self, clock: IReactorTime, site: Site, write_batch: WriteBatch, memory: MemoryLimit = UNLIMITED
    ) -> None:
        self.clock = clock
        self.site = site
        self.write_batch = write_batch
        # The parsed heads, by whether TLS is used and by their bytes.
        self.known: dict[bool, dict[bytes, Known]] = {False: {}, True: {}}
        # The parsed heads that serve any target, by whether TLS is used and by the bytes before and after the target.
        self._alike: dict[tuple[bool, bytes, bytes], Known] = {}
        self._max_known_bytes = memory.scaled(MAX_CACHE_BYTES)
        self._known_bytes = 0  # The memory that both caches take.
        self._open: dict[HTTP1Connection, None] = {}  # The connections whose timeouts are checked.
        self._timeout_check: IDelayedCall | None = None

    def connection(self, peer: CallPeer) -> HTTP1Connection:
        """Return the protocol for a new connection."""
        return HTTP1Connection(self, peer)

    def opened(self, connection: HTTP1Connection) -> None:
        """Start checking the timeouts of ``connection``."""
        self._open[connection] = None
        if self._timeout_check is None:
            self._timeout_check = self.clock.callLater(CHECK_INTERVAL_S, self._check_timeouts)

    def closed(self, connection: HTTP1Connection) -> None:
        """Stop checking the timeouts of ``connection``. May be called more than once."""
        self._open.pop(connection, None)
        if not self._open and self._timeout_check is not None:
            self._timeout_check.cancel()
            self._timeout_check = None

    def _check_timeouts(self) -> None:
        self._timeout_check = self.clock.callLater(CHECK_INTERVAL_S, self._check_timeouts)
        now_s = self.clock.seconds()
        sweep(self._open, lambda connection: connection.check(now_s))

    def find(self, block: bytes, secure: bool) -> tuple[RequestHead, Route, RequestHandler]:
        """Find the route and the handler of a head that is not in :attr:`known`.

        The parsed head may be that of an earlier request with another target.

        Args:
            block: the complete head, without the empty line at its end.
            secure: whether the connection uses TLS.

        Raises:
            RequestRefusedError: the head is malformed.
        """
        method, _, rest = block.partition(b" ")
        target, _, rest = rest.partition(b" ")
        alike = self._alike.get((secure, method, rest))
        if alike is not None:
            head, route = alike
            handler = route.for_target and route.for_target(target)
            if handler is not None:
                return head, route, handler
        head = parse_head(block)
        route = self.site.find(head, secure)
        if head.expects and not route.at_head and (route.too_long is None or head.length > route.limit_bytes):
            # The body is not needed, so the client gets no "100 Continue". It may send the body anyway, so the
            # connection is closed after the response.
            if route.too_long is not None:
                route = route._replace(handler=FixedHandler(route.too_long(head.length)), for_target=None)
            head = head._replace(length=0, is_chunked=False, expects=False, close=True)
        if len(block) <= _MAX_CACHED_HEAD_BYTES:
            size = _HEAD_BYTES + len(block) + _FIELD_BYTES * len(head.fields)
            self._known_bytes += size
            if self._known_bytes > self._max_known_bytes:
                for known in self.known.values():
                    known.clear()
                self._alike.clear()
                self._known_bytes = size
            # A target in absolute form names the host, so its route must not be used for other targets.
            if route.for_target is not None and route.for_target(target) is not None:
                self._alike[secure, method, rest] = (head, route)
            else:
                self.known[secure][block] = (head, route)
        return head, route, route.handler


@implementer(IPushProducer)
class HTTP1Connection(Protocol):
    """One HTTP/1.1 connection. It answers one request at a time, and is itself the handlers' response writer.

    Args:
        server: the state shared with other connections.
        peer: the client.
    """

    transport: Any  # It provides ITransport, IConsumer and IPushProducer.

    # Defaults on the class save memory: thousands of connections may be idle or waiting for an event.
    on_writable: Callable[[], None] | None = None
    on_answered: Callable[[], None] | None = None  # This is called when ``request_bytes`` ends with a response.
    request_bytes = 0  # The size of a WebSocket message or of a body that arrives in pieces, until it is answered.
    sent_bytes = 0  # The bytes passed to the transport so far.
    # Whether output was blocked since the last flush, in which case a stream may be waiting for ``on_writable``.
    _was_blocked = False
    _body: BodyDecoder | None = None  # Decodes the body that is being received.
    _sink: BodySink | None = None  # Receives that body.
    _receive_upgraded: Callable[[bytes], None] | None = None  # Receives all data after an upgrade.
    _late_refusal: IDelayedCall | None = None

    def __init__(self, server: HTTP1Server, peer: CallPeer) -> None:
        self._server = server
        self._peer = peer
        self.sender = peer.sender
        self._known = server.known[peer.secure]
        self._state = IDLE
        self._serving = False  # This is set during _serve, whose caller flushes the output.
        self._parts: list[bytes] = []  # The data that was received but not processed.
        self._size = 0  # The size of ``_parts`` in bytes. Reading is paused while it exceeds MAX_WAITING_BYTES.
        self._out: list[Part] = []  # The output to write at the end of the turn, or when the client reads again.
        self._out_bytes = 0  # The size of ``_out``.
        self._blocked = False  # Whether the transport's buffer is full, because the client does not read.
        self._head: RequestHead  # The head of the request that is being answered.
        self._fields: HeaderFields  # The header fields that the route adds to its response.
        self._body_bytes = 0  # The size of its body.
        self._cancel: Callable[[], None] | None = None  # This is called if the client disconnects during the request.
        self._since_s = 0.0  # The start of the current request or idle period.

    @property
    def writable(self) -> bool:
        """Whether a stream may send more; false while the client reads too slowly."""
        return not self._blocked and self._out_bytes < MAX_UNSENT_BYTES

    @property
    def buffered_bytes(self) -> int:
        """``request_bytes``, and the size of an incomplete head or of pipelined requests."""
        return self.request_bytes + self._size

    @property
    def is_responding(self) -> bool:
        """Whether the current request is complete."""
        return self._state in RESPONDING

    @property
    def blocked_bytes(self) -> int:
        """Like :attr:`unsent_bytes`, but 0 while the output only waits for its turn."""
        return self.unsent_bytes if self._blocked else 0

    @property
    def unsent_bytes(self) -> int:
        """How much output waits for the client to read it."""
        return self._out_bytes if self._out else 0

    # --- called by the transport -------------------------------------------------------------------------------------

    def connectionMade(self) -> None:
        self._since_s = self._server.clock.seconds()
        self._server.opened(self)
        self.transport.registerProducer(self, True)

    def dataReceived(self, data: bytes) -> None:
        if self._state in READING and not self._blocked:
            if not self._size and self._state is IDLE:
                self._since_s = self._server.clock.seconds()
            self._serve(self._received() + data if self._size else data)
            if self._out or self._state is CLOSING:
                self._server.write_batch.mark(self)
        else:
            self._keep(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._state = TRANSITIONS[self._state][CLOSED]
        self._server.closed(self)
        self._cancel_request()
        if self._late_refusal is not None and self._late_refusal.active():
            self._late_refusal.cancel()
        self._out.clear()
        # These refer to this connection.
        self.on_writable = self.on_answered = self._sink = self._receive_upgraded = None

    def pauseProducing(self) -> None:
        self._blocked = True

    def resumeProducing(self) -> None:
        self._blocked, self._was_blocked = False, True
        self._server.write_batch.enqueue(self)

    def stopProducing(self) -> None:
        self._blocked = True

    # --- called by the server ----------------------------------------------------------------------------------------

    def go_away(self) -> None:
        """Close the connection after the current response. Streams and WebSockets are cut off at once."""
        if self._state in (UPLOADING, ANSWERING):
            self._head = self._head._replace(close=True)
        elif self._state in READING and self._out_bytes > PIECE_BYTES:
            self.close()
        elif self._state < CLOSING:
            self._end()
            self._cancel_request()

    def check(self, now_s: float) -> None:
        """Close the connection if it was idle, sent an incomplete request or did not read responses for too long."""
        if self._state not in READING and self._state is not CLOSING:
            return
        passed_s = now_s - self._since_s
        if (self._size or self._state is not IDLE) and not self._blocked:
            if passed_s >= REQUEST_TIMEOUT_S:
                self._peer.report("request_timeout", CLOSED_CONNECTION, "the request is incomplete")
                self.transport.abortConnection()
        elif passed_s >= IDLE_TIMEOUT_S:
            if self._blocked:
                self._peer.report("unread_responses", CLOSED_CONNECTION, "the client does not read")
                self.transport.abortConnection()
            else:
                self._end()

    def pause_reading(self, is_paused: bool) -> None:
        """Stop or continue reading. The wait does not count against the client."""
        self._since_s = inf if is_paused else self._server.clock.seconds()
        if is_paused:
            self.transport.pauseProducing()
        elif self._size <= MAX_WAITING_BYTES or (self._state in READING and not self._blocked):
            self.transport.resumeProducing()

    def shed(self, limit: str) -> None:
        """Refuse the request that is incomplete, if there is one, and free its memory."""
        if isinstance(self._sink, _WholeBody) and self.request_bytes:
            self._sink.refuse()
        elif self._state is IDLE and self._size and not (self._blocked or self._out):
            self._received()
            self._refuse(RequestRefusedError(HTTPStatus.TOO_MANY_REQUESTS, TooManyRequestsError.text))
        else:
            return
        self._peer.report(limit, REFUSED, TooManyRequestsError.text)

    def flush(self) -> None:
        """Write the output, or a piece of it, at the end of the reactor turn.

        The request after a stream is also processed only then, because the stream may have ended in the middle of a
        change to the store.
        """
        if self._serving:
            return  # The caller of _serve flushes.
        if self._size and self._state in READING and not self._blocked and self._out_bytes <= PIECE_BYTES:
            self._serve(self._received())
        if self._state is CLOSING and self._out_bytes <= PIECE_BYTES:
            self._end()
        elif self._state is not CLOSED and not self._blocked:
            # While the client does not read, parts of _out may be shared with other connections. The transport would
            # copy them.
            was_full = self._was_blocked or self._out_bytes >= MAX_UNSENT_BYTES
            self._write_output()
            if was_full:
                self._was_blocked = False
                if self.on_writable is not None and self.writable:
                    self.on_writable()

    def abort(self) -> None:
        self.transport.abortConnection()

    # --- the writer of the current request ---------------------------------------------------------------------------

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        """There always is room, because a request is not processed while earlier responses are unread."""
        build()

    def respond(self, response: CompleteResponse) -> None:
        """Send a complete response to the current request. If its body is incomplete, the connection is closed."""
        if self._state not in RESPONDING:
            return  # The client has disconnected.
        is_late = self._body_bytes > LARGE_BODY_BYTES and is_refusal(response.status)
        if is_late or self._state is UPLOADING:
            self._head = self._head._replace(close=True)
        if is_late:
            self._body_bytes = 0
            self._late_refusal = self._server.clock.callLater(REFUSAL_DELAY_S, self.respond, response)
        else:
            self._complete(encode_response(response, self._head, self._fields, self._server.site.date()))

    def begin(self, fields: HeaderFields) -> None:
        if self._state is ANSWERING:
            self._state = TRANSITIONS[self._state][STREAMING]
            block = self._fields.block + fields.block
            self.send(encode_beginning(self._head, block, self._server.site.date()))

    def write(self, data: bytes) -> None:
        if len(data) > COPIED_BYTES:
            self.write_parts((data,))
        elif self._state is STREAMING:
            self.send(data if self._head.is_http10 else chunk(data))

    def write_parts(self, parts: Sequence[bytes]) -> None:
        if self._state is STREAMING:
            self.send(*(parts if self._head.is_http10 else chunk_of_parts(parts)))

    def end(self) -> None:
        if self._state is STREAMING:
            self._complete(() if self._head.is_http10 else (LAST_CHUNK,))

    def _complete(self, parts: Sequence[bytes]) -> None:
        """Send the end of the response."""
        self._cancel = self.on_writable = None
        self._state = TRANSITIONS[self._state][CLOSING if self._head.close else IDLE]
        self._since_s = self._server.clock.seconds()  # The next request or idle period starts now.
        if self.request_bytes:
            self.request_bytes = 0
            if self.on_answered is not None:
                self.on_answered()
        self.send(*parts)

    def _cancel_request(self) -> None:
        cancel, self._cancel = self._cancel, None
        if cancel is not None:
            cancel()

    # --- for handlers that need more than a writer -------------------------------------------------------------------

    def receive_body(self, sink: BodySink) -> None:
        """Pass the body of the current request to ``sink``. Its route must have ``at_head``."""
        if self._state is UPLOADING:
            self._sink = sink
        else:
            sink.complete()  # There is no body.

    def upgrade(self, opening: bytes, receive: Callable[[bytes], None]) -> None:
        """Use another protocol from now on.

        Args:
            opening: the response that accepts the upgrade.
            receive: called with all data that the client sends after the current request.
        """
        self._state = TRANSITIONS[self._state][UPGRADED]
        self._server.closed(self)
        self._receive_upgraded = receive
        self.send(opening)

    def detach(self) -> Any:
        """Return the transport, to which the caller writes the rest of the response. Further requests are ignored."""
        self._state = TRANSITIONS[self._state][DETACHED]
        self._server.closed(self)
        while self._out:
            self._write_output()
        self.transport.unregisterProducer()
        return self.transport

    def send(self, *parts: bytes) -> None:
        """Send ``parts``, beginning at the end of the reactor turn."""
        for part in parts:
            self._out.append(part)
            self._out_bytes += len(part)
        if not self._serving:
            self._server.write_batch.mark(self)

    def close(self) -> None:
        """Close the connection once all output is sent."""
        self._state = TRANSITIONS[self._state][CLOSING]
        self._since_s = self._server.clock.seconds()
        self._server.opened(self)  # The client of an upgraded connection may never read the rest.
        self._server.write_batch.mark(self)

    # --- requests ----------------------------------------------------------------------------------------------------

    def _keep(self, data: bytes) -> None:
        """Keep data for later requests, and pause reading if it is too much. After an upgrade, pass it on."""
        if self._receive_upgraded is not None:
            self._receive_upgraded(data)
            return
        if self._state > STREAMING:
            return  # There are no later requests.
        self._parts.append(data)
        self._size += len(data)
        if self._size > MAX_WAITING_BYTES:
            self.transport.pauseProducing()

    def _received(self) -> bytes:
        """Remove and return the data that is not processed yet."""
        data = b"".join(self._parts)
        self._parts.clear()
        if self._size > MAX_WAITING_BYTES:
            self.transport.resumeProducing()
        self._size = 0
        return data

    def _serve(self, data: bytes) -> None:
        """Process the requests in ``data``; keep what cannot be processed yet."""
        self._serving = True
        position, size = 0, len(data)
        try:
            while position < size and self._state in READING and not self._blocked:
                if self._out_bytes > PIECE_BYTES:
                    break  # Otherwise a client that does not read could make us keep many large responses.
                body = self._body
                taken = self._serve_one(data, position) if body is None else self._take_body(body, data, position)
                if not taken:
                    break
                position += taken
        except RequestRefusedError as refusal:
            self._refuse(refusal)
        self._serving = False
        if position < size:
            self._keep(data[position:] if position else data)

    def _serve_one(self, data: bytes, position: int) -> int:
        """Process the request at ``position``. Returns the number of bytes used, 0 if its head is incomplete."""
        if empty_lines := EMPTY_LINES.match(data, position):
            return empty_lines.end() - position
        head_end = data.find(HEAD_END, position)
        if head_end < 0 or head_end - position > MAX_HEAD_BYTES:
            refuse_incomplete(data[position : position + MAX_HEAD_BYTES + 1])
            return 0
        block = data[position:head_end]
        known = self._known.get(block)
        if known is None:
            head, route, handler = self._server.find(block, self._peer.secure)
        else:
            head, route = known
            handler = route.handler
        begin = head_end + len(HEAD_END)
        end = begin + head.length
        if head.expects:
            self.send(_CONTINUE)
        if head.is_chunked or end > len(data) or head.length > route.limit_bytes or route.at_head:
            self._begin_body(head, route._replace(handler=handler))
            return begin - position
        self.answer(head, route.fields, handler, data[begin:end], head.length)
        return end - position

    def _begin_body(self, head: RequestHead, route: Route) -> None:
        """Prepare for receiving a body that is chunked, incomplete or too long, or that the route reads in pieces."""
        body = ChunkedBody() if head.is_chunked else SizedBody(head.length)
        if not body.done:
            self._body = body
        if not route.at_head:
            self._state = TRANSITIONS[self._state][RECEIVING]
            self._sink = _WholeBody(self, head, route)
        else:
            self.answer(head, route.fields, route.handler, b"", 0, ANSWERING if body.done else UPLOADING)

    def _take_body(self, body: BodyDecoder, data: bytes, position: int) -> int:
        """Read more of a request body. Returns the number of bytes that belong to it."""
        try:
            piece = body.feed(data[position:])
        except InvalidDataError:
            raise RequestRefusedError(400, "400 Bad Request") from None
        sink = self._sink
        if piece and sink is not None:
            sink.take(piece)
        if self._state is UPLOADING:
            self._since_s = self._server.clock.seconds()
        if body.done:
            self._body = self._sink = None
            if self._state is UPLOADING:
                self._state = TRANSITIONS[self._state][ANSWERING]
            if sink is not None:
                sink.complete()
        return len(data) - position - len(body.rest)

    def answer(
        self,
        head: RequestHead,
        fields: HeaderFields,
        handler: RequestHandler,
        body: bytes,
        size: int,
        state: HTTP1State = ANSWERING,
    ) -> None:
        """Pass a request to its handler. ``size`` is the body's size as received, even if it was too long to keep."""
        self._state = TRANSITIONS[self._state][state]
        self._head, self._fields, self._body_bytes = head, fields, size
        cancel = handler.serve(body, self._peer, self)
        if cancel is not None and self._state in _CANCELLABLE:
            self._cancel = cancel

    def _log_refusal(self, refusal: RequestRefusedError) -> None:
        if refusal.status == HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE:
            self._peer.report("header_size", CLOSED_CONNECTION, refusal.text)

    def _refuse(self, refusal: RequestRefusedError) -> None:
        """Answer a malformed request like Go's net/http, and close the connection."""
        self._log_refusal(refusal)
        self._state = TRANSITIONS[self._state][CLOSING]
        self._cancel_request()
        end = b"Content-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n" + refusal.text.encode("ascii")
        self.send(STATUS_LINES[refusal.status] + end)

    # --- output ------------------------------------------------------------------------------------------------------

    def _write_output(self) -> None:
        if self._out_bytes > PIECE_BYTES:
            self._out_bytes -= PIECE_BYTES
            self.sent_bytes += PIECE_BYTES
            self._since_s = self._server.clock.seconds()  # The client is not idle while it reads.
            self._server.write_batch.mark(self)
            self.transport.write(b"".join(take(self._out, PIECE_BYTES)))
        elif self._out:
            out = b"".join(self._out)
            self._out.clear()
            self._out_bytes = 0
            self.sent_bytes += len(out)
            self.transport.write(out)

    def _end(self) -> None:
        """Write the output, or one piece of a stream that is cut off, and close the connection."""
        self._write_output()
        may_be_sending = self._state is CLOSING
        self._state = TRANSITIONS[self._state][CLOSED]
        self._server.closed(self)
        self.transport.unregisterProducer()
        if may_be_sending:
            self.transport.lose_gently()
        else:
            self.transport.loseConnection()


class _WholeBody:
    """Collects the body of a request until it can be answered."""

    def __init__(self, connection: HTTP1Connection, head: RequestHead, route: Route) -> None:
        self._connection = connection
        self._head = head
        self._route = route
        self._parts: list[bytes] = []
        self._size = 0
        self._is_refused = False

    def refuse(self) -> None:
        """Discard the body, and respond at its end, because a client that is still sending may not read."""
        self._is_refused = True
        self._route = self._route._replace(handler=FixedHandler(error_text(429, TooManyRequestsError.text)))
        self.take(b"")

    def take(self, data: bytes) -> None:
        self._size += len(data)
        if self._is_refused or self._size > self._route.limit_bytes:
            self._parts.clear()
            self._connection.request_bytes = 0
        else:
            self._parts.append(data)
            self._connection.request_bytes = self._size

    def complete(self) -> None:
        """Let the route answer. After a body that was too long, the connection is closed, as in Go."""
        head, route = self._head, self._route
        if self._size > route.limit_bytes:
            head = head._replace(close=True)
            if route.too_long is not None:
                route = route._replace(handler=FixedHandler(route.too_long(self._size)))
        body, self._parts = b"".join(self._parts), []
        self._connection.answer(head, route.fields, route.handler, body, self._size)
