"""Encodes and decodes the messages on the two kinds of streams between members.

The message stream carries all kinds of messages, each after its length. The append stream (``msgappv2``) carries
appends and, as an extension, proposals. If an append directly follows the previous one, only its entries and commit
index are sent. Both sides therefore keep track of the term and index of appends, which start at zero for each
connection. Source: etcd ``server/etcdserver/api/rafthttp/{message,msgappv2_codec}.go``.

All numbers are 8 bytes, big-endian.

======================  ===========================================================================================
message stream          length, raftpb.Message; type MsgHeartbeat with from and to 0 is a keepalive
append stream, ``00``   keepalive
append stream, ``01``   count, then count times length and raftpb.Entry; commit index
append stream, ``02``   length, raftpb.Message of type MsgApp, or a proposal
======================  ===========================================================================================
"""

import struct
from collections.abc import Iterator
from enum import StrEnum
from typing import Final

from twistedkv.protocols.http1.bodies import InvalidDataError
from twistedkv.raft.messages import PROPOSALS, Entry, Message, MessageType
from twistedkv.raft.wire import (
    DecodeError,
    EntryEncoder,
    UnknownTypeError,
    decode_entry,
    decode_message,
    encode_message,
)

MAX_FRAME_BYTES: Final = 512 * 1024 * 1024  # etcd rafthttp/message.go, readBytesLimit

_NUMBER = struct.Struct(">Q")
_pack = _NUMBER.pack
_unpack_from = _NUMBER.unpack_from

_ALIVE, _ENTRIES, _MESSAGE = 0, 1, 2
_COUNT_BYTES: Final = 1 + 8  # The size of a frame's type and count.
_MIN_ENTRY_BYTES: Final = 8  # An empty entry still has its length.


class StreamKind(StrEnum):
    """The kinds of streams; the value is part of the URL path."""

    APPENDS = "msgapp"
    MESSAGES = "message"


APPENDS, MESSAGES = StreamKind


class _Pieces:
    """Buffers an incomplete frame, and joins its parts only once there is enough data."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._size = 0
        self.needed = 0  # The number of bytes required to continue.

    def add(self, data: bytes) -> bytes:
        """Add data; returns everything buffered, or nothing if that is still too little."""
        if not self._parts and len(data) >= self.needed:
            return data
        self._parts.append(data)
        self._size += len(data)
        if self._size < self.needed:
            return b""
        joined = b"".join(self._parts)
        self._parts.clear()
        self._size = 0
        return joined

    def keep(self, data: bytes, needed: int) -> None:
        """Put back unused data; ``needed`` bytes are required to continue."""
        self.needed = needed
        if data:
            self._parts.append(data)
            self._size = len(data)


class MessageEncoder:
    """Encodes the message stream.

    Args:
        entry_encoder: encodes log entries; shared by all peers.
    """

    alive = _pack(len(encode_message(Message(MessageType.HEARTBEAT, 0)))) + encode_message(
        Message(MessageType.HEARTBEAT, 0)
    )

    def __init__(self, entry_encoder: EntryEncoder | None = None) -> None:
        self._entry_encoder = entry_encoder

    def encode(self, message: Message) -> bytes:
        encoded = encode_message(message, self._entry_encoder)
        return _pack(len(encoded)) + encoded


class MessageDecoder:
    """Decodes the message stream. Messages of unknown types are ignored, as in etcd."""

    def __init__(self, limit_bytes: int = MAX_FRAME_BYTES) -> None:
        self._limit_bytes = limit_bytes
        self._pieces = _Pieces()

    def feed(self, data: bytes) -> Iterator[Message]:
        """Yield the messages that ``data`` completes. Exhaust the iterator before the next call.

        Raises:
            InvalidDataError: the stream is malformed. Do not use the decoder afterwards.
        """
        data = self._pieces.add(data)
        position, end = 0, len(data)
        needed = 8
        while end - position >= 8:
            (length,) = _unpack_from(data, position)
            if length > self._limit_bytes:
                raise InvalidDataError(f"message too long: {length} bytes")
            needed = 8 + length
            if end - position < needed:
                break
            message = _read_message(data[position + 8 : position + needed])
            position += needed
            needed = 8
            if message is not None and not _says_alive(message):
                yield message
        if end:
            self._pieces.keep(data[position:], needed)


class AppendEncoder:
    """Encodes the append stream."""

    alive = b"\x00"

    def __init__(self, entry_encoder: EntryEncoder | None = None) -> None:
        self._entry_encoder = EntryEncoder() if entry_encoder is None else entry_encoder
        self._term = self._index = 0

    def encode(self, message: Message) -> bytes:
        """Encode the next message.

        Raises:
            ValueError: the message is neither an append nor a proposal.
        """
        entries = message.entries
        if message.type is not MessageType.APPEND:
            if message.type not in PROPOSALS:
                raise ValueError(f"{message.type.name} on the append stream")
        elif message.index == self._index and message.log_term == self._term == message.term:
            self._index += len(entries)
            parts = [b"\x01", _pack(len(entries))]
            for entry in self._entry_encoder.encode(entries) if entries else ():
                parts += (_pack(len(entry)), entry)
            parts.append(_pack(message.commit))
            return b"".join(parts)
        else:
            self._term = message.term
            self._index = entries[-1].index if entries else message.index
        encoded = encode_message(message, self._entry_encoder)
        return b"\x02" + _pack(len(encoded)) + encoded


class AppendDecoder:
    """Decodes the append stream.

    Args:
        local: our member id.
        remote: the sender's member id, which frames of type 1 do not contain.
    """

    def __init__(self, local: int, remote: int, limit_bytes: int = MAX_FRAME_BYTES) -> None:
        self._local = local
        self._remote = remote
        self._limit_bytes = limit_bytes
        self._pieces = _Pieces()
        self._term = self._index = 0
        self._missing = 0  # The number of entries still to come in the current frame.
        self._entries: list[Entry] | None = None  # The entries of the current frame, or None between frames.
        self._entries_bytes = 0

    def feed(self, data: bytes) -> Iterator[Message]:
        """See :meth:`MessageDecoder.feed`."""
        data = self._pieces.add(data)
        position, end = 0, len(data)
        needed = 1
        while position < end:
            if self._entries is None:
                needed, message = self._begin(data, position, end)
            else:
                needed, message = self._decode_entries(self._entries, data, position, end)
            if needed > end - position:
                break
            position += needed
            needed = 1
            if message is not None:
                yield message
        if end:
            self._pieces.keep(data[position:], needed)

    def _begin(self, data: bytes, position: int, end: int) -> tuple[int, Message | None]:
        """Decode a frame, or the start of one with entries; returns the number of bytes used or, if too few, needed."""
        kind = data[position]
        if kind == _ALIVE:
            return 1, None
        if kind not in (_ENTRIES, _MESSAGE):
            raise InvalidDataError(f"unknown frame type {kind} on the append stream")
        if end - position < _COUNT_BYTES:
            return _COUNT_BYTES, None
        (number,) = _unpack_from(data, position + 1)
        if kind == _ENTRIES:
            if number > self._limit_bytes // _MIN_ENTRY_BYTES:
                raise InvalidDataError(f"append with too many entries: {number}")
            self._entries, self._entries_bytes, self._missing = [], 0, number
            return _COUNT_BYTES, None
        if number > self._limit_bytes:
            raise InvalidDataError(f"message too long: {number} bytes")
        needed = _COUNT_BYTES + number
        if end - position < needed:
            return needed, None
        message = _read_message(data[position + _COUNT_BYTES : position + needed])
        if message is not None and message.type in PROPOSALS:
            return needed, message
        if message is None or message.type is not MessageType.APPEND:
            raise InvalidDataError("unexpected message type on the append stream")
        self._term = message.term
        self._index = message.entries[-1].index if message.entries else message.index
        return needed, message

    def _decode_entries(self, entries: list[Entry], data: bytes, position: int, end: int) -> tuple[int, Message | None]:
        """Decode the entries of the current frame, and finally the commit index; returns the same as :meth:`_begin`."""
        start = position
        try:
            while self._missing:
                if end - position < 8:
                    return (position - start) or 8, None
                (length,) = _unpack_from(data, position)
                if length > self._limit_bytes - self._entries_bytes:
                    raise InvalidDataError(f"append longer than {self._limit_bytes} bytes")
                if end - position < 8 + length:
                    return (position - start) or 8 + length, None
                entries.append(decode_entry(data[position + 8 : position + 8 + length]))
                position += 8 + length
                self._entries_bytes += length
                self._missing -= 1
        except DecodeError as error:
            raise InvalidDataError(str(error)) from error
        if end - position < 8:
            return (position - start) or 8, None
        (commit,) = _unpack_from(data, position)
        term, index = self._term, self._index
        self._index += len(entries)
        self._entries = None
        message = Message(MessageType.APPEND, self._local, self._remote, term, term, index, entries or (), commit)
        return position + 8 - start, message


Encoder = MessageEncoder | AppendEncoder
Decoder = MessageDecoder | AppendDecoder


def _read_message(data: bytes) -> Message | None:
    """Decode a message; ``None`` if its type is unknown."""
    try:
        return decode_message(data)
    except UnknownTypeError:
        return None
    except DecodeError as error:
        raise InvalidDataError(str(error)) from error


def _says_alive(message: Message) -> bool:
    return message.sender == message.to == 0 and message.type is MessageType.HEARTBEAT
