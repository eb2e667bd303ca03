"""The IDs of leases that belong to one key, as the HTTP API and the client library grant them for a TTL.

The upper half of such an ID is a hash of the key. So each member and each client recognises the lease without any
record, and can tell it from a lease that a program has granted for its own purposes.

The lower half differs for each lease. If the ID depended only on the key, a late revocation of one holder's lease would
delete the next holder's lock.
"""

from hashlib import blake2b
from typing import Final

_UNIQUE_BITS: Final = 32


def own_lease_id(key: bytes, unique: bytes) -> int:
    """An ID for a lease of this key. ``unique`` has to be different for each lease."""
    return _mark_of(key) << _UNIQUE_BITS | _hash(unique)


def is_own_lease(key: bytes, lease_id: int) -> bool:
    """Whether a lease was granted for this key alone."""
    return lease_id >> _UNIQUE_BITS == _mark_of(key)


def _mark_of(key: bytes) -> int:
    """The upper half of a key's lease IDs: a hash of 31 bits, so that the ID is positive.

    It is never 0, which all small IDs of other clients would match.
    """
    return _hash(key) >> 1 or 1


def _hash(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=_UNIQUE_BITS // 8).digest())
