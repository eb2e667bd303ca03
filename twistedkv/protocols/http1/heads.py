"""Parses the heads of HTTP/1 requests.

Ambiguous heads are refused, because they allow request smuggling through proxies: bare line feeds, folded lines, spaces
before a colon, several lengths, or a length with a transfer encoding (RFC 9112 §2.2, §5.1, §5.2, §6.3, §11.2).
"""

import re
from functools import lru_cache
from typing import Final

from twistedkv.protocols.http import TARGET, RequestHead, RequestRefusedError

MAX_HEAD_BYTES: Final = 16 * 1024
HEAD_END: Final = b"\r\n\r\n"
EMPTY_LINES: Final = re.compile(rb"[\r\n]+")  # Empty lines before a request are ignored. RFC 9112 §2.2.

_REQUEST_LINE: Final = re.compile(r"([!#$%&'*+\-.^_`|~0-9A-Za-z]+) ([!-~\x80-\xff]+) HTTP/1\.([01])")
_LINE_BEGINNING: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+(?: [ -~\x80-\xff]*)?")
# The value still has the spaces around it. A pattern that left them out would take seconds for a long run of spaces.
FIELD: Final = re.compile(r"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):([^\x00\r\n]*)")
LENGTH: Final = re.compile(r"[0-9]{1,18}", re.ASCII)
_ABSOLUTE: Final = re.compile(r"https?://([^/?]*)", re.IGNORECASE)


def parse_head(block: bytes) -> RequestHead:
    """Parse a request's head; ``block`` ends before the blank line.

    Raises:
        RequestRefusedError: the head is malformed or ambiguous.
    """
    line, _, fields = block.partition(b"\r\n")
    request = _REQUEST_LINE.fullmatch(line.decode("latin-1"))
    if request is None:
        raise RequestRefusedError(400, "400 Bad Request")
    method, target, minor = request.groups()
    head = _parse_fields(fields, minor == "0")
    host = head.host
    if "%" in target or not target.startswith("/"):
        if absolute := _ABSOLUTE.match(target):  # RFC 9112 §3.2.2
            host, target = absolute[1], target[absolute.end() :]
            target = target if target.startswith("/") else f"/{target}"
        if not TARGET.fullmatch(target) and method != "CONNECT":
            raise RequestRefusedError(400, "400 Bad Request")
    return RequestHead(method, target, host, *head[3:])


# Clients send the same fields with every request, and parsing them takes a fifth of the CPU time of a v2 get.
@lru_cache(256)
def _parse_fields(block: bytes, is_http10: bool) -> RequestHead:
    """Parse the header fields. The result is a head whose method and target are empty."""
    fields: list[tuple[str, str]] = []
    values: dict[str, list[str]] = {}
    for line in block.decode("latin-1").split("\r\n") if block else ():
        field = FIELD.fullmatch(line)
        if field is None:
            raise RequestRefusedError(400, "400 Bad Request: invalid header name" if ":" in line else "400 Bad Request")
        name, value = field[1].lower(), field[2].strip(" \t")
        fields.append((name, value))
        values.setdefault(name, []).append(value)
    hosts = values.get("host", [""] if is_http10 else [])
    if len(hosts) != 1:
        raise RequestRefusedError(400, "400 Bad Request" if hosts else "400 Bad Request: missing required Host header")
    expects = values.get("expect", [])
    if any(value.lower() != "100-continue" for value in expects):
        raise RequestRefusedError(417, "")
    options = _tokens(values, "connection")
    length, is_chunked = _framing(values)
    return RequestHead(
        "",
        "",
        hosts[0],
        tuple(fields),
        length,
        expects=bool(expects) and not is_http10 and (length > 0 or is_chunked),
        is_chunked=is_chunked,
        close="close" in options or is_http10,
        is_http10=is_http10,
        wants_websocket="upgrade" in options and "websocket" in _tokens(values, "upgrade"),
    )


def _framing(values: dict[str, list[str]]) -> tuple[int, bool]:
    """The length of the body, and whether it is chunked. RFC 9112 §6.3."""
    lengths, codings = values.get("content-length", []), values.get("transfer-encoding", [])
    if lengths and (len(lengths) > 1 or codings or not LENGTH.fullmatch(lengths[0])):
        raise RequestRefusedError(400, "400 Bad Request")
    if codings and [coding.lower() for coding in codings] != ["chunked"]:
        raise RequestRefusedError(501, "Unsupported transfer encoding")
    return int(lengths[0]) if lengths else 0, bool(codings)


def _tokens(values: dict[str, list[str]], name: str) -> set[str]:
    """The values of a comma-separated field, in lower case."""
    return {token.strip().lower() for value in values.get(name, ()) for token in value.split(",")}


def refuse_incomplete(data: bytes) -> None:
    """Check an incomplete head, to refuse an invalid one early.

    Raises:
        RequestRefusedError: the head is too long, its lines do not end with CRLF, or it does not begin with a request
            line.
    """
    if len(data) > MAX_HEAD_BYTES:
        raise RequestRefusedError(431, "431 Request Header Fields Too Large")
    if data.count(b"\n") != data.count(b"\r\n"):
        raise RequestRefusedError(400, "400 Bad Request")
    # A client of another protocol, such as TLS, waits for an answer and never sends the end of a head.
    line, line_end, _ = data.partition(b"\r")
    expected = _REQUEST_LINE if line_end else _LINE_BEGINNING
    if line and not expected.fullmatch(line.decode("latin-1")):
        raise RequestRefusedError(400, "400 Bad Request")
