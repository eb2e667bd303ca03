"""HTTP requests and responses, independent of the HTTP version. No I/O.

The connections for HTTP/1.1 (``protocols/httpserver.py``) and HTTP/2 (``protocols/grpc/plain.py``) parse a
:class:`RequestHead`, look up its :class:`Route` in the :class:`Site`, and call the route's :class:`RequestHandler`,
which sends the response to a :class:`ResponseWriter`.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from email.utils import formatdate
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final, NamedTuple, Protocol
from urllib.parse import urlsplit

from twistedkv.protocols.rpc import CallPeer

MEASURED_BYTES: Final = 2048  # Go's server sets Content-Length for bodies up to this size. Source: net/http/server.go.
# An unused body up to this size is read, to keep the connection open. Source: net/http/server.go.
MAX_DISCARDED_BYTES: Final = 256 << 10

# A valid request target: "*", or a path without malformed escapes, optionally with a query. Paths under /kv/ may have
# malformed escapes, because the HTTP API explains that error to the client.
TARGET: Final = re.compile(r"\*|/kv/.*|/(?:[^%?]++|%[0-9A-Fa-f]{2})*+(?:\?.*)?", re.DOTALL)


class RequestHead(NamedTuple):
    """The request line, the header fields, and the parsed values of some fields."""

    method: str
    target: str  # The path and the query.
    host: str  # The host as the client sent it, possibly with a port.
    fields: tuple[tuple[str, str], ...]  # The header fields in order, with lower-case names.
    length: int = 0  # The length of the body, or 0 if it is unknown.
    expects: bool = False  # Whether the client waits for a 100 (Continue) before it sends the body.
    is_chunked: bool = False  # This and the following fields are only used by HTTP/1.
    close: bool = False  # Whether to close the connection after the response.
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


def may_be_rebound(host: str, user_agent: str, language: str) -> bool:
    """Whether these header fields are a browser's, with a name that a foreign page may control (DNS rebinding).

    Other clients may use any name, such as an alias in ``/etc/hosts``.
    """
    if not user_agent.startswith("Mozilla/") and language in ("", "*"):  # A script may replace User-Agent.
        return False
    try:
        name = urlsplit(f"//{host}").hostname or ""
        if name != "localhost" and not name.endswith(".localhost"):
            ip_address(name)
    except ValueError:
        return True
    return False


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


# Every streamed response has these fields. Without them, nginx passes nothing on until its buffer is full or the
# response ends, and HAProxy holds back the end of each piece that it compresses.
UNBUFFERED: Final = HeaderFields([(b"X-Accel-Buffering", b"no"), (b"Cache-Control", b"no-transform")])


class CompleteResponse(NamedTuple):
    """An HTTP response with its whole body."""

    status: int
    fields: HeaderFields
    body: bytes
    measured: bool = True  # Whether to send Content-Length. Otherwise HTTP/1.1 sends the body as a chunk.
    # A large body is given here instead of in ``body``. It is sent over several reactor turns, and never joined.
    parts: Sequence[bytes] = ()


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

    on_writable: Callable[[], None] | None  # This is called when ``writable`` becomes true again.

    @property
    def writable(self) -> bool:
        """False while earlier pieces are still queued."""

    @property
    def unsent_bytes(self) -> int:
        """How much output waits for the client to read it."""

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        """See :meth:`twistedkv.protocols.rpc.Call.when_room`. ``build`` must not raise an exception."""

    def respond(self, response: CompleteResponse) -> None:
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
        """Cut off a response that is not fully sent yet, in such a way that the client knows it is incomplete."""


class RequestHandler(Protocol):
    """Handles all HTTP requests with the same head."""

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """Handle a request, and respond through ``writer`` now or later.

        Returns:
            A function to call if the client disconnects before the response is complete, or None.
        """


class FixedHandler(NamedTuple):
    """A :class:`RequestHandler` that always sends the same response."""

    response: CompleteResponse

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        """Send the response."""
        writer.respond(self.response)


class Route(NamedTuple):
    """How to handle requests with the same head."""

    handler: RequestHandler
    fields: HeaderFields  # These are added to every response, before its own fields.
    limit_bytes: int  # The maximum size of the request body.
    # Returns the response to a longer body. If this is None, the body is ignored.
    too_long: Callable[[int], CompleteResponse] | None
    # If this is set, HTTP/1.1 calls the handler as soon as the head has arrived, without the body.
    at_head: bool = False
    # Returns the handler for a head that differs only in its target, or None if that head needs a route of its own. The
    # target is given as it was sent, and has not been checked yet.
    for_target: Callable[[bytes], RequestHandler | None] | None = None


def bodiless(handler: RequestHandler, fields: HeaderFields) -> Route:
    """The route of requests whose body is not used."""
    return Route(handler, fields, MAX_DISCARDED_BYTES, None)


class Site(Protocol):
    """All endpoints for plain HTTP on one port."""

    def find(self, head: RequestHead, secure: bool) -> Route:
        """Find the route for a request. ``secure`` is true if it uses TLS."""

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
# These are the fields of Go's http.Error.
ERROR_TEXT: Final = HeaderFields([*TEXT.pairs, (b"X-Content-Type-Options", b"nosniff")])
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
    """Whether this status means that the request was refused. A failed precondition is an ordinary result."""
    return status >= HTTPStatus.BAD_REQUEST and status != HTTPStatus.PRECONDITION_FAILED


def error_text(status: int, text: str, fields: HeaderFields = ERROR_TEXT) -> CompleteResponse:
    """A plain-text error like that of Go's ``http.Error``, including the newline."""
    return CompleteResponse(status, fields, text.encode("utf-8") + b"\n")


def not_allowed(methods: str) -> CompleteResponse:
    """The refusal of a request whose method is not one of ``methods``, separated by commas."""
    return error_text(405, "Method Not Allowed", HeaderFields([(b"Allow", methods.encode("ascii")), *ERROR_TEXT.pairs]))


NO_METHOD_HERE: Final = not_allowed("GET")
PAGE_NOT_FOUND: Final = error_text(404, "404 page not found")
