"""gRPC's encoding of messages, timeouts and status texts.

A message is preceded by 1 byte for the compressed flag and 4 bytes for its length, big-endian. Source: grpc/grpc
``doc/PROTOCOL-HTTP2.md``. Error codes and texts are grpc-go's (``rpc_util.go``, ``internal/transport/http_util.go``).
"""

import re
import zlib
from collections.abc import Iterable
from struct import Struct
from typing import Final

from twistedkv.errors import Code, RPCError

PREFIX: Final = Struct(">BI")  # The compressed flag and the length.
PREFIX_BYTES: Final = PREFIX.size
WHOLE: Final = Struct(">IBIBI")  # The header of a DATA frame, and the prefix of the only message in it.

UNITS_S: Final = {b"n": 1e-9, b"u": 1e-6, b"m": 1e-3, b"S": 1.0, b"M": 60.0, b"H": 3600.0}  # The units of grpc-timeout.
_MAX_TIMEOUT_DIGITS: Final = 8
_GZIP: Final = 31  # This is zlib's wbits for a gzip stream.
_ESCAPED: Final = re.compile(rb"[^ -$&-~]")  # Matches the percent sign and everything except printable ASCII.


def frame_message(message: bytes) -> bytes:
    """Add the prefix to an uncompressed message."""
    return PREFIX.pack(0, len(message)) + message


def frame_messages(messages: Iterable[bytes]) -> list[bytes]:
    """Put the prefix before each of several uncompressed messages, without copying them."""
    pack = PREFIX.pack
    return [part for message in messages for part in (pack(0, len(message)), message)]


class MessageReader:
    """Splits a stream of bytes into messages.

    Args:
        max_message_bytes: limit for a message, both compressed and decompressed.
        gzip: whether grpc-encoding is gzip; otherwise it is identity.
    """

    __slots__ = ("_buffer", "_gzip", "_max_message_bytes")

    def __init__(self, max_message_bytes: int, gzip: bool = False) -> None:
        self._buffer = bytearray()
        self._max_message_bytes = max_message_bytes
        self._gzip = gzip

    def __len__(self) -> int:
        """Number of buffered bytes."""
        return len(self._buffer)

    @property
    def expected_bytes(self) -> int:
        """The size of the next message with its prefix; 0 while that is unknown."""
        return PREFIX_BYTES + int(PREFIX.unpack_from(self._buffer)[1]) if len(self._buffer) >= PREFIX_BYTES else 0

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        self._buffer += data

    def next(self) -> bytes | None:
        """The next message, or None if it is incomplete.

        Raises:
            RPCError: the message is too long, or its compression is invalid.
        """
        buffer = self._buffer
        if len(buffer) < PREFIX_BYTES:
            return None
        flag, size = PREFIX.unpack_from(buffer)
        if flag:
            self._check_flag(flag)
        # This is checked before the message is received, so that a message that is too long is never buffered.
        if size > self._max_message_bytes:
            raise too_long(size, self._max_message_bytes)
        end = PREFIX_BYTES + size
        if len(buffer) < end:
            return None
        message = bytes(memoryview(buffer)[PREFIX_BYTES:end])
        del buffer[:end]
        return self._unpack(message) if flag else message

    def _check_flag(self, flag: int) -> None:
        if flag != 1:
            raise RPCError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")
        if not self._gzip:
            raise RPCError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")

    def _unpack(self, packed: bytes) -> bytes:
        limit = self._max_message_bytes
        unpacker = zlib.decompressobj(_GZIP)
        try:
            message = unpacker.decompress(packed, limit + 1)  # The second argument limits the memory that this takes.
        except zlib.error as error:
            raise RPCError(Code.INTERNAL, f"grpc: failed to decompress the received message {error}") from None
        if len(message) > limit:
            raise RPCError(
                Code.RESOURCE_EXHAUSTED,
                f"grpc: received message after decompression larger than max ({len(message)} vs. {limit})",
            )
        if not unpacker.eof:
            raise RPCError(Code.INTERNAL, "grpc: failed to decompress the received message unexpected EOF")
        return message


def too_long(length: int, limit: int) -> RPCError:
    """The error for a message of ``length`` bytes."""
    return RPCError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({length} vs. {limit})")


def parse_timeout(text: bytes) -> float:
    """Convert a grpc-timeout value, which has at most 8 digits and a unit, to seconds.

    Raises:
        RPCError: the value is malformed.
    """
    digits, unit = text[:-1], text[-1:]
    if unit not in UNITS_S or not digits.isdigit() or len(digits) > _MAX_TIMEOUT_DIGITS:
        raise RPCError(Code.INTERNAL, f"malformed grpc-timeout: {text.decode('ascii', 'backslashreplace')}")
    return int(digits) * UNITS_S[unit]


def encode_status_text(text: str) -> bytes:
    """Encode a grpc-message value: UTF-8, percent-encoded except for printable ASCII."""
    return _ESCAPED.sub(lambda match: b"%%%02X" % match[0][0], text.encode("utf-8", "surrogateescape"))
