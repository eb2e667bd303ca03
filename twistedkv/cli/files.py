"""Files that a command reads or writes. The name ``-`` means standard input or output."""

import errno
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO, Final

STREAM: Final = "-"


@contextmanager
def open_output(name: str) -> Iterator[BinaryIO]:
    """Open a file for writing that only its owner can read. It appears under its name when it is complete and durable.

    Devices and pipes, such as ``/dev/stdout``, are written directly, because replacing them would break the system.
    """
    if name == STREAM:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    path = Path(name)
    if is_device(path):
        with open(path, "wb") as file:
            yield file
        return
    if path.is_dir():  # Fail before the work, not after it.
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), name)
    from twistedkv.files.private import replacing  # slow to import

    with replacing(path, Path(f"{name}.{os.getpid()}.part")) as file:
        yield file


@contextmanager
def seekable_input(name: str) -> Iterator[Path]:
    """The path of a file to read; for ``-`` or a pipe, which can be read only once, that of a private copy."""
    if name != STREAM and not is_device(Path(name)):
        yield Path(name)
        return
    with tempfile.NamedTemporaryFile(prefix="twistedkv-") as copy:
        with nullcontext(sys.stdin.buffer) if name == STREAM else open(name, "rb") as stream:
            shutil.copyfileobj(stream, copy)
        copy.flush()
        yield Path(copy.name)


def is_device(path: Path) -> bool:
    """Whether this is a device or a pipe, which a file must not replace."""
    if path.is_symlink() and path.absolute().is_relative_to("/dev"):  # /dev/stdout may link to an ordinary file.
        return True
    return path.exists() and not path.is_file() and not path.is_dir()
