"""The format of encrypted backups: MAGIC, 16 random bytes, and sealed parts, each after its length in four bytes.

The place of a part is those random bytes and its number. The first part has the files of the CA, as JSON. The last
part is the only empty one, so nothing can be cut off, moved, or taken from another backup.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, count
from typing import Final

from twistedkv.storage.keyring import OVERHEAD_BYTES, Keyring, unseal

MAGIC: Final = b"twistedkv encrypted 1\n"
AUTHORITY_FILES: Final = ("ca.key", "ca.crt")  # in the order in which they are written

_PART_BYTES: Final = 1 << 20


def sealed_stream(keyring: Keyring, parts: Iterable[bytes], authority: Mapping[str, str]) -> Iterator[bytes]:
    """Encrypt a backup, and include the content of the CA's files, by their names."""
    identity = os.urandom(16)
    yield MAGIC + identity
    small = (part[at : at + _PART_BYTES] for part in parts for at in range(0, len(part), _PART_BYTES))
    for number, part in enumerate(chain([json.dumps(authority).encode()], small, [b""])):
        sealed = keyring.seal(part, b"backup %b %d" % (identity, number))
        yield len(sealed).to_bytes(4) + sealed


def opened_stream(
    keyring: Keyring | None, parts: Iterable[bytes], name: str, authority: dict[str, str]
) -> Iterator[bytes]:
    """Undo :func:`sealed_stream`, and put the CA into ``authority``. A backup without encryption passes unchanged.

    Raises:
        MissingKeyError: the keyring lacks its key.
        ValueError: it is damaged.
    """
    source, buffer = iter(parts), bytearray()

    def has(size: int) -> bool:
        while len(buffer) < size and (part := next(source, None)) is not None:
            buffer.extend(part)
        return len(buffer) >= size

    def take(size: int) -> bytes:
        if size > _PART_BYTES + OVERHEAD_BYTES or not has(size):
            raise ValueError("it ends too early")
        taken = bytes(buffer[:size])
        del buffer[:size]
        return taken

    if not (has(len(MAGIC)) and buffer.startswith(MAGIC)):
        yield bytes(buffer)
        yield from source
        return
    identity = take(len(MAGIC) + 16)[len(MAGIC) :]
    for number in count():
        part = unseal(keyring, take(int.from_bytes(take(4))), b"backup %b %d" % (identity, number), name)
        if not part:
            break
        if number:
            yield part
        else:
            authority.update(json.loads(part))
    if has(1):
        raise ValueError("something follows its end")
