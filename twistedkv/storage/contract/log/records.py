"""The part of the log's contract about durability: what was acknowledged is committed, and is read back unchanged."""

from datetime import timedelta
from time import time  # noqa: TID251 - the server uses the clock of the system

from sqlalchemy import delete, func, select, update

from twistedkv.raft.messages import Entry, HardState, SnapshotMeta
from twistedkv.storage.contract.log.case import LogCase, entries, fill
from twistedkv.storage.sql.log import table
from twistedkv.storage.sql.log.dialect import ROWS_PER_PAGE
from twistedkv.storage.sql.schema import raft_log
from twistedkv.storage.wal.format import RecoveredLog, WALCorruptError


class StoredLogContract(LogCase):
    """Tests creating, writing and reading a log."""

    def test_created_once(self) -> None:
        """A log is created with its first contents, and never overwritten."""
        self.assertFalse(self.location.exists())
        self.assertRaises(FileNotFoundError, self.location.open)
        self.patch(table, "RECORD_BYTES", 1000)
        contents = RecoveredLog(b"meta", SnapshotMeta(4, 1), HardState(1, 2, 5), entries(5, 10, size=400))
        self.location.create(contents)
        self.assertTrue(self.location.exists())
        self.assertRaises(FileExistsError, self.location.create, RecoveredLog(b"other"))
        _, recovered = self.open()
        self.assertEqual(recovered, contents)

    def test_each_append_is_committed(self) -> None:
        """When an append returns, another connection sees it, also if it has begun a segment."""
        wal = self.create(segment_bytes=1200)
        for index in range(1, 6):
            fill(wal, index, index)
            self.assertEqual(self.committed().entries, entries(1, index, size=500), "an append has to be committed")

    def test_any_bytes(self) -> None:
        """Entries may contain any bytes, and are read as ``bytes``."""
        wal = self.create()
        written = [Entry(1, 1, bytes(range(256))), Entry(1, 2, b"\\x00'%s\0\0  "), Entry(1, 3, b"")]
        for entry in written:
            wal.append(None, [entry])
        found = self.committed().entries
        self.assertEqual(found, written)
        self.assertEqual({type(entry.data) for entry in found}, {bytes})

    def test_many_rows(self) -> None:
        """A log is read completely and in order."""
        wal = self.create()
        fill(wal, 1, 2 * ROWS_PER_PAGE)
        wal.close()
        _, recovered = self.open()
        self.assertEqual(recovered.entries, entries(1, 2 * ROWS_PER_PAGE, size=500))

    def test_large_append(self) -> None:
        """An append may be larger than a statement, and keeps its hard state; see ``max_append_bytes``."""
        wal = self.create(segment_bytes=1 << 30)
        large = entries(1, 20, size=1 << 20)
        wal.append(HardState(1, 2, 20), large)
        wal.close()
        _, recovered = self.open()
        self.assertEqual(recovered.hard_state, HardState(1, 2, 20))
        self.assertTrue(recovered.entries == large, "large entries have to be read as they were written")

    def test_missing_rows(self) -> None:
        """A log with missing or corrupt rows is not opened."""
        wal = self.create()
        fill(wal, 1, 20)
        wal.close()
        chosen = raft_log.c.number == 12
        with self.other_transaction() as connection:
            payload = connection.execute(select(raft_log.c.payload).where(chosen)).scalar_one()
            connection.execute(update(raft_log).where(chosen).values(payload=payload[1:]))
        self.assertIn("table raft_log", str(self.assertRaises(WALCorruptError, self.location.open)))
        with self.other_transaction() as connection:
            connection.execute(delete(raft_log).where(chosen))
        self.assertIn("it follows row 11", str(self.assertRaises(WALCorruptError, self.location.open)))

    def test_time_of_the_last_write(self) -> None:
        """The contents say when the log was last written, not when it was opened; see ``unix_time``."""
        wal = self.create()
        before_s = time()
        wal.append(HardState(1, 0, 0), entries(1, 3))
        after_s = time()
        wal.close()
        wal, recovered = self.open()
        wal.close()
        self.assertGreaterEqual(recovered.written_s, before_s - self.clock_error_s)
        self.assertLessEqual(recovered.written_s, after_s + self.clock_error_s)
        last = raft_log.c.number == 2
        with self.other_transaction() as connection:
            written = connection.execute(select(raft_log.c.written).where(last)).scalar_one()
            connection.execute(update(raft_log).where(last).values(written=written - timedelta(hours=1)))
        _, earlier = self.open()
        self.assertAlmostEqual(earlier.written_s, recovered.written_s - 3600, delta=0.001)

    def test_released_rows_are_deleted(self) -> None:
        """The rows that recovery does not need are deleted."""
        wal = self.create()
        fill(wal, 1, 40)
        self.assertEqual(wal.release(40), 0)
        wal.save_snapshot(SnapshotMeta(30, 1))
        for _ in range(wal.release(40)):
            wal.confirm_owner()
        with self.other_transaction() as connection:
            self.assertLess(connection.execute(select(func.count()).select_from(raft_log)).scalar_one(), 25)
        self.assertEqual(self.committed().entries, entries(31, 10, size=500))
