"""Encodes HTTP/1.1 responses like Go's ``net/http``. No I/O."""

from typing import Final

from twistedkv.protocols.http import STATUS_LINES, UNBUFFERED, CompleteResponse, HeaderFields, RequestHead
from twistedkv.protocols.http1.bodies import BODILESS, LAST_CHUNK, chunk_of_parts
from twistedkv.protocols.parts import COPIED_BYTES

_CHUNKED: Final = b"Transfer-Encoding: chunked\r\n"


def encode_response(response: CompleteResponse, head: RequestHead, fields: HeaderFields, date: bytes) -> list[bytes]:
    """Encode a complete response, without copying a large body.

    Args:
        head: the request's head; says whether the connection is closed after the response.
        fields: header fields to send before the response's own.
        date: the value of the ``Date`` field.
    """
    status, own, body, measured, parts = response
    block = fields.block + own.block
    is_small = len(body) <= COPIED_BYTES and not parts and status not in BODILESS
    if measured and is_small and not head.close and head.method != "HEAD":  # This is the usual case.
        values = (STATUS_LINES[status], block, date, len(body), body)
        return [b"%b%bDate: %b\r\nContent-Length: %d\r\n\r\n%b" % values]
    parts = parts or (body,)
    framing = b""
    if status in BODILESS:
        parts = ()
    elif measured:
        framing = b"Content-Length: %d\r\n" % sum(map(len, parts))
    elif head.method != "HEAD" and not head.is_http10:
        framing = _CHUNKED
        parts = (*chunk_of_parts(parts), LAST_CHUNK)
    opening = _opening(status, head, block, framing, date)
    return [opening] if head.method == "HEAD" else [opening, *parts]


def encode_beginning(head: RequestHead, block: bytes, date: bytes) -> bytes:
    """Encode the head of a streamed response; ``block`` has its encoded header fields."""
    return _opening(200, head, block + UNBUFFERED.block, b"" if head.is_http10 else _CHUNKED, date)


def _opening(status: int, head: RequestHead, block: bytes, framing: bytes, date: bytes) -> bytes:
    start, end = STATUS_LINES[status], b"\r\n"
    if head.is_http10:
        start = start.replace(b"HTTP/1.1", b"HTTP/1.0", 1)
    elif head.close:
        end = b"Connection: close\r\n\r\n"
    return b"%b%bDate: %b\r\n%b%b" % (start, block, date, framing, end)
