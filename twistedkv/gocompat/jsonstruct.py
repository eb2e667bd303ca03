"""Reads and writes JSON objects like Go's ``encoding/json`` does with structs, for the v2 API.

Names are case-insensitive, unknown fields are ignored, ``null`` leaves a field unchanged, data after the first value is
ignored, and invalid UTF-8 becomes U+FFFD. Values of the wrong type are rejected.

Source: Go 1.16 ``encoding/json/{decode,encode}.go``.
"""

from collections.abc import Iterator
from typing import Any

from twistedkv.gocompat.jsonparse import JSONError, next_value, without_surrogates
from twistedkv.gocompat.jsontext import go_string

type Texts = tuple[str, ...] | None
"""Go's ``[]string``: None is ``nil``, which differs from an empty slice."""

type Parsed = Any
"""A parsed value, as :func:`json.loads` returns it."""


def go_strings(texts: Texts) -> str:
    """Encode ``texts`` as a JSON array, or ``null``."""
    return "null" if texts is None else f"[{','.join(map(go_string, texts))}]"


def parsed(data: bytes) -> Parsed:
    """Parse the first value in ``data``.

    Raises:
        JSONError: it is invalid, or there is none.
    """
    found = next_value(data.decode("utf-8", "surrogateescape"))
    if found is None:
        raise JSONError("expected a JSON object")
    return found[0]


def fields(value: Parsed, names: tuple[str, ...]) -> Iterator[tuple[str, Parsed]]:
    """Yield the fields of an object whose name is in ``names``, which are in lower case, in their order.

    Raises:
        JSONError: it is not an object.
    """
    if value is None:
        return
    if not isinstance(value, dict):
        raise JSONError("expected an object")
    for key, inner in value.items():
        folded = key.casefold()
        if len(folded) == len(key) and folded in names:  # Go compares letter by letter, so the length must not change.
            yield folded, inner


def text(value: Parsed, before: str) -> str:
    """Convert a value to a string; ``null`` gives ``before``, the field's previous value.

    Raises:
        JSONError: it is not a string.
    """
    if value is None:
        return before
    if not isinstance(value, str):
        raise JSONError("expected a string")
    return without_surrogates(value)


def texts(value: Parsed) -> Texts:
    """Convert a value to an array of strings.

    Raises:
        JSONError: the value is not an array of strings.
    """
    if value is None:
        return None
    if not isinstance(value, list):
        raise JSONError("expected an array of strings")
    return tuple(text(element, "") for element in value)
