"""The files of an SQLite database, for automatic repair: tests whether they can be read, and renames them.

A database is its main file and its -wal file, which cannot be renamed together. So the -wal file first gets a name of
its own, and :meth:`SQLiteFiles.finish_move` gives it to the main file, wherever a crash has left that.
"""

import errno
import glob
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from sqlalchemy import URL
from twisted.logger import Logger

from twistedkv.files.private import replacing, sync_directory
from twistedkv.storage.backend import DamagedError, UnreadableError
from twistedkv.storage.wal.disk import CHECK_THE_DISK, drop_cache

_BLOCK_BYTES: Final = 64 << 10
_KEPT: Final = ".damaged-"  # In the name of a kept file, this is followed by the time, which ends with Z.
_MOVING: Final = "-wal-moving"  # This is appended to the name of the kept file.

_log = Logger()


class SQLiteFiles:
    """The :class:`~twistedkv.storage.backend.DatabaseFiles` of an SQLite database.

    Args:
        path: the path of the main file.
        lock: locks the database against other members, and returns a descriptor that has the lock until it is closed.
    """

    def __init__(self, path: str, lock: Callable[[], int]) -> None:
        self._path = path
        self._lock = lock
        self._seen: os.stat_result | None = None  # The main file of the open database.
        self._seen_wal: os.stat_result | None = None
        self._is_lost = False  # Whether the main file was found to be deleted or replaced.
        # The size of all pages of the database, including those that are only in the -wal file.
        self._content_bytes = 0

    # --- while the database is open --------------------------------------------------------------------

    def remember(self) -> None:
        """Note the main file, after it was opened or changed."""
        with suppress(OSError):
            found = os.stat(self._path)
            if self._seen is None or os.path.samestat(found, self._seen):
                self._seen = found

    def note_content(self, size_bytes: int) -> None:
        """Note the size of all pages. Any checkpoint may shorten the main file to that, even another program's."""
        self._content_bytes = size_bytes

    def forget(self) -> None:
        """Forget the main file, because the database is closed, and another file may take its place."""
        self._seen = None

    def check_unchanged(self) -> None:
        """Check that the open files keep their names and their length. SQLite would go on with what it has cached.

        Raises:
            DamagedError: another program has deleted, replaced or truncated it.
        """
        if self._seen is None:
            return
        try:
            found = os.stat(self._path)
        except FileNotFoundError:
            self._is_lost = True
            raise DamagedError(f"{self._path} was deleted while the member was using it") from None
        except OSError:  # This error says nothing about the file.
            return
        if not os.path.samestat(found, self._seen):
            self._is_lost = True
            raise DamagedError(f"{self._path} was replaced while the member was using it")
        if found.st_size < min(self._seen.st_size, self._content_bytes):
            raise DamagedError(f"{self._path} was truncated while the member was using it")
        wal = None
        with suppress(OSError):
            with suppress(FileNotFoundError):
                wal = os.stat(f"{self._path}-wal")
            if self._seen_wal and not (wal and os.path.samestat(wal, self._seen_wal)):
                raise DamagedError(f"{self._path}-wal was deleted or replaced while the member was using it")
            self._seen_wal = wal

    def before_close(self, connection: sqlite3.Connection) -> None:
        """Copy a lost database to one of the :meth:`kept` files, because the connection may have the last copy."""
        is_lost, self._is_lost, self._seen_wal = self._is_lost, False, None
        if not is_lost:
            return
        kept = Path(f"{self._path}{_KEPT}{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}")
        unfinished = Path(f"{kept}.new")
        try:
            kept.parent.mkdir(mode=0o700, exist_ok=True)
            connection.rollback()
            with replacing(kept, unfinished), closing(sqlite3.connect(unfinished)) as copy:
                connection.backup(copy)
        except (OSError, sqlite3.Error) as error:
            _log.error("cannot save the lost database as {kept}: {error}", kept=str(kept), error=error)
        else:
            _log.warn("saved the lost database {path} as {kept}", path=self._path, kept=str(kept))

    # --- while it is closed ----------------------------------------------------------------------------

    def check_readable(self) -> None:
        for path in (self._path, f"{self._path}-wal"):
            try:
                _check_readable(Path(path))
            except FileNotFoundError:
                continue
            except OSError as error:
                raise UnreadableError(f"{path} cannot be read: {error.strerror}", advice=CHECK_THE_DISK) from error

    def set_aside(self, stamp: str) -> str:
        kept = f"{self._path}{_KEPT}{stamp}"
        while os.path.exists(kept):  # The clock may have been set back.
            kept = f"{kept.removesuffix('Z')}0Z"
        with self._locked():
            self._move(self._path, kept, kept)
        return kept

    def put_back(self, name: str) -> None:
        with self._locked():
            for ending in ("", "-wal", "-journal"):
                Path(self._path + ending).unlink(missing_ok=True)
            self._move(name, self._path, name)
        Path(f"{name}-lock").unlink(missing_ok=True)

    def kept(self) -> list[str]:
        return sorted(glob.glob(f"{glob.escape(self._path)}{_KEPT}*Z"), reverse=True)

    def url_of(self, name: str) -> str:
        return URL.create("sqlite", database=name).render_as_string()

    def finish_move(self) -> None:
        """Complete a move that was interrupted. The caller has the lock."""
        for moving in glob.glob(f"{glob.escape(self._path)}{_KEPT}*Z{_MOVING}"):
            kept = moving.removesuffix(_MOVING)
            owner = kept if os.path.exists(kept) else self._path
            self._rename(moving, f"{owner}-wal")

    def _move(self, source: str, target: str, kept: str) -> None:
        # The -shm file is only an index, and the -journal file is only used to create the database.
        for ending in ("-shm", "-journal"):
            Path(source + ending).unlink(missing_ok=True)
        Path(f"{target}-shm").unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            self._rename(f"{source}-wal", kept + _MOVING)
        self._rename(source, target)
        self.finish_move()

    def _rename(self, source: str, target: str) -> None:
        os.rename(source, target)
        sync_directory(Path(target).parent)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        lock = self._lock()
        try:
            yield
        finally:
            os.close(lock)


def _check_readable(path: Path) -> None:
    """Raise OSError if the disk fails to read the file, except for bad sectors, which are lasting corruption."""
    first = _failing_blocks(path)
    if not first:
        return
    is_everything = len(first) * _BLOCK_BYTES >= path.stat().st_size
    if is_everything or _failing_blocks(path) != first:
        raise OSError(errno.EIO, os.strerror(errno.EIO))


def _failing_blocks(path: Path) -> list[int]:
    """The offsets of the blocks that cannot be read from the disk. Wrong bytes in the kernel's cache are dropped."""
    drop_cache(path)
    failing = []
    with path.open("rb", buffering=0) as file:
        for offset in range(0, os.fstat(file.fileno()).st_size, _BLOCK_BYTES):
            try:
                os.pread(file.fileno(), _BLOCK_BYTES, offset)
            except OSError:
                failing.append(offset)
    return failing
