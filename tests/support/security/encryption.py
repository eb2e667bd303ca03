"""Keys for encryption at rest, and a search for what they should hide."""

from base64 import b64encode
from pathlib import Path

from twistedkv.files.private import replace_file
from twistedkv.storage.backend import Backend
from twistedkv.storage.encryption.database import EncryptedBackend
from twistedkv.storage.keyring import Keyring

OLD, NEW = b"o" * 32, b"n" * 32
MARKER = b"a-marker-that-must-be-hidden"


def keyring(*keys: bytes) -> Keyring:
    return Keyring(keys, "the test")


def opened(inner: Backend, *keys: bytes) -> EncryptedBackend:
    backend = EncryptedBackend(inner, keyring(*keys))
    backend.open()
    return backend


def change_key(backend: EncryptedBackend) -> None:
    while not backend.rewrite_some():
        pass
    while not backend.erase_some():
        pass
    backend.forget_former_keys()


def write_keys(path: Path, *keys: bytes) -> str:
    """Write a key file, and return the option for it."""
    replace_file(path, b"".join(b64encode(key) + b"\n" for key in keys))
    return f"--encryption-key-file={path}"


def beginning(key: bytes) -> bytes:
    """Of everything that is encrypted with a key."""
    return keyring(key).seal(b"", b"")[:8]


def files_with(directory: Path, *secrets: bytes) -> list[str]:
    """The files below a directory that contain any of the secrets."""
    contents = ((path, path.read_bytes()) for path in directory.rglob("*") if path.is_file())
    return [str(path) for path, content in contents if any(secret in content for secret in secrets)]
