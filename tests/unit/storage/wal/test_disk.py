"""The write-ahead log on disks that are full, broken or not synced."""

import errno
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.walcase import SMALL, FaultyDisk, WALCase, entries, fill
from twistedkv.raft.messages import Entry, HardState, SnapshotMeta
from twistedkv.storage.wal import disk
from twistedkv.storage.wal.disk import Disk, UnsafeDisk, read_written, reserve_nothing
from twistedkv.storage.wal.files import WAL, ZEROS_BYTES, DiskFullError, WALCorruptError, WALFailedError
from twistedkv.storage.wal.format import SEGMENT_HEADER

_NO_FD = 1 << 30


class FullSyncTests(SynchronousTestCase):
    """On macOS, whose request is imitated."""

    def sync(self, error_number: int = 0) -> list[str]:
        calls = []

        def request(fd, number):
            calls.append("full")
            if error_number:
                raise OSError(error_number, "refused")

        self.patch(disk, "fcntl", SimpleNamespace(F_FULLFSYNC=51, fcntl=request))
        self.patch(os, "fsync", lambda fd: calls.append("plain"))
        Disk().sync(_NO_FD)
        return calls

    def test_flushes_the_cache_of_the_drive(self) -> None:
        self.assertEqual(self.sync(), ["full"])

    def test_file_system_without_the_request(self) -> None:
        for error_number in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
            self.assertEqual(self.sync(error_number), ["full", "plain"])

    def test_a_failure_is_not_hidden(self) -> None:
        self.assertRaises(OSError, self.sync, errno.EIO)


class UnsafeDiskTests(SynchronousTestCase):
    def test_makes_no_sync_calls(self) -> None:
        """UnsafeDisk makes no system calls to sync, so an invalid descriptor is not noticed."""
        self.assertRaises(OSError, Disk().sync, _NO_FD)
        self.assertRaises(OSError, Disk().sync_data, _NO_FD)
        UnsafeDisk().sync(_NO_FD)
        UnsafeDisk().sync_data(_NO_FD)

    def test_entries_are_written(self) -> None:
        """Entries are written, only without waiting for the disk: reopening the log finds all of them."""
        directory = Path(self.mktemp())
        wal = WAL.create(directory, b"me", segment_bytes=SMALL, disk=UnsafeDisk(), keyring=None)
        wal.append(HardState(1, 1, 1), entries(1, 3))
        wal.close()
        wal, recovered = WAL.open(directory, keyring=None)
        self.addCleanup(wal.close)
        self.assertEqual(recovered.entries, entries(1, 3))


class UnwrittenSpaceTests(WALCase):
    """Recovery skips the holes at the end of a segment."""

    def write_sparse(self, value: bytes) -> Path:
        """Write a log with one entry, whose file has a hole in place of all zeros at its end."""
        wal = self.create(segment_bytes=1 << 20)
        wal.append(None, [Entry(1, 1, value)])
        wal.close()
        (path,) = self.files()
        path.write_bytes(path.read_bytes().rstrip(b"\0"))
        os.truncate(path, 1 << 20)
        return path

    def test_they_are_not_read(self) -> None:
        """Little more than the records is read."""
        self.assertLess(len(read_written(self.write_sparse(b"value"))), 200_000)
        self.assertEqual(self.open()[1].entries, [Entry(1, 1, b"value")])

    def test_a_record_that_ends_in_a_hole(self) -> None:
        """A value may end with zeros that the file system does not store."""
        self.write_sparse(b"v" + bytes(500_000))
        self.assertEqual(self.open()[1].entries, [Entry(1, 1, b"v" + bytes(500_000))])

    def test_data_after_a_hole(self) -> None:
        """A valid record after a lost block is found."""
        path = self.write_sparse(b"value")
        data = path.read_bytes().rstrip(b"\0")
        with path.open("r+b") as file:
            file.seek(800_000)
            file.write(data[SEGMENT_HEADER.size :])
        self.assertRaises(WALCorruptError, WAL.open, self.directory, keyring=None)


class FaultTests(WALCase):
    def test_full_disk_changes_nothing(self) -> None:
        """If the disk is full, a write changes nothing, and the same append succeeds once there is space."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        wal.append(HardState(1, 1, 0), entries(1, 2))
        for part_bytes in (0, 1, 24, 40):
            before = self.files()[0].read_bytes()
            disk.fail("write", errno.ENOSPC, part_bytes)
            self.assertRaises(DiskFullError, wal.append, HardState(1, 1, 1), entries(3, 2))
            self.assertEqual(self.files()[0].read_bytes(), before)
            self.assertEqual(self.crash().hard_state, HardState(1, 1, 0))
        wal.append(HardState(1, 1, 1), entries(3, 2))
        self.assertEqual(self.crash().entries, entries(1, 4))

    def test_small_volume(self) -> None:
        """The segments are smaller, and an error asks for the space of one."""
        usage = shutil.disk_usage(".")._replace(total=512 << 20, free=3 << 20)
        self.patch(shutil, "disk_usage", lambda _: usage)
        disk = FaultyDisk()
        self.opened.append(wal := WAL.create(self.directory, b"", disk=disk, keyring=None))
        self.assertEqual((wal.scale, self.files()[0].stat().st_size), (0.25, 16 << 20))
        disk.fail("write", errno.ENOSPC)
        error = self.assertRaises(DiskFullError, wal.append, None, entries(1, 1))
        self.assertIn("16 MiB must be free, and 3 MiB", str(error))

    def test_full_disk_keeps_a_noted_state(self) -> None:
        """A full disk does not lose a commit index that was only noted."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        wal.note(HardState(0, 0, 1))
        disk.fail("write", errno.EDQUOT)
        self.assertRaises(DiskFullError, wal.append, None, entries(1, 1))
        wal.append(None, entries(1, 1))
        self.assertEqual(self.crash().hard_state, HardState(0, 0, 1))

    def test_full_disk_during_a_snapshot(self) -> None:
        """If a full disk prevents a snapshot, the log keeps its entries, and the snapshot can be saved later."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        wal.append(HardState(1, 1, 0), entries(1, 3))
        wal.note(HardState(1, 1, 2))
        disk.fail("write", errno.ENOSPC)  # when the commit index is written
        self.assertRaises(DiskFullError, wal.save_snapshot, SnapshotMeta(5, 1))
        wal.flush()
        disk.fail("write", errno.ENOSPC, part_bytes=40)  # when the snapshot is written
        self.assertRaises(DiskFullError, wal.save_snapshot, SnapshotMeta(5, 1))
        recovered = self.crash()
        self.assertEqual((recovered.hard_state, recovered.entries), (HardState(1, 1, 2), entries(1, 3)))
        wal.save_snapshot(SnapshotMeta(5, 1))
        wal.append(None, entries(6, 1))
        recovered = self.crash()
        self.assertEqual((recovered.snapshot, recovered.entries), (SnapshotMeta(5, 1), entries(6, 1)))

    def test_no_room_for_a_segment(self) -> None:
        """If there is no space for the next segment, the append fails, and succeeds once there is space."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        for call in ("allocate", "write", "sync"):
            last, size = wal.last_index, len(self.files())
            disk.fail(call, errno.ENOSPC)
            self.assertRaises(DiskFullError, wal.append, None, entries(last + 1, 1, size=SMALL))
            self.assertEqual(len(self.files()), size)
            wal.append(None, entries(last + 1, 1, size=SMALL))
        self.assertEqual(self.crash().entries, entries(1, 3, size=SMALL))

    def test_no_room_for_the_first_segment(self) -> None:
        """If there is no space for a new log, nothing is left behind, and it can be created later."""
        disk = FaultyDisk()
        disk.fail("allocate", errno.ENOSPC)
        self.assertRaises(DiskFullError, WAL.create, self.directory, b"", disk=disk, keyring=None)
        self.assertFalse(WAL.exists(self.directory))
        WAL.create(self.directory, b"", disk=disk, keyring=None).close()

    def test_failed_sync_is_final(self) -> None:
        """After a failed fdatasync the log rejects all calls, because a second attempt would prove nothing."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        wal.append(None, entries(1, 1))
        disk.fail("sync_data", errno.EIO)
        self.assertRaises(WALFailedError, wal.append, None, entries(2, 1))
        self.assertRaises(WALFailedError, wal.append, None, entries(2, 1))
        self.assertRaises(WALFailedError, wal.save_snapshot, SnapshotMeta(1, 1))
        self.assertRaises(WALFailedError, wal.release, 1)
        wal.close()

    def test_full_disk_in_a_sync_is_final(self) -> None:
        """After ENOSPC from fdatasync the state on disk is unknown too."""
        disk = FaultyDisk()
        wal = self.create(disk=disk)
        disk.fail("sync_data", errno.ENOSPC)
        self.assertRaises(WALFailedError, wal.append, None, entries(1, 1))
        self.assertRaises(WALFailedError, wal.append, None, entries(1, 1))

    def test_broken_disk_is_final(self) -> None:
        """An I/O error is treated differently from a full disk."""
        for call in ("write", "sync_data"):
            disk = FaultyDisk()
            wal = self.create(disk=disk)
            disk.fail(call, errno.EIO)
            self.assertRaises(WALFailedError, wal.append, None, entries(1, 1))
            wal.close()

    def test_nothing_is_acknowledged_before_its_sync(self) -> None:
        """Each write is followed by an fdatasync, and a new segment is durable before its first record."""
        disk, calls = FaultyDisk(), list[str]()
        write, sync, sync_data = disk.write, disk.sync, disk.sync_data
        disk.write = lambda fd, parts, offset: (calls.append("write"), write(fd, parts, offset))[1]
        disk.sync = lambda fd: (calls.append("sync"), sync(fd))[1]
        disk.sync_data = lambda fd: (calls.append("sync_data"), sync_data(fd))[1]
        wal = self.create(disk=disk)
        self.assertEqual(calls, ["write", "sync", "sync"])
        wal.append(None, entries(1, 3))
        self.assertEqual(calls[3:], ["write", "sync_data"])
        wal.append(None, entries(4, 1, size=SMALL))
        self.assertEqual(calls[5:], ["write", "sync", "sync", "write", "sync_data"])
        wal.close()
        calls.clear()
        self.open(disk=disk)
        self.assertEqual(calls, ["sync", "sync"])  # recovered data must be durable

    def test_most_records_overwrite_zeros(self) -> None:
        """Every few hundred records, zeros are written after one. All others only overwrite what was written before."""
        disk, written, extended = FaultyDisk(), 0, 0
        write = disk.write

        def watched(fd: int, parts: Sequence[Any], offset: int) -> int:
            nonlocal written, extended
            end = offset + sum(map(len, parts))
            extended += end > written
            written = max(written, end)
            return write(fd, parts, offset)

        disk.write = watched
        size = 2 * ZEROS_BYTES + SMALL
        wal = self.create(disk=disk, segment_bytes=size)
        fill(wal, 1, 900)
        self.assertEqual((len(self.files()), written), (1, size))
        self.assertEqual(extended, 1 + 3)  # the first is the segment's header
        self.assertEqual(self.files()[0].stat().st_size, size)
        self.assertEqual(len(self.crash().entries), 900)

    def test_short_writes_are_continued(self) -> None:
        """Short writes are continued until everything is written."""
        disk = FaultyDisk()
        disk.write = lambda fd, parts, offset: os.pwrite(fd, b"".join(parts)[:7], offset)
        wal = self.create(disk=disk)
        wal.append(None, entries(1, 2))
        self.assertEqual(self.crash().entries, entries(1, 2))

    def test_file_system_without_allocation(self) -> None:
        """On file systems that cannot allocate space, zeros are written instead."""
        disk = FaultyDisk()
        disk.reserve = reserve_nothing
        wal = self.create(disk=disk)
        wal.append(None, entries(1, 2))
        self.assertEqual(self.files()[0].stat().st_size, SMALL)
        self.assertEqual(self.crash().entries, entries(1, 2))
