"""Routes the requests of the HTTP API.

All work that depends only on a request's head is done here, and only once for requests with equal heads.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from importlib.resources import files
from typing import Final, Protocol

import orjson

from twistedkv import __version__
from twistedkv.api.rest.directories import DirectoryHandler
from twistedkv.api.rest.exchange import RestExchange, RestServices, Work
from twistedkv.api.rest.keys import KeyHandler
from twistedkv.api.rest.origins import PREFLIGHT, PROTECTION, AllowedOrigins
from twistedkv.api.rest.problems import ProblemError, ProblemKind, invalid, problem_of, quoted
from twistedkv.api.rest.requests import (
    KEYS_PATH,
    RestHeaders,
    RestRequest,
    message_in,
    parse_headers,
    parse_parameters,
    parse_request,
    plain_key,
)
from twistedkv.api.rest.transactions import TransactionHandler
from twistedkv.api.rest.watching.polls import LongPolls, PollableResource
from twistedkv.api.rest.watching.streams import EventStreams, refusal
from twistedkv.errors import KVError, RequestTooLargeError
from twistedkv.protocols.http import (
    JSON,
    MAX_DISCARDED_BYTES,
    CompleteResponse,
    FixedHandler,
    HeaderFields,
    RequestHead,
    ResponseWriter,
    Route,
    bodiless,
)
from twistedkv.protocols.rpc import CallPeer

TXN_PATH: Final = "/txn"
OPENAPI_PATH: Final = "/openapi.json"

type _Work = Callable[[RestExchange, RestRequest, bytes], Work]  # The last argument is the body.

_READS: Final = ("GET", "HEAD")
_ALL_KEYS: Final = RestRequest(b"", is_directory=True)  # A transaction may be about any key.
_JSON_PER_BYTE: Final = 2  # Base64 and escapes make JSON longer than the request that it encodes.
_TOO_LARGE: Final = problem_of(RequestTooLargeError(), is_change=True).response()

# The methods of each kind of resource, with their parameters.
_KEY: Final[Mapping[str, tuple[str, ...]]] = {
    "GET": ("rev", "at", "wait"),
    "HEAD": ("rev", "at", "wait"),
    "PUT": ("ttl", "message"),
    "DELETE": ("message",),
}
_DIRECTORY: Final[Mapping[str, tuple[str, ...]]] = {
    "GET": ("recursive", "limit", "start", "rev", "at", "wait"),
    "HEAD": ("recursive", "limit", "start", "rev", "at", "wait"),
    "DELETE": ("recursive", "message"),
}
_STREAM_OF_KEY: Final = ("rev", "at")
_STREAM_OF_DIRECTORY: Final = ("recursive", "rev", "at")
_OTHERS: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    TXN_PATH: {"POST": ("message",)},
    OPENAPI_PATH: {"GET": (), "HEAD": ()},
}


def is_api_path(path: str) -> bool:
    """Whether a path, as the client has sent it, belongs to the HTTP API."""
    return path.startswith(f"{KEYS_PATH}/") or path == KEYS_PATH or path in _OTHERS


class _Handlers(Protocol):
    """Finds the route of a request whose origin and method are allowed."""

    def route(self, method: str, path: str, query: str, headers: RestHeaders, fields: HeaderFields) -> Route:
        """Return the route, or raise a ProblemError to refuse the request. ``fields`` are added to each response."""


@dataclass(frozen=True, slots=True)
class RestSite:
    """Routes the requests to the HTTP API, which are those for which :func:`is_api_path` holds."""

    origins: AllowedOrigins
    handlers: _Handlers

    def find(self, head: RequestHead, path: str, query: str) -> Route:
        """The route of a request."""
        fields = PROTECTION
        try:
            fields = self.origins.admit(head.host, head.fields)
            methods = _OTHERS.get(path) or (_DIRECTORY if path.endswith("/") else _KEY)
            if head.method not in methods:
                return bodiless(FixedHandler(_response_to_other_method(head.method, methods)), fields)
            if path == OPENAPI_PATH:
                parse_parameters(query, ())
                return bodiless(FixedHandler(_description()), fields)
            return self.handlers.route(head.method, path, query, parse_headers(head.fields), fields)
        except ProblemError as problem:
            return bodiless(FixedHandler(problem.response()), fields)


@dataclass(frozen=True, slots=True)
class NoHandlers:
    """Refuses all requests with this error, as a standby does."""

    error: KVError

    def route(self, method: str, path: str, query: str, headers: RestHeaders, fields: HeaderFields) -> Route:
        """See :class:`_Handlers`."""
        problem = problem_of(self.error, is_change=False)
        return bodiless(FixedHandler(refusal(problem, headers)), fields)


@dataclass(frozen=True, kw_only=True, slots=True)
class RestHandlers:
    """Routes requests to a member's handlers for keys, directories and transactions."""

    services: RestServices
    keys: KeyHandler
    directories: DirectoryHandler
    polls: LongPolls
    streams: EventStreams
    transactions: TransactionHandler
    max_request_bytes: int

    def route(self, method: str, path: str, query: str, headers: RestHeaders, fields: HeaderFields) -> Route:
        """See :class:`_Handlers`."""
        if path == TXN_PATH:
            request = _ALL_KEYS._replace(message=message_in(parse_parameters(query, _OTHERS[path][method])))
            _check_body(headers)
            if headers.conditions.match is not None or headers.conditions.none_match is not None:
                raise invalid('A transaction takes no If-Match or If-None-Match. Put its conditions into "if".')
            handler = _RequestHandler(self.services, headers, self._txn, request, is_change=True)
            return Route(handler, fields, _JSON_PER_BYTE * self.max_request_bytes, _too_large)
        is_directory = path.endswith("/")
        is_stream = headers.wants_stream and method in _READS
        allowed = (_DIRECTORY if is_directory else _KEY)[method]
        if is_stream:
            allowed = _STREAM_OF_DIRECTORY if is_directory else _STREAM_OF_KEY
        request = parse_request(path, query, allowed, headers.conditions)
        work: _Work = self._get
        if is_stream:
            work = partial(self._stream, method == "HEAD")
        elif method == "PUT":
            _check_body(headers)
            work = self.keys.put
        elif method == "DELETE":
            work = self._delete
        handler = _RequestHandler(self.services, headers, work, request, is_change=method not in _READS)
        for_target = None if query or is_directory else handler.for_target
        if method == "PUT":
            return Route(handler, fields, self.max_request_bytes, _too_large, for_target=for_target)
        return Route(handler, fields, MAX_DISCARDED_BYTES, None, for_target=for_target)

    async def _get(self, exchange: RestExchange, request: RestRequest, body: bytes) -> CompleteResponse | None:
        resource: PollableResource = self.directories if request.is_directory else self.keys
        if request.wait_s:
            return await self.polls.answer(exchange, resource, request)
        return (await resource.read(exchange, request)).response

    def _stream(self, only_head: bool, exchange: RestExchange, request: RestRequest, body: bytes) -> Work:
        return self.streams.open(exchange, request, only_head=only_head)

    def _txn(self, exchange: RestExchange, request: RestRequest, body: bytes) -> Work:
        return self.transactions.answer(exchange, body, request.message)

    def _delete(self, exchange: RestExchange, request: RestRequest, body: bytes) -> Work:
        return (self.directories if request.is_directory else self.keys).delete(exchange, request)


@dataclass(eq=False, slots=True)
class _RequestHandler:
    """Answers the requests that have the same head."""

    services: RestServices
    headers: RestHeaders
    work: _Work
    request: RestRequest
    is_change: bool

    def for_target(self, target: bytes) -> _RequestHandler | None:
        """Return a copy of this handler for another key, or None if ``target`` is not a plain key.

        Parsing and caching a head for each key would cost more than the read itself.
        """
        key = plain_key(target)
        if key is None:
            return None
        request = RestRequest(key, False, self.request.conditions)
        return _RequestHandler(self.services, self.headers, self.work, request, self.is_change)

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        exchange = RestExchange(self.services, self.headers, self.request.name, peer, writer, self.is_change)
        exchange.run(self.work(exchange, self.request, body))
        return None if exchange.is_over else exchange.cancel


def _check_body(headers: RestHeaders) -> None:
    """Refuse a body that is partial or has a content encoding. Source: RFC 9110 §14.5 and §15.5.16."""
    if headers.has_content_range:
        raise invalid("A part of a value cannot be written. Send the whole value, without Content-Range.")
    if headers.content_encoding:
        detail = f"The member does not decode {quoted(headers.content_encoding)}. Send no Content-Encoding."
        raise ProblemError(ProblemKind.UNSUPPORTED_ENCODING, detail, [(b"Accept-Encoding", b"identity")])


def _too_large(length: int) -> CompleteResponse:
    return _TOO_LARGE


def _response_to_other_method(method: str, methods: Mapping[str, object]) -> CompleteResponse:
    names = ", ".join([*methods, "OPTIONS"])
    allow = (b"Allow", names.encode())
    if method == "OPTIONS":
        return CompleteResponse(204, HeaderFields([allow, *PREFLIGHT.pairs]), b"")
    advice = ""
    if methods is _KEY:
        advice = " To write a key with curl, add -X PUT."
    elif methods is _DIRECTORY:
        advice = " A directory exists by its keys. For a key that ends with a slash, write that slash as %2F."
    return ProblemError(ProblemKind.METHOD_NOT_ALLOWED, f"This path takes only {names}.{advice}", [allow]).response()


_OPENAPI: Final = files(__package__).joinpath("openapi.json").read_bytes()  # An upgrade may replace the file later.


@cache
def _description() -> CompleteResponse:
    description = orjson.loads(_OPENAPI)
    description["info"]["version"] = __version__
    return CompleteResponse(
        200, JSON, orjson.dumps(description, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)
    )
