"""Converts the text of a single setting to its type."""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Final, Literal, get_args, get_origin
from uuid import UUID

from twistedkv.client.settings.tree import SettingNode
from twistedkv.gocompat.durations import parse_duration_s

_BOOLEANS: Final = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)


@dataclass(frozen=True, slots=True)
class ScalarReader:
    """Reads a value that has no parts. ``expected`` replaces the message of ``convert``, which may quote the value."""

    convert: Callable[[str], object]
    expected: str

    def __call__(self, node: SettingNode) -> object:
        if text := node.text().strip():
            with suppress(ValueError, ArithmeticError, LookupError):
                return self.convert(text)
        raise node.invalid(f"expected {self.expected}" + ("" if text else ", but the value is empty"))


def _float(text: str) -> float:
    if math.isnan(number := float(text)):  # NaN would pass a check such as `if rate > 1`.
        raise ValueError
    return number


def _decimal(text: str) -> Decimal:
    if not (number := Decimal(text)).is_finite():
        raise ValueError
    return number


def _duration(text: str) -> timedelta:
    return timedelta(seconds=parse_duration_s(text) if text[-1].isalpha() else float(text))


_READERS: Final[dict[object, ScalarReader]] = {
    bool: ScalarReader(lambda text: _BOOLEANS[text.lower()], f"one of {', '.join(_BOOLEANS)}"),
    int: ScalarReader(int, "an integer"),
    float: ScalarReader(_float, "a number"),
    Decimal: ScalarReader(_decimal, "a number"),
    Path: ScalarReader(Path, "a path"),
    UUID: ScalarReader(UUID, "a UUID"),
    timedelta: ScalarReader(_duration, "seconds, or a duration such as 1h30m"),
    datetime: ScalarReader(datetime.fromisoformat, "a date and time such as 2030-01-31T12:00:00Z"),
    date: ScalarReader(date.fromisoformat, "a date such as 2030-01-31"),
    time: ScalarReader(time.fromisoformat, "a time such as 12:00"),
}


def scalar_reader(annotation: object) -> Callable[[SettingNode], object] | None:
    """Return the reader for a type, or None if it is not a supported type without parts."""
    if annotation is str:
        return _string
    if annotation is bytes:
        return SettingNode.data
    if choices := choices_of(annotation):
        return _choice_reader(choices)
    return _READERS.get(annotation) if isinstance(annotation, type) else None


def is_boolean(node: SettingNode) -> bool:
    """Whether the value is a Boolean in a dataclass or in a pydantic model, which also accepts single letters."""
    data = replace(node, usage={}).data()  # This test does not make the key a known one.
    return data.decode("utf-8-sig", "replace").strip().lower() in (*_BOOLEANS, "t", "f", "y", "n")


def choices_of(annotation: object) -> tuple[object, ...]:
    """Return the values of a ``Literal`` or the members of an ``Enum``; nothing for other types."""
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return tuple(annotation)
    return get_args(annotation) if get_origin(annotation) is Literal else ()


def plain_value(choice: object) -> object:
    return choice.value if isinstance(choice, Enum) else choice


def _string(node: SettingNode) -> str:
    if node.stored is None and node.has_value and not isinstance(node.decoded, str):
        raise node.invalid("expected a JSON string")
    return node.text()


def _choice_reader(choices: Iterable[object]) -> Callable[[SettingNode], object]:
    """Return a reader that accepts a choice's exact value, or else its value or its name in upper or lower case."""
    exact = {"null" if choice is None else str(plain_value(choice)): choice for choice in choices}
    loose: dict[str, object] = {choice.name.lower(): choice for choice in choices if isinstance(choice, Enum)}
    loose |= {text.lower(): choice for text, choice in exact.items()}

    def read(node: SettingNode) -> object:
        text = node.text().strip()
        with suppress(KeyError):
            return exact[text] if text in exact else loose[text.lower()]
        raise node.invalid(f"expected one of {', '.join(exact)}")

    return read
