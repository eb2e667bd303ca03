"""Copying a database into an SQL database, and back."""

import signal
from pathlib import Path

from tests.support.storage.databases import OnDatabase, run_python, sqlite_at
from twistedkv.storage import copying
from twistedkv.storage.backend import (
    Backend,
    Batch,
    Bucket,
    OriginRecord,
    RevisionRow,
    RevisionTime,
    TimedBackend,
    pack,
)
from twistedkv.storage.contract import EVERYTHING, put, tombstone
from twistedkv.storage.copying import copy_database, hash_database, is_empty
from twistedkv.storage.memory import MemoryBackend

# Copies the database at the first URL to the second one, and is killed in the middle.
KILLED = """
import os, signal, sys
from twistedkv.app.data.urls import open_backend
from twistedkv.storage import copying
copying._ROWS_AT_A_TIME = 2
source, target = map(open_backend, sys.argv[1:])
source.open()
target.open()
copying.copy_database(source, target, lambda done, last: done < 5 or os.kill(os.getpid(), signal.SIGKILL))
"""


def filled(backend: Backend) -> Backend:
    """Write rows and records of all kinds."""
    rows = [
        put(2, b"a", b"1", lease=-5),
        put(2, b"b" * 5_000, b"\0\xff", sub=1),
        tombstone(3, b"a"),
        *(put(main, b"c") for main in range(4, 20)),
    ]
    records: dict[tuple[Bucket, bytes], bytes | None] = {(bucket, bucket.value.encode()): b"\0" for bucket in Bucket}
    records[Bucket.AUTH_USERS, b"long" * 1_000] = b"name"
    times = [RevisionTime(2, 1_000), RevisionTime(4, 1_005)]
    origins = [OriginRecord(main, main, b"\0\xff") for main in range(2, 9)]
    backend.write(Batch(rows, {**records, (Bucket.META, b"revision"): b"19"}, times, origins))
    return backend


def content(backend: Backend) -> tuple[object, ...]:
    """All rows, records, times and origins."""
    assert isinstance(backend, TimedBackend)
    records = {bucket: backend.records(bucket) for bucket in Bucket}
    times, origins = backend.scan_times(0, 1_000, 1_000), backend.scan_origins(0, 1_000, 1_000)
    return backend.scan(0, EVERYTHING, 1_000), records, times, origins


class CopyCases(OnDatabase):
    """A mixin whose tests copy into its database, in very small batches."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(copying, "_ROWS_AT_A_TIME", 3)
        self.patch(copying, "_RECORDS_AT_A_TIME", 1)
        self.patch(copying, "_TIMES_AT_A_TIME", 1)
        self.progress: list[tuple[int, int]] = []

    def report(self, done: int, last: int) -> None:
        self.progress.append((done, last))

    def open_file(self, path: Path) -> Backend:
        """Open an SQLite database until the end of the test."""
        backend = sqlite_at(path)
        backend.open()
        self.addCleanup(backend.close)
        return backend

    def test_all_kinds(self) -> None:
        """Whatever the kinds of database, the copy has the same content and the same hash."""
        source: Backend = filled(MemoryBackend())
        expected, digest = content(source), hash_database(source, self.report)
        for target in (self.open_file(Path(self.mktemp())), self.open_backend(), self.open_file(Path(self.mktemp()))):
            self.assertTrue(is_empty(target))
            self.progress.clear()
            self.assertEqual(copy_database(source, target, self.report), digest)
            self.assertEqual(self.progress, [(3, 19), (6, 19), (9, 19), (12, 19), (15, 19), (18, 19), (19, 19)])
            self.assertEqual(hash_database(target, self.report), digest)
            self.assertEqual(content(target), expected)
            self.assertFalse(is_empty(target))
            source = target

    def test_error(self) -> None:
        """If the source cannot be read to the end, the target stays empty, and can be used again."""

        class Broken(MemoryBackend):
            def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
                if first > pack(9):
                    raise OSError("unreadable")
                return super().scan(first, last, limit)

        target = self.open_backend()
        self.assertRaises(OSError, copy_database, filled(Broken()), target, self.report)
        self.assertTrue(self.progress)
        self.assertTrue(is_empty(target))
        copy_database(filled(MemoryBackend()), target, self.report)
        self.assertFalse(is_empty(target))

    def test_killed(self) -> None:
        """If the process is killed in the middle, the target stays empty."""
        path = Path(self.mktemp()).absolute()
        source = filled(self.open_file(path))
        before = content(source)
        source.close()
        self.assertEqual(run_python(KILLED, f"sqlite:///{path}", self.storage), (-signal.SIGKILL, ""))
        self.assertTrue(is_empty(self.open_backend()))
        self.assertEqual(content(self.open_file(path)), before)
