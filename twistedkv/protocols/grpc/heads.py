"""Parses the headers of gRPC requests, and encodes the headers of responses.

Checks follow RFC 9113 §8.2 and §8.3 for HTTP. For gRPC, checks and error texts are those of grpc-go
(``internal/transport/http2_server.go``, ``server.go`` handleStream).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple

from twistedkv.errors import Code, InvalidClientVersionError, RPCError
from twistedkv.pb.methods import ENDLESS_PATHS, StreamingKind
from twistedkv.protocols.grpc.framing import encode_status_text, parse_timeout
from twistedkv.protocols.http import TARGET, RequestHead, Route, Site
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import ErrorCode, StreamError
from twistedkv.protocols.http2.hpack import Fields, encode_block
from twistedkv.protocols.rpc import CallHeaders, MethodTable, ServerMethod
from twistedkv.protocols.status import DEADLINE_EXCEEDED_TEXT

_CONTENT_TYPE: Final = b"application/grpc"
_CLIENT_VERSION: Final = b"client-api-version"  # etcd's clients send this header.
_PSEUDO: Final = frozenset({b":method", b":scheme", b":path", b":authority"})
_CONNECTION_SPECIFIC: Final = frozenset(  # RFC 9113 §8.2.2
    {b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"}
)
_TRANSPORT: Final = frozenset({b"content-type", b"content-length", b"te", b"grpc-encoding", b"grpc-accept-encoding"})
_NAME_FORBIDDEN: Final = bytes(range(0x21)) + bytes(range(0x41, 0x5B)) + bytes(range(0x7F, 0x100))  # RFC 9113 §8.2.1
# In calls of these kinds, the request is a single message.
_WHOLE_KINDS: Final = (StreamingKind.UNARY, StreamingKind.SERVER_STREAM)


@dataclass(eq=False, slots=True)
class GrpcRequest:
    """Parsed request headers. Requests with equal headers share one cached object, so do not modify it."""

    head: CallHeaders
    method: ServerMethod | None  # This is None if the request is refused or not gRPC.
    content_type: bytes = _CONTENT_TYPE
    content_length: int | None = None
    gzip: bool = False
    refusal: bytes | None = None  # The header block with which the request is refused.
    plain: PlainRequest | None = None  # This is set if the request is not gRPC.
    whole: bool = field(init=False)  # Whether the handler gets the request as a single message.
    quick: bool = field(init=False)  # Whether the fast path can handle the request.
    response_block: bytes = field(init=False)  # The payload of the response's first HEADERS frame.
    response_start: bytes = field(init=False)  # The length, type and flags of that frame.

    def __post_init__(self) -> None:
        self.whole = self.method is not None and self.method.kind in _WHOLE_KINDS
        # Endless calls are refused while a server stops, which the fast path does not check.
        self.quick = self.whole and self.head.path not in ENDLESS_PATHS
        self.response_block = _response_block(self.content_type)
        self.response_start = frames.HEAD.pack(len(self.response_block) << 8 | frames.HEADERS, frames.END_HEADERS, 0)[
            :5
        ]

    def refuse(self, http_status: int, code: Code, text: str) -> None:
        """Refuse the request; the response is a single header block with status and text."""
        self.refusal = trailers_only(self.content_type, int(code), text, http_status)
        self.quick = False

    def with_timeout(self, text: bytes) -> GrpcRequest:
        """A copy of this request with a grpc-timeout."""
        twin = GrpcRequest.__new__(GrpcRequest)
        for name in _REQUEST_FIELDS:  # This is faster than copy().
            setattr(twin, name, getattr(self, name))
        try:
            timeout_s = parse_timeout(text)
        except RPCError as error:
            twin.refuse(400, error.code, error.text)
            return twin
        twin.head = self.head._replace(timeout_s=timeout_s)
        if not timeout_s and twin.refusal is None:
            twin.refuse(200, Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_TEXT)
        return twin


_REQUEST_FIELDS: Final = tuple(GrpcRequest.__dataclass_fields__)


class PlainRequest(NamedTuple):
    """A request that is not gRPC."""

    head: RequestHead
    route: Route
    date: Callable[[], bytes]


def is_grpc(fields: Fields) -> bool:
    """Whether the content type is gRPC."""
    return any(name == b"content-type" and _response_content_type(value) for name, value in fields)


def parse_plain(stream_id: int, fields: Fields, site: Site, secure: bool) -> GrpcRequest:
    """Parse the headers of a plain HTTP request, and look up its route in ``site``.

    Raises:
        StreamError: the headers are malformed (RFC 9113 §8.1.1).
    """
    values = {name: value.decode("latin-1") for name, value in _checked(stream_id, fields).items()}
    target, length = values[b":path"], values.get(b"content-length", "0")
    if not TARGET.fullmatch(target):
        raise _malformed(stream_id, "malformed path")
    if not length.isdecimal():
        raise _malformed(stream_id, "content-length is no number")
    head = RequestHead(
        values[b":method"],
        target,
        values.get(b":authority") or values.get(b"host", ""),
        tuple((name.decode("ascii"), value.decode("latin-1")) for name, value in fields if name[:1] != b":"),
        int(length[:20]),
        expects=values.get(b"expect", "").lower() == "100-continue",
    )
    return GrpcRequest(
        CallHeaders(target, {}, None), None, plain=PlainRequest(head, site.find(head, secure), site.date)
    )


def parse_request(stream_id: int, fields: Fields, methods: MethodTable) -> GrpcRequest:
    """Parse the headers of a request, except grpc-timeout.

    Raises:
        StreamError: the headers are malformed (RFC 9113 §8.1.1).
    """
    values = _checked(stream_id, fields)
    path = values[b":path"].decode("utf-8", "surrogateescape")
    content_type = _response_content_type(values.get(b"content-type", b""))
    head = CallHeaders.of(path, _metadata(fields))
    method = methods.find(head)
    if values[b":method"] != b"POST":
        request = GrpcRequest(head, None)
        verb = values[b":method"].decode("ascii", "backslashreplace")
        request.refuse(405, Code.INTERNAL, f'Received a HEADERS frame with :method "{verb}" which should be POST')
        return request
    if content_type is None:
        request = GrpcRequest(head, None)
        given = values.get(b"content-type", b"").decode("ascii", "backslashreplace")
        request.refuse(415, Code.INVALID_ARGUMENT, f'invalid gRPC request content-type "{given}"')
        return request
    request = GrpcRequest(head, method, content_type)
    encoding = values.get(b"grpc-encoding", b"identity")
    if method is None:
        request.refuse(200, *_no_such_method(path, methods))
    elif not _is_utf8(values.get(_CLIENT_VERSION, b"")):
        request.refuse(200, InvalidClientVersionError.code, InvalidClientVersionError.text)
    elif encoding == b"gzip":
        request.gzip = True
        request.quick = False
    elif encoding not in (b"identity", b""):
        name = encoding.decode("ascii", "backslashreplace")
        request.refuse(200, Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"')
    length = values.get(b"content-length")
    if length is not None:
        if not length.isdigit():
            raise _malformed(stream_id, "content-length is no number")
        request.content_length = int(length[:20])
    return request


def _is_utf8(value: bytes) -> bool:
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True


def _malformed(stream_id: int, text: str) -> StreamError:
    return StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, text)


def _checked(stream_id: int, fields: Fields) -> dict[bytes, bytes]:
    """Check the headers, and return the first value of each."""
    values: dict[bytes, bytes] = {}
    regular = False
    for name, value in fields:
        if name[:1] == b":":
            if regular or name not in _PSEUDO or name in values:  # RFC 9113 §8.3
                raise _malformed(stream_id, "misplaced, unknown or repeated pseudo header")
        else:
            regular = True
            if not name or name.translate(None, _NAME_FORBIDDEN) != name or b":" in name:
                raise _malformed(stream_id, "illegal header name")
            if name in _CONNECTION_SPECIFIC or (name == b"te" and value != b"trailers"):
                raise _malformed(stream_id, "connection-specific header")
        if b"\n" in value or b"\r" in value or b"\0" in value:
            raise _malformed(stream_id, "illegal header value")
        values.setdefault(name, value)
    if not (b":method" in values and b":scheme" in values and values.get(b":path")):
        raise _malformed(stream_id, "pseudo header missing")  # RFC 9113 §8.3.1
    return values


def _response_content_type(given: bytes) -> bytes | None:
    """The response's content-type, with the same subtype as the request's; None if that is not gRPC."""
    given = given.lower()
    rest = given[len(_CONTENT_TYPE) :]
    if not given.startswith(_CONTENT_TYPE) or rest[:1] not in (b"", b"+", b";"):
        return None
    return _CONTENT_TYPE + (b"+" + rest[1:] if len(rest) > 1 else b"")


def _metadata(fields: Fields) -> dict[str, str]:
    """The headers that are not part of the protocol. As in etcd, the first value of a repeated header counts."""
    metadata: dict[str, str] = {}
    for name, value in fields:
        if name[:1] != b":" and name not in _TRANSPORT:
            metadata.setdefault(name.decode("ascii"), value.decode("utf-8", "surrogateescape"))
    return metadata


def _no_such_method(path: str, methods: MethodTable) -> tuple[Code, str]:
    """The status for an unknown path. Source: grpc-go ``server.go`` handleStream."""
    service, slash, method = path.removeprefix("/").rpartition("/")
    if not slash:
        return Code.UNIMPLEMENTED, f'malformed method name: "{path}"'
    if any(known.startswith(f"/{service}/") for known in methods.by_path):
        return Code.UNIMPLEMENTED, f"unknown method {method} for service {service}"
    return Code.UNIMPLEMENTED, f"unknown service {service}"


@lru_cache(64)
def _response_block(content_type: bytes) -> bytes:
    return encode_block(((b":status", b"200"), (b"content-type", content_type)))


@lru_cache(256)
def trailers(code: int, text: str) -> bytes:
    """The trailers of a response with messages. Like grpc-go, includes grpc-message even if it is empty."""
    return encode_block(((b"grpc-status", b"%d" % code), (b"grpc-message", encode_status_text(text))))


@lru_cache(256)
def trailers_only(content_type: bytes, code: int, text: str, http_status: int = 200) -> bytes:
    """The only header block of a response without messages."""
    opening = encode_block(((b":status", b"%d" % http_status), (b"content-type", content_type)))
    return opening + trailers(code, text)
