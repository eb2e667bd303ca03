"""Parses form values from the query and body of a request like Go's ``net/http``, with the same error messages.

Text is UTF-8; invalid bytes become surrogates (PEP 383). If a name has several values, the first one counts, with those
in the body before those in the query. Only bodies of type ``application/x-www-form-urlencoded`` are read, because etcd
ignores multipart forms. Semicolons must be escaped.

A form may have ten megabytes, so escapes are decoded by a codec that runs in C.

Not supported: continuations of media type parameters (RFC 2231) are validated but not joined.

Sources: Go 1.25 ``net/http/request.go`` (ParseForm, parsePostForm), ``net/url/url.go`` (parseQuery, unescape),
``mime/mediatype.go``, ``strconv/{atob,atoi}.go``.
"""

import re
from collections.abc import Iterable
from typing import Final

from twistedkv.gocompat.words import quote

FORM_TYPE: Final = "application/x-www-form-urlencoded"
BODY_METHODS: Final = frozenset(("PATCH", "POST", "PUT"))  # The methods whose bodies may be forms.
MAX_BODY_BYTES: Final = 10 << 20  # The maximum size of a form.
MAX_UINT: Final = (1 << 64) - 1
MAX_PAIRS: Final = 10_000  # Source: net/url/url.go, defaultMaxParams.

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_DIGITS: Final = re.compile(r"0*([0-9]{1,20})", re.ASCII)
_BOOLS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}

_TOKEN: Final = r"[!#$%&'*+\-.0-9A-Z^_`a-z{|}~]+"
_MEDIA_TYPE: Final = re.compile(rf"({_TOKEN})?(/)?({_TOKEN})?(.*)", re.DOTALL)
_ESCAPABLE: Final = r'[()<>@,;:\\"/\[\]?=]'
_QUOTED: Final = rf'"(?:\\{_ESCAPABLE}|\\(?!{_ESCAPABLE})|[^"\\\r\n])*"'
_PARAMETER: Final = re.compile(rf"\s*;\s*({_TOKEN})\s*=\s*(?:{_TOKEN}|{_QUOTED})")

Form = dict[str, str]
"""The first value of each name."""


class FormError(ValueError):
    """The form is invalid. The message is Go's."""


class FormReader:
    """Reads the form values with the given names from a request, and ignores all others."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = frozenset(names)

    def read(self, method: str, content_type: str, body: bytes, query: bytes) -> Form:
        """Return the values in a request.

        Raises:
            FormError: anything in the body or query is invalid, even for other names.
        """
        form: Form = {}
        if method in BODY_METHODS and is_form(content_type):
            if len(body) > MAX_BODY_BYTES:
                raise FormError("http: POST too large")
            form = self.pairs(body)
        return self.pairs(query) | form if query else form

    def pairs(self, data: bytes) -> Form:
        """Return the values in a query string.

        Raises:
            FormError: it has too many pairs, or contains a semicolon or an invalid escape.
        """
        if data.count(b"&") >= MAX_PAIRS:
            raise FormError("number of URL query parameters exceeded limit")
        if data.find(b";") >= 0:  # This is faster than "in", which first tries to read the bytes as a number.
            raise FormError("invalid semicolon separator in query")
        if data.find(b"%") >= 0 and (bad := _BAD_ESCAPE.search(data)):
            raise FormError(f"invalid URL escape {quote(_cut(data, bad.start()))}")
        form: Form = {}
        for pair in data.split(b"&"):
            name, _, value = pair.partition(b"=")
            key = _unescape(name)
            if key in self._names and key not in form:
                form[key] = _unescape(value)
        return form


def plain_value(start: bytes, data: bytes) -> bytes | None:
    """Return what follows ``start`` in a form, if that is a single value without escapes, otherwise None."""
    if len(data) > MAX_BODY_BYTES or not data.startswith(start) or data.find(b"&") >= 0 or data.find(b";") >= 0:
        return None
    return None if data.find(b"%") >= 0 or data.find(b"+") >= 0 else data[len(start) :]


def is_form(content_type: str) -> bool:
    """Whether a body of this content type is parsed as a form; false if there is no content type.

    Raises:
        FormError: the content type is invalid.
    """
    if content_type == FORM_TYPE:
        return True
    return bool(content_type) and _media_type(content_type) == FORM_TYPE


def _media_type(text: str) -> str:
    head, _, _ = text.partition(";")
    media_type = head.strip().lower()
    parts = _MEDIA_TYPE.fullmatch(media_type)
    kind, slash, subtype, rest = parts.groups() if parts else (None, None, None, "")
    if kind is None:
        raise FormError("mime: no media type")
    if slash is None and rest:
        raise FormError("mime: expected slash after first token")
    if slash is not None and subtype is None:
        raise FormError("mime: expected token after slash")
    if rest:
        raise FormError("mime: unexpected content after media subtype")
    names: set[str] = set()
    position = len(head)
    while text[position:].strip() not in ("", ";"):
        parameter = _PARAMETER.match(text, position)
        if parameter is None:
            raise FormError("mime: invalid media parameter")
        name = parameter[1].lower()
        if name in names:
            raise FormError("mime: duplicate parameter name")
        names.add(name)
        position = parameter.end()
    return media_type


def _cut(data: bytes, start: int) -> bytes:
    """The part of an invalid escape that Go shows: up to three bytes, within the name or value."""
    begin = data.rfind(b"&", 0, start) + 1
    shown = data[start : start + 3]
    ends = b"&" if b"=" in data[begin:start] else b"&="
    for position, byte in enumerate(shown):
        if byte in ends:
            return shown[:position]
    return shown


def _unescape(data: bytes) -> str:
    """Decode ``data``, whose escapes must be valid."""
    data = data.replace(b"+", b" ")
    if data.find(b"%") >= 0:  # Convert the escapes to Python's, which are decoded in C.
        data = data.replace(b"\\", rb"\\").replace(b"%", rb"\x").decode("unicode_escape").encode("latin-1")
    return data.decode("utf-8", "surrogateescape")


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's ``strconv.ParseBool``.

    Raises:
        ValueError: it is invalid.
    """
    value = _BOOLS.get(text)
    if value is None:
        raise ValueError
    return value


def parse_uint(text: str) -> int:
    """Parse an unsigned 64-bit integer, which must consist of digits only.

    Raises:
        ValueError: it is invalid or too large.
    """
    digits = _DIGITS.fullmatch(text)
    if digits is None:
        raise ValueError("invalid syntax")
    value = int(digits[1])
    if value > MAX_UINT:
        raise ValueError("value out of range")
    return value
