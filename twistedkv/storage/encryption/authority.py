"""Encrypts the key of the CA that members with ``--log-in-storage`` keep in their database."""

from typing import Final

from twistedkv.storage.backend import DamagedError
from twistedkv.storage.keyring import MARK, Keyring, unseal

_PLACE: Final = b"certificate authority"


def seal_authority(keyring: Keyring | None, key: bytes) -> bytes:
    """Encrypt the key of the CA for the database."""
    return key if keyring is None else keyring.seal(key, _PLACE)


def open_authority(keyring: Keyring | None, stored: bytes) -> bytes:
    """Decrypt the result of :func:`seal_authority`.

    Raises:
        BackendError: the encryption key is missing, or the CA is corrupt.
    """
    try:
        return unseal(keyring, stored, _PLACE, "the database") if stored.startswith(MARK) else stored
    except ValueError as error:
        raise DamagedError(f"the database is damaged in the table certificate_authority: {error}") from None


def reseal_authority(keyring: Keyring, stored: bytes) -> bytes:
    """Encrypt the stored key of the CA with the current encryption key, unless that is already the case."""
    return stored if keyring.is_current(stored) else seal_authority(keyring, open_authority(keyring, stored))
