"""The format of encrypted backups: MAGIC, 16 random bytes, and sealed parts, each after its length in four bytes.

The place of a part is those random bytes and its number. The first part has the files of the CA, as JSON. The last
part is the only empty one, so nothing can be cut off, moved, or taken from another backup.
"""

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, count
from typing import Final

from twistedkv.storage.keyring import OVERHEAD_BYTES, Keyring, unseal

MAGIC: Final = b"twistedkv encrypted 1\n"
AUTHORITY_CERTIFICATES: Final = "ca.crt"
AUTHORITY_KEY: Final = "ca.key"

_PART_BYTES: Final = 1 << 20
_IDENTITY_BYTES: Final = 16
_LENGTH_BYTES: Final = 4


def sealed_stream(keyring: Keyring, parts: Iterable[bytes], authority: Mapping[str, str]) -> Iterator[bytes]:
    """Encrypt a backup, and include the content of the CA's files, by their names."""
    identity = os.urandom(_IDENTITY_BYTES)
    yield MAGIC + identity
    small = (part[at : at + _PART_BYTES] for part in parts for at in range(0, len(part), _PART_BYTES))
    for number, part in enumerate(chain([json.dumps(authority).encode()], small, [b""])):
        sealed = keyring.seal(part, _place(identity, number))
        yield len(sealed).to_bytes(_LENGTH_BYTES) + sealed


def opened_stream(
    keyring: Keyring | None, parts: Iterable[bytes], name: str, authority: dict[str, str]
) -> Iterator[bytes]:
    """Undo :func:`sealed_stream`, and put the CA into ``authority``. A backup without encryption passes unchanged.

    Raises:
        MissingKeyError: the keyring lacks its key.
        ValueError: it is corrupt.
    """
    stream = _Stream(parts)
    if not stream.starts_with(MAGIC):
        yield from stream.rest()
        return
    stream.take(len(MAGIC))
    identity = stream.take(_IDENTITY_BYTES)
    for number in count():
        length = int.from_bytes(stream.take(_LENGTH_BYTES))
        part = unseal(keyring, stream.take(length), _place(identity, number), name)
        if not part:
            break
        if number == 0:
            authority.update(json.loads(part))
        else:
            yield part
    if stream.has(1):
        raise ValueError("something follows its end")


def _place(identity: bytes, number: int) -> bytes:
    return b"backup %b %d" % (identity, number)


class _Stream:
    """Reads exact numbers of bytes from parts of any size."""

    def __init__(self, parts: Iterable[bytes]) -> None:
        self._parts = iter(parts)
        self._buffer = bytearray()

    def has(self, size: int) -> bool:
        """Whether at least ``size`` bytes are left."""
        while len(self._buffer) < size:
            part = next(self._parts, None)
            if part is None:
                return False
            self._buffer.extend(part)
        return True

    def starts_with(self, prefix: bytes) -> bool:
        return self.has(len(prefix)) and self._buffer.startswith(prefix)

    def take(self, size: int) -> bytes:
        """The next ``size`` bytes.

        Raises:
            ValueError: there are fewer.
        """
        is_possible = size <= _PART_BYTES + OVERHEAD_BYTES  # A corrupt length must not fill the memory.
        if not (is_possible and self.has(size)):
            raise ValueError("it ends too early")
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    def rest(self) -> Iterator[bytes]:
        yield bytes(self._buffer)
        yield from self._parts
