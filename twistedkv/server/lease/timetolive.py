"""The answer to LeaseTimeToLive. It may have millions of keys, so it is encoded in slices."""

from math import ceil
from typing import Final, NamedTuple

from twistedkv.pb.encode import varint
from twistedkv.pb.rpc_pb2 import LeaseTimeToLiveResponse
from twistedkv.scheduling.slices import SliceSize, Steps, drained

_RESPONSE: Final = 0x0A  # The tag of LeaseInternalResponse.LeaseTimeToLiveResponse.
_EMPTY_HEADER: Final = b"\x0a\x00"
# A wait up to this long is not subtracted from a TTL, just as the time on the network is not. Otherwise a TTL would
# lose a whole second whenever two answers on different connections arrive in reverse order.
_JITTER_S: Final = 0.05


def ttl_after(ttl_s: int, waited_s: float) -> int:
    """What is left of a TTL after the leader's answer has waited in this member, rounded down to at least 0."""
    return ttl_s if ttl_s <= 0 else max(ttl_s - ceil(waited_s - _JITTER_S), 0)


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
