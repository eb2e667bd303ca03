"""Decodes the files of ``import`` that are not UTF-8. An encoding is never chosen by what the text looks like."""

import codecs
import io
import re
from typing import Final

from twistedkv.keyspace.parsing import RecordError, Warn
from twistedkv.keyspace.settings import PROPERTY_LINE

ENCODING_ADVICE: Final = "save the file as UTF-8, or name its encoding with `tkv import --encoding`"
_LINE_END: Final = r"\r\n?|\n"

# In Latin-1 text, adjacent non-ASCII characters are letters of one language, or symbols of one kind.
_LETTERS: Final = "äöüßé åäöæøé äöüõ áéíóúýþæöðø àâæçéèêëîïôùûüÿ áàâãçéêíóôõúü áéíóúüñ¡¿ àèéìíòóùçï"
_GROUPS: Final = (
    *(f"{own}{own.upper()}\xb4·©®²\xad" for own in _LETTERS.split()),
    "°ºª±¹²³µ¼½¾\xd7·÷Øø",
    "¢£¤¥¼½¾±",
    "§¶©®",
)
_NOT_LATIN_1: Final = re.compile(
    "[\x80-\x84\x86-\x9f]"  # Control characters other than "next line"; windows-1252 has letters and symbols here.
    "|[Â-Å](?!»)[\xa0-\xbf]"  # Latin letters and symbols in UTF-8.
)
_UNUSUAL_PAIR: Final = re.compile(f"(?=[^\0-\xa0«»]{{2}})(?!{'|'.join(f'[{group}]{{2}}' for group in _GROUPS)}|(.)\\1)")


def is_text_encoding(name: str) -> bool:
    """Whether this names a codec for text files. Python also has others, such as hex, idna and punycode."""
    try:
        return bool(b"\xff".decode(name, "replace"))  # Depending on the version, punycode fails or drops the byte.
    except LookupError, ValueError:
        return False


def transcoded(data: bytes, encoding: str) -> io.BufferedReader:
    """The file in UTF-8, given the name of the text codec that it is in."""
    codec = codecs.lookup(encoding).name
    if codec in ("utf-16", "utf-32") and not data.startswith(tuple("\ufeff".encode(codec + e) for e in ("le", "be"))):
        raise RecordError(f"the file has no byte order mark; use --encoding={codec}-le or --encoding={codec}-be")
    if data.startswith(codecs.BOM_UTF8) and not codec.startswith("utf-8"):
        raise RecordError("line 1 begins with the byte order mark of UTF-8; omit --encoding")
    try:
        data = data.decode(codec).encode(errors="surrogatepass")
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(codec, "replace")
        raise RecordError(f"line {len(re.split(_LINE_END, before))} is not {encoding}") from None
    return io.BufferedReader(io.BytesIO(data), len(data) + 1)


def decode_properties(data: bytes, warn: Warn) -> io.TextIOWrapper:
    """Decode as UTF-8, or else as Latin-1, like ``java.util.PropertyResourceBundle``. Comments may have any bytes."""
    text = re.sub(_LINE_END, "\n", data.removeprefix(codecs.BOM_UTF8).decode("latin-1"))
    settings = PROPERTY_LINE.sub(lambda found: found[0] if found["line"] else "\n" * found[0].count("\n"), text)
    try:
        settings.encode("latin-1").decode()
    except UnicodeDecodeError as error:
        line = settings.count("\n", 0, error.start) + 1
        if data.startswith(codecs.BOM_UTF8):
            raise RecordError(f"line {line} is not UTF-8; {ENCODING_ADVICE}") from None
        if other := next((number for number, each in enumerate(settings.split("\n"), 1) if not _is_latin_1(each)), 0):
            problem = f"the file is neither UTF-8 (see line {line}) nor Latin-1 (see line {other})"
            raise RecordError(f"{problem}; {ENCODING_ADVICE}") from None
        warn(f"the file is not UTF-8, so it is read as Latin-1; if that is wrong, {ENCODING_ADVICE}")
        return io.TextIOWrapper(io.BytesIO(data), "latin-1")
    return io.TextIOWrapper(io.BytesIO(data), "utf-8-sig", "surrogateescape")


def _is_latin_1(line: str) -> bool:
    """Whether a line can be Latin-1. A few unusual pairs can, as in a list of accented letters."""
    others = len(line) - len(line.encode("ascii", "ignore"))
    return not others or (not _NOT_LATIN_1.search(line) and 5 * len(_UNUSUAL_PAIR.findall(line)) < others)
