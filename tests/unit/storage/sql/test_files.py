"""The files of an SQLite database: what happens to them while it is open, failed reads, and moves through a crash."""

import contextlib
import errno
import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import sqlite_at
from twistedkv.storage.backend import Batch, Bucket, DamagedError, UnreadableError

RECORDS = {b"name": b"value" * 100_000}


class Crash(BaseException):
    """Ends a move like a power cut."""


class FilesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = self.new_path()
        self.backend = sqlite_at(self.path)
        self.backend.open()
        self.addCleanup(self.backend.close)
        self.backend.write(Batch(records={(Bucket.META, name): value for name, value in RECORDS.items()}))

    def new_path(self) -> Path:
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        return directory / "db"

    def test_changed_while_open(self) -> None:
        """A file that was truncated, deleted or replaced is damage, and nothing counts as durable in it."""
        self.backend.sync()
        self.backend.size()
        for change in (lambda: os.truncate(self.path, 4096), self.path.unlink, self.path.touch):
            change()
            self.assertRaises(DamagedError, self.backend.size)
            self.assertRaises(DamagedError, self.backend.sync)

    def test_shortened_by_checkpoint(self) -> None:
        """If a reader has delayed the end of a defragmentation, another program's checkpoint may shorten the file."""
        self.backend.sync()
        before_bytes = self.path.stat().st_size
        with closing(sqlite3.connect(self.path, isolation_level=None)) as other:
            other.execute("BEGIN")
            other.execute("SELECT 1 FROM revisions").fetchall()
            self.backend.write(Batch(records={(Bucket.META, name): None for name in RECORDS}))
            while not self.backend.defragment():
                pass
            other.execute("COMMIT")
            other.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        self.assertLess(self.path.stat().st_size, before_bytes)
        self.backend.size()
        self.backend.sync()

    def test_failed_reads(self) -> None:
        """Reads that fail everywhere, or now here and now there, may pass. A bad sector does not."""
        self.backend.close()
        read, calls = os.pread, count()

        def fail_if(condition: Callable[[int], bool]) -> None:
            def pread(descriptor: int, size: int, offset: int) -> bytes:
                if condition(offset):
                    raise OSError(errno.EIO, "Input/output error")
                return read(descriptor, size, offset)

            self.patch(os, "pread", pread)

        for condition in (lambda _: next(calls) == 1, lambda _: True):
            fail_if(condition)
            self.assertRaises(UnreadableError, self.backend.files.check_readable)
        fail_if(lambda offset: offset == 0)
        self.backend.files.check_readable()

    def test_crash_during_a_move(self) -> None:
        """Wherever a crash ends setting aside and putting back, the main file still has its -wal file."""
        rename = os.rename
        for renames in range(7):
            path, calls = self.new_path(), count()
            for ending in ("", "-wal"):  # the records are only in the second
                shutil.copy(f"{self.path}{ending}", f"{path}{ending}")

            def crashing(source: str, target: str, calls: count[int] = calls, renames: int = renames) -> None:
                if next(calls) == renames:
                    raise Crash
                rename(source, target)

            files = sqlite_at(path).files
            patch = self.patch(os, "rename", crashing)
            with contextlib.suppress(Crash):
                files.put_back(files.set_aside("1Z"))
            patch.restore()
            found = [self.records_in(Path(each)) for each in (path, *files.kept())]
            self.assertEqual([records for records in found if records], [RECORDS], renames)

    def test_same_time_twice(self) -> None:
        """A clock that was set back does not cost a file that is kept."""
        self.backend.close()
        for _ in range(2):
            self.path.touch()
            self.backend.files.set_aside("1Z")
        self.assertEqual(len(self.backend.files.kept()), 2)

    def records_in(self, path: Path) -> dict[bytes, bytes]:
        with closing(sqlite_at(path)) as backend:
            backend.open()
            return backend.records(Bucket.META)
