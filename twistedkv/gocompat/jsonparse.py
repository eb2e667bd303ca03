"""Parses JSON that Go's ``encoding/json`` accepts and :func:`json.loads` does not.

That is: data after the first value, several values in a row, invalid UTF-8, and more than about a thousand nested
arrays and objects. The texts of errors are our own.
"""

import json
import re
import sys
from contextlib import suppress
from typing import Any, Final, NoReturn

from twistedkv.scheduling.slices import Steps, at_once

# The nesting limit for arrays and objects in a request. Source: Go 1.16 encoding/json/scanner.go.
MAX_DEPTH: Final = 10_000

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


class JSONError(ValueError):
    """The JSON is malformed, or is not what was expected. The text says where."""


class IncompleteJSONError(JSONError):
    """The text ends within a value."""


def next_value(text: str, start: int = 0) -> tuple[Any, int] | None:
    """Parse the value after ``start``. Returns it with its end, or None if only white space is left.

    Args:
        text: invalid UTF-8 is represented by surrogates (PEP 383); see :func:`without_surrogates`.

    Raises:
        IncompleteJSONError: the text ends within the value.
        JSONError: there is no valid value.
    """
    start = _skip_space(text, start)
    if start == len(text):
        return None
    try:
        with suppress(RecursionError):
            value, end = _DECODER.raw_decode(text, start)
            # Only the size of the stack limits the decoder, so it can exceed MAX_DEPTH.
            if text.count("[", start, end) + text.count("{", start, end) <= MAX_DEPTH or _depth(value) <= MAX_DEPTH:
                return value, end
        return at_once(_decode_deep(text, start, MAX_DEPTH))
    except json.JSONDecodeError as error:
        raise _translated(error) from None


def first_value_in_steps(text: str) -> Steps[Any]:
    """Parse the first value like :func:`next_value`, but in one step for each value inside it, which is slower.

    Returns only the value, without its end.
    """
    try:
        value, _ = yield from _decode_deep(text, _skip_space(text, 0), MAX_DEPTH)
    except json.JSONDecodeError as error:
        raise _translated(error) from None
    return value


def load_deep(text: str) -> Any:
    """Like :func:`json.loads`, but for any nesting depth, and slower.

    Raises:
        ValueError: the input is invalid.
    """
    value, end = at_once(_decode_deep(text, _skip_space(text, 0), sys.maxsize))
    end = _skip_space(text, end)
    if end < len(text):
        raise json.JSONDecodeError("Extra data", text, end)
    return value


def without_surrogates(text: str) -> str:
    """Replace surrogates, which represent invalid UTF-8 (PEP 383) or unpaired escapes, by U+FFFD, as Go does."""
    return text if text.isascii() else _SURROGATE.sub("\ufffd", text)


def _depth(value: Any) -> int:
    """How many arrays and objects are nested in each other."""
    depth, level = 0, [value]
    while parents := [item for item in level if isinstance(item, list | dict)]:
        level = [child for parent in parents for child in (parent.values() if isinstance(parent, dict) else parent)]
        depth += 1
    return depth


def _translated(error: json.JSONDecodeError) -> JSONError:
    kind = IncompleteJSONError if error.pos == len(error.doc) else JSONError
    return kind(f"line {error.lineno}, column {error.colno}: {error.msg}")


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    return match.end() if match else position


def _decode_deep(text: str, position: int, max_depth: int) -> Steps[tuple[Any, int]]:
    """Parse the value at ``position`` without recursion. Returns it with its end."""
    parents: list[dict[str, Any] | list[Any]] = []
    names: list[str] = []  # For each object in ``parents``, the name of its next value.
    while True:
        yield
        value: Any
        opening = text[position : position + 1]
        if opening in ("{", "["):
            if len(parents) == max_depth:
                raise json.JSONDecodeError("Nested too deeply", text, position)
            value = {} if opening == "{" else []
            position = _skip_space(text, position + 1)
            if not text.startswith("}" if opening == "{" else "]", position):
                parents.append(value)
                if opening == "{":
                    position = _decode_name(text, position, names)
                continue
            position += 1
        else:
            value, position = _DECODER.raw_decode(text, position)
        while parents:  # The value is complete. Store it, and close the parents that end here.
            parent = parents[-1]
            if isinstance(parent, dict):
                parent[names.pop()] = value
            else:
                parent.append(value)
            position = _skip_space(text, position)
            if text.startswith(",", position):
                position = _skip_space(text, position + 1)
                if isinstance(parent, dict):
                    position = _decode_name(text, position, names)
                break
            if not text.startswith("}" if isinstance(parent, dict) else "]", position):
                raise json.JSONDecodeError("Expecting ',' delimiter", text, position)
            value = parents.pop()
            position += 1
        else:
            return value, position


def _decode_name(text: str, position: int, names: list[str]) -> int:
    """Parse a member's name and the colon. Returns the position of its value."""
    if not text.startswith('"', position):
        raise json.JSONDecodeError("Expecting property name enclosed in double quotes", text, position)
    name, position = _DECODER.raw_decode(text, position)
    names.append(name)
    position = _skip_space(text, position)
    if not text.startswith(":", position):
        raise json.JSONDecodeError("Expecting ':' delimiter", text, position)
    return _skip_space(text, position + 1)


def _parse_int(digits: str) -> int | float:
    try:
        return int(digits)
    except ValueError:  # Python converts at most 4,300 digits. As a float, the number is still too large for any field.
        return float(digits)


def _refuse_constant(name: str) -> NoReturn:
    raise JSONError(f"{name} is not JSON")


_DECODER: Final = json.JSONDecoder(parse_int=_parse_int, parse_constant=_refuse_constant)
