"""Parses HTTP/1.1 bodies, and the heads of responses from other members.

The streams between members are endless chunked bodies that carry every append, so decoding a chunk has to be fast: it
takes one search and one slice. Ambiguous input is refused (RFC 9112 §6.3, §7.1). Heads of requests are parsed in
:mod:`twistedkv.protocols.http1.heads`.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from twistedkv.protocols.http1.heads import FIELD, LENGTH

MAX_LINE_BYTES: Final = 4096  # The maximum length of the line with a chunk's size and extensions.
MAX_TRAILER_BYTES: Final = 16 * 1024
LAST_CHUNK: Final = b"0\r\n\r\n"

_STATUS_LINE: Final = re.compile(r"HTTP/1\.([01]) ([1-5][0-9]{2})(?: [^\x00\r\n]*)?")
_CHUNK_SIZE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(?:;.*)?", re.DOTALL)
BODILESS: Final = frozenset({204, 304})  # Responses with these statuses have no body. RFC 9110 §15.3.5, §15.4.5.


class InvalidDataError(Exception):
    """A peer has sent malformed data; its connection is closed."""


class BodyDecoder(Protocol):
    """Decodes the body of one HTTP/1.1 message."""

    done: bool  # Whether the body is complete.
    rest: bytes  # The data after the body, once the body is complete.

    def feed(self, data: bytes) -> bytes:
        """Decode received data; returns the part of the body in it.

        Raises:
            InvalidDataError: the body is malformed. Do not use the decoder afterwards.
        """


class SizedBody:
    """A body with a Content-Length."""

    def __init__(self, length: int) -> None:
        self._left = length
        self.done = not length
        self.rest = b""

    def feed(self, data: bytes) -> bytes:
        if len(data) < self._left:
            self._left -= len(data)
            return data
        piece, self.rest = data[: self._left], data[self._left :]
        self._left, self.done = 0, True
        return piece


class ChunkedBody:
    """A chunked body (RFC 9112 §7.1). Extensions and trailers are ignored."""

    def __init__(self) -> None:
        self.done = False
        self.rest = b""
        self._held = b""  # An incomplete line.
        self._left = 0  # The remaining bytes of the current chunk.
        self._after_chunk = False  # If this is set, the next line must be the empty one after a chunk.
        self._trailer_bytes: int | None = None  # This is None until the last chunk.

    def feed(self, data: bytes) -> bytes:
        if self._held:
            data, self._held = self._held + data, b""
        elif not self._left and not self._after_chunk and self._trailer_bytes is None:
            # Between members, the data is usually exactly one chunk.
            start = data.find(b"\r\n") + 2
            size = len(data) - start - 2
            if size > 0 and data[:start] == b"%x\r\n" % size and data[-2:] == b"\r\n":
                return data[start:-2]
        pieces: list[bytes] = []
        position, end = 0, len(data)
        while position < end and not self.done:
            if self._left:
                stop = min(position + self._left, end)
                pieces.append(data[position:stop])
                self._left -= stop - position
                self._after_chunk = not self._left
                position = stop
                continue
            line_end = data.find(b"\r\n", position)
            if line_end < 0:
                if end - position > MAX_LINE_BYTES:
                    raise InvalidDataError("chunk header too long")
                break
            self._line(data[position:line_end])
            position = line_end + 2
        if self.done:
            self.rest = data[position:]
        else:
            self._held = data[position:]
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _line(self, line: bytes) -> None:
        if self._after_chunk:
            if line:
                raise InvalidDataError("chunk longer than its declared size")
            self._after_chunk = False
        elif self._trailer_bytes is not None:
            self.done = not line
            self._trailer_bytes += len(line) + 2
            if self._trailer_bytes > MAX_TRAILER_BYTES:
                raise InvalidDataError("trailers too long")
        else:
            size = _CHUNK_SIZE.fullmatch(line) if len(line) <= MAX_LINE_BYTES else None
            if size is None:
                raise InvalidDataError("invalid chunk size")
            self._left = int(size[1], 16)
            if not self._left:
                self._trailer_bytes = 0


def chunk(data: bytes) -> bytes:
    """Encode ``data``, which must not be empty, as one chunk."""
    return b"%x\r\n%b\r\n" % (len(data), data)


def chunk_of_parts(parts: Sequence[bytes]) -> list[bytes]:
    """Like :func:`chunk`, without joining or copying ``parts``."""
    return [b"%x\r\n" % sum(map(len, parts)), *parts, b"\r\n"]


class ResponseHead(NamedTuple):
    """The head of a response."""

    status: int
    fields: Mapping[str, str]  # The names are in lower case. Of repeated fields, the last value is kept.
    body: BodyDecoder
    close: bool  # Whether the connection closes after this response.


def parse_response(block: bytes) -> ResponseHead:
    """Parse the head of a response; ``block`` ends before the blank line.

    Raises:
        InvalidDataError: the head is malformed or ambiguous.
    """
    lines = block.decode("latin-1").split("\r\n")
    status_line = _STATUS_LINE.fullmatch(lines[0])
    if status_line is None:
        raise InvalidDataError("not an HTTP/1.1 response")
    fields: dict[str, str] = {}
    for line in lines[1:]:
        field = FIELD.fullmatch(line)
        if field is None:
            raise InvalidDataError("malformed response header")
        name, value = field[1].lower(), field[2].strip(" \t")
        if name in ("content-length", "transfer-encoding") and fields.get(name, value) != value:
            raise InvalidDataError("response with conflicting lengths")
        fields[name] = value
    status = int(status_line[2])
    close = status_line[1] == "0" or fields.get("connection", "").lower() == "close"
    coding, length = fields.get("transfer-encoding"), fields.get("content-length")
    body: BodyDecoder
    if status in BODILESS or status < 200:
        body = SizedBody(0)
    elif coding is not None:
        if coding.lower() != "chunked" or length is not None:
            raise InvalidDataError("unsupported transfer encoding, or conflicting lengths")
        body = ChunkedBody()
    elif length is not None and LENGTH.fullmatch(length):
        body = SizedBody(int(length))
    else:  # Members never end a body by closing the connection.
        raise InvalidDataError("missing or invalid Content-Length")
    return ResponseHead(status, fields, body, close)
