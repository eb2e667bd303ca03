"""Reads JSON objects as Consul does: names ignore case and underscores, and ``null`` is the same as no value."""

from collections.abc import Mapping
from typing import Any

import orjson

from twistedkv.gocompat.durations import parse_wire_duration_s


class JSONObject:
    """The fields of a JSON object. Each method raises ValueError if its field has another type."""

    def __init__(self, value: object, what: str) -> None:
        fields = _checked(value, dict, what, "an object") or {}
        self._fields = {_normalized(name): each for name, each in fields.items() if each is not None}

    @classmethod
    def parse(cls, body: bytes) -> JSONObject:
        """Read the body of a request, or the value of a key."""
        return cls(_parsed(body), "the body")

    def __bool__(self) -> bool:
        return any(map(_has_content, self._fields.values()))

    def has(self, name: str) -> bool:
        """Whether a field has more than empty values. Clients send those for all that they do not use."""
        return _has_content(self.raw(name))

    def raw(self, name: str) -> Any:
        """A field of any type; None if it is missing."""
        return self._fields.get(_normalized(name))

    def text(self, name: str) -> str:
        """A string."""
        return _text(self.raw(name), name)

    def flag(self, name: str) -> bool:
        """A Boolean."""
        return bool(_checked(self.raw(name), bool, name, "true or false"))

    def number(self, name: str, highest: int = 0xFFFF) -> int:
        """A whole number, which by default must fit a port or a weight."""
        number = _checked(self.raw(name), int, name, "a whole number") or 0
        if not 0 <= number <= highest:
            raise ValueError(f"{name} must be from 0 to {highest}")
        return number

    def duration_s(self, name: str) -> float:
        """A duration, which is text with a unit or a number of nanoseconds."""
        value = self.raw(name)
        if type(value) in (int, float) and value >= 0:
            return float(value / 1e9)
        try:
            return parse_wire_duration_s(self.text(name) or "0")
        except ValueError:
            raise ValueError(f"{name} must be a duration with a unit, such as 10s") from None

    def object(self, name: str) -> JSONObject:
        """An object with fields of its own."""
        return JSONObject(self.raw(name), name)

    def objects(self, name: str) -> list[JSONObject]:
        """A list of objects."""
        return [JSONObject(each, f"each of {name}") for each in _checked(self.raw(name), list, name, "a list") or ()]

    def texts(self, name: str) -> list[str]:
        """A list of strings."""
        return text_list(self.raw(name), name)

    def mapping(self, name: str) -> Mapping[str, Any]:
        """An object whose names are data, and so stay as they are."""
        fields = _checked(self.raw(name), dict, name, "an object") or {}
        return {_text(key, name): value for key, value in fields.items()}


def parse_objects(body: bytes) -> list[JSONObject]:
    """Read a body that is a list of objects. Raises ValueError."""
    return [JSONObject(each, "each item") for each in _checked(_parsed(body), list, "the body", "a list") or ()]


def text_list(value: object, what: str) -> list[str]:
    """A list of strings. Raises ValueError."""
    return [_text(each, f"each of {what}") for each in _checked(value, list, what, "a list") or ()]


def _parsed(body: bytes) -> object:
    try:
        return orjson.loads(body.decode("utf-8-sig"))
    except (UnicodeDecodeError, orjson.JSONDecodeError) as error:
        raise ValueError(f"the body is not JSON in UTF-8: {error}") from None


def _text(value: object, what: str) -> str:
    # Encoding and decoding replaces lone surrogates.
    return (_checked(value, str, what, "a string") or "").encode(errors="replace").decode()


def _checked[T](value: Any, kind: type[T], what: str, expected: str) -> T | None:
    if value is not None and type(value) is not kind:
        raise ValueError(f"{what} must be {expected}")
    return value


def _normalized(name: str) -> str:
    return name.lower().replace("_", "")


def _has_content(value: object) -> bool:
    pending = [value]
    while pending:
        each = pending.pop()
        if isinstance(each, dict):
            pending += each.values()
        elif each:
            return True
    return False
