"""The lines that ``txn`` and ``watch -i`` read from standard input."""

import io
import re
import select
import string
from contextlib import suppress
from typing import Any, Final

import click

from twistedkv.cli.encoding import input_text
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.gocompat.words import from_unclosed_quote, split_words

_OTHER_SPACE: Final = re.compile(r"(?![\0-\x7f])\s")


class InputLines:
    """Reads lines, and knows without blocking whether more have arrived. The writer may keep its pipe open."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._arrived = io.BytesIO()
        self.number = 0  # The number of the last line that was read.

    def read(self) -> str:
        """The next line with its line break; empty at the end of the input."""
        return typed_line(self.read_bytes())

    def read_bytes(self) -> bytes:
        """Like :meth:`read`, without decoding."""
        self.number += 1
        parts = [self._arrived.readline()]
        while not parts[-1].endswith(b"\n") and (chunk := self._stream.read1()):
            self._arrived = io.BytesIO(chunk)
            parts.append(self._arrived.readline())
        return b"".join(parts)

    def has_more(self) -> bool:
        """Whether other text than white space has arrived, and has not been read."""
        rest = self._arrived.read()
        with suppress(OSError):  # On Windows, select() accepts only sockets.
            while not rest.strip() and select.select([self._stream], [], [], 0)[0]:
                if not (rest := self._stream.read1()):
                    break
        self._arrived = io.BytesIO(rest)
        return bool(rest.strip())


def trimmed(line: str) -> str:
    """A line without the white space at its ends.

    A space that is not ASCII is refused after a word without quotes, because anywhere else it is a part of that word.
    """
    line = line.strip(string.whitespace)
    text = line.strip(string.whitespace + "".join(_OTHER_SPACE.findall(line)))
    if text and text[-1] not in "'\"" and (space := _OTHER_SPACE.match(line.partition(text)[2])):
        hint = "remove it, or put the word in quotes"
        raise CommandError(f"a line ends with the space U+{ord(space[0]):04X}", ExitStatus.INVALID_INPUT, hint)
    return text


def typed_line(data: bytes) -> str:
    """Decode a line, without the byte order mark with which a file may begin."""
    return input_text(data).removeprefix("\ufeff")


def typed_words(line: str) -> list[str]:
    """Split a line as :func:`split_words` does, and warn where the words are not what they seem to be.

    Raises:
        ValueError: there is an invalid escape, or a quote is not closed.
    """
    words = split_words(line)
    if rest := from_unclosed_quote(line):
        raise ValueError(f"the quote {rest[0]} is not closed")
    if (space := _OTHER_SPACE.search(line)) and len(split_words(_OTHER_SPACE.sub(" x", line))) > len(words):
        advice = "put the word in quotes, or separate words with ordinary spaces"
        click.echo(f"Warning: the space U+{ord(space[0]):04X} is a part of its word; {advice}", err=True)
    return words
