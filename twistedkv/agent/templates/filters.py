"""The filters of templates, and the values that they work on.

Bytes that are not UTF-8 are lone surrogates in a string (PEP 383), and become the same bytes again in the file.
"""

import base64
import json
import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NoReturn

import yaml
from jinja2 import Undefined

from twistedkv.agent.errors import CommandError
from twistedkv.agent.http.catalog import described
from twistedkv.agent.reads import text_of
from twistedkv.client.discovery.instances import Instance


class _Binary:
    """A value that is not text. Any use but the filter ``base64`` is an error, so that it spoils no file by mistake."""

    def __init__(self, stored: bytes, problem: str) -> None:
        self._stored = stored
        self._problem = problem

    def _refuse(self, *_: object) -> NoReturn:
        raise CommandError(f"{self._problem}; add the filter base64")

    __str__ = __repr__ = __bool__ = __len__ = __iter__ = __int__ = __float__ = __eq__ = __hash__ = _refuse


class _Marked(str):
    """Text that is stored with a byte order mark, which only the filter ``base64`` keeps."""

    _stored: bytes


def value_of(key: bytes, stored: bytes) -> object:
    """What a template gets for the value of a key."""
    try:
        text = text_of(key, stored)
    except CommandError as error:
        return _Binary(stored, str(error))
    if text.encode() == stored:
        return text
    marked = _Marked(text)
    marked._stored = stored
    return marked


def encoded(text: str) -> bytes:
    """Encode a template's output as bytes."""
    return text.encode(errors="surrogateescape")


def written(value: object) -> object:
    """Check a value that a template writes, and return it.

    Rejects what Jinja2 would write as ``<… at 0x7f…>``, such as ``keys("a/").items`` for the key ``a/items``.
    """
    if isinstance(value, Iterator):
        raise TypeError("a sequence cannot be written as it is; add a filter such as join or json")
    if callable(value) and not isinstance(value, Undefined):
        raise TypeError('a function cannot be written; call it, or write ["items"] instead of .items for such a name')
    return value


def _plain(value: object) -> Any:
    if isinstance(value, Instance):
        return described(value)
    # The result of the filter map is such an iterable.
    if isinstance(value, Iterable) and not isinstance(value, Undefined):
        return list(value)
    str(value)  # An undefined variable raises its own error here.
    raise TypeError(f"{type(value).__name__} cannot be written as JSON")


def _as_json(value: object) -> str:
    text = json.dumps(value, default=_plain, allow_nan=False, ensure_ascii=False)
    if re.search("[\ud800-\udfff]", text):
        raise ValueError("JSON and YAML cannot hold binary data; add the filter base64")
    return text


def _as_yaml(value: object) -> str:
    """Encode a value as one line of YAML, which fits at any indentation.

    All text is quoted, so that ``no`` and ``1.10`` stay text.
    """
    plain = json.loads(_as_json(value))
    if isinstance(plain, dict):
        return "{" + ", ".join(f"{_as_yaml(name)}: {_as_yaml(member)}" for name, member in plain.items()) + "}"
    if isinstance(plain, list):
        return "[" + ", ".join(map(_as_yaml, plain)) + "]"
    style = '"' if isinstance(plain, str) else None
    return yaml.safe_dump(plain, default_style=style, width=float("inf")).removesuffix("...\n").strip()


def _as_shell(value: object) -> str:
    return shlex.quote(str(written(value)))


def _as_base64(value: object) -> str:
    data = value._stored if isinstance(value, _Binary | _Marked) else encoded(_text(value, "base64"))
    return base64.b64encode(data).decode()


def _from_base64(value: object) -> str:
    """Decode Base64, also with line breaks, in the alphabet for URLs, or without padding."""
    text = "".join(_text(value, "from_base64").split()).rstrip("=")
    try:
        data = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError:
        raise ValueError("the value for from_base64 is not in Base64") from None
    return data.decode(errors="surrogateescape")


def _from_json(value: object) -> object:
    try:
        return json.loads(_text(value, "from_json"))
    except json.JSONDecodeError as error:
        # The error contains only the position, and not the value.
        raise CommandError(f"the value for from_json is not JSON: {error}") from None


def _text(value: object, name: str) -> str:
    text = str(value)  # An undefined variable or a binary value raises its own error here.
    if isinstance(value, bytes):  # A template gets bytes from the method encode.
        return value.decode(errors="surrogateescape")
    if not isinstance(value, str | int | float):
        raise TypeError(f"the filter {name} needs text, not {type(value).__name__}")
    return text


FILTERS: Final[dict[str, Callable[[object], object]]] = {
    "json": _as_json,
    "yaml": _as_yaml,
    "shell": _as_shell,
    "base64": _as_base64,
    "from_json": _from_json,
    "from_base64": _from_base64,
}
