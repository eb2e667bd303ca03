"""Keys and ranges of keys, as the API writes them."""

from typing import Final

from twistedkv.pb.rpc_pb2 import Compare

FROM_KEY: Final = b"\0"  # As ``range_end``, this means every key from ``key`` on.


def as_bytes(text: str | bytes) -> bytes:
    """A key or value that may be given as a string; strings are encoded as UTF-8.

    Raises:
        TypeError: ``text`` is neither str nor bytes. None would otherwise be written as an empty value.
    """
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, bytes):
        return text
    raise TypeError(f"a key or value must be str or bytes, not {type(text).__name__}")


def prefix_end(prefix: bytes) -> bytes:
    """The ``range_end`` of all keys that start with ``prefix``. Source: etcd ``client/v3/op.go``."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else FROM_KEY


def prefix_range(prefix: str | bytes) -> tuple[bytes, bytes]:
    """Start and end of a prefix. An empty prefix means all keys. The API has no empty key, so they start at ``\\0``."""
    start = as_bytes(prefix)
    return start or b"\0", prefix_end(start)


def created_at(key: bytes, revision: int) -> Compare:
    """A compare that succeeds if ``key`` was created at ``revision``; 0: if it does not exist."""
    return Compare(key=key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=revision)
