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
_NUMBER: Final = re.compile(r"\s*[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d{1,9})?\s*")


class Binary:
    """A value that is not text. Any use but the filter ``base64`` is an error, so that it spoils no file by mistake."""

    def __init__(self, stored: bytes, problem: str) -> None:
        self._stored = stored
        self._problem = problem

    def _refuse(self, *_: object) -> NoReturn:
        raise CommandError(f"{self._problem}; add the filter base64")

    __str__ = __repr__ = __bool__ = __len__ = __iter__ = __int__ = __float__ = __eq__ = __hash__ = _refuse


class Text(str):
    """A key's name. It is sorted in :func:`numeric_order`."""

    @staticmethod
    def _order(text: str) -> object:
        return numeric_order(text)

    def _compare(self, test: Callable[[Any, Any], bool], other: object) -> bool:
        return test(self._order(self), self._order(other)) if isinstance(other, str) else self._refuse()

    def _refuse(self, *_: object) -> NoReturn:
        raise CommandError("text is used as a number or a list; add int, float, from_json, .split() or [0]")

    def lower(self) -> str:
        return type(self)(super().lower())  # Jinja2's filters sort by this.

    __lt__, __le__ = partialmethod(_compare, operator.lt), partialmethod(_compare, operator.le)
    __gt__, __ge__ = partialmethod(_compare, operator.gt), partialmethod(_compare, operator.ge)
    __mul__ = __rmul__ = __round__ = _refuse


class Value(Text):
    """The value of a key or of an environment variable. Numbers are sorted by their size, and before other text."""

    _stored = b""  # This may begin with a byte order mark, which only the filter base64 keeps.

    @staticmethod
    def _order(text: str) -> object:
        return (0, Decimal(text)) if _NUMBER.fullmatch(text) else (1, str(text))

    def __iter__(self) -> Iterator[str]:
        return map(self._refuse, str(self))  # The test `iterable` must not fail, and takes no item.

    __reversed__ = __iter__


class Number(float):
    """A number from JSON that is not an integer. It is written as it is stored."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


class Boolean(int):
    """A boolean on its way to the output. It is written as in JSON, or as a number by ``%d``."""

    def __repr__(self) -> str:
        return "true" if self else "false"


def value_of(key: bytes, stored: bytes) -> Value | Binary:
    """What a template gets for the value of a key."""
    try:
        text = Value(text_of(key, stored))
    except CommandError as error:
        return Binary(stored, str(error))
    text._stored = stored
    return text


def numeric_order(text: str) -> str:
    """A sort key with which ``rules/9/x`` comes before ``rules/10/x``: each number is preceded by its length."""
    return _DIGITS.sub(lambda number: f"0{len(number[1]):04}{number[1]}", text)
