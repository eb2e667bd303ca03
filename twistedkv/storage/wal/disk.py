"""The system calls of the write-ahead log, as an object that tests can replace."""

import errno
import fcntl
import os
import sys
from contextlib import suppress
from pathlib import Path

CHECK_THE_DISK = "check the disk and its free space; after a failure, its file system may have to be mounted again"

_NO_ALLOCATION = frozenset({errno.EOPNOTSUPP, errno.ENOSYS})
_MARGIN_BYTES = 4096
_ZEROS = bytes(1024 * 1024)


def reserve_nothing(fd: int, offset: int, length: int) -> None:
    """Replaces ``posix_fallocate`` on systems without it."""
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


def sync_fully(fd: int) -> None:
    """Like ``fsync``. On macOS, that leaves the data in the drive's cache, so this also flushes the cache."""
    if (request := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(fd, request)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # Some file systems lack this request.
                raise
    os.fsync(fd)


class Disk:
    """The system calls that fail on a full or broken disk."""

    write = staticmethod(os.pwritev)
    sync = staticmethod(sync_fully)
    sync_data = staticmethod(getattr(os, "fdatasync", sync_fully))
    reserve = staticmethod(getattr(os, "posix_fallocate", reserve_nothing))

    def write_all(self, fd: int, data: bytes, offset: int) -> None:
        """Write all of ``data``, repeating short writes."""
        view = memoryview(data)
        while view:
            written = self.write(fd, [view], offset)
            offset += written
            view = view[written:]

    def allocate(self, fd: int, size: int) -> None:
        """Extend a new file to ``size`` bytes and allocate all its blocks."""
        try:
            self.reserve(fd, 0, size)
        except OSError as error:
            if error.errno not in _NO_ALLOCATION:
                raise
            for offset in range(0, size, len(_ZEROS)):
                self.write_all(fd, _ZEROS[: size - offset], offset)


def drop_cache(path: Path) -> None:
    """Make the next reads of a file come from the disk, except for changes that are still to be written.

    After a failed sync, Linux keeps the pages in its cache and regards them as written. A restarted member would build
    on data that disappears later. Ignores a file that is missing or may not be read.
    """
    if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
        with suppress(FileNotFoundError, PermissionError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_written(path: Path) -> bytes:
    """Read a file, but not the space at its end that is allocated and was never written, which has only zeros.

    The result includes the beginning of that space. If the file system was wrong about it, the caller sees the data.
    """
    with path.open("rb", buffering=0) as file:
        end, size = 0, os.fstat(file.fileno()).st_size
        try:
            while end < size:
                end = file.seek(file.seek(end, os.SEEK_DATA), os.SEEK_HOLE)
        except OSError as error:
            if error.errno != errno.ENXIO:  # ENXIO means that no data follows.
                end = size
    with path.open("rb") as file:
        return file.read(end + _MARGIN_BYTES)


def sync_nothing(fd: object) -> None:
    """Replaces ``fsync`` if durability does not matter."""


class UnsafeDisk(Disk):
    """Never syncs: entries survive the end of the process, but not a power failure."""

    sync = staticmethod(sync_nothing)
    sync_data = staticmethod(sync_nothing)
