"""Encodes JSON like Go's ``encoding/json``, and parses JSON of any depth.

Besides what JSON requires, Go escapes ``<``, ``>``, ``&``, U+2028 and U+2029. Strings may contain surrogates,
which represent invalid UTF-8 (PEP 383). They are written as escapes, so that our own parser restores the original
bytes, while Go's reads U+FFFD, which is what its encoder would have written.

Source: Go 1.16 ``encoding/json/encode.go``, ``time/format.go`` (RFC3339Nano); RFC 8259 §7.
"""

import json
import re
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import orjson

from twistedkv.gocompat.jsonparse import load_deep

_NS: Final = 1_000_000_000  # Nanoseconds per second.
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_SPECIAL: Final = re.compile('[\x00-\x1f"\\\\<>&\u2028\u2029\ud800-\udfff]')
_SPECIAL_IN_GO: Final = re.compile("[<>&]|\u2028|\u2029".encode())
_SHORT: Final = {
    '"': '\\"', "\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t",
}  # fmt: skip


def quoted(text: str) -> str:
    """Encode ``text`` as a JSON string."""
    return f'"{_SPECIAL.sub(_escaped, text)}"'


def go_string(text: str) -> str:
    """Like :func:`quoted`, but invalid UTF-8 becomes U+FFFD, as in Go."""
    if text.isascii() and "<" not in text and ">" not in text and "&" not in text:
        return orjson.dumps(text).decode()  # This gives the same result, five times faster.
    return f'"{_SPECIAL.sub(_escaped_like_go, text)}"'


def go_object(members: dict[str, Any]) -> bytes:
    """Encode an object like Go, with :func:`go_string` for all texts; the members may be objects or lists."""
    try:
        encoded = orjson.dumps(members)
    except TypeError:  # A text has invalid UTF-8.
        encoded = orjson.dumps(_with_encoded_texts(members))
    if encoded.isascii() and encoded.find(b"<") < 0 and encoded.find(b">") < 0 and encoded.find(b"&") < 0:
        return encoded
    return _SPECIAL_IN_GO.sub(lambda found: b"\\u%04x" % ord(found[0].decode()), encoded)


def _with_encoded_texts(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _with_encoded_texts(member) for name, member in value.items()}
    if isinstance(value, list):
        return [_with_encoded_texts(element) for element in value]
    return orjson.Fragment(go_string(value)) if isinstance(value, str) else value


def _escaped(match: re.Match[str]) -> str:
    character = match[0]
    return _SHORT.get(character) or f"\\u{ord(character):04x}"


def _escaped_like_go(match: re.Match[str]) -> str:
    return "\\ufffd" if match[0] >= "\ud800" else _escaped(match)


def timestamp(since_1970_ns: int) -> str:
    """Format a time like Go's RFC3339Nano, in UTC, without trailing zeros."""
    seconds, ns = divmod(since_1970_ns, _NS)
    text = (_EPOCH + timedelta(seconds=seconds)).isoformat()[:19]
    return f"{text}.{ns:09d}".rstrip("0") + "Z" if ns else text + "Z"


def loads(text: str) -> Any:
    """Like :func:`json.loads`, but for any nesting depth.

    Raises:
        ValueError: the input is invalid.
    """
    try:
        # A hook in Python lets other threads run; the parser itself would hold the interpreter lock to the end.
        return json.loads(text, object_hook=(lambda fields: fields) if len(text) > 1 << 20 else None)
    except RecursionError:
        return load_deep(text)
