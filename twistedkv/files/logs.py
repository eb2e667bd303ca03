"""Log files that this process rotates, or another program such as logrotate. All calls block."""

import os
import select
import stat
import time
from contextlib import suppress
from threading import RLock
from typing import Final

from twisted.logger import Logger

from twistedkv.files.private import opener, ownership_advice

CREATE_WAIT_S: Final = 0.05  # The time that logrotate gets to create the new file. It fails if the file exists.
_APPEND: Final = os.O_WRONLY | os.O_APPEND  # Without O_APPEND, a write after a truncation leaves NUL bytes.

_log = Logger()


class WriteError(OSError):
    """A write has failed after ``written_bytes``."""

    written_bytes = 0


class AppendedFile:
    """Appends to the file at a path. After that was moved, it uses the new file, or the old one if it cannot.

    Args:
        rotation: the size in bytes at which the file is rotated, and the number and the age in seconds of the old files
            to keep. 0 means no limit.
        restricts: make an existing file private if everybody has access to it.
        owner: the user that this process is about to become. It gets a new file, because logrotate copies the owner.

    Attributes:
        external_rotations: how often this object has found that something else had moved or truncated the file.
    """

    def __init__(
        self, path: str, rotation: tuple[int, int, int] | None = None, *, restricts: bool = False, owner: int = -1
    ) -> None:
        self._path = os.path.abspath(path)
        self._max_bytes, self._max_files, self._max_age_s = rotation or (0, 0, 0)
        self._restricts = restricts
        self._root = os.stat("/")
        self._lock = RLock()
        self._size_bytes = 0
        self._begun = b""  # The part of a line with which the file ends after a failed write.
        self.external_rotations = 0
        self._is_outdated = False  # Whether the new file could not be opened.
        if owner >= 0:
            with suppress(OSError), open(path, "xb", opener=opener) as created:
                os.fchown(created.fileno(), owner, -1)
        self._descriptor = self._open()

    def write(self, data: bytes | str) -> None:
        """Append ``data``; text in UTF-8.

        Raises:
            WriteError: counts only whole lines as written. A line that was begun is continued when it is passed again.
                It is not removed before the file is closed, because log shippers read a truncated file anew.
        """
        encoded = data.encode() if isinstance(data, str) else data
        with self._lock:
            self.follow()
            if self._max_bytes and self._size_bytes >= self._max_bytes:
                self._begin_next()
            skipped_bytes = len(self._begun) if encoded.startswith(self._begun) else 0
            self._begun = b""
            try:
                write_all(self._descriptor, encoded[skipped_bytes:])
            except WriteError as error:
                self._seen = os.fstat(self._descriptor)  # On a full disk, the attempt has changed the file's time.
                self._size_bytes += error.written_bytes
                end = skipped_bytes + error.written_bytes
                error.written_bytes = encoded.rfind(b"\n", 0, end) + 1
                self._begun = encoded[error.written_bytes : end]
                raise
            self._size_bytes += len(encoded) - skipped_bytes

    def ends_within_line(self) -> bool:
        """Whether the last line is incomplete, as after a power failure."""
        with suppress(OSError):
            if self._size_bytes:
                with open(self._path, "rb") as file:
                    return os.pread(file.fileno(), 1, self._size_bytes - 1) != b"\n"
        return False

    def flush(self) -> None:
        """Do nothing, because there is no buffer."""

    def follow(self) -> None:
        """Notice a rotation by another program, and open the new file."""
        with self._lock:
            ours = os.fstat(self._descriptor)
            if ours.st_size < self._size_bytes or is_emptied(ours, self._seen):
                self.external_rotations += 1
                self._begun = b""
            self._size_bytes = ours.st_size
            if not self._is_moved(ours):
                return
            if not self._is_outdated:
                self.external_rotations += 1
                if not os.access(self._path, os.W_OK):
                    time.sleep(CREATE_WAIT_S)  # noqa: TID251 - any thread may log, and this happens once in a rotation
            try:
                self._reopen()
            except OSError as error:
                if not self._is_outdated:
                    self._is_outdated = True  # This comes first, because the message may be written to this file.
                    reason = f"{error.strerror}{ownership_advice(error)}"
                    _log.error("cannot open {path}; still writing to the old file: {why}", path=self._path, why=reason)

    def rotate(self) -> None:
        """Start a new file. The old one gets the suffix ``.1``."""
        with self._lock:
            self._begin_next()

    def close(self) -> None:
        """Close the file."""
        self._close(self._descriptor)

    def _close(self, descriptor: int) -> None:
        begun, self._begun = self._begun, b""
        if begun:
            with suppress(OSError):  # A pipe or an append-only file cannot be truncated.
                os.ftruncate(descriptor, os.fstat(descriptor).st_size - len(begun))
        os.close(descriptor)

    def _open(self) -> int:
        # In a directory like /tmp, Linux refuses O_CREAT for another user's file.
        descriptor = opener(self._path, _APPEND if os.path.exists(self._path) else _APPEND | os.O_CREAT)
        found = self._seen = os.fstat(descriptor)
        self._size_bytes = found.st_size
        if self._restricts and stat.S_ISREG(found.st_mode) and found.st_mode & stat.S_IRWXO:
            with suppress(OSError):
                os.fchmod(descriptor, 0o600)
        return descriptor

    def _reopen(self) -> None:
        former, self._descriptor = self._descriptor, self._open()
        self._is_outdated = False
        self._close(former)

    def _is_moved(self, ours: os.stat_result) -> bool:
        try:
            found = os.stat(self._path)
        except FileNotFoundError:
            return os.path.samestat(os.stat("/"), self._root)  # After a chroot, the path has another meaning.
        except OSError:  # After a change of user, the directory may be inaccessible.
            return False
        # In a daemon, /dev/stdout becomes /dev/null.
        return not os.path.samestat(found, ours) and not stat.S_ISCHR(found.st_mode)

    def _begin_next(self) -> None:
        path, ours = self._path, os.fstat(self._descriptor)
        directory, name = os.path.split(path)
        with suppress(OSError):  # The log continues in the open file.
            if not stat.S_ISREG(ours.st_mode) or not os.path.samestat(os.stat(path), ours):
                return
            names = (other.rpartition(".") for other in os.listdir(directory))
            numbers = [int(end) for start, _, end in names if start == name and end.isdecimal() and end[0] != "0"]
            # If the file cannot be renamed, as at a mount point, the older ones must stay.
            os.rename(path, f"{path}.rotating")
            for number in sorted(numbers, reverse=True):
                age_s = time.time() - os.lstat(f"{path}.{number}").st_mtime  # noqa: TID251 - files have real times
                if 0 < self._max_files <= number or 0 < self._max_age_s < age_s:
                    os.remove(f"{path}.{number}")
                else:
                    os.rename(f"{path}.{number}", f"{path}.{number + 1}")
            os.rename(f"{path}.rotating", f"{path}.1")
            self._reopen()
            os.fchmod(self._descriptor, stat.S_IMODE(ours.st_mode))


def is_emptied(found: os.stat_result, earlier: os.stat_result) -> bool:
    """Whether a file was truncated since ``earlier``, and is still empty. It may have been empty before."""
    return stat.S_ISREG(found.st_mode) and not found.st_size and found.st_mtime_ns != earlier.st_mtime_ns


def write_all(descriptor: int, data: bytes) -> None:
    """Write all of ``data``, and wait for the reader if necessary. Raises :class:`WriteError`."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:  # Another process that shares standard output has made it non-blocking.
            poll = select.poll()
            poll.register(descriptor, select.POLLOUT)
            poll.poll()
        except OSError as cause:
            error = WriteError(*cause.args)
            error.written_bytes = len(data) - len(rest)
            raise error from None
