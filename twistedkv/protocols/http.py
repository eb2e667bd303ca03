"""HTTP requests and responses, independent of the HTTP version. No I/O.

The connections for HTTP/1.1 (``protocols/httpserver.py``) and HTTP/2 (``protocols/grpc/plain.py``) parse a
:class:`RequestHead`, look up its :class:`Route` in the :class:`Site`, and call the route's :class:`RequestHandler`,
which sends the response to an :class:`ResponseWriter`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from email.utils import formatdate
from http import HTTPStatus
from typing import Final, NamedTuple, Protocol

from twistedkv.protocols.rpc import CallPeer

MEASURED_BYTES: Final = 2048  # Go's server sets Content-Length for bodies up to this size; net/http/server.go
MAX_DISCARDED_BYTES: Final = 256 << 10  # longest unused body that is read to keep the connection; from the same source

# A valid request target: "*", or a path without malformed escapes, optionally with a query. The HTTP API under /kv/
# gets its malformed escapes, too, because it explains them to the client.
TARGET: Final = re.compile(r"\*|/kv/.*|/(?:[^%?]++|%[0-9A-Fa-f]{2})*+(?:\?.*)?", re.DOTALL)


class RequestHead(NamedTuple):
    """The request line, the header fields, and the parsed values of some fields."""

    method: str
    target: str  # path and query
    host: str  # as sent by the client, possibly with a port
    fields: tuple[tuple[str, str], ...]  # in order, with lower-case names
    length: int = 0  # of the body; 0 if unknown
    expects: bool = False  # the client waits for a 100 (Continue) before it sends the body
    is_chunked: bool = False  # this and the following fields are only used by HTTP/1
    close: bool = False  # close the connection after the response
    is_http10: bool = False
    wants_websocket: bool = False


class RequestRefusedError(Exception):
    """An HTTP request is refused.

    Args:
        status: the HTTP status of the response.
        text: the reason, for the client.
    """

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def field_of(fields: tuple[tuple[str, str], ...], name: str) -> str:
    """The value of the first header field with this lower-case name; empty if there is none."""
    for field_name, value in fields:
        if field_name == name:
            return value
    return ""


class HeaderFields:
    """Header fields of a response, encoded once. The connection adds ``Date``, ``Content-Length`` and CORS fields.

    Args:
        pairs: names and values, in order.
    """

    __slots__ = ("block",)

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        self.block = b"".join(b"%s: %s\r\n" % pair for pair in pairs)

    @classmethod
    def of(cls, block: bytes) -> HeaderFields:
        """Create header fields from their encoded lines, each ending with CRLF."""
        made = cls.__new__(cls)
        made.block = block
        return made

    @property
    def pairs(self) -> tuple[tuple[bytes, bytes], ...]:
        """The decoded names and values."""
        lines = (line.partition(b": ") for line in self.block.split(b"\r\n") if line)
        return tuple((name, value) for name, _, value in lines)


# Part of every response in pieces. Without it, nginx passes nothing on until its buffer is full or the response ends,
# and HAProxy holds back the end of each piece that it compresses.
UNBUFFERED: Final = HeaderFields([(b"X-Accel-Buffering", b"no"), (b"Cache-Control", b"no-transform")])


class CompleteResponse(NamedTuple):
    """An HTTP response with its whole body."""

    status: int
    fields: HeaderFields
    body: bytes
    measured: bool = True  # whether to send Content-Length; otherwise HTTP/1.1 sends the body as a chunk
    parts: Sequence[bytes] = ()  # a large body, instead of ``body``; it is sent over several turns, and never joined


def sized(status: int, fields: HeaderFields, body: bytes) -> CompleteResponse:
    """A complete response that has a Content-Length only if Go's server would send one."""
    return CompleteResponse(status, fields, body, len(body) <= MEASURED_BYTES)


def sized_parts(status: int, fields: HeaderFields, parts: Sequence[bytes]) -> CompleteResponse:
    """Like :func:`sized`, for a body that is the concatenation of ``parts``."""
    if sum(map(len, parts)) <= MEASURED_BYTES:
        return CompleteResponse(status, fields, b"".join(parts))
    return CompleteResponse(status, fields, b"", False, parts)


class ResponseWriter(Protocol):
    """Sends the response to one request, complete or in pieces. Calls after its end are ignored."""

    on_writable: Callable[[], None] | None  # called when ``writable`` becomes true again

    @property
    def writable(self) -> bool:
        """False while earlier pieces are still queued."""

    @property
    def unsent_bytes(self) -> int:
        """How much output waits for the client to read it."""

    def respond(self, answer: CompleteResponse) -> None:
        """Send a complete response."""

    def begin(self, fields: HeaderFields) -> None:
        """Start a response with status 200 whose body is sent in pieces."""

    def write(self, data: bytes) -> None:
        """Send one piece, which must not be empty. A large one is not copied until it is sent."""

    def write_parts(self, parts: Sequence[bytes]) -> None:
        """Like :meth:`write`, for a large piece that is the concatenation of ``parts``."""

    def end(self) -> None:
        """End the response after the last piece."""

    def abort(self) -> None:
        """Cut off a response that is not sent yet, so that the client knows that it is not complete."""


class RequestHandler(Protocol):
    """Handles all HTTP requests with the same head."""

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """Handle a request, and respond through ``writer`` now or later.

        Returns:
            A function to call if the client disconnects before the response is complete, or None.
        """


class FixedHandler(NamedTuple):
    """A :class:`RequestHandler` that always sends the same response."""

    answer: CompleteResponse

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        """Send the response."""
        writer.respond(self.answer)


class Route(NamedTuple):
    """How to handle requests with the same head."""

    responder: RequestHandler
    fields: HeaderFields  # added to every response, before its own fields
    limit_bytes: int  # maximum size of the request body
    too_long: Callable[[int], CompleteResponse] | None  # the response to a longer body; None: ignore the body
    at_head: bool = False  # HTTP/1.1 calls the handler when the head has arrived, without the body
    # The handler for a head that differs only in its target, which is given as it was sent and is not checked yet;
    # None if that head needs a route of its own.
    for_target: Callable[[bytes], RequestHandler | None] | None = None
    dropped: CompleteResponse | None = (
        None  # sent instead of a response in parts if an HTTP/2 client has too much unread
    )


def bodiless(responder: RequestHandler, fields: HeaderFields) -> Route:
    """The route of requests whose body is not used."""
    return Route(responder, fields, MAX_DISCARDED_BYTES, None)


class Site(Protocol):
    """All endpoints for plain HTTP on one port."""

    def find(self, head: RequestHead, secure: bool) -> Route:
        """The route for a request; ``secure``: whether it uses TLS."""

    def date(self) -> bytes:
        """The current value for the ``Date`` field."""


class DateField:
    """The ``Date`` field, formatted once a second.

    Args:
        wall_s: returns the wall-clock time in seconds since 1970.
    """

    def __init__(self, wall_s: Callable[[], float]) -> None:
        self._wall_s = wall_s
        self._second = -1
        self._text = b""

    def value(self) -> bytes:
        """The field's current value."""
        now_s = int(self._wall_s())
        if now_s != self._second:
            self._second, self._text = now_s, formatdate(now_s, usegmt=True).encode("ascii")
        return self._text


NO_FIELDS: Final = HeaderFields(())
JSON: Final = HeaderFields([(b"Content-Type", b"application/json")])
GATEWAY_JSON: Final = HeaderFields([*JSON.pairs, (b"Grpc-Metadata-Content-Type", b"application/grpc")])
TEXT: Final = HeaderFields([(b"Content-Type", b"text/plain; charset=utf-8")])
ERROR_TEXT: Final = HeaderFields([*TEXT.pairs, (b"X-Content-Type-Options", b"nosniff")])  # as Go's http.Error
CORS: Final = HeaderFields(
    [
        (b"Access-Control-Allow-Headers", b"accept, content-type, authorization"),
        (b"Access-Control-Allow-Methods", b"POST, GET, OPTIONS, PUT, DELETE"),
        (b"Access-Control-Allow-Origin", b"*"),
    ]
)

STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode("ascii") for status in HTTPStatus
}


def is_refusal(status: int) -> bool:
    """Whether a large request with this status was sent in vain. A failed condition is an ordinary result."""
    return status >= HTTPStatus.BAD_REQUEST and status != HTTPStatus.PRECONDITION_FAILED


def error_text(status: int, text: str, fields: HeaderFields = ERROR_TEXT) -> CompleteResponse:
    """A plain-text error like that of Go's ``http.Error``, including the newline."""
    return CompleteResponse(status, fields, text.encode("utf-8") + b"\n")


def not_allowed(methods: str) -> CompleteResponse:
    """The refusal of a request whose method is not one of ``methods``, separated by commas."""
    return error_text(405, "Method Not Allowed", HeaderFields([(b"Allow", methods.encode("ascii")), *ERROR_TEXT.pairs]))


NO_METHOD_HERE: Final = not_allowed("GET")
PAGE_NOT_FOUND: Final = error_text(404, "404 page not found")
