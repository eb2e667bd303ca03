"""Truncating the log in memory and on disk."""

from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import FaultyDisk, HeldWorker
from tests.support.protocols.fakes import slicer_on
from twistedkv.config.memory import MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, HardState, Ready, Snapshot, SnapshotMeta
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence import walcompaction as logcompaction
from twistedkv.server.persistence import walwriter
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.files import WAL, RecoveredLog

COUNT, CATCH_UP = 20, 5


class WALCompactorTests(SynchronousTestCase):
    """A log of small entries, truncated on disk every twenty entries, with five kept in memory."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.directory = Path(self.mktemp())
        self.disk = FaultyDisk()
        self.wal = WAL.create(self.directory, b"", segment_bytes=1 << 12, disk=self.disk, keyring=None)
        self.addCleanup(self.wal.close)
        self.worker = HeldWorker()
        self.failures: list[object] = []
        self.writer = self.new_writer()
        self.log = RaftLog()
        self.slicer = slicer_on(self.clock)
        self.syncs: list[Deferred[None]] = []
        self.waits = False  # for whoever syncs the database
        self.database_bytes = 0
        self.compactor = self.new_compactor()

    def new_compactor(self) -> WALCompactor:
        return WALCompactor(
            self.log, self.writer, COUNT, CATCH_UP, self.make_durable, lambda: self.database_bytes, self.slicer
        )

    def new_writer(self) -> WALWriter:
        return WALWriter(
            self.wal,
            self.worker,  # type: ignore[arg-type]
            self.clock,
            Metrics(),
            lambda: None,
            self.failures.append,
        )

    def make_durable(self) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self.syncs.append(done)
        if not self.waits:
            done.callback(None)
        return done

    def apply(self, count: int, size_bytes: int = 100) -> None:
        """Append, commit and apply entries, one per batch."""
        log = self.log
        for _ in range(count):
            index = log.last_index + 1
            entry = Entry(1, index, bytes(size_bytes))
            log.append([entry])
            ready = Ready(None, HardState(1, 0, index), [entry], None, [entry], [], [], [], True)
            self.writer.append(ready, lambda _: None)
            log.commit_to(index)
            log.applied_to(index)
            self.compactor.applied(size_bytes)
            self.compactor.check(index, lambda index=index: SnapshotMeta(index, 1, ConfState((1,))))  # type: ignore[misc]

    def test_cancelled(self) -> None:
        """A task that is stopped while it waits for a truncation does not go on. A later truncation works."""
        self.apply(3)
        self.waits = True
        meta = SnapshotMeta(3, 1, ConfState((1,)))
        truncating = Deferred.fromCoroutine(self.compactor.truncate(meta))
        truncating.cancel()
        self.failureResultOf(truncating, CancelledError)
        self.waits = False
        self.successResultOf(self.compactor.truncate(meta))
        self.assertEqual(self.reopen().snapshot.index, 3)

    def reopen(self) -> RecoveredLog:
        """Close the log on disk, and read it again."""
        self.wal.close()
        self.wal, recovered = WAL.open(self.directory, segment_bytes=1 << 12, disk=self.disk, keyring=None)
        self.addCleanup(self.wal.close)
        return recovered

    def restart(self, *, keep_previous: bool) -> None:
        """Continue as a new process, whose database has everything."""
        recovered = self.reopen()
        self.log = RaftLog(recovered.entries, recovered.snapshot.index, recovered.snapshot.term)
        self.log.commit_to(self.log.last_index)
        self.log.applied_to(self.log.last_index)
        self.writer = self.new_writer()
        self.compactor = WALCompactor(
            self.log,
            self.writer,
            COUNT,
            CATCH_UP,
            self.make_durable,
            lambda: 0,
            self.slicer,
            keep_previous=keep_previous,
        )

    def begins(self) -> int:
        """The index after which the log on disk starts."""
        return self.reopen().snapshot.index

    def test_memory_limit_by_entries(self) -> None:
        """The log in memory keeps between one and two times the configured number of entries."""
        for _ in range(10):
            self.apply(7)
            held = self.log.last_index - self.log.compacted
            self.assertTrue(CATCH_UP <= held <= 2 * CATCH_UP, held)

    def test_memory_limit_by_bytes(self) -> None:
        """Fewer entries are kept in memory if they are large."""
        self.patch(logcompaction, "CATCH_UP_BYTES", 1000)
        self.compactor = self.new_compactor()
        self.apply(3, 400)
        self.assertEqual(self.log.last_index - self.log.compacted, 2)
        self.apply(1, 5000)
        self.assertEqual(self.log.last_index - self.log.compacted, 0)

    def test_hold(self) -> None:
        """While snapshots are being sent, the log in memory is not truncated, but the one on disk is."""
        first, second = self.compactor.hold(), self.compactor.hold()
        self.apply(30)
        self.compactor.release_hold(first)
        self.apply(30)
        self.assertEqual(self.log.compacted, 0)
        self.assertEqual(len(self.syncs), 3)
        second.index = 20
        self.apply(1)
        self.assertEqual(self.log.compacted, 20)
        self.compactor.release_hold(second)
        self.apply(1)
        self.assertEqual(self.log.last_index - self.log.compacted, CATCH_UP)

    def test_a_hold_beyond_the_log(self) -> None:
        """A new leader may remove entries that the follower had acknowledged, before the hold is released."""
        hold = self.compactor.hold()
        self.apply(30)
        hold.index = self.log.last_index + 3
        self.apply(1)
        self.assertEqual(self.log.last_index - self.log.compacted, CATCH_UP)

    def test_a_hold_is_limited(self) -> None:
        """A snapshot whose delivery hangs keeps no more entries than the limit, or than the database has bytes."""
        self.patch(logcompaction, "HELD_BYTES", 10_000)
        self.compactor.hold()
        self.apply(100, 1000)
        self.assertLessEqual(self.log.size_bytes, 12_000)
        self.database_bytes = 200_000
        self.compactor.hold()
        self.apply(100, 1000)
        self.assertGreater(self.log.size_bytes, 100_000)

    def test_a_hold_fits_the_memory_limit(self) -> None:
        """A hold keeps at most a quarter of the memory limit, however large the database is."""
        self.compactor.memory, self.database_bytes = MemoryAccount(MemoryLimit(40_000)), 1 << 30
        self.compactor.hold()
        self.apply(100, 1000)
        self.assertLessEqual(self.log.size_bytes, 12_000)

    def test_entries_are_freed_in_slices(self) -> None:
        """Each turn frees a limited number of entries and bytes of what has piled up."""
        self.slicer.size, self.slicer.budget_s, self.slicer.pause_s = SliceSize(4, 1_000), 0, 1
        hold = self.compactor.hold()
        self.apply(8)
        self.apply(2 + CATCH_UP, 900)
        self.compactor.release_hold(hold)
        self.compactor.trim(self.log.last_index)
        for expected in (4, 8, 9, 10, 10):
            self.assertEqual(self.log.compacted, expected)
            self.clock.advance(1)

    def test_large_batches_are_written_on_the_thread(self) -> None:
        """The reactor's thread waits neither for a large write nor for a new segment."""
        self.patch(walwriter, "INLINE_BYTES", 1_000)
        self.worker.held = True
        inline = []
        for index, size in enumerate((900, 1_100, 900, 900, 900, 900), 1):
            self.writer.average_sync_s = 0
            ready = Ready(None, None, [Entry(1, index, bytes(size))], None, [], [], [], [], True)
            inline.append(self.writer.append(ready, lambda _: None))
            while self.worker.queue:
                self.worker.step()
        self.assertEqual((inline, self.wal.last_index), ([True, False, True, False, True, True], 6))

    def test_entries_that_are_not_applied_are_kept(self) -> None:
        """Only entries that Raft has returned as committed are dropped, and repeating it drops nothing more."""
        self.apply(8)
        self.compactor.trim(100)
        self.assertEqual(self.log.compacted, 3)
        self.compactor.trim(8)
        self.assertEqual(self.log.compacted, 3)
        self.compactor.trim(2)
        self.assertEqual(self.log.compacted, 3)

    def test_disk_limit_by_entries(self) -> None:
        """After the configured number of entries, the log on disk drops those that are durable in the database."""
        self.apply(COUNT - 1)
        self.assertEqual(self.syncs, [])
        self.apply(1)
        self.assertEqual(len(self.syncs), 1)
        self.apply(COUNT + 5)
        self.assertEqual(len(self.syncs), 2)
        self.assertEqual(self.begins(), 2 * COUNT)

    def test_previous_part_on_disk(self) -> None:
        """With a database server, the log keeps the entries before the last snapshot until there is another one."""
        self.compactor = WALCompactor(
            self.log, self.writer, COUNT, CATCH_UP, self.make_durable, lambda: 0, self.slicer, keep_previous=True
        )
        self.apply(COUNT + 5)
        self.assertEqual(self.begins(), 0)

    def test_previous_part_is_deleted_later(self) -> None:
        """After three snapshots, the log starts after the second one."""
        self.compactor = WALCompactor(
            self.log, self.writer, COUNT, CATCH_UP, self.make_durable, lambda: 0, self.slicer, keep_previous=True
        )
        self.apply(3 * COUNT + 5)
        self.assertEqual(self.begins(), 2 * COUNT)

    def test_previous_part_with_restarts(self) -> None:
        """If the member is always restarted before the second snapshot, the log does not grow without limit, and still
        has as many entries as a database server may lose."""
        for _ in range(12):
            self.restart(keep_previous=True)
            self.apply(COUNT - 1)
            kept = len(self.reopen().entries)
            self.assertTrue(min(COUNT, self.log.last_index) <= kept < 5 * COUNT, kept)

    def test_large_entries_with_restarts(self) -> None:
        """The size limit includes what earlier processes have written."""
        self.patch(logcompaction, "WAL_BYTES", 10_000)
        for _ in range(12):
            self.restart(keep_previous=False)
            self.apply(4, 1000)
        self.assertLess(len(self.reopen().entries), 20)

    def test_disk_limit_by_bytes(self) -> None:
        """A log that exceeds the size limit is truncated earlier."""
        self.patch(logcompaction, "WAL_BYTES", 3000)
        self.compactor = self.new_compactor()
        self.apply(8, 1000)
        self.assertGreaterEqual(len(self.syncs), 2)

    def test_limit_on_a_small_volume(self) -> None:
        self.patch(self.wal, "scale", 3000 / logcompaction.WAL_BYTES)
        self.compactor = self.new_compactor()
        self.apply(8, 1000)
        self.assertGreaterEqual(len(self.syncs), 2)

    def test_limit_of_a_remote_log(self) -> None:
        """A log on a server is kept shorter, so that a standby can read it fast."""
        self.patch(logcompaction, "REMOTE_WAL_BYTES", 3000)
        self.compactor = self.new_compactor()
        self.apply(8, 1000)
        self.assertEqual(self.syncs, [])
        self.patch(self.wal, "is_remote", True)
        self.compactor = self.new_compactor()
        self.apply(1, 1000)
        self.assertEqual(len(self.syncs), 1)

    def test_one_at_a_time(self) -> None:
        """While the database syncs and the log is truncated, no other truncation starts."""
        self.waits = True
        self.apply(3 * COUNT)
        self.assertEqual(len(self.syncs), 1)
        self.syncs[0].callback(None)
        self.apply(1)
        self.assertEqual(len(self.syncs), 2)
        self.syncs[1].callback(None)
        self.assertEqual(self.begins(), 3 * COUNT + 1)

    def test_a_failed_sync_of_the_database(self) -> None:
        """If the database cannot be synced, the log is kept, and truncated after as many entries again."""
        self.waits = True
        self.apply(COUNT)
        self.syncs[0].errback(BackendError("no room"))
        self.apply(COUNT - 1)
        self.assertEqual(len(self.syncs), 1)
        self.waits = False
        self.apply(1)
        self.assertEqual(len(self.syncs), 2)
        self.assertEqual(self.begins(), 2 * COUNT)

    def test_a_full_disk(self) -> None:
        """If the disk is full, the log remains unchanged."""
        self.waits = True
        self.apply(COUNT)
        self.disk.full = True
        self.syncs[0].callback(None)
        self.disk.full = False
        self.apply(COUNT)
        self.syncs[1].callback(None)
        self.assertEqual(self.begins(), 2 * COUNT)
        self.assertEqual(self.failures, [])

    def restore(self) -> None:
        """Replace the log with a snapshot from the leader, at index 1000."""
        meta = SnapshotMeta(1000, 3, ConfState((1,)))
        self.log.restore(Snapshot(meta))
        self.log.snapshot = None
        self.log.applied_to(1000)
        self.wal.save_snapshot(meta)
        self.compactor.restored()
        self.compactor.trim(1000)
        self.assertEqual(self.log.compacted, 1000)

    def test_after_a_snapshot_from_the_leader(self) -> None:
        """Entries are counted from the snapshot on."""
        self.apply(COUNT - 2)
        self.restore()
        self.apply(COUNT - 1)
        self.assertEqual(self.syncs, [])
        self.apply(1)
        self.assertEqual(len(self.syncs), 1)
        self.assertEqual(self.begins(), 1000 + COUNT)

    def test_a_snapshot_from_the_leader_during_a_sync(self) -> None:
        """The log no longer has the entries to be deleted, and entries are counted from the snapshot on."""
        self.waits = True
        self.apply(COUNT)
        self.restore()
        self.syncs[0].callback(None)
        self.apply(COUNT - 1)
        self.assertEqual(len(self.syncs), 1)
        self.assertEqual(self.begins(), 1000)
