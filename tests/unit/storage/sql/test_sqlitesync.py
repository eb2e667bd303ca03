"""SQLite on a disk that fails a sync."""

import os
from collections.abc import Callable
from pathlib import Path

from sqlalchemy import event
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite, WithBackend, start_python
from twistedkv.storage.backend import Batch, SyncFailedError
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.sql import sqlite

STAY_CONNECTED = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
print(connection.execute("SELECT count(*) FROM revisions").fetchall(), flush=True)
sys.stdin.read()
"""


class FailedSyncTests(WithBackend, OnSQLite, SynchronousTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.rows = [put(main, b"key%d" % main, b"value") for main in (1, 2, 3)]
        self.backend.write(Batch(self.rows[:1]))
        self.backend.sync()

    def break_disk(self) -> Callable[..., None]:
        """Lose the writes to the -wal file and fail its syncs, as /dev/zero does. Returns a function that ends it."""
        (fd,) = (
            int(each.name) for each in Path("/proc/self/fd").iterdir() if each.resolve() == Path(f"{self.path}-wal")
        )
        saved = os.dup(fd)
        self.addCleanup(os.close, saved)
        with open("/dev/zero", "r+b") as zero:
            os.dup2(zero.fileno(), fd)
        pending = [fd]

        def repair(*_: object) -> None:
            while pending:
                os.dup2(saved, pending.pop())

        return repair

    def check(self, call: Callable[[], object]) -> None:
        """Lose one commit, and fail the sync in ``call``. The disk works again immediately afterwards."""
        self.backend.write(Batch(self.rows[1:2]))
        repair = self.break_disk()
        self.backend.write(Batch(self.rows[2:]))
        event.listen(self.backend._engine, "handle_error", repair)
        before = self.path.read_bytes()
        self.assertRaises(SyncFailedError, call)
        for later in (self.backend.sync, self.backend.size, lambda: self.backend.scan(0, EVERYTHING, 9)):
            self.assertRaises(SyncFailedError, later)
        self.backend.close()
        self.assertTrue(self.path.read_bytes() == before)  # no checkpoint has copied the hole
        self.backend.open()
        self.assertEqual(self.backend.scan(0, EVERYTHING, 9), self.rows[:2])

    def test_sync(self) -> None:
        """All later calls fail, and the next start finds the commits before the lost one."""
        self.check(self.backend.sync)

    def test_automatic_checkpoint(self) -> None:
        """The same is true for the checkpoint that follows a write when the -wal file is large."""

        def write() -> None:
            self.patch(sqlite, "CHECKPOINT_BYTES", 1)
            self.backend.write(Batch([put(4, b"key")]))

        self.check(write)

    def test_defragmentation(self) -> None:
        """The same is true for a defragmentation."""
        self.check(self.backend.defragment)

    def test_with_another_program(self) -> None:
        """The lost commit is also noticed if a reader keeps the -shm file in use."""
        with start_python(STAY_CONNECTED, self.path) as other:
            self.assertEqual(other.stdout.readline(), b"[(1,)]\n")
            self.check(self.backend.sync)
