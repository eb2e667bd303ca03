"""Finds the fields of an encoded message without decoding them, so that a large message can be handled in slices.

Source: protobuf.dev, "Encoding".
"""

from typing import Final

from google.protobuf.message import DecodeError

_VARINT, _LENGTH = 0, 2  # These are wire types.
_FIXED_BYTES: Final = {1: 8, 5: 4}  # The size of a value, by its wire type.


def field_at(data: bytes, position: int) -> tuple[int, int, int]:
    """The tag of the field at ``position``, and the start and the end of its value, which may lie beyond ``data``.

    Raises:
        DecodeError: the beginning of the field is malformed or cut off.
    """
    tag, start = _varint_at(data, position)
    if tag & 7 == _LENGTH:
        length, start = _varint_at(data, start)
        return tag, start, start + length
    if tag & 7 == _VARINT:
        return tag, start, _varint_at(data, start)[1]
    if tag & 7 in _FIXED_BYTES:
        return tag, start, start + _FIXED_BYTES[tag & 7]
    raise DecodeError("a field has an unknown wire type")


def _varint_at(data: bytes, position: int) -> tuple[int, int]:
    """The number at ``position``, and its end."""
    number = shift = 0
    for byte in data[position : position + 10]:
        position += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, position
        shift += 7
    raise DecodeError("a number is cut off")
