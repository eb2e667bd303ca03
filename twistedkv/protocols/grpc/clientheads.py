"""The headers of gRPC requests and responses, as a client writes and reads them."""

import re
from typing import Final, NamedTuple

from twistedkv.errors import Code
from twistedkv.protocols.grpc.framing import UNITS_S
from twistedkv.protocols.http2.hpack import Fields

_ESCAPE: Final = re.compile(rb"%([0-9A-Fa-f]{2})")
_CODE_OF_STATUS: Final = {b"%d" % code: int(code) for code in Code}
# gRPC codes for responses that are not gRPC. Source: grpc/grpc doc/http-grpc-status-mapping.md
_CODE_OF_HTTP: Final = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}


class HeaderBlock(NamedTuple):
    """A parsed header block of a response: its headers, its trailers, or both in one."""

    # The gRPC code from grpc-status, or from :status if that is not 200. It is None in normal headers.
    code: int | None
    text: str
    gzip: bool
    is_head: bool  # Whether the block has a :status.
    interim: bool  # Whether the status is 1xx, in which case the final headers follow.


def parse_header_block(fields: Fields) -> HeaderBlock:
    """Parse a header block. A response that is not gRPC gets the code that the gRPC specification maps it to."""
    http_status = content_type = grpc_status = None
    text, gzip = "", False
    for name, value in fields:
        if name == b":status":
            http_status = value
        elif name == b"content-type":
            content_type = value
        elif name == b"grpc-status":
            grpc_status = value
        elif name == b"grpc-message":
            text = decode_status_text(value)
        elif name == b"grpc-encoding":
            gzip = value == b"gzip"
    code: int | None = None
    if grpc_status is not None:
        code = _CODE_OF_STATUS.get(grpc_status, int(Code.UNKNOWN))
    elif http_status is not None and http_status != b"200":
        code = int(_CODE_OF_HTTP.get(http_status, Code.UNKNOWN))
        text = f"unexpected HTTP status code received from server: {http_status.decode('ascii', 'replace')}"
    elif http_status is not None and (content_type is None or not content_type.startswith(b"application/grpc")):
        code = int(Code.UNKNOWN)
        text = f"unexpected content-type {(content_type or b'').decode('ascii', 'replace')!r}"
    interim = http_status is not None and http_status[:1] == b"1"
    return HeaderBlock(code, text, gzip, http_status is not None, interim)


def format_timeout(timeout_s: float) -> bytes:
    """Encode a grpc-timeout value in the smallest unit for which 8 digits suffice. Negative values become 0."""
    most = 10**8 - 1
    for unit, seconds in UNITS_S.items():
        count = max(0, round(timeout_s / seconds))
        if count <= most:
            return b"%d%b" % (count, unit)
    return b"%dH" % most


def decode_status_text(value: bytes) -> str:
    """Decode a grpc-message value; invalid escapes are kept as they are."""
    return _ESCAPE.sub(lambda match: bytes((int(match[1], 16),)), value).decode("utf-8", "replace")
