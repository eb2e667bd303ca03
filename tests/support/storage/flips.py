"""Flips bits in SQLite files."""

from pathlib import Path
from random import Random


def flip_somewhere(path: Path, dice: Random) -> int:
    """Flip a bit of a byte that is not zero, because most zeros are unused space. Returns the place of the byte."""
    content = bytearray(path.read_bytes())
    while not content[place := dice.randrange(len(content))]:
        pass
    content[place] ^= 1 << dice.randrange(8)
    path.write_bytes(content)
    return place


def flip_text(path: Path, text: bytes) -> None:
    """Flip a bit in the last byte of each occurrence of ``text``."""
    content = path.read_bytes()
    assert text in content
    path.write_bytes(content.replace(text, text[:-1] + bytes([text[-1] ^ 8])))
