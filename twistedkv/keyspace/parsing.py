"""The types and constants that the parsers of ``import`` share."""

from collections.abc import Callable
from typing import Final

# These look like indentation or are invisible, but YAML and Java's properties read them as text.
UNICODE_SPACE: Final = r"[\xa0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]"
WRONG_INDENTATION: Final = "is indented with a full-width, no-break or other Unicode space; use ordinary spaces"

type Warn = Callable[[str], None]
"""A function that is called with a warning wherever the keys may differ from what the file's author has meant."""


class Unquoted(str):
    """The text of a value that is a number, a boolean or null in its file."""

    __slots__ = ()


class RecordError(ValueError):
    """The file is invalid; the message says where."""
