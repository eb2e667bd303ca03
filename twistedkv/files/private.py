"""Files and directories that only their owner can access, whatever the umask and the parent directory's mode.

Windows has no such modes. There, new files get the permissions of their directory.
"""

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from twistedkv.files.access import FilePermissions

OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, durably. Does not change existing directories.

    Raises:
        OSError: it cannot be created.
    """
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    for directory in reversed(missing):
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)


def sync_directory(path: Path, sync: Callable[[int], None] | None = None) -> None:
    """Return when the directory's entries are durable. ``sync`` replaces ``os.fsync``."""
    if not hasattr(os, "O_DIRECTORY"):  # Windows cannot open a directory
        return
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


def replace_file(path: Path, content: bytes, mode: int = 0o600, permissions: FilePermissions | None = None) -> None:
    """Replace a file atomically and durably. If ``permissions`` is given, the file gets those instead of ``mode``."""
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)  # A crash may have left this file.
    with replacing(path, temporary) as file:
        file.write(content)
        if permissions is not None:
            permissions.give_to(file)
        else:
            os.fchmod(file.fileno(), mode)


def overwrite_file(path: Path, content: bytes, mode: int | None = None) -> None:
    """Write a file that cannot be replaced, durably but not atomically. It keeps its mode unless one is given.

    The file is cut only afterwards, so a reader never finds it empty, and the old content always fits again.
    """
    # Root must not follow a link that a user has put here. Windows lacks the flag.
    descriptor = os.open(path, os.O_WRONLY | getattr(os, "O_NOFOLLOW", 0))
    try:
        with open(descriptor, "wb") as file:
            before = stat.S_IMODE(os.fstat(descriptor).st_mode)
            after = before if mode is None else mode
            if before & after != before:
                os.fchmod(descriptor, before & after)  # Remove permissions before the new content can be read.
            file.write(content)
            file.truncate()
            if stat.S_IMODE(os.fstat(descriptor).st_mode) != after:
                os.fchmod(descriptor, after)
            os.fsync(descriptor)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def ownership_advice(error: BaseException | None) -> str:
    """The end of a message about ``error``, with both UIDs if another user's file has caused it; otherwise empty."""
    if not isinstance(error, PermissionError) or not isinstance(error.filename, str | Path):
        return ""
    denied = Path(os.path.abspath(error.filename))
    # If the file is missing or hidden, the permissions of a directory above it are the cause.
    path = next(path for path in (denied, *denied.parents) if os.path.exists(path))
    owner, user = path.stat().st_uid, os.geteuid()
    if owner == user:
        return ""
    return (
        f"; {path} belongs to UID {owner}, but this process runs as UID {user}: run it as the owner, or give UID "
        f"{user} access"
    )


def keep_private(path: Path) -> None:
    """Remove other users' permissions from ``path`` and, if it is a directory, from everything in it.

    Ignores missing files, and symbolic links in the directory. Logs a warning for files that belong to another user.
    """
    from twisted.logger import Logger  # This is slow to import, and short commands use only the other functions.

    log = Logger(__name__)
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & OTHERS:
            path.chmod(mode & ~OTHERS)
            log.info("removed other users' access to {path}, which had mode {mode}", path=str(path), mode=oct(mode))
    except FileNotFoundError:
        return
    except PermissionError as error:
        log.warn("cannot remove other users' access to {path}: {error}", path=str(path), error=error.strerror)
    if path.is_dir():
        for child in path.iterdir():
            if not child.is_symlink():
                keep_private(child)
