"""Keys of records that are too long for an index of the database, such as a user's name of 3,000 bytes.

Such a record is stored under a hash of its key, and its value begins with the key.
"""

from hashlib import sha256

_MARK = b"\0long "  # This is followed by the SHA-256 of the key.
_LENGTH_BYTES = 4


def shorten(key: bytes, value: bytes | None) -> tuple[bytes, bytes | None]:
    """The record to store for a long key. A value of None, which deletes the record, is returned unchanged."""
    prefix = len(key).to_bytes(_LENGTH_BYTES, "big") + key
    return _MARK + sha256(key).digest(), None if value is None else prefix + value


def restore(key: bytes, value: bytes) -> tuple[bytes, bytes]:
    """Undo :func:`shorten`. Any other record is returned unchanged."""
    if key.startswith(_MARK):
        end = _LENGTH_BYTES + int.from_bytes(value[:_LENGTH_BYTES], "big")
        whole = value[_LENGTH_BYTES:end]
        if key == _MARK + sha256(whole).digest():  # Otherwise it is a short key that only looks like a hash.
            return whole, value[end:]
    return key, value
