"""Words, numbers and quoted strings as Go programs read and print them."""

import re
from typing import Final

QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
"""A pattern for a string in double quotes, which :func:`unescape` decodes."""

# Only these five characters are spaces in Go's regular expressions.
_WORD: Final = re.compile(rf"({QUOTED})|'([^']*)'|(['\"])|([^\t\n\f\r ]+)")
_ESCAPE: Final = re.compile(
    r"\\(?:([abfnrtv\\\"])|x([0-9a-fA-F]{2})|([0-7]{3})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.?))", re.DOTALL
)
_SIMPLE: Final = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True))
_ESCAPED: Final = {character: f"\\{letter}" for letter, character in _SIMPLE.items()}
_MAX_INT64: Final = (1 << 63) - 1


def split_words(line: str) -> list[str]:
    """Split a line into words. A word may be in single quotes, or in double quotes; see :func:`unescape`.

    Source: etcd ``etcdctl/ctlv3/command/util.go``.

    Raises:
        ValueError: there is an invalid escape.
    """
    found = _WORD.findall(line)
    return [
        unescape(quoted) if quoted else bare or literal for quoted, literal, unclosed, bare in found if not unclosed
    ]


def from_unclosed_quote(line: str) -> str:
    """The rest of a line from a quote that is not closed, and that :func:`split_words` skips; empty without one."""
    return next((line[word.start() :] for word in _WORD.finditer(line) if word[3]), "")


def quote(data: bytes) -> str:
    """Quote ``data`` like Go's ``%q``."""
    return '"' + "".join(map(_quote_one, data.decode("utf-8", "surrogateescape"))) + '"'


def unescape(text: str) -> str:
    """Decode a Go string in double quotes.

    Escapes stand for bytes, whatever the encoding of the rest is. So those above 127 become surrogates, which the error
    handler "surrogateescape" encodes.

    Raises:
        ValueError: there is an invalid escape.
    """
    return _ESCAPE.sub(lambda escape: _unescaped(escape).decode("ascii", "surrogateescape"), text[1:-1])


def parse_int(text: str, base: int = 10) -> int:
    """Parse a signed number of 64 bits.

    Raises:
        ValueError: it is not such a number. The message is that of Go's ``strconv.ParseInt``.
    """
    try:
        if not re.fullmatch(r"[+-]?(?!0[xX])[0-9a-zA-Z]+", text):
            raise ValueError
        number = int(text, base)
    except ValueError:
        raise ValueError(f'strconv.ParseInt: parsing "{text}": invalid syntax') from None
    if not -_MAX_INT64 - 1 <= number <= _MAX_INT64:
        raise ValueError(f'strconv.ParseInt: parsing "{text}": value out of range')
    return number


def _unescaped(match: re.Match[str]) -> bytes:
    simple, byte, octal, short, long, wrong = match.groups()
    if simple:
        return _SIMPLE[simple].encode()
    if byte or octal:
        number = int(byte, 16) if byte else int(octal, 8)
        if number < 256:
            return bytes((number,))
    elif wrong is None:
        number = int(short or long, 16)
        if number < 0xD800 or 0xDFFF < number <= 0x10FFFF:
            return chr(number).encode()
    raise ValueError("invalid syntax")


def _quote_one(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:  # This stands for a byte of invalid UTF-8.
        return f"\\x{code - 0xDC00:02x}"
    if character in _ESCAPED:
        return _ESCAPED[character]
    if character.isprintable():
        return character
    if code < 0x20 or code == 0x7F:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
