"""What is specific to SQLite."""

import errno
import mmap
import shutil
import signal
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from math import ceil
from pathlib import Path

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from tests.support.storage.databases import OnSQLite, WithBackend, run_python, sqlite_at, start_python
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put
from twistedkv.storage.sql import sqlite
from twistedkv.storage.sql.dialect import IN_USE
from twistedkv.storage.sql.sqlite import WAL_LIMIT_BYTES, SQLite

OPEN_IN_A_PROCESS = """
import sys
from twistedkv.plugins.sqlite import sqlite
sqlite.make(sys.argv[1]).open()
"""

WRITE_AND_DIE = """
import os, signal, sys
from twistedkv.plugins.sqlite import sqlite
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.contract import put
backend = sqlite.make(sys.argv[1])
backend.open()
for main in range(1, 301):
    backend.write(Batch([put(main, b"key%d" % main)], {(Bucket.META, b"applied"): b"%d" % main}))
os.kill(os.getpid(), signal.SIGKILL)
"""

READ_WITHOUT_END = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], isolation_level=None)
connection.execute("BEGIN")
print(*connection.execute("SELECT count(*) FROM revisions").fetchone(), flush=True)
sys.stdin.read()
"""

REPLACE_AND_STOP = """
import sys
from twistedkv.plugins.sqlite import sqlite
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.contract import put
backend = sqlite.make(sys.argv[1])
backend.open()

def batches():
    for number in range(40):
        rows = [put(main, b"new%d" % main, bytes(10_000)) for main in range(1 + number * 100, 101 + number * 100)]
        yield Batch(rows, {(Bucket.META, b"applied"): b"new"})
    print("middle", flush=True)
    sys.stdin.read()  # until it is killed

backend.replace(batches())
"""


class SQLiteTests(WithBackend, OnSQLite, SynchronousTestCase):
    """The file, its lock and its size."""

    def pragma(self, name: str) -> object:
        """Read a PRAGMA."""
        connection = self.backend._connection
        assert connection is not None
        return connection.exec_driver_sql(f"PRAGMA {name}").scalar_one()

    def test_library_without_json_is_refused(self) -> None:
        """An SQLite library without JSON functions is refused before a file is touched."""
        self.patch(sqlite, "_USE_JSON", sqlite._USE_JSON.replace("json_each", "missing"))
        path = Path(self.mktemp())
        error = self.assertRaises(BackendError, sqlite_at(path).open)
        self.assertIn("without JSON functions", str(error))
        self.assertFalse(path.exists())

    def test_settings(self) -> None:
        """Commits go to a write-ahead log without a sync each; the page cache is limited to 16 MiB."""
        self.assertEqual(self.pragma("journal_mode"), "wal")
        self.assertEqual(self.pragma("synchronous"), 1)
        self.assertEqual(self.pragma("cache_size"), -16 * 1024)
        self.assertEqual(self.pragma("locking_mode"), "normal")

    def test_failed_checkpoint(self) -> None:
        """After it, the member still waits for other programs that lock the database for a moment."""
        connection = self.backend._connection
        assert connection is not None
        driver = connection.connection.driver_connection
        assert isinstance(driver, sqlite3.Connection)
        driver.set_authorizer(
            lambda action, name, *_: sqlite3.SQLITE_DENY if name == "wal_checkpoint" else sqlite3.SQLITE_OK
        )
        self.assertRaises(BackendError, self.backend.sync)
        driver.set_authorizer(None)
        self.assertEqual(self.pragma("busy_timeout"), 5_000)
        self.backend.sync()

    @slow
    def test_another_process_is_refused(self) -> None:
        """A second process that opens the same file gets a one-line error."""
        _, errors = run_python(OPEN_IN_A_PROCESS, self.storage)
        self.assertEqual(errors.splitlines()[-1], f"twistedkv.storage.backend.DatabaseInUseError: {self.url}: {IN_USE}")

    def test_another_name_of_the_same_file_is_refused(self) -> None:
        """A symbolic link to the database counts as the same database."""
        link = Path(self.mktemp()).absolute()
        link.symlink_to(self.path)
        error = self.assertRaises(BackendError, sqlite_at(link).open)
        self.assertEqual(str(error), f"sqlite:///{link}: {IN_USE}")
        self.backend.write(Batch([put(1, b"key")]))

    @slow
    def test_killed_process_loses_nothing(self) -> None:
        """After a process was killed, all batches that it had written are there, and the lock is free."""
        self.backend.close()
        self.assertEqual(run_python(WRITE_AND_DIE, self.storage), (-signal.SIGKILL, ""))
        self.backend.open()
        rows = [put(main, b"key%d" % main) for main in range(1, 301)]
        self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), rows)
        self.assertEqual(self.backend.range_at(b"key9", None, EVERYTHING), rows[8:9])
        self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"300"})

    @slow
    def test_killed_during_a_replacement(self) -> None:
        """If a process is killed near the end of a replacement, the old state is intact."""
        rows = [put(main, b"key%d" % (main % 90), b"old") for main in range(1, 301)]
        self.backend.write(Batch(rows, {(Bucket.META, b"applied"): b"old"}))
        self.backend.sync()
        self.backend.close()
        with start_python(REPLACE_AND_STOP, self.storage) as process:
            try:
                assert process.stdout is not None
                self.assertEqual(process.stdout.readline(), b"middle\n")
            finally:
                process.kill()
        self.assertEqual(process.returncode, -signal.SIGKILL)
        self.assertGreater(Path(f"{self.path}-wal").stat().st_size, 20_000_000)  # 40 MB minus the cache
        self.backend.open()
        self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), rows)
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 90)
        self.assertEqual(self.backend.records(Bucket.META), {b"applied": b"old"})
        self.backend.replace([Batch([put(1, b"new")])])
        self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), [put(1, b"new")])

    def test_full_disk_during_a_replacement(self) -> None:
        """If the disk is full, a replacement leaves the old state, and succeeds once there is space."""
        rows = [put(main, b"key%d" % (main % 90), bytes(500)) for main in range(1, 301)]
        self.backend.write(Batch(rows, {(Bucket.META, b"applied"): b"old"}))
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 90)
        pages = self.pragma("page_count")
        connection = self.backend._connection
        assert connection is not None
        connection.exec_driver_sql(f"PRAGMA max_page_count = {pages}")
        new = [Batch([put(main, b"new%d" % main, bytes(2_000))]) for main in range(1, 301)]
        error = self.assertRaises(BackendError, self.backend.replace, new)
        self.assertEqual(str(error), f"{self.url}: database or disk is full; make room on the disk")
        small = shutil.disk_usage(".")._replace(total=512 << 20, free=3 << 20)
        self.patch(shutil, "disk_usage", lambda _: small)
        error = self.assertRaises(BackendError, self.backend.replace, new)
        self.assertIn("65 MiB must be free, and 3 MiB", str(error))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), rows)
        self.assertEqual(len(self.backend.range_at(b"", FROM_KEY, EVERYTHING)), 90)
        connection.exec_driver_sql("PRAGMA max_page_count = 1000000")
        self.backend.replace(new)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), [batch.rows[0] for batch in new])
        self.assertEqual(self.backend.records(Bucket.META), {})

    @slow
    def test_replacement_leaves_no_large_log(self) -> None:
        """After a large replacement, the next call of size() truncates the -wal file."""
        rows = [put(main, b"key%d" % main, bytes(10_000)) for main in range(1, 5_001)]
        self.backend.replace(Batch(rows[start : start + 500]) for start in range(0, 5_000, 500))
        wal = Path(f"{self.path}-wal")
        self.assertGreater(wal.stat().st_size, 40_000_000)
        self.assertEqual(self.backend.size().total, self.path.stat().st_size)
        self.assertEqual(wal.stat().st_size, 0)

    def test_sync_moves_everything_into_the_file(self) -> None:
        """After a sync, the database file alone contains every batch."""
        self.backend.write(Batch([put(1, b"key", b"needle in the file")], {(Bucket.META, b"applied"): b"needle too"}))
        self.assertNotIn(b"needle in the file", self.path.read_bytes())
        self.backend.sync()
        self.assertIn(b"needle in the file", self.path.read_bytes())
        self.assertIn(b"needle too", self.path.read_bytes())

    def test_size_counts_the_log(self) -> None:
        """The size includes the -wal file. Defragmentation truncates it, so that the size on disk is as reported."""
        wal = Path(f"{self.path}-wal")
        self.backend.write(Batch([put(main, b"key%d" % main, bytes(1_000)) for main in range(1, 3_001)]))
        self.assertGreater(self.backend.size().total, 3_000_000 + wal.stat().st_size)
        self.backend.write(Batch([put(main, b"key", b"") for main in range(3_001, 3_003)]))
        self.backend.compact(3_002, 0, 10_000)
        while not self.backend.defragment():
            self.backend.records(Bucket.META)
        self.assertEqual(wal.stat().st_size, 0)
        self.assertEqual(self.backend.size().total, self.path.stat().st_size)

    def test_defragmentation_does_not_block_other_calls(self) -> None:
        """A large file shrinks in steps; reads and writes in between work normally."""
        rows = [put(main, b"key%d" % (main % 7), bytes(5_000)) for main in range(1, 5_001)]
        self.backend.write(Batch(rows))
        full = self.backend.size().total
        after = 1
        while after:
            _, after = self.backend.compact(5_000, after, 5_000)
        steps, sizes = 0, []
        while not self.backend.defragment():
            steps += 1
            self.backend.write(Batch([put(5_000 + steps, b"new", b"%d" % steps)]))
            self.assertEqual(len(self.backend.scan(0, EVERYTHING, 100)), 7 + steps)
            sizes.append(self.backend.size().in_use)
        self.assertGreater(steps, 5)
        self.assertLess(self.backend.size().total, full // 20)
        self.assertEqual(self.backend.size().total, self.path.stat().st_size)
        self.assertLess(max(sizes), full // 20)

    def test_defragmentation_frees_the_space_between_rows(self) -> None:
        """Deleting every second row frees half of the file. The other rows stay, and a repetition adds no page."""
        rows = [put(main, b"key%d" % (main % 2 * main), b"%300d" % main) for main in range(1, 6_001)]
        self.backend.write(Batch(rows))
        while self.backend.compact(6_000, 0, 5_000)[1]:
            pass
        sizes = [self.backend.size().in_use]
        for _ in range(2):
            while not self.backend.defragment():
                pass
            sizes.append(self.path.stat().st_size)
        self.assertLess(sizes[1], 0.65 * sizes[0])
        self.assertLessEqual(sizes[2], sizes[1])
        self.assertEqual(self.backend.scan(0, EVERYTHING, 6_000), [*rows[::2], rows[-1]])
        self.backend.quick_check()

    def test_defragmentation_succeeds_without_room_to_repack(self) -> None:
        """A reader keeps the -wal file from being truncated, and the disk has no room for a larger one."""
        self.backend.write(Batch([put(main, b"key") for main in range(1, 9)]))
        self.backend.compact(8, 0, 100)
        with closing(sqlite3.connect(self.path, isolation_level=None)) as reader:
            reader.execute("BEGIN").execute("SELECT 1 FROM revisions").fetchall()
            self.patch(sqlite, "WAL_LIMIT_BYTES", 0)
            self.patch(sqlite, "ROOM_BYTES", 1 << 60)
            self.assertTrue(self.backend.defragment())

    def test_file_without_auto_vacuum_is_converted(self) -> None:
        """A database without incremental vacuum is rewritten once, and can then shrink like any other."""
        self.backend.close()
        self.path.unlink()
        with closing(sqlite3.connect(self.path)) as connection:
            connection.execute("PRAGMA auto_vacuum = NONE")
            connection.execute("CREATE TABLE old (data)")
            connection.execute("DROP TABLE old")
        self.backend.open()
        self.backend.write(Batch([put(main, b"key", bytes(5_000)) for main in range(1, 2_001)]))
        after = 1
        while after:
            _, after = self.backend.compact(2_000, after, 5_000)
        while not self.backend.defragment():
            self.backend.records(Bucket.META)
        self.assertLess(self.path.stat().st_size, 200_000)
        self.backend.write(Batch([put(main, b"key", bytes(5_000)) for main in range(2_001, 4_001)]))
        self.backend.compact(4_000, 0, 5_000)
        self.assertFalse(self.backend.defragment())

    def test_log_stays_bounded(self) -> None:
        """The size of the -wal file is limited, however much is written."""
        for start in range(1, 12_001, 1_000):
            self.backend.write(Batch([put(main, b"key", bytes(3_000)) for main in range(start, start + 1_000)]))
        self.assertLess(Path(f"{self.path}-wal").stat().st_size, WAL_LIMIT_BYTES)


class SQLiteReaderTests(WithBackend, OnSQLite, SynchronousTestCase):
    """Other programs that use the database of a running member."""

    def setUp(self) -> None:
        """Open a database and lower the limit for the -wal file to 1 MB."""
        self.patch(sqlite, "WAL_LIMIT_BYTES", 1_000_000)
        self.patch(sqlite, "BUSY_TIMEOUT_S", 0.01)
        super().setUp()
        self.wal = Path(f"{self.path}-wal")
        self.backend.write(Batch([put(1, b"key")]))

    def connect(self) -> sqlite3.Connection:
        """Connect like another program, without waiting for locks."""
        other = sqlite3.connect(self.path, timeout=0, isolation_level=None)
        self.addCleanup(other.close)
        return other

    def write_much(self, first: int) -> Batch:
        """Write 3 MB."""
        batch = Batch([put(main, b"key%d" % main, bytes(3_000)) for main in range(first, first + 1_000)])
        self.backend.write(batch)
        return batch

    def test_others_read_at_any_time(self) -> None:
        """Other programs can read at any time, even during a transaction, and see everything committed before it."""
        other = self.connect()

        def count() -> int:
            (rows,) = other.execute("SELECT count(*) FROM revisions").fetchone()
            return int(rows)

        def batches() -> Iterator[Batch]:
            yield Batch([put(1, b"new"), put(2, b"new")])
            self.assertEqual(count(), 1)
            yield Batch([put(3, b"new")])

        self.assertEqual(count(), 1)
        self.backend.replace(batches())
        self.assertEqual(count(), 3)
        with closing(sqlite3.connect(":memory:")) as copy:
            other.backup(copy)
            self.assertEqual(copy.execute("SELECT count(*) FROM revisions").fetchone(), (3,))

    def test_others_cannot_write(self) -> None:
        """Other programs can never write, whatever the member did last, and the member is not affected."""
        other = self.connect()
        for act in (
            lambda: self.backend.write(Batch([put(2, b"key")])),
            self.backend.sync,
            self.backend.defragment,
            self.backend.size,
            lambda: self.backend.compact(1, 0, 10),
            lambda: self.backend.scan(0, EVERYTHING, 10),
        ):
            act()
            for change in ("DELETE FROM revisions", "VACUUM", "PRAGMA journal_mode = DELETE", "BEGIN EXCLUSIVE"):
                error = self.assertRaises(sqlite3.OperationalError, other.execute, change)
                self.assertEqual(str(error), "database is locked")

    def test_another_writer_delays_the_next_batch(self) -> None:
        """If another program gets the lock between two transactions, the next batch waits until it is released."""
        connection = self.backend._connection
        assert connection is not None
        connection.exec_driver_sql("PRAGMA busy_timeout = 10")  # in ms; otherwise each attempt takes 5 s
        other = self.connect()
        connection.rollback()  # releases the lock, as happens briefly between two transactions
        other.execute("BEGIN IMMEDIATE")
        batch = Batch([put(2, b"key")])
        for _ in range(2):
            error = self.assertRaises(BackendError, self.backend.write, batch)
            self.assertEqual(str(error), f"{self.url}: another program has locked this database")
            self.assertEqual(len(self.backend.scan(0, EVERYTHING, 10)), 1)
        other.execute("ROLLBACK")
        self.backend.write(batch)
        self.assertEqual(len(self.backend.scan(0, EVERYTHING, 10)), 2)
        self.assertRaises(sqlite3.OperationalError, other.execute, "BEGIN IMMEDIATE")

    def test_long_read_transaction(self) -> None:
        """During a long read transaction the -wal file grows, which is logged; afterwards it is truncated."""
        reader = start_python(READ_WITHOUT_END, self.path)
        self.addCleanup(reader.communicate)
        assert reader.stdout is not None
        self.assertEqual(reader.stdout.readline(), b"1\n")
        with capturedLogs() as events:
            for first in range(2, 5_002, 1_000):
                self.write_much(first)
                self.backend.sync()
                size = self.backend.size()
        self.assertGreater(self.wal.stat().st_size, 15_000_000)
        self.assertEqual(size.held, self.wal.stat().st_size)
        self.assertGreater(size.total, size.held + 15_000_000)
        warnings = [formatEvent(event) or "" for event in events]
        self.assertEqual(len(warnings), 2, warnings)  # at 4 MB, and again when the size has doubled
        for warning in warnings:
            self.assertIn(f" MB, because process {reader.pid} has an open read transaction", warning)

        self.patch(sqlite, "ROOM_BYTES", 1 << 62)  # the disk is almost full
        error = str(self.assertRaises(BackendError, self.write_much, 5_002))
        self.assertIn(f"no room for a larger -wal file, and process {reader.pid} has an open read", error)
        self.assertIn(f"at least {ceil(self.wal.stat().st_size / (1 << 20)) + (1 << 42)} MiB must be free", error)

        reader.communicate()
        size = self.backend.size()
        self.assertEqual((size.held, size.total), (0, self.path.stat().st_size))
        self.assertEqual(self.wal.stat().st_size, 0)
        self.write_much(5_002)
        self.assertEqual(len(self.backend.scan(0, EVERYTHING, 10_000)), 6_001)

    def test_disk_without_room_for_a_checkpoint(self) -> None:
        """If the full disk keeps the -wal file large, the warning says so, and blames no other process."""
        self.connect().execute("BEGIN").execute("SELECT * FROM revisions").fetchall()
        self.write_much(2)
        self.patch(SQLite, "_free_bytes", lambda _: 1_000_000)
        with capturedLogs() as events:
            self.backend.size()
        self.assertIn("because the disk has no room to copy", formatEvent(events[0]) or "")

    def test_start_after_a_crash_on_a_full_disk(self) -> None:
        """A killed member may leave a large -wal file. The next start empties it, even if the disk is almost full."""
        self.connect().execute("BEGIN").execute("SELECT * FROM revisions").fetchall()
        self.write_much(2)
        copy = Path(self.mktemp()).absolute()
        for ending in ("", "-wal"):
            shutil.copy(f"{self.path}{ending}", f"{copy}{ending}")
        self.patch(sqlite, "ROOM_BYTES", 1 << 62)
        backend = sqlite_at(copy)
        self.addCleanup(backend.close)
        backend.open()
        self.assertEqual(len(backend.scan(0, EVERYTHING, 10_000)), 1_001)

    def test_sync_with_a_reader(self) -> None:
        """Data that a reader keeps in the -wal file is durable after a sync: copies of both files contain it."""
        self.connect().execute("BEGIN").execute("SELECT * FROM revisions").fetchall()
        self.backend.write(Batch([put(2, b"key")]))
        before = self.wal.stat().st_size
        self.backend.sync()
        self.assertGreater(self.wal.stat().st_size, before)  # because of the commit that syncs the file
        self.assertEqual(self.backend.size().held, self.wal.stat().st_size)

    def test_without_shared_memory(self) -> None:
        """On a file system without shared memory the member works, but other programs cannot read the database."""
        self.backend.close()

        def refuse(descriptor: int, length: int) -> None:
            raise OSError(errno.ENODEV, "No such device")

        self.patch(mmap, "mmap", refuse)
        with capturedLogs() as events:
            self.backend.open()
        self.assertIn("its file system has no shared memory", formatEvent(events[0]) or "")
        self.backend.write(Batch([put(2, b"key")]))
        self.assertFalse(Path(f"{self.path}-shm").exists())
        self.assertRaises(sqlite3.OperationalError, self.connect().execute, "SELECT * FROM revisions")
