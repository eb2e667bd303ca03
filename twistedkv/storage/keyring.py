"""The keys for encryption at rest, and the format of everything that is encrypted with them.

A *sealed* value has 40 bytes more than its content::

     0   4  MARK
     4   4  ID of the key
     8  12  random salt; HKDF-SHA256 derives the key for AES-256-GCM from it
    20   4  counter; bytes 12 to 24 are the nonce
    24   …  ciphertext and tag

Random nonces would limit a key to 2**32 values. Here, each process begins with a new salt, and takes another one before
the counter ends. So no nonce is used twice, and nothing has to be remembered across a crash.

The *place* of a value is its associated data: the value cannot be opened anywhere else.

Do not give a ``keyring`` parameter a default. Without one, mypy reports any caller that would skip encryption.
"""

import os
from collections.abc import Iterator, Sequence
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from twistedkv.storage.backend import BackendError

MARK: Final = b"\xffenc"  # No UTF-8 text begins with these bytes.
KEY_BYTES: Final = 32
OVERHEAD_BYTES: Final = 40
VALUES_PER_SALT: Final = 1 << 24
META_ENCRYPTION: Final = b"encryption"
"""In ``Bucket.META`` of an encrypted database: the IDs of the keys that its member needs, the current one first."""

_CACHED_SALTS: Final = 4_096


class MissingKeyError(BackendError):
    """Data is encrypted with a key that was not given."""

    def __init__(self, what: str, key_id: str, keyring: Keyring | None) -> None:
        cure = "add --encryption-key-file or --encryption-key-command"
        if keyring is not None:
            cure = f"add that key to {keyring.source}, which has {', '.join(keyring.ids)}"
        super().__init__(f"{what} is encrypted with the key {key_id}; {cure}")


class Keyring:
    """Seals values with the first of its keys, and opens them with any key. All threads may use it at once.

    Args:
        source: where the keys are from, for messages.
    """

    def __init__(self, keys: Sequence[bytes], source: str) -> None:
        self.source = source
        # The keys, by the prefix of the values that they seal.
        self._keys = {MARK + _derive(key, b"id")[:4]: key for key in keys}
        self._prefix = next(iter(self._keys))
        self._ciphers: dict[bytes, AESGCM] = {}
        self._session = self._new_session()

    @property
    def current(self) -> str:
        """The ID of the key that seals."""
        return key_id(self._prefix)

    @property
    def ids(self) -> list[str]:
        """The IDs of all keys."""
        return list(map(key_id, self._keys))

    def adopt(self, other: Keyring) -> None:
        """Seal with the first key of ``other`` from now on. Former keys stay, because a read may be under way."""
        self._keys = self._keys | other._keys
        if other._prefix != self._prefix:
            self._prefix = other._prefix
            self._session = self._new_session()

    def knows(self, data: bytes) -> bool:
        """Whether ``data`` claims to be sealed with one of the keys."""
        return data[:8] in self._keys

    def is_current(self, data: bytes) -> bool:
        """Whether ``data`` claims to be sealed with the current key."""
        return data.startswith(self._prefix)

    def seal(self, content: bytes, place: bytes) -> bytes:
        """Encrypt ``content``, bound to its associated data."""
        head, cipher, counter = self._session
        number = next(counter, None)  # This call is atomic, so no two threads get the same number.
        if number is None:
            self._session = self._new_session()
            while not self.is_current(self._session[0]):  # Another thread has adopted a key meanwhile.
                self._session = self._new_session()
            return self.seal(content, place)
        head += number.to_bytes(4)
        return head + cipher.encrypt(head[12:], content, place)

    def open(self, sealed: bytes, place: bytes) -> bytes:
        """Decrypt the result of :meth:`seal`.

        Raises:
            ValueError: the value was changed, is from another place, or was sealed with none of the keys.
        """
        try:
            cipher = self._ciphers.get(sealed[:20]) or self._cipher(sealed[:20])
            return cipher.decrypt(sealed[12:24], sealed[24:], place)
        except InvalidTag, KeyError, ValueError:
            raise ValueError("it cannot be decrypted, because it was changed or moved") from None

    def _new_session(self) -> tuple[bytes, AESGCM, Iterator[int]]:
        head = self._prefix + os.urandom(12)
        return head, self._cipher(head), iter(range(VALUES_PER_SALT))

    def _cipher(self, head: bytes) -> AESGCM:
        if len(self._ciphers) >= _CACHED_SALTS:
            self._ciphers = {}
        cipher = self._ciphers[head] = AESGCM(_derive(self._keys[head[:8]], head))
        return cipher


def key_id(sealed: bytes) -> str:
    """The ID of the key that a value was sealed with."""
    return sealed[4:8].hex()


def unseal(keyring: Keyring | None, sealed: bytes, place: bytes, what: str) -> bytes:
    """Decrypt a value like :meth:`Keyring.open`, but first check that the keyring has its key.

    Raises:
        MissingKeyError: the key is missing. The message begins with ``what``.
    """
    if keyring is None or not keyring.knows(sealed):
        raise MissingKeyError(what, key_id(sealed), keyring)
    return keyring.open(sealed, place)


def _derive(key: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), KEY_BYTES, None, b"twistedkv " + purpose).derive(key)
