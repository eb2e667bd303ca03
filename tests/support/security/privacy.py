"""Checks file permissions, for tests of files that a member creates."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def umask(mask: int) -> Iterator[None]:
    """Set the process's umask inside the ``with`` block."""
    before = os.umask(mask)
    try:
        yield
    finally:
        os.umask(before)


def open_to_others(top: Path) -> dict[str, str]:
    """All files and directories in ``top``, including itself, that other users can access, with their modes."""
    modes = {str(path): stat.S_IMODE(path.lstat().st_mode) for path in (top, *top.rglob("*")) if not path.is_symlink()}
    return {path: oct(mode) for path, mode in modes.items() if mode & 0o077}
