"""The filters of templates, and the spelling of values that are not text."""

import base64
import json
import math
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, MappingView
from contextlib import suppress
from functools import wraps
from typing import Any, Final

import yaml
from jinja2 import Undefined, pass_eval_context
from jinja2.filters import FILTERS as BUILT_IN
from jinja2.filters import make_attrgetter

from twistedkv.agent.errors import CommandError
from twistedkv.agent.http.catalog import described
from twistedkv.agent.templates.values import Binary, Boolean, Number, Value
from twistedkv.client.discovery.instances import Instance

# Jinja2's filters that call str on their arguments.
_ON_TEXT: Final = "capitalize center e escape forceescape lower replace safe string striptags title trim upper"


def encoded(text: str) -> bytes:
    """Encode a template's output as bytes."""
    return text.encode(errors="surrogateescape")


def written(value: object) -> object:
    """What a template writes for a value: JSON for a boolean, a list or a mapping, and otherwise the value.

    Rejects what Jinja2 would write as ``<… at 0x7f…>``, such as ``keys("a/").items`` for the key ``a/items``.
    """
    if isinstance(value, str | Undefined):
        return value
    if value is None or isinstance(value, Iterator | MappingView):
        raise TypeError("null or a sequence cannot be written as it is; add a filter such as json or join")
    if callable(value):
        raise TypeError('a function cannot be written; call it, or write ["items"] instead of .items for such a name')
    if isinstance(value, bool):
        return Boolean(value)
    return _as_json(value) if isinstance(value, list | tuple | Mapping | Instance) else value


def modulo(left: Any, right: Any) -> object:
    """The operator ``%``, which formats if ``left`` is text."""
    if not isinstance(left, str):
        return left % right
    if isinstance(right, dict) and "%(" in left:
        return left % {name: written(member) for name, member in right.items() if f"%({name})" in left}
    return left % tuple(map(written, right if isinstance(right, tuple) else [right]))


def _writing(name: str) -> Callable[..., object]:
    """One of Jinja2's filters, which gets its text as :func:`written` returns it."""
    count = 4 if name == "replace" else 1  # That filter takes a context and three texts.

    @wraps(BUILT_IN[name])  # This also copies the mark of a filter that takes a context.
    def call(*arguments: object, **named: object) -> object:
        return BUILT_IN[name](*map(written, arguments[:count]), *arguments[count:], **named)

    return call


@pass_eval_context
def _join(context: Any, value: Iterable[object], d: object = "", attribute: str | None = None) -> object:
    items = map(make_attrgetter(context.environment, attribute), value)
    return BUILT_IN["join"](context, map(written, items), written(d))


def _as_query(value: Any) -> object:
    if isinstance(value, str) or not isinstance(value, Iterable):
        return BUILT_IN["urlencode"](written(value))
    pairs = value.items() if isinstance(value, dict) else value
    return BUILT_IN["urlencode"]((name, written(member)) for name, member in pairs)


@pass_eval_context
def _as_attributes(context: object, value: dict[str, object], autospace: bool = True) -> object:
    members = {name: written(member) for name, member in value.items() if member is not None}
    return BUILT_IN["xmlattr"](context, members, autospace)


def given(default: object, problem: str) -> object:
    """Return a default, or raise CommandError if the template has given none."""
    if default is ...:
        raise CommandError(problem)
    return default


def _as_int(value: Any, default: object = ..., base: int = 10) -> object:
    with suppress(TypeError, ValueError, OverflowError):
        if isinstance(value, str):
            return int(re.sub(r"\.0*\s*\Z", "", value), base)
        if not isinstance(value, Number) or value.is_integer():  # Only a computed number may lose its fraction.
            return int(value)
    return given(default, "the value for the filter int is not an integer")


def _as_float(value: Any, default: object = ...) -> object:
    with suppress(TypeError, ValueError, OverflowError):
        if math.isfinite(number := float(value)):
            return number
    return given(default, "the value for the filter float is not a number")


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


def _as_base64(value: object) -> str:
    stored = value._stored if isinstance(value, Binary | Value) else b""
    return base64.b64encode(stored or encoded(_text(value, "base64"))).decode()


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
        return json.loads(_text(value, "from_json"), parse_float=Number, parse_constant=Number)
    except json.JSONDecodeError as error:
        # The error contains only the position, and not the value.
        raise CommandError(f"the value for from_json is not JSON: {error}") from None


def _text(value: object, name: str) -> str:
    text = str(written(value))  # An undefined variable or a binary value raises its own error here.
    if isinstance(value, bytes):  # A template gets bytes from the method encode.
        return value.decode(errors="surrogateescape")
    if not isinstance(value, str | int | float):
        raise TypeError(f"the filter {name} needs text, not {type(value).__name__}")
    return text


FILTERS: Final[dict[str, Callable[..., object]]] = {
    **{name: _writing(name) for name in _ON_TEXT.split()},
    "int": _as_int,
    "float": _as_float,
    "join": _join,
    "format": lambda text, /, *values, **named: modulo(FILTERS["string"](text), named or values),
    "urlencode": _as_query,
    "xmlattr": _as_attributes,
    "items": lambda mapping: mapping.items(),  # Jinja2's gives nothing for an undefined variable.
    "pprint": _as_json,
    "json": _as_json,
    "yaml": _as_yaml,
    "shell": lambda value: shlex.quote(str(written(value))),
    "base64": _as_base64,
    "from_json": _from_json,
    "from_base64": _from_base64,
}
