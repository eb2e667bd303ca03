"""The values that a template gets. They refuse the uses for which Python would silently give a wrong result.

Bytes that are not UTF-8 are lone surrogates in a string (PEP 383), and become the same bytes again in the file.
"""

import operator
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partialmethod
from typing import Any, Final, NoReturn

from twistedkv.agent.errors import CommandError
from twistedkv.agent.reads import text_of

_DIGITS: Final = re.compile("0*([0-9]+)")
_NUMBER: Final = re.compile(r"\s*[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?\s*")


class Binary:
    """A value that is not text. Any use but the filter ``base64`` is an error, so that it spoils no file by mistake."""

    def __init__(self, stored: bytes, problem: str) -> None:
        self._stored = stored
        self._problem = problem

    def _refuse(self, *_: object) -> NoReturn:
        raise CommandError(f"{self._problem}; add the filter base64")

    __str__ = __repr__ = __bool__ = __len__ = __iter__ = __int__ = __float__ = __eq__ = __hash__ = _refuse


class Text(str):
    """A key's name. It is sorted in :func:`numeric_order`, and refuses to be used as a number or a list."""

    def _refuse(self, *_: object) -> NoReturn:
        raise CommandError("a value is text; convert it with int, float or from_json, or join texts with ~")

    def _compare(self, test: Callable[[Any, Any], bool], other: object) -> bool:
        if not isinstance(other, str):
            self._refuse()
        result = test(numeric_order(self), numeric_order(other))
        # 1.10 is less than 1.9 as a number, and greater as a version. Names are always in the order of versions.
        if isinstance(self, Value) and _are_numbers(self, other) and result != test(Decimal(self), Decimal(other)):
            self._refuse()
        return result

    def __eq__(self, other: object) -> bool:
        if isinstance(other, int | float) and (
            float(self) == other if _are_numbers(self) else self.strip().lower() == str(other).lower()
        ):
            self._refuse()
        return super().__eq__(other)

    def __add__(self, other: str) -> str:
        return self._refuse() if _are_numbers(self, other) else str(self) + other

    def __iter__(self) -> Iterator[str]:
        return map(self._refuse, str(self))  # The test `iterable` must not fail, and takes no item.

    def lower(self) -> str:
        return type(self)(super().lower())  # Jinja2's filters sort by this.

    __hash__ = str.__hash__
    __ne__ = object.__ne__
    __mul__ = __rmul__ = _refuse
    __lt__, __le__ = partialmethod(_compare, operator.lt), partialmethod(_compare, operator.le)
    __gt__, __ge__ = partialmethod(_compare, operator.gt), partialmethod(_compare, operator.ge)


class Value(Text):
    """The value of a key or of an environment variable."""

    _stored = b""  # This may begin with a byte order mark, which only the filter base64 keeps.


class Number(float):
    """A number from JSON, which is written as it is stored."""

    _text: str

    def __repr__(self) -> str:
        return self._text


def number_of(text: str) -> Number | Decimal:
    """What a template gets for a JSON number that is not an integer. It is a Decimal if a float would lose digits."""
    number = Number(text)
    number._text = text
    return number if Decimal(repr(float(text))) == Decimal(text) else Decimal(text)


def value_of(key: bytes, stored: bytes) -> Value | Binary:
    """What a template gets for the value of a key."""
    try:
        text = Value(text_of(key, stored))
    except CommandError as error:
        return Binary(stored, str(error))
    text._stored = stored
    return text


def _are_numbers(*texts: object) -> bool:
    return all(isinstance(text, str) and _NUMBER.fullmatch(text) for text in texts)


def numeric_order(text: str) -> str:
    """A sort key with which ``rules/9/x`` comes before ``rules/10/x``: each number is preceded by its length."""
    return _DIGITS.sub(lambda number: f"0{len(number[1]):04}{number[1]}", text)
