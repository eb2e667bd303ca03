"""The answer to LeaseTimeToLive. It may have millions of keys, so it is encoded and decoded in slices."""

from __future__ import annotations

from typing import Final, NamedTuple

from twistedkv.pb.encode import varint
from twistedkv.pb.fields import fields
from twistedkv.pb.rpc_pb2 import LeaseTimeToLiveResponse
from twistedkv.scheduling.slices import SliceSize, Steps, drained

_RESPONSE: Final = 0x0A  # The tag of LeaseInternalResponse.LeaseTimeToLiveResponse.
_KEY: Final = 0x2A  # The tag of LeaseTimeToLiveResponse.keys.
_EMPTY_HEADER: Final = b"\x0a\x00"


class TimeToLive(NamedTuple):
    """The fields of a ``LeaseTimeToLiveResponse``, without its header."""

    ID: int
    TTL: int
    grantedTTL: int
    keys: list[bytes]

    def encode(self, header: bytes, size: SliceSize) -> Steps[list[bytes]]:
        """The response in parts, beginning with the encoded field ``header``. Empties :attr:`keys`."""
        parts = [header]
        part = LeaseTimeToLiveResponse(ID=self.ID, TTL=self.TTL, grantedTTL=self.grantedTTL)
        keys, size_bytes = list[bytes](), 0
        for key in drained(self.keys):
            if len(keys) >= size.items or size_bytes >= size.bytes:
                part.keys.extend(keys)
                parts.append(part.SerializeToString())
                part, keys, size_bytes = LeaseTimeToLiveResponse(), [], 0
                yield
            keys.append(key)
            size_bytes += len(key)
        part.keys.extend(keys)
        return [*parts, part.SerializeToString()]

    def encode_internal(self, size: SliceSize) -> Steps[list[bytes]]:
        """Like :meth:`encode`, as a ``LeaseInternalResponse`` for another member."""
        # The header must exist, even if empty: an etcd member fills it in for its client, and crashes without it.
        parts = yield from self.encode(_EMPTY_HEADER, size)
        return [bytes([_RESPONSE]) + varint(sum(map(len, parts))), *parts]


def decode_internal(body: bytes, size: SliceSize) -> Steps[TimeToLive]:
    """Decode a ``LeaseInternalResponse``.

    Raises:
        DecodeError: it is malformed.
    """
    response, keys = LeaseTimeToLiveResponse(), list[bytes]()
    paused_at = 0
    for outer, _, first, last in fields(body, 0, len(body)):
        if outer != _RESPONSE:
            continue
        for count, (tag, start, value, end) in enumerate(fields(body, first, last), 1):
            if tag == _KEY:
                keys.append(body[value:end])
            else:
                response.MergeFromString(body[start:end])
            if not count % size.items or end - paused_at >= size.bytes:
                paused_at = end
                yield
    return TimeToLive(response.ID, response.TTL, response.grantedTTL, keys)
