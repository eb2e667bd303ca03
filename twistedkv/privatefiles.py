"""Files and directories that only their owner can access, whatever the umask and the parent directory's mode."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from twisted.logger import Logger

OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO

_log = Logger()


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, durably. Does not change existing directories.

    Raises:
        OSError: it cannot be created.
    """
    missing = [each for each in (path, *path.parents) if not each.exists()]
    for each in reversed(missing):
        each.mkdir(mode=0o700, exist_ok=True)
        sync_directory(each.parent)


def sync_directory(path: Path, sync: Callable[[int], None] | None = None) -> None:
    """Return when the directory's entries are durable. ``sync`` replaces ``os.fsync``."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        (sync or os.fsync)(descriptor)
    finally:
        os.close(descriptor)


def opener(path: str, flags: int) -> int:
    """An opener for :func:`open` that creates private files."""
    return os.open(path, flags, 0o600)


@contextmanager
def creating(path: Path, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Open a new file. Its content is durable at the end of the block. If the block fails, the file is deleted.

    Args:
        mode: the umask applies to it.

    Raises:
        FileExistsError: the name is in use, even if only by a symbolic link.
    """
    file = open(path, "xb", opener=partial(os.open, mode=mode))  # noqa: SIM115 - another's file must not be deleted
    try:
        with file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink(missing_ok=True)
        raise


@contextmanager
def replacing(path: Path, temporary: Path) -> Iterator[BinaryIO]:
    """Open a private file that replaces ``path`` atomically and durably, unless the block fails.

    Args:
        temporary: its name until then, in the same directory; see :func:`creating`.
    """
    with creating(temporary) as file:
        yield file
    try:
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def set_access(file: BinaryIO, mode: int, owner: tuple[int, int] | None) -> None:
    """Set the mode of an open file. ``owner`` is a user and a group, which are set as far as permitted.

    It takes no name, because if root does this in a user's directory, that user could put a link there first.
    """
    file.flush()  # a later write would clear the bits for setuid and setgid
    if owner is not None:
        user, group = owner
        # Only root can change the user. In a container that lacks one of the IDs, the error is EINVAL.
        with suppress(OSError):
            os.fchown(file.fileno(), -1, group)
        with suppress(OSError):
            os.fchown(file.fileno(), user, -1)
    os.fchmod(file.fileno(), mode)


def replace_file(path: Path, content: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Replace a file atomically and durably. For ``mode`` and ``owner``, see :func:`set_access`."""
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)  # left by a crash
    with replacing(path, temporary) as file:
        file.write(content)
        set_access(file, mode, owner)


def keep_private(path: Path) -> None:
    """Remove other users' permissions from ``path`` and, if it is a directory, from everything in it.

    Ignores missing files, and symbolic links in the directory. Logs a warning for files that belong to another user.
    """
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & OTHERS:
            path.chmod(mode & ~OTHERS)
            _log.info("removed other users' access to {path}, which had mode {mode}", path=str(path), mode=oct(mode))
    except FileNotFoundError:
        return
    except PermissionError as error:
        _log.warn("cannot remove other users' access to {path}: {error}", path=str(path), error=error.strerror)
    if path.is_dir():
        for each in path.iterdir():
            if not each.is_symlink():
                keep_private(each)
