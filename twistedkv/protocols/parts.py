"""Output that is a list of parts. Parts may be large and shared, so they are copied only when they are sent. No I/O.

Joining the parts of a large response would block the reactor: about 3 s for 500 MB.
"""

from typing import Final

from twistedkv.pb.fields import field_at

type Part = bytes | memoryview

COPIED_BYTES: Final = 16 << 10  # A message up to this size is framed by copying it, which is faster than keeping parts.
# How much of its queued output a connection writes at a time. A full socket leaves at most this much in a buffer.
PIECE_BYTES: Final = 128 << 10

_FIELD_HEAD_BYTES: Final = 20  # The maximum size of a protobuf field's tag and length.


def take(parts: list[Part], size: int) -> list[Part]:
    """Remove the first ``size`` bytes from ``parts``, or all if there are fewer, and return them without copying."""
    for count, part in enumerate(parts):
        if len(part) > size:
            taken = parts[:count]
            view = memoryview(part)
            taken.append(view[:size])
            parts[: count + 1] = (view[size:],)
            return taken
        size -= len(part)
    taken = parts[:]
    parts.clear()
    return taken


def take_fields(parts: list[Part], size: int) -> bytes:
    """Remove and return the protobuf fields that begin in the first ``size`` bytes. They form a valid message."""
    start = b"".join(take(parts, size + _FIELD_HEAD_BYTES))
    parts.insert(0, start)
    end = 0
    while end < min(size, len(start)):
        _, _, end = field_at(start, end)
    return b"".join(take(parts, end))
