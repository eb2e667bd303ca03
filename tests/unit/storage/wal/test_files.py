"""The write-ahead log: acknowledged entries survive, and damage is detected."""

import os
import re
import shutil
from contextlib import chdir

from hypothesis import given
from hypothesis import strategies as st

from tests.support.examples import examples
from tests.support.logs import logged_warnings
from tests.support.selection import slow
from tests.support.storage.walcase import SMALL, WALCase, entries, fill
from tests.support.storage.walcontract import WALContract
from twistedkv.raft.messages import Entry, HardState, SnapshotMeta
from twistedkv.storage.wal.base import WALMissingError
from twistedkv.storage.wal.disk import UnsafeDisk
from twistedkv.storage.wal.files import WAL, CorruptEndError, RecoveredLog, WALCorruptError


class WALContractTests(WALCase, WALContract):
    """The contract on files."""

    @examples(10)
    @given(st.data())
    def test_any_history(self, data: st.DataObject) -> None:
        """Any history is recovered."""
        self.check_any_history(data)


class CreationTests(WALCase):
    def test_new_log_is_empty(self) -> None:
        """A new log contains only its metadata."""
        self.assertFalse(WAL.exists(self.directory))
        self.create()
        self.assertTrue(WAL.exists(self.directory))
        self.assertEqual(self.crash(), RecoveredLog(metadata=b"meta"))

    def test_log_is_not_created_twice(self) -> None:
        """Creating a log never overwrites an existing one."""
        wal = self.create()
        wal.append(None, entries(1, 1))
        wal.close()
        self.assertRaises(FileExistsError, WAL.create, self.directory, b"other", keyring=None)
        self.assertEqual(self.open()[1].entries, entries(1, 1))

    def test_missing_log_is_not_opened(self) -> None:
        """Opening a missing log fails, and does not create the directory."""
        self.assertRaises(FileNotFoundError, WAL.open, self.directory, keyring=None)
        self.assertFalse(self.directory.exists())

    def test_directory_is_private(self) -> None:
        """Other users cannot read the log."""
        self.create()
        self.assertEqual(self.directory.stat().st_mode & 0o777, 0o700)
        self.assertEqual(self.files()[0].stat().st_mode & 0o777, 0o600)

    def test_writes_are_measured(self) -> None:
        """The duration of the last write and of its fdatasync are known, and written bytes are counted."""
        wal = self.create()
        before = wal.bytes_written
        wal.append(None, entries(1, 1))
        measured = wal.write_s, wal.sync_s
        wal.note(HardState(0, 0, 1))
        self.assertEqual((wal.write_s, wal.sync_s), measured)
        self.assertGreater(min(measured), 0)
        self.assertGreater(wal.bytes_written, before)


class SegmentTests(WALCase):
    def test_lost_segments(self) -> None:
        """The loss of any segment is noticed. Releasing segments and changing the working directory are no loss."""
        wal = self.create()
        fill(wal, 1, 40)
        wal.save_snapshot(SnapshotMeta(20, 1))
        self.assertGreater(wal.release(20), 0)
        for path in self.files():
            away = path.rename(self.mktemp())
            self.assertRaises(WALMissingError, wal.check_files)
            os.utime(shutil.copy(away, path), (1, 1))
            self.assertRaises(WALMissingError, wal.check_files)
            away.rename(path)
        with chdir("/"):
            wal.check_files()
        os.truncate(self.files()[0], 100)
        self.assertRaises(WALMissingError, wal.check_files)

    def test_full_segment_is_followed_by_another(self) -> None:
        """A long log has several files, and is read as a whole."""
        fill(self.create(), 1, 40)
        self.assertGreater(len(self.files()), 4)
        self.assertEqual(self.files()[0].name, "0000000000000000-0000000000000001.wal")
        self.assertEqual({path.stat().st_size for path in self.files()}, {SMALL})
        recovered = self.crash()
        self.assertEqual(recovered.entries, entries(1, 40, size=500))
        self.assertEqual(recovered.hard_state, HardState(1, 1, 39))

    def test_release_deletes_what_recovery_does_not_need(self) -> None:
        """Segments before the snapshot are deleted, and recovery still works."""
        wal = self.create()
        fill(wal, 1, 40)
        before = len(self.files())
        self.assertEqual(wal.release(40), 0)  # no snapshot covers any of it
        wal.save_snapshot(SnapshotMeta(30, 1))
        self.assertEqual(wal.release(20), before - len(self.files()))
        self.assertGreater(wal.release(1000), 0)
        recovered = self.crash()
        self.assertEqual((recovered.metadata, recovered.snapshot), (b"meta", SnapshotMeta(30, 1)))
        self.assertEqual(recovered.hard_state, HardState(1, 1, 39))
        self.assertEqual(recovered.entries, entries(31, 10, size=500))

    def test_released_log_continues_after_a_restart(self) -> None:
        """Segments from an earlier process can be deleted too."""
        wal = self.create()
        fill(wal, 1, 40)
        wal.close()
        wal, _ = self.open()
        wal.save_snapshot(SnapshotMeta(40, 1))
        self.assertGreater(wal.release(40), 4)
        self.assertEqual(len(self.files()), 1)
        fill(wal, 41, 60)
        self.assertEqual(self.crash().entries, entries(41, 20, size=500))

    def test_incomplete_segment_is_discarded(self) -> None:
        """A crash while a segment is created loses nothing: a temporary, empty or zero-filled last file is ignored."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        wal.close()
        name = "0000000000000001-0000000000000003.wal"
        for half, content in ((name + ".tmp", b"tkv"), (name, b""), (name, bytes(SMALL))):
            (self.directory / half).write_bytes(content)
            wal, recovered = self.open()
            self.assertEqual((recovered.entries, len(self.files())), (entries(1, 2), 2))
            wal.append(None, ())
            wal.close()
            self.assertEqual(len(self.files()), 1)

    def test_crash_during_creation(self) -> None:
        """If the first creation of a log was interrupted, the log does not exist, and can be created again."""
        self.directory.mkdir(parents=True)
        (self.directory / "0000000000000000-0000000000000001.wal.tmp").write_bytes(b"tk")
        self.assertFalse(WAL.exists(self.directory))
        WAL.create(self.directory, b"meta", keyring=None).close()
        self.assertEqual(len(self.files()), 1)


class DamageTests(WALCase):
    def setUp(self) -> None:
        super().setUp()
        self.warnings = logged_warnings(self)

    def dropped_bytes(self) -> int:
        """The size of the torn writes that the log has reported in its warnings."""
        return sum(map(int, re.findall(r"dropping (\d+) bytes", str(self.warnings))))

    def used(self) -> int:
        """End of the last record in the only segment. The payload must not end in zeros."""
        length = len(self.files()[0].read_bytes().rstrip(b"\0"))
        return length + -length % 8

    def write_log(self) -> tuple[bytes, list[int]]:
        """Write a log of three records. Returns its bytes, and where the first record starts and each one ends."""
        wal = self.create(segment_bytes=1024)
        ends = [48 + 24 + 28 + 4 + 36 + 4]  # segment header, record header, prologue of b"meta" and no snapshot
        for index in (1, 2, 3):
            wal.append(HardState(1, 1, index - 1), entries(index, 1, size=index * 7))
            ends.append(self.used())
        wal.close()
        return self.files()[0].read_bytes(), ends

    def recover(self, content: bytes) -> RecoveredLog:
        self.files()[0].write_bytes(content)
        # Syncs only take time here.
        wal, recovered = WAL.open(self.directory, segment_bytes=1024, disk=UnsafeDisk(), keyring=None)
        wal.append(HardState(1, 1, 0), entries(wal.last_index + 1, 1))  # the log can be continued
        wal.close()
        warned = len(self.warnings)
        again = WAL.open(self.directory, segment_bytes=1024, disk=UnsafeDisk(), keyring=None)
        again[0].close()
        self.assertEqual(again[1].entries[:-1], recovered.entries)
        self.assertEqual(self.warnings[warned:], [])  # the torn write is gone
        for path in self.files()[1:]:
            path.unlink()
        return recovered

    def test_log_cut_at_every_byte(self) -> None:
        """A crash does not shorten a file, so one that ends within a record is damaged."""
        content, (begin, *ends) = self.write_log()
        everything = [entry for index in (1, 2, 3) for entry in entries(index, 1, size=index * 7)]
        for cut in range(ends[2] + 1):
            whole = sum(end - 8 < cut for end in ends)  # padding may be missing
            self.warnings.clear()
            try:
                recovered = self.recover(content[:cut])
            except WALCorruptError:
                self.assertLess(cut, begin)
            except CorruptEndError:
                self.assertNotIn(cut, (begin, *ends))
            else:
                self.assertLessEqual(self.dropped_bytes(), 4)  # too little to be sure that it is a record
                self.assertIn(len(recovered.entries), {whole, sum(end <= cut for end in ends)})
                self.assertEqual(recovered.entries, everything[: len(recovered.entries)])

    @slow
    def test_every_single_byte_flipped(self) -> None:
        """A single wrong byte is detected, unless it is in padding or in unused space."""
        content, (_, *ends) = self.write_log()
        everything = [entry for index in (1, 2, 3) for entry in entries(index, 1, size=index * 7)]
        damaged = last = 0
        for position in range(len(content)):
            flipped = bytearray(content)
            flipped[position] ^= 1 << position % 8
            try:
                recovered = self.recover(bytes(flipped))
            except WALCorruptError as error:
                damaged += 1
                self.assertLess(position, ends[1])
                self.assertLessEqual(error.offset, position)
                self.assertIn(self.files()[0].name, str(error))
            except CorruptEndError:
                last += 1
                self.assertIn(position, range(ends[1], ends[2]))
            else:
                self.assertEqual(recovered.entries, everything)
        self.assertGreater(last, ends[2] - ends[1] - 8)
        self.assertGreater(damaged, ends[1] - 3 * 8)

    def test_flipped_bit_beside_sectors_of_zeros(self) -> None:
        """Zeros in a value look like a torn write, but the checksum shows that one bit is wrong."""
        wal = self.create()
        wal.append(None, [Entry(1, 1, b"first" + bytes(2000) + b"last")])
        wal.close()
        content = self.files()[0].read_bytes()
        for position in (content.index(b"first"), content.index(b"first") + 1000, content.index(b"last") + 3):
            for bit in range(8):
                flipped = bytearray(content)
                flipped[position] ^= 1 << bit
                self.assertRaises(CorruptEndError, self.recover, bytes(flipped))

    def test_torn_sector_with_a_single_bit(self) -> None:
        """A lost sector counts as torn even if only one bit of it was set."""
        wal = self.create()
        wal.append(None, [Entry(1, 1, b"x" + bytes(2000) + b"\1")])
        wal.close()
        self.assertEqual(self.recover(self.files()[0].read_bytes().rstrip(b"\0")[:-1].ljust(SMALL, b"\0")).entries, [])

    def test_cut_is_logged_and_waits_for_a_write(self) -> None:
        """Opening warns of a last record that it drops, torn or damaged, and leaves it in the file."""
        content, ends = self.write_log()
        damaged = content[: ends[3] - 10] + b"?" + content[ends[3] - 9 :]
        torn = content[:512] + b"the second sector of a fourth record".ljust(512, b"\0")
        for bad in (damaged, torn):
            self.files()[0].write_bytes(bad)
            warnings = logged_warnings(self)
            wal, recovered = self.open(skip_corrupt_end=bad is damaged)
            self.assertEqual((len(warnings), self.files()[0].read_bytes()), (1, bad))
            self.assertEqual(len(recovered.entries), 2 if bad is damaged else 3)
            wal.append(None, ())
            wal.close()
            self.crash()
            self.assertEqual(len(warnings), 1)  # the end was repaired

    def test_torn_write_of_any_shape(self) -> None:
        """Any sectors of the last write may be missing; the records before it are kept."""
        wal = self.create(segment_bytes=16384)
        wal.append(None, entries(1, 2))
        begin = self.used()
        wal.append(None, entries(3, 8, size=600))
        end = self.used()
        wal.close()
        content = self.files()[0].read_bytes()
        sectors = range(begin // 512, end // 512 + 1)
        for lost in (set(sectors), {sectors[0]}, {sectors[1]}, {sectors[-1]}, set(sectors[1:]), set(sectors[:-1])):
            torn = bytearray(content)
            for sector in lost:
                start, stop = max(sector * 512, begin), min(sector * 512 + 512, len(torn))
                torn[start:stop] = bytes(stop - start)
            self.assertEqual(self.recover(bytes(torn)).entries, entries(1, 2))

    def test_values_are_not_read_as_records(self) -> None:
        """A torn write whose value contains a record of another log counts as torn, not as damaged."""
        other, (begin, *ends) = self.write_log()
        shutil.rmtree(self.directory)
        wal = self.create()
        wal.append(None, [Entry(1, 1, other[begin : ends[-1]] + bytes(8))])
        begin = self.used()
        wal.append(None, [Entry(1, 2, bytes(512) + other[begin : ends[-1]] + b"end")])
        wal.close()
        content = bytearray(self.files()[0].read_bytes())
        content[begin : begin + 512 - begin % 512] = bytes(512 - begin % 512)
        recovered = self.recover(bytes(content))
        self.assertEqual(len(recovered.entries), 1)
        self.assertGreater(self.dropped_bytes(), 0)

    def test_missing_segment_is_found(self) -> None:
        """A gap in the sequence of segments stops the member with an error that names the missing one."""
        fill(self.create(), 1, 30)
        self.opened[-1].close()
        self.files()[2].unlink()
        error = self.assertRaises(WALCorruptError, WAL.open, self.directory, keyring=None)
        self.assertIn("segment 0000000000000002 is missing", str(error))

    def test_missing_first_segments_are_found(self) -> None:
        """The log does not open if segments needed for recovery are missing."""
        fill(self.create(), 1, 30)
        self.opened[-1].close()
        self.files()[0].unlink()
        error = self.assertRaises(WALCorruptError, WAL.open, self.directory, keyring=None)
        self.assertIn("needs entries from 1 on", str(error))

    def test_damage_in_an_earlier_segment_is_no_torn_tail(self) -> None:
        """Only the last segment may end in a torn write."""
        fill(self.create(), 1, 30)
        self.opened[-1].close()
        first = self.files()[0]
        content = first.read_bytes()
        used = len(content.rstrip(b"\0"))
        for bad in (content[: used - 20], content[: used - 20] + bytes(SMALL - used + 20)):
            first.write_bytes(bad)
            error = self.assertRaises(WALCorruptError, WAL.open, self.directory, keyring=None)
            self.assertIn(first.name, str(error))

    def test_exchanged_segments_are_found(self) -> None:
        """A segment with another segment's name is rejected."""
        fill(self.create(), 1, 30)
        self.opened[-1].close()
        one, two = self.files()[1:3]
        content = one.read_bytes()
        two.write_bytes(content)
        error = self.assertRaises(WALCorruptError, WAL.open, self.directory, keyring=None)
        self.assertIn(", renamed", str(error))

    @examples(40)
    @given(st.binary(max_size=300), st.integers(0, 400))
    def test_garbage_never_crashes(self, garbage: bytes, where: int) -> None:
        """Random bytes at any position give either an error or the records before them."""
        content, _ = self.write_log()
        self.files()[0].write_bytes(content[:where] + garbage + content[where + len(garbage) :])
        try:
            wal, recovered = WAL.open(self.directory, keyring=None)
        except WALCorruptError, CorruptEndError:
            return
        wal.close()
        everything = [entry for index in (1, 2, 3) for entry in entries(index, 1, size=index * 7)]
        self.assertEqual(recovered.entries, everything[: len(recovered.entries)])
