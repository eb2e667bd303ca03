"""The types and constants that the parsers of ``import`` share."""

import re
import unicodedata
from collections.abc import Callable
from typing import Any, Final, NamedTuple

# These look like indentation or are invisible, but YAML and Java's properties read them as text.
UNICODE_SPACE: Final = re.compile(r"[\xa0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]")
WRONG_SPACE: Final = "it has a full-width, no-break or invisible Unicode space; indent and separate with ordinary ones"

type Warn = Callable[[str], None]
"""A function that is called with a warning wherever the keys may differ from what the file's author has meant."""


class ParsedItem(NamedTuple):
    """An item of the file's outermost list, or a whole document that is not a list."""

    content: Any
    where: str  # The item's position in the file, for messages.
    is_listed: bool = False
    source: str = ""  # The item's text, if it is JSON.
    has_types: bool = True  # Whether the syntax distinguishes strings from numbers.


class Unquoted(str):
    """The text of a value that is a number, a boolean or null in its file."""

    __slots__ = ()


class RecordError(ValueError):
    """The file is invalid; the message says where."""


def repeated_name(first_line: int, line: int) -> RecordError:
    return RecordError(f"line {line} repeats a name of line {first_line}; join the two, or remove one")


def character_at(text: str, at: int) -> str:
    """Name the character at a syntax error, which may be invisible. Letters and digits may belong to a password."""
    found = text[at : at + 1]
    name = found and not found.isalnum() and unicodedata.name(found, "")
    return f", at the character {name}" if name else ""
