"""Routes requests to the HTTP API, the JSON gateway, the v2 API, or the endpoints for health, version and metrics.

Before that, it checks host and origin, and redirects paths that are not clean (``//``, ``..``). The HTTP API has its
own rules for origins, and its paths are never cleaned. etcd serves foreign origins, and only omits the CORS fields.
That does not stop a POST that needs no preflight, so the gateway and the v2 API refuse them here.

Sources: etcd 3.5 ``server/embed/serve.go``, accessController; Go's ``net/http`` ServeMux for clean paths, and
``net/url/url.go`` for their encoding; the responses of etcd 3.5.33.
"""

import posixpath
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, Protocol
from urllib.parse import parse_qs, quote, unquote_to_bytes

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.api.http.endpoints import Query
from twistedkv.api.http.gateway import PREFIXES, JSONGateway, error_response
from twistedkv.api.rest.origins import as_browsers_write, describe_foreign, is_foreign
from twistedkv.api.rest.site import RestSite, is_api_path
from twistedkv.api.v2.site import MAX_BODY_BYTES, V2Site
from twistedkv.errors import Code
from twistedkv.gocompat.words import quote as go_quote
from twistedkv.protocols.http import (
    CORS,
    ERROR_TEXT,
    NO_FIELDS,
    PAGE_NOT_FOUND,
    CompleteResponse,
    DateField,
    FixedHandler,
    HeaderFields,
    RequestHead,
    ResponseWriter,
    Route,
    Site,
    bodiless,
    error_text,
    field_of,
    may_be_rebound,
)
from twistedkv.protocols.rpc import CallPeer

CONSOLE_PATH: Final = "/ui"

# These characters are not escaped in a path, besides letters, digits and "-_.~". Source: Go net/url/url.go,
# shouldEscape.
_UNESCAPED: Final = "$&+,/:;=@"
_NOT_ASCII: Final = re.compile(r"[\x80-\xff]")
_HTML: Final = (b"Content-Type", b"text/html; charset=utf-8")
_HTML_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"})
_HOST: Final = re.compile(r"(?:\[([^][]*)\]|([^][:]*)):[^][:]*")
_OPTIONS: Final = FixedHandler(CompleteResponse(200, NO_FIELDS, b""))
_UNKNOWN_HOST: Final = """
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {}

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).
"""

_log = Logger()


@dataclass(frozen=True, slots=True)
class AccessRules:
    """Which origins and host names are allowed; ``*`` allows all.

    Args:
        origins: web pages from these origins may use etcd's APIs (``--cors``).
        hosts: host names that clients without TLS may use for this server (``--host-whitelist``). Empty allows all.
        is_plain_local: whether only this machine can connect without TLS. Then a browser needs a name in ``hosts``.
    """

    origins: frozenset[str] = frozenset()
    hosts: frozenset[str] = frozenset(("*",))
    is_plain_local: bool = False

    def refusal_of(self, head: RequestHead) -> CompleteResponse | None:
        """The error response if the host is not allowed, otherwise None. This protects against DNS rebinding."""
        if (not self.hosts or "*" in self.hosts) and not self._may_be_rebound(head):
            return None
        match = _HOST.fullmatch(head.host)
        name = head.host if match is None else match[1] or match[2] or ""
        return None if name in self.hosts else error_text(421, _UNKNOWN_HOST.format(go_quote(name.encode("latin-1"))))

    def _may_be_rebound(self, head: RequestHead) -> bool:
        field = partial(field_of, head.fields)
        # A proxy may have ended TLS, without which a browser sends no Sec-Fetch-Site to a name.
        if not self.is_plain_local or field("sec-fetch-site") or field("origin").startswith("https://"):
            return False
        return may_be_rebound(head.host, field("user-agent"), field("accept-language"))

    def cors(self, head: RequestHead) -> HeaderFields:
        """The CORS header fields of the response; NO_FIELDS unless the request's origin is allowed."""
        if "*" in self.origins:
            return CORS
        origin = field_of(head.fields, "origin")
        if origin not in map(as_browsers_write, self.origins):
            return NO_FIELDS
        return HeaderFields([*CORS.pairs[:-1], (b"Access-Control-Allow-Origin", origin.encode("latin-1"))])


class PlainEndpoints(Protocol):
    """Answers the requests that are neither for the JSON gateway nor for the v2 API."""

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""


@dataclass(eq=False)
class HTTPSite:
    """The :class:`~twistedkv.protocols.http.Site` of one port.

    Args:
        endpoints: health, version and metrics; None if this port has none.
        wall_s: returns the wall-clock time in seconds since 1970.
        gateway: answers ``/v3/...``; None if this port has no gateway.
        v2: answers ``/v2/...``; None if this port has no v2 API.
        console: answers ``/ui/...``; None if this port has no console.
        rest: answers ``/kv/...``, ``/txn`` and ``/openapi.json``; None if this port has no HTTP API.
        rules: allowed hosts and origins. None allows every host but sends no CORS fields, like etcd's metrics port.
    """

    endpoints: PlainEndpoints | None
    wall_s: Callable[[], float]
    gateway: JSONGateway | None = None
    v2: V2Site | None = None
    rules: AccessRules | None = None
    console: Site | None = None
    rest: RestSite | None = None

    def __post_init__(self) -> None:
        self.date = DateField(self.wall_s).value

    def find(self, head: RequestHead, secure: bool) -> Route:
        """Find the route of a request; ``secure`` if the connection uses TLS."""
        method, cors = head.method, NO_FIELDS
        path, _, query = head.target.partition("?")
        if self.rules is not None and not secure and (refusal := self.rules.refusal_of(head)):
            return bodiless(FixedHandler(refusal), NO_FIELDS)
        if self.rest is not None and is_api_path(path):
            return self.rest.find(head, path, query)
        if self.rules is not None:
            if self.console is not None and head.target.startswith(CONSOLE_PATH):
                return self.console.find(head, secure)
            cors = self.rules.cors(head)
            if method == "OPTIONS":
                return bodiless(_OPTIONS, cors)
        if "%" in path or not path.isascii():
            path = unquote_to_bytes(path.encode("latin-1")).decode("utf-8", "surrogateescape")
        if "//" in path or "/." in path or path == "/v3":  # Any other path is already clean.
            clean = _clean(path)
            if clean != path and method != "CONNECT":
                return bodiless(FixedHandler(_redirection(head, clean)), cors)
        if cors is NO_FIELDS and path.startswith((*PREFIXES, "/v2/")) and is_foreign(head.host, head.fields):
            reason = describe_foreign(field_of(head.fields, "origin"))
            return bodiless(FixedHandler(error_response(Code.PERMISSION_DENIED, f"{reason}.")), cors)
        if self.gateway is not None and path.startswith(PREFIXES):
            handler = self.gateway.find("POST" if head.wants_websocket else method, path, head.fields)
            if head.wants_websocket:
                # WebSockets are rarely used, so their module is only loaded when it is needed.
                from twistedkv.api.http.websocket import WebSocketHandshake

                return bodiless(WebSocketHandshake(handler, head), cors)
            if isinstance(handler, FixedHandler):
                return bodiless(handler, cors)
            return Route(handler, cors, self.gateway.max_body_bytes, self.gateway.too_long)
        if self.v2 is not None and path.startswith("/v2/"):
            handler = self.v2.find(method, path, query, head.fields)
            if self.v2.reads_body(method, path, head.fields):
                too_long = self.v2.too_long
                return Route(handler, cors, MAX_BODY_BYTES, lambda _: too_long)
            return bodiless(handler, cors)
        if self.endpoints is None:
            return bodiless(FixedHandler(PAGE_NOT_FOUND), cors)
        parameters = parse_qs(query, keep_blank_values=True)
        return bodiless(_Endpoint(self.endpoints, method, path, parameters), cors)


class _Endpoint(NamedTuple):
    """Handles requests for health, version and metrics."""

    endpoints: PlainEndpoints
    method: str
    path: str
    query: Query

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        """Answer once all health checks are done."""

        def failed(failure: Failure) -> None:
            _log.failure("cannot answer {path}", failure, path=self.path)
            writer.respond(error_text(500, "Internal Server Error", ERROR_TEXT))

        response = Deferred.fromCoroutine(self.endpoints.answer(self.method, self.path, self.query))
        response.addCallback(writer.respond).addErrback(failed)


def _redirection(head: RequestHead, clean: str) -> CompleteResponse:
    """The redirection to the clean path, with Go's text.

    Clients answer a 301 to a PUT or POST by a GET, or leave out the body; a 307 makes them repeat the request.
    """
    _, mark, query = head.target.partition("?")
    query = _NOT_ASCII.sub(lambda byte: f"%{ord(byte[0]):02X}", query)
    location = quote(clean.encode("utf-8", "surrogateescape"), safe=_UNESCAPED) + mark + query
    pairs = [(b"Location", location.encode("ascii"))]
    if head.method not in ("GET", "HEAD"):
        return CompleteResponse(307, HeaderFields(pairs), b"")
    text = f'<a href="{location.translate(_HTML_ESCAPES)}">Moved Permanently</a>.\n\n'
    return CompleteResponse(301, HeaderFields([_HTML, *pairs]), text.encode("ascii") if head.method == "GET" else b"")


def _clean(path: str) -> str:
    """Clean ``path`` like Go's ServeMux."""
    if not path.startswith("/"):
        return path  # This is the target "*".
    if path == "/v3":
        return "/v3/"  # This is the root of the gateway.
    clean = posixpath.normpath(path).replace("//", "/", 1)
    return clean + "/" if path.endswith("/") and clean != "/" else clean
