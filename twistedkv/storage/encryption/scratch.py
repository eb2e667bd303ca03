"""Temporary files that only the process that wrote them can read.

They are read at any offset, so they have AES-CTR instead of AES-GCM; their content has a checksum. The key is random,
and only in memory. A file begins with a random mark of this process, and its own nonce.
"""

import io
import os
import tempfile
from pathlib import Path
from typing import IO, Any, Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from twistedkv.files.private import opener

_KEY: Final = algorithms.AES(os.urandom(32))
_MARK: Final = os.urandom(16)
_HEAD_BYTES: Final = 24
_BLOCK_BYTES: Final = 16


class ScratchFile(io.RawIOBase):
    """The content of an encrypted file. Never overwrite a secret: the new bytes get the same key stream."""

    def __init__(self, file: IO[bytes], nonce: bytes = b"") -> None:
        self._file = file
        self._nonce = nonce or os.urandom(8)
        self._has_head = bool(nonce)
        self._position = 0

    def fileno(self) -> int:
        return self._file.fileno()

    def readable(self) -> bool:
        return True

    writable = seekable = readable

    def close(self) -> None:
        super().close()
        self._file.close()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        size = max(os.fstat(self.fileno()).st_size - _HEAD_BYTES, 0)
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: size}[whence]
        return self._position

    def read_at(self, size: int, offset: int) -> bytes:
        """Like ``os.pread``."""
        return self._crypt(os.pread(self.fileno(), size, _HEAD_BYTES + offset), offset)

    def readinto(self, buffer: Any) -> int:
        data = self.read_at(len(buffer), self._position)
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def write(self, data: Any) -> int:
        if not self._has_head:
            os.pwrite(self.fileno(), _MARK + self._nonce, 0)
            self._has_head = True
        written = os.pwrite(self.fileno(), self._crypt(data, self._position), _HEAD_BYTES + self._position)
        self._position += written
        return written

    def _crypt(self, data: bytes, offset: int) -> bytes:
        block, skipped = divmod(offset, _BLOCK_BYTES)
        stream = Cipher(_KEY, modes.CTR(self._nonce + block.to_bytes(8))).encryptor()
        stream.update(bytes(skipped))
        return stream.update(data)


def temporary_file(is_encrypted: bool, directory: Path | str | None = None, buffer_bytes: int = 1 << 16) -> IO[bytes]:
    """A file without a name, for writing and reading."""
    file = tempfile.TemporaryFile(buffering=0 if is_encrypted else buffer_bytes, dir=directory)  # noqa: SIM115
    return io.BufferedRandom(ScratchFile(file), buffer_bytes) if is_encrypted else file


def create_file(is_encrypted: bool, path: Path) -> IO[bytes]:
    """A private file, for writing."""
    file = open(path, "wb", opener=opener)  # noqa: SIM115 - returned
    return io.BufferedWriter(ScratchFile(file)) if is_encrypted else file


def open_content(path: Path) -> IO[bytes]:
    """Open any file for reading, and decrypt it if this module has written it."""
    file = path.open("rb")
    try:
        head = os.pread(file.fileno(), _HEAD_BYTES, 0)
    except OSError:
        file.close()
        raise
    return io.BufferedReader(ScratchFile(file, head[len(_MARK) :])) if head.startswith(_MARK) else file
