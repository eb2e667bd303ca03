"""What every durable log promises, wherever it is stored."""

from typing import TYPE_CHECKING, Any

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.storage.walcase import SMALL, entries, fill
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, SnapshotMeta
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALFailedError
from twistedkv.storage.wal.format import RecoveredLog, WALError

if TYPE_CHECKING:
    _Base = SynchronousTestCase
else:
    _Base = object  # no TestCase, so that trial does not run the mixin itself


class WALContract(_Base):
    """Tests for any :class:`DurableWAL`. Subclasses provide the first three methods."""

    snapshot_indexes = range(1, 20)  # of the snapshots that replace a log of 20 entries

    def create(self, *, segment_bytes: int = SMALL) -> Any:
        """Create and open an empty log with the metadata ``b"meta"``, which replaces the last one."""
        raise NotImplementedError

    def open(self, *, segment_bytes: int = SMALL) -> tuple[Any, RecoveredLog]:
        """Open the log again."""
        raise NotImplementedError

    def crash(self) -> RecoveredLog:
        """What a restart would find if the process crashed now. The log stays usable."""
        raise NotImplementedError

    def test_appended_entries_are_recovered(self) -> None:
        """Entries and hard state survive a crash."""
        wal = self.create()
        wal.append(HardState(1, 2, 0), entries(1, 3))
        wal.append(None, [Entry(2, 4, b"", EntryType.CONF_CHANGE), Entry(2, 5, bytes(1000), EntryType.CONF_CHANGE_V2)])
        wal.append(HardState(2, 2, 5), ())
        warnings = logged_warnings(self)
        recovered = self.crash()
        self.assertEqual(recovered.hard_state, HardState(2, 2, 5))
        self.assertEqual(recovered.entries[:3], entries(1, 3))
        self.assertEqual(recovered.entries[3:], [
            Entry(2, 4, b"", EntryType.CONF_CHANGE),
            Entry(2, 5, bytes(1000), EntryType.CONF_CHANGE_V2),
        ])  # fmt: skip
        self.assertEqual(warnings, [])  # no torn write

    def test_conflicting_suffix_is_replaced(self) -> None:
        """Raft §5.3: entries at existing indexes replace the old ones and all after them."""
        wal = self.create()
        wal.append(None, entries(1, 5))
        wal.append(None, entries(3, 1, term=2))
        self.assertEqual(wal.last_index, 3)
        self.assertEqual(self.crash().entries, entries(1, 2) + entries(3, 1, term=2))

    def test_noted_state_is_written_with_the_next_record(self) -> None:
        """A commit index that was only noted is written with the next record, or when the log is closed."""
        wal = self.create()
        wal.append(HardState(1, 1, 0), entries(1, 2))
        wal.note(HardState(1, 1, 1))
        self.assertEqual(self.crash().hard_state, HardState(1, 1, 0))
        wal.append(None, entries(3, 1))
        self.assertEqual(self.crash().hard_state, HardState(1, 1, 1))
        wal.note(HardState(1, 1, 2))
        wal.close()
        self.assertEqual(self.open()[1].hard_state, HardState(1, 1, 2))

    def test_indexes_must_fit(self) -> None:
        """Gaps, and entries that a snapshot already covers, are rejected without any change."""
        wal = self.create()
        wal.append(None, entries(1, 3))
        wal.save_snapshot(SnapshotMeta(2, 1))
        for wrong in (entries(5, 1), entries(2, 1), [*entries(4, 1), *entries(6, 1)]):
            self.assertRaises(ValueError, wal.append, None, wrong)
        self.assertEqual(self.crash().entries, entries(3, 1))

    def test_closed_log_refuses(self) -> None:
        """A closed log rejects all calls except close()."""
        wal = self.create()
        wal.close()
        wal.close()
        self.assertRaises(WALFailedError, wal.append, None, entries(1, 1))

    def test_second_process_is_rejected(self) -> None:
        """A second process cannot open the log while the first one has it open."""
        wal = self.create()
        self.assertRaises((BackendError, WALError), self.open)
        wal.close()
        self.open()

    def check_any_history(self, data: st.DataObject) -> None:
        """Any sequence of appends, replaced entries, snapshots, releases, crashes and restarts behaves like a list."""
        wal = self.create(segment_bytes=512)
        log: dict[int, Entry] = {}
        snapshot, state, term, released = SnapshotMeta(), HardState(), 1, 0
        for _ in range(data.draw(st.integers(1, 12))):
            last = max(log, default=snapshot.index)
            match data.draw(st.sampled_from(["append", "append", "append", "state", "snapshot", "release", "reopen"])):
                case "append":
                    first = data.draw(st.integers(max(snapshot.index + 1, last - 3), last + 1))
                    term += first <= last
                    new = entries(first, data.draw(st.integers(1, 4)), term, data.draw(st.integers(0, 200)))
                    wal.append(None, new)
                    log = {index: entry for index, entry in log.items() if index < first}
                    log.update((entry.index, entry) for entry in new)
                case "state":
                    state = HardState(term, data.draw(st.integers(0, 3)), snapshot.index)
                    if data.draw(st.booleans()):
                        wal.append(state, ())
                    else:
                        wal.note(state)
                case "snapshot":
                    index = data.draw(st.integers(snapshot.index, last + 3))
                    known = log[index].term if index in log else term
                    snapshot = SnapshotMeta(index, known, ConfState((1, 2), (3,), auto_leave=True))
                    wal.save_snapshot(snapshot)
                    log = {i: entry for i, entry in log.items() if i > index}
                case "release":
                    released += wal.release(data.draw(st.integers(0, last)))
                case _:
                    wal.close()
                    wal, recovered = self.open(segment_bytes=512)
            self.assertEqual(wal.last_index, max(log, default=snapshot.index))
        wal.close()
        wal, recovered = self.open()
        wal.close()
        self.assertEqual(recovered, RecoveredLog(b"meta", snapshot, state, [log[index] for index in sorted(log)], 0))

    def test_large_record_gets_a_larger_segment(self) -> None:
        """A batch larger than a segment is still a single record."""
        wal = self.create()
        wal.append(None, entries(1, 3, size=SMALL))
        self.assertEqual(self.crash().entries, entries(1, 3, size=SMALL))

    def test_snapshot_drops_the_entries_before(self) -> None:
        """After a snapshot, recovery returns only the entries after it."""
        wal = self.create()
        fill(wal, 1, 20)
        meta = SnapshotMeta(15, 1, ConfState((1, 2, 3), (4,), (5,), (6,), True))
        wal.save_snapshot(meta)
        recovered = self.crash()
        self.assertEqual(recovered.snapshot, meta)
        self.assertEqual(recovered.entries, entries(16, 5, size=500))

    def test_snapshot_ahead_of_the_log_replaces_it(self) -> None:
        """Raft §7: after a snapshot that is ahead of its log, a follower continues after the snapshot."""
        wal = self.create()
        fill(wal, 1, 3)
        wal.save_snapshot(SnapshotMeta(10, 2))
        wal.append(None, entries(11, 1, term=2))
        self.assertEqual(self.crash().entries, entries(11, 1, term=2))

    def test_snapshot_of_another_term_replaces_the_log(self) -> None:
        """Raft §7: entries after one that conflicts with the snapshot are dropped, also after a restart."""
        wal = self.create()
        fill(wal, 1, 8)
        wal.save_snapshot(SnapshotMeta(5, 2))
        self.assertEqual(wal.last_index, 5)
        self.assertEqual(self.crash().entries, [])
        wal.append(None, entries(6, 1, term=2))
        self.assertEqual(self.crash().entries, entries(6, 1, term=2))

    def test_replaced_entries_do_not_return(self) -> None:
        """Entries that a snapshot has replaced stay gone after a restart, whichever segments were deleted before."""
        for index in self.snapshot_indexes:
            with self.subTest(index=index):
                wal = self.create()
                fill(wal, 1, 20)
                wal.save_snapshot(SnapshotMeta(index, 2))
                wal.release(index)
                self.assertEqual(self.crash().entries, [])
                wal.append(None, entries(index + 1, 12, term=2, size=500))
                wal.save_snapshot(SnapshotMeta(index + 6, 2))
                wal.release(index + 6)
                self.assertEqual(self.crash().entries, entries(index + 7, 6, term=2, size=500))
                wal.close()

    def test_replaced_entries_keep_no_segment(self) -> None:
        """Repeated snapshots of a log that a new leader has shortened delete its old segments, and add no more."""
        for restarts in (False, True):
            with self.subTest(restarts=restarts):
                wal = self.create()
                fill(wal, 1, 20)
                wal.append(None, entries(3, 1, term=2))
                for _ in range(2):
                    wal.save_snapshot(SnapshotMeta(3, 2))
                if restarts:
                    wal.close()
                    wal, _ = self.open()
                self.assertGreater(wal.release(3), 0)
                for _ in range(3):
                    wal.save_snapshot(SnapshotMeta(3, 2))
                    self.assertEqual(wal.release(3), 0)
                wal.append(None, entries(4, 1, term=2))
                self.assertEqual(self.crash().entries, entries(4, 1, term=2))
                wal.close()

    def test_older_snapshot_is_refused(self) -> None:
        """A snapshot older than the last one is rejected."""
        wal = self.create()
        wal.save_snapshot(SnapshotMeta(5, 1))
        self.assertRaises(ValueError, wal.save_snapshot, SnapshotMeta(4, 1))

    def test_suffix_that_begins_in_a_released_segment(self) -> None:
        """If replaced entries span several segments, the segments before them can still be deleted."""
        wal = self.create()
        fill(wal, 1, 7)
        wal.append(HardState(1, 1, 0), entries(8, 1, size=3500))  # in a segment of its own, whose first index is 8
        for _ in range(3):
            wal.append(None, entries(4, 1, term=2, size=2000))
        wal.append(None, entries(5, 10, term=2))
        wal.save_snapshot(SnapshotMeta(12, 2))
        self.assertGreater(wal.release(12), 0)
        self.assertEqual(self.crash().entries, entries(13, 2, term=2))
