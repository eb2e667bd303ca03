"""Converts typed text to bytes, and bytes to text for the terminal, in the locale's encoding.

Arguments and lines of standard input keep their bytes, as in etcdctl. Lines are decoded before they are parsed, because
the second byte of a character in GBK, Big5 or Shift_JIS can be that of a backslash.
"""

import sys
from contextlib import suppress
from typing import Final

import click

_HAS_WARNED: Final = "twistedkv.has_warned_of_encoding"
# Other encodings lack these characters, or give them two columns.
_ASCII_DRAWING: Final = str.maketrans("─│┌┬┐├┼┤└┴┘█▏░→", "-|+++++++++#|.>")


def locale_encoding() -> str:
    """The encoding of arguments. The locale "C" names none, so it counts as UTF-8."""
    encoding = sys.getfilesystemencoding()
    return "utf-8" if encoding == "ascii" else encoding


def typed_text(data: bytes) -> str:
    r"""Decode input. :func:`typed_bytes` restores it, even if it is invalid.

    A script in UTF-8 keeps its escapes. In "中\n", GBK would read the third byte and the backslash as one character.
    """
    text = data.decode(locale_encoding(), "surrogateescape")
    loses_backslash = text.count("\\") < data.count(b"\\") and data.decode(errors="ignore").encode() == data
    if loses_backslash or typed_bytes(text) != data:  # Big5 has two codes for some characters.
        return data.decode("ascii", "surrogateescape")
    return text


def typed_bytes(text: str) -> bytes:
    """The bytes that the user has typed."""
    try:
        return text.encode(locale_encoding(), "surrogateescape")
    except UnicodeEncodeError:  # The C library has decoded the arguments, and knows more characters, such as € in GBK.
        import ctypes  # noqa: TID251 - the function is in Python's stable ABI, and only reads the string

        encode = ctypes.PYFUNCTYPE(ctypes.c_char_p, ctypes.c_wchar_p, ctypes.c_void_p)
        data: bytes | None = encode(("Py_EncodeLocale", ctypes.pythonapi))(text, None)
        if data is None:
            raise
        return data


def key_bytes(text: str) -> bytes:
    """The bytes of a typed key or prefix. Warns once if programs would spell it with other bytes."""
    _warn_if_different(text, "programs that use UTF-8 see another key for a name that is not ASCII")
    return typed_bytes(text)


def permission_bytes(text: str) -> bytes:
    """The bytes of a typed key or prefix in a permission: UTF-8, which programs use. Warns once if ``put`` differs."""
    _warn_if_different(text, "this permission, which is in UTF-8, does not cover the keys that you type here")
    return text.encode("utf-8", "surrogateescape")


def _warn_if_different(text: str, effect: str) -> None:
    typed = typed_bytes(text)
    if typed.isascii() or typed == text.encode("utf-8", "surrogateescape"):
        return
    meta = click.get_current_context().meta
    if not meta.get(_HAS_WARNED):
        meta[_HAS_WARNED] = True
        advice = "to share keys with programs, use a terminal and a locale with UTF-8"
        click.echo(f"Warning: the locale's encoding is {locale_encoding()}, so {effect}; {advice}", err=True)


def as_utf_8(data: bytes) -> bytes:
    """A stored key or value for display. It may have come from a program in UTF-8, or from a terminal like this one.

    Some text is valid in both: 状态 in GBK is two rare characters in UTF-8, for which GBK has no code of two bytes.
    """
    if locale_encoding() == "utf-8" or data.isascii():
        return data
    with suppress(UnicodeDecodeError):
        text = data.decode()
        is_single_byte = len(typed_text(data)) == len(data)  # Text in Latin-1 or KOI8-R is hardly ever valid UTF-8.
        if (
            is_single_byte
            or max(text) >= "\u0800"
            or len(text.encode(locale_encoding(), "backslashreplace")) <= len(data)
        ):
            return data
    with suppress(UnicodeDecodeError):
        return data.decode(locale_encoding()).encode()
    return data


def readable(data: bytes) -> str:
    """A stored key or value in one line of a table or a message."""
    from twistedkv.text.printable import printable  # Short commands such as put start faster without it.

    return printable(as_utf_8(data))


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
