"""Locks and cleanup after an error, for the commands that work on a stopped member. Everything here blocks."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from twistedkv.app.data.directory import DataDirectory, DataDirectoryError
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.config.sources import ConfigError
from twistedkv.files.private import make_directory
from twistedkv.server.backup.store import BackupError
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.storage.backend import BackendError, DatabaseInUseError
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.format import RecoveredLog, WALError

# The commands for a stopped member report these errors, and OSError, in one line.
DATA_ERRORS: Final = (
    *(BackendError, BackupError, BootstrapError, CertificateFileError, ConfigError),
    *(DataDirectoryError, SnapshotCorruptError, WALError),
)


@contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Create a data directory if necessary, and lock it."""
    directory = DataDirectory(data_dir)
    directory.claim()
    try:
        yield
    finally:
        directory.release()


@contextmanager
def kept_if_complete(path: Path, is_ours: Callable[[str], bool]) -> Iterator[None]:
    """Create a directory, or use an existing one. If the block fails, delete our files that it added."""
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    names_before = set() if missing else {child.name for child in path.iterdir()}
    make_directory(path)
    try:
        yield
    except BaseException:
        for child in path.iterdir():
            if child.name not in names_before and is_ours(child.name):
                _delete(child)
        for directory in missing:
            with suppress(OSError):  # Another program has created a file there.
                directory.rmdir()
        raise


@contextmanager
def unless_running(name: str) -> Iterator[None]:
    """If the block finds the database ``name`` locked, tell the operator to stop its member."""
    try:
        yield
    except DatabaseInUseError as error:
        raise BackendError(f"{name}: a member is running on this database; stop it first") from error


@contextmanager
def locked_wal(location: WALLocation, name: str) -> Iterator[RecoveredLog]:
    """Read a WAL, and keep it locked during the block."""
    with unless_running(name):
        wal, contents = location.open()
    with closing(wal):
        yield contents


def read_wal(location: WALLocation, name: str) -> RecoveredLog:
    """The contents of a WAL that no member uses."""
    with locked_wal(location, name) as contents:
        return contents


def _delete(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()
