"""Files and directories that only their owner can access, whatever the umask and the parent directory's mode."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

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


def replace_file(path: Path, content: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Replace a file atomically and durably. ``owner`` is a user and a group, which are set as far as permitted."""
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)  # left by a crash
    with open(temporary, "xb", opener=opener) as file:
        file.write(content)
        file.flush()
        # Not by name: if root does this in a user's directory, that user could put a link there first.
        for user, group in ((-1, owner[1]), (owner[0], -1)) if owner else ():  # only root can change the user
            with suppress(OSError):  # EINVAL in a container that lacks this ID
                os.fchown(file.fileno(), user, group)
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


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
