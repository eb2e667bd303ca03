"""The interface of a backup store, and its implementation for a directory."""

import errno
import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, Final, Protocol

from twistedkv.files.private import opener, sync_directory
from twistedkv.storage.wal.disk import drop_cache

# This much is written and synced at once. Meanwhile, a sync of the log on the same disk has to wait.
PART_BYTES: Final = 1 << 20
INCOMPLETE: Final = ".part"  # A file has this suffix until it is verified.

# Some network file systems cannot sync directories.
_NOT_SUPPORTED: Final = (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS)
_ADVICE: Final = {
    errno.ENOENT: "check its name, create the directory, or mount its file system",
    errno.ENOTDIR: "set --backup-dir to a directory",
    errno.EACCES: "allow the member's user to write there",
    errno.EPERM: "allow the member's user to write there",
    errno.EROFS: "mount the file system writable; under systemd, add the directory to ReadWritePaths",
    errno.ENOSPC: "free some space there; --backup-keep limits the number of backups",
    errno.EDQUOT: "free some space there; --backup-keep limits the number of backups",
}


class BackupError(Exception):
    """A backup cannot be written or read.

    The message says why and what to do. A repeated failure has the same message.
    """


class DamagedBackupError(BackupError):
    """An object is missing or corrupt. Only this justifies a restore to an earlier point in time."""


class StoreAccessError(BackupError):
    """The backup store has failed, or has denied access. Its objects may be intact."""


class BackupStore(Protocol):
    """A store of named objects in folders.

    Methods raise :class:`BackupError`, and may block for ever. ``str()`` returns the backup location.
    """

    @property
    def wants_compression(self) -> bool:
        """Whether snapshots are compressed here. Snapshots of the other kind are restored, but never deleted."""

    def names(self, folder: str = "", after: str = "") -> list[str]:
        """The names in a folder that sort after ``after``, ascending. ``folder`` is empty or ends with a slash."""

    def size(self, name: str) -> int | None:
        """The bytes that an object takes; None if it does not exist."""

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        """Store an object durably, and verify it. Readers never see a partly written object.

        Args:
            reread: if false, a checksum that the server verifies is enough.
        """

    def read(self, name: str) -> Iterator[bytes]:
        """The content of an object, in parts."""

    def delete(self, name: str) -> None:
        """Delete an object, unless another member has done so."""


class DirectoryStore:
    """A :class:`BackupStore` in an existing directory.

    The directory is never created, because its file system may be unmounted.
    """

    wants_compression = False  # Without compression, etcd's tools can read the snapshots.

    def __init__(self, path: Path) -> None:
        self.path = path

    def __str__(self) -> str:
        return str(self.path)

    def names(self, folder: str = "", after: str = "") -> list[str]:
        with explained(self.path):
            self.path.stat()  # A folder may be missing, but the directory may not.
            with suppress(FileNotFoundError):
                return sorted(name for name in os.listdir(self.path / folder) if name > after)
        return []

    def size(self, name: str) -> int | None:
        with explained(self.path), suppress(FileNotFoundError):
            return (self.path / name).stat().st_size
        return None

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        path = self.path / name
        incomplete = self.path / (name + INCOMPLETE)
        with explained(self.path):
            self._create_folders(name)
            try:
                incomplete.unlink(missing_ok=True)  # A process that was killed may have left the file.
                written = _write_durably(incomplete, parts)
                if digest_of(self.read(name + INCOMPLETE)) != written:  # There is no server that verifies a checksum.
                    raise BackupError(f"{self} returns other data than was written; check the disk")
                incomplete.replace(path)
            finally:
                with suppress(OSError):  # An error here would hide the first error.
                    incomplete.unlink()
            _sync(path.parent)

    def read(self, name: str) -> Iterator[bytes]:
        try:
            with open(self.path / name, "rb") as file:
                yield from parts_of(file)
        except OSError as error:
            kind = DamagedBackupError if isinstance(error, FileNotFoundError) else StoreAccessError
            raise kind(f"cannot read {self.path / name}: {error.strerror}") from error

    def delete(self, name: str) -> None:
        with explained(self.path):
            (self.path / name).unlink(missing_ok=True)

    def _create_folders(self, name: str) -> None:
        """Create the folders in the name of an object, but not the directory itself."""
        folder = self.path
        for part in Path(name).parent.parts:
            folder /= part
            with suppress(FileExistsError):
                folder.mkdir(0o700)
                _sync(folder.parent)


def parts_of(file: IO[bytes]) -> Iterator[bytes]:
    """The rest of a file, in parts."""
    return iter(partial(file.read, PART_BYTES), b"")


def digest_of(parts: Iterable[bytes]) -> bytes:
    """The SHA-256 of all parts."""
    digest = hashlib.sha256()
    for part in parts:
        digest.update(part)
    return digest.digest()


@contextmanager
def explained(directory: Path) -> Iterator[None]:
    """Turn errors of files in this directory into a BackupError."""
    try:
        yield
    except OSError as error:
        advice = _ADVICE.get(error.errno or 0, "check the file system")
        raise StoreAccessError(f"{directory}: {error.strerror or error}; {advice}") from error


def _write_durably(path: Path, parts: Iterable[bytes]) -> bytes:
    """Create a file, and return the SHA-256 of what was written to it."""
    digest = hashlib.sha256()
    with open(path, "xb", opener=opener) as file:  # NFS may report a failed write only at the close.
        for part in parts:
            digest.update(part)
            file.write(part)
            file.flush()
            getattr(os, "fdatasync", os.fsync)(file.fileno())
    with suppress(OSError):  # Dropping the cache is only advice to the kernel.
        drop_cache(path)  # Otherwise the caller would verify the cache instead of the disk.
    return digest.digest()


def _sync(directory: Path) -> None:
    try:
        sync_directory(directory)
    except OSError as error:
        if error.errno not in _NOT_SUPPORTED:
            raise
