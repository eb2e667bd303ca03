"""Decodes the files that users write: imports, configuration files, service files and templates.

A file is in the encoding that its byte order mark names, or else in the given one. Nothing is guessed from its text.
"""

import codecs
from collections.abc import Iterable, Iterator

import webencodings

from twistedkv.files.lines import undecodable_line


class DecodingError(ValueError):
    """A line of a file is not text. ``problem`` says why, and what to do."""

    def __init__(self, line: int, cause: str) -> None:
        self.line = line
        self.problem = f"{cause}; save the file as UTF-8"
        super().__init__(f"line {line}: {self.problem}")


def is_text_encoding(name: str) -> bool:
    """Whether this names a codec for text files. Python also has others, such as hex, idna and punycode."""
    try:
        return bool(b"\xff".decode(name, "replace"))  # Depending on the version, punycode fails or drops the byte.
    except LookupError, ValueError:
        return False


def decode_text(data: bytes) -> str:
    """The text of a whole file. Raises DecodingError."""
    return "".join(decode_pieces([data]))


def decode_pieces(pieces: Iterable[bytes], encoding: str = "UTF-8") -> Iterator[str]:
    """The text of a file that is read in pieces. ``encoding`` is the name of a Python codec. Raises DecodingError."""
    codec, line = codecs.lookup(encoding), 1
    try:
        if codec.name.startswith("utf-32"):  # webencodings would take its byte order mark for that of UTF-16.
            texts = codecs.iterdecode(pieces, encoding)
        else:
            texts, _ = webencodings.iter_decode(pieces, webencodings.Encoding(encoding, codec), "strict")
        for text in texts:
            if (zero := text.find("\0")) >= 0:
                cause = "there is a zero byte, as in binary data, or in UTF-16 without a byte order mark"
                raise DecodingError(line + text.count("\n", 0, zero), cause)
            line += text.count("\n")
            yield text
    except UnicodeDecodeError as error:
        name = encoding if error.encoding in (codec.name, "charmap") else error.encoding.upper()
        raise DecodingError(line + undecodable_line(error) - 1, f"the text is not {name}") from None
