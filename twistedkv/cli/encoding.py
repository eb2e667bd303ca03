"""Converts between the terminal, which has the locale's encoding, and keys and values, which are stored as UTF-8."""

import sys
from contextlib import suppress
from typing import Final

# Other encodings lack these characters, or give them two columns.
_ASCII_DRAWING: Final = str.maketrans("─│┌┬┐├┼┤└┴┘█▏░→", "-|+++++++++#|.>")


def locale_encoding() -> str:
    """The encoding of arguments. The locale "C" names none, so it counts as UTF-8."""
    encoding = sys.getfilesystemencoding()
    return "utf-8" if encoding == "ascii" else encoding


def input_text(data: bytes) -> str:
    """Decode a typed line. Do so before parsing it: in GBK or Big5, a character can end with a backslash's byte."""
    return data.decode(locale_encoding(), "surrogateescape")


def key_bytes(text: str) -> bytes:
    """The bytes to store for a typed key or value: UTF-8, and unchanged bytes where the locale could not decode it."""
    return text.encode("utf-8", "surrogateescape")


def key_text(data: bytes) -> str:
    """The argument that names a stored key. If the locale lacks a character, it is the bytes, and is not printable."""
    text, encoding = data.decode("utf-8", "surrogateescape"), sys.getfilesystemencoding()
    with suppress(UnicodeEncodeError):
        return text.encode(encoding, "surrogateescape").decode(encoding, "surrogateescape")
    return data.decode("ascii", "surrogateescape")


def readable(data: bytes) -> str:
    """A stored key or value in one line of a table or a message."""
    from twistedkv.text.printable import printable  # Short commands such as put start faster without it.

    return printable(data)


def displayed(text: str) -> str:
    """``text`` with ASCII in place of the characters that the terminal lacks."""
    if text.isascii():
        return text
    encoding = locale_encoding()
    if encoding != "utf-8":
        text = text.translate(_ASCII_DRAWING).replace("…", "…" if "…".encode(encoding, "ignore") else "...")
    return text.encode(encoding, "backslashreplace").decode(encoding)


def columns(text: str) -> int:
    """How many columns of a terminal ``text`` takes. A Chinese character takes two."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len  # seldom needed

    return cell_len(text)


def padded(text: str, width: int, align: str = "<") -> str:
    """Fill ``text`` with spaces to ``width`` columns. ``align`` is <, > or ^, as in a format string."""
    return format(text, f"{align}{max(1, width + len(text) - columns(text))}") if width else text
