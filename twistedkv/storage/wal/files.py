"""The write-ahead log (WAL) of Raft: entries are durable when :meth:`WAL.append` returns.

A WAL is a directory of segment files, in the format of :mod:`twistedkv.storage.wal.format`, named
``SSSSSSSSSSSSSSSS-IIIIIIIIIIIIIIII.wal`` by sequence number and first index. Disk space for a whole segment is
allocated in advance, and from time to time a record is followed by zeros for the next ones. So most records overwrite
blocks that already have data. Then ``fdatasync`` need not write the file system's metadata, which doubles its time.

Three rules make it safe:

* Every sync covers exactly one record, and the next record is not written before it. So a crash can only tear the last
  record, which recovery skips with a warning. Any other corruption is an error, and the WAL refuses to open.
* A new segment is written as a ``.tmp`` file and renamed when it is complete and durable.
* After a failed ``fdatasync`` the state on disk is unknown, and a second call could succeed although the kernel has
  dropped the pages. So the WAL refuses further use, and the member must stop. A full disk is different: it is detected
  before the sync, the WAL is restored, and the same append may be tried again.

Opening a WAL changes no file, because the start may still be refused. The first write removes what a crash has left.

All calls block. Only one thread may use a WAL at a time.
"""

import errno
import fcntl
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from zlib import crc32

from twisted.logger import Logger

from twistedkv.files.private import make_directory
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.volumes import log_scale, space_text, volume_bytes
from twistedkv.storage.wal.base import (
    DiskFullError,
    DurableWAL,
    WALFailedError,
    WALMissingError,
    WALSegment,
    add_segment,
)
from twistedkv.storage.wal.disk import CHECK_THE_DISK, Disk, drop_cache, read_written
from twistedkv.storage.wal.format import (
    ALIGNMENT,
    RECORD_HEADER_BYTES,
    RecordType,
    RecoveredLog,
    SegmentEnd,
    SegmentName,
    WALCorruptError,
    WALError,
    WALRecovery,
    encode_prologue,
    encode_record,
    encode_record_header,
    encode_segment_header,
    length_without_zeros,
)

__all__ = [
    "WAL",
    "CorruptEndError",
    "DiskFullError",
    "RecoveredLog",
    "WALCorruptError",
    "WALError",
    "WALFailedError",
]


SEGMENT_BYTES = 64 * 1024 * 1024  # etcd server/storage/wal/wal.go, SegmentSizeBytes
ZEROS_BYTES = 256 * 1024  # This many zeros are written at a time, for the next records.

_FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_ZEROS = bytes(ZEROS_BYTES)
_PADDING = tuple(bytes(-length % ALIGNMENT) for length in range(ALIGNMENT))
_TEMPORARY = ".tmp"

_log = Logger()


class CorruptEndError(WALError):
    """The last record was written completely, and has been corrupted since. All records before it can be read."""

    def __init__(self, path: Path, offset: int) -> None:
        super().__init__(
            f"{path}: offset {offset}: the last record is damaged, and may have been acknowledged; replace this member "
            "or, if it is the only one, start it once with --force-new-cluster to continue without this record"
        )


@dataclass(slots=True)
class _Segment(WALSegment):
    name: SegmentName
    seen: os.stat_result

    def is_in(self, directory: Path, *, is_open: bool) -> bool:
        try:
            found = os.stat(directory / str(self.name))
        except OSError as error:  # Other errors say nothing about the file.
            return error.errno not in (errno.ENOENT, errno.ENOTDIR)
        # Some file systems keep an inode number only while the file is open.
        is_same = os.path.samestat(found, self.seen) or (not is_open and found.st_mtime == self.seen.st_mtime)
        if not is_same or found.st_size < self.seen.st_size:
            return False
        self.seen = found
        return True


class WAL(DurableWAL):
    """An open WAL, created by :meth:`create` or :meth:`open`. It locks the directory until :meth:`close`."""

    def __init__(
        self,
        directory: Path,
        metadata: bytes,
        segment_bytes: int,
        disk: Disk,
        nonce: Callable[[], bytes],
        keyring: Keyring | None,
    ) -> None:
        """Internal: use :meth:`create` or :meth:`open`."""
        super().__init__(keyring)
        self._directory = directory
        self._paths = (directory, directory.absolute())  # The working directory may be renamed, or changed.
        self._metadata = metadata
        self.scale = log_scale(volume_bytes(directory))
        self._segment_bytes = min(segment_bytes, max(int(SEGMENT_BYTES * self.scale) >> 20, 1) << 20)
        self._disk = disk
        self._nonce = nonce
        self._directory_fd = _lock(directory)
        self._fd = -1
        self._segments: list[_Segment] = []
        self._seed = 0
        self._chain = 0
        self._offset = 0  # Where the next record goes.
        self._zeroed = 0  # The end of the part of the last segment that has been written, with records or zeros.
        self._limit = 0  # The end of the allocated part.
        self._is_tidy = True  # This is False from opening until the first write.
        self._torn_bytes = 0  # The size of a torn write at _offset, which the first write removes.
        self._blank: Path | None = None  # A last segment without data, which the first write removes.

    @staticmethod
    def exists(directory: Path) -> bool:
        """Whether the directory has a completely created WAL."""
        return directory.is_dir() and any(SegmentName.parse(name) for name in os.listdir(directory))

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        disk: Disk | None = None,
        nonce: Callable[[], bytes] = lambda: os.urandom(8),
        keyring: Keyring | None,
    ) -> WAL:
        """Create an empty WAL. It is durable on return.

        Args:
            directory: created if missing, with its parents.
            metadata: stored in the WAL and returned by :meth:`open`.
            segment_bytes: size of a segment file, unless a single record is larger.
            nonce: returns 8 random bytes for each segment.

        Raises:
            FileExistsError: the directory already has a WAL.
            DiskFullError: there is no space for the first segment.
        """
        if cls.exists(directory):
            raise FileExistsError(f"{directory} already contains a write-ahead log")
        make_directory(directory)
        wal = cls(directory, metadata, segment_bytes, disk or Disk(), nonce, keyring)
        try:
            wal._discard_unfinished()
            wal._begin_segment(SegmentName(0, 1), 0)
        except BaseException:
            wal.close()
            raise
        return wal

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        disk: Disk | None = None,
        nonce: Callable[[], bytes] = lambda: os.urandom(8),
        skip_corrupt_end: bool = False,
        data_after: int = 0,
        keyring: Keyring | None,
    ) -> tuple[WAL, RecoveredLog]:
        """Open an existing WAL and return it with its contents, which are durable even if the last process did not
        sync.

        Args:
            skip_corrupt_end: treat a corrupt last record like a torn one.
            data_after: see :class:`~twistedkv.storage.wal.format.WALContents`.

        Raises:
            FileNotFoundError: there is no WAL.
            CorruptEndError: the last record is corrupt, other than by a torn write.
            WALCorruptError: another part of the WAL is corrupt.
            WALError: another process has the WAL open.
        """
        if not cls.exists(directory):
            raise FileNotFoundError(f"{directory} does not contain a write-ahead log")
        wal = cls(directory, b"", segment_bytes, disk or Disk(), nonce, keyring)
        try:
            return wal, wal._recover(skip_corrupt_end, data_after)
        except WALCorruptError as error:
            wal._abandon()
            raise WALCorruptError(str(directory / error.name), error.offset, error.reason) from None
        except BaseException as error:
            wal._abandon()
            if isinstance(error, OSError) and error.errno == errno.EIO:
                raise WALError(f"{directory}: the log cannot be read: {error.strerror}; {CHECK_THE_DISK}") from error
            raise

    @property
    def room_bytes(self) -> int:
        """See :attr:`DurableWAL.room_bytes`."""
        return self._limit - self._offset - RECORD_HEADER_BYTES

    def release(self, index: int) -> int:
        """See :meth:`DurableWAL.release`.

        Deletes nothing between a snapshot that has replaced entries and the next write.
        """
        self._check_usable()
        index = min(index, self._snapshot.index)
        released = 0
        while self._offset < self._limit and len(self._segments) > 1 and self._segments[0].highest_index <= index:
            try:
                os.unlink(self._directory / str(self._segments[0].name))
                self._disk.sync(self._directory_fd)  # A sync after each deletion ensures that a crash leaves no gap.
            except OSError as error:
                raise self._fail("releasing a segment", error) from error
            del self._segments[0]
            released += 1
        self._retired -= released
        return released

    def check_files(self) -> None:
        """See :meth:`DurableWAL.check_files`."""
        for segment in self._segments:
            if not any(segment.is_in(path, is_open=segment is self._segments[-1]) for path in self._paths):
                raise WALMissingError(self._directory / str(segment.name))

    def _retire(self) -> None:
        self._retired, self._limit = len(self._segments), self._offset

    def _abandon(self) -> None:
        for fd in (self._fd, self._directory_fd):
            if fd >= 0:
                os.close(fd)
        self._fd = self._directory_fd = -1
        self._failure = self._failure or "the write-ahead log is closed"

    def _write(self, kind: RecordType, payload: bytes, highest: int) -> None:
        """Write and sync one record. If the disk is full, restore the previous state."""
        if not self._is_tidy:
            self._tidy()
        length = len(payload)
        size = RECORD_HEADER_BYTES + length + -length % ALIGNMENT
        if self._offset + size > self._limit:
            self._begin_segment(SegmentName(self._segments[-1].name.sequence + 1, self._last_index + 1), size)
        chain = crc32(payload, self._chain)
        header = encode_record_header(kind, length, self._seed, self._chain, chain)
        end = self._offset + size
        zeros = b"" if end <= self._zeroed else _ZEROS[: self._limit - end]
        parts = (header, payload, _PADDING[length % ALIGNMENT], zeros)
        started = perf_counter()
        try:
            written = self._disk.write(self._fd, parts, self._offset)
            if written != size + len(zeros):
                self._disk.write_all(self._fd, b"".join(parts)[written:], self._offset + written)
        except OSError as error:
            raise self._undo(size, error) from error
        written_at = perf_counter()
        try:
            self._disk.sync_data(self._fd)
        except OSError as error:
            raise self._fail("fdatasync", error) from error
        self.write_s, self.sync_s = written_at - started, perf_counter() - written_at
        self._chain = chain
        self._offset = end
        if zeros:
            self._zeroed = end + len(zeros)
        self.bytes_written += size
        segment = self._segments[-1]
        segment.highest_index = max(segment.highest_index, highest)

    def _undo(self, size: int, error: OSError) -> WALError:
        """Remove what a failed write of ``size`` bytes left behind. Returns the error to raise."""
        if error.errno not in _FULL:
            return self._fail("writing", error)
        try:
            # The blocks are already allocated, so this needs no space.
            self._disk.write_all(self._fd, bytes(size), self._offset)
            # Otherwise the remains could make the next record look corrupt when it is torn.
            self._disk.sync_data(self._fd)
        except OSError as second:
            return self._fail("undoing a write on a full disk", second)
        return self._full(error, max(size, self._segment_bytes))

    def _full(self, error: OSError, needed_bytes: int) -> DiskFullError:
        return DiskFullError(f"{self._directory}: {error.strerror}; {space_text(self._directory, needed_bytes)}")

    def _fail(self, what: str, error: OSError) -> WALFailedError:
        self._failure = f"{self._directory}: {what}: {error.strerror}"
        return WALFailedError(self._failure)

    def _begin_segment(self, name: SegmentName, room: int) -> None:
        """Create a new last segment with at least ``room`` bytes for a record. If the disk is full, change nothing."""
        nonce = self._nonce()
        seed, header = crc32(nonce), encode_segment_header(name, nonce, self._chain)
        prologue, chain = encode_record(
            RecordType.PROLOGUE, encode_prologue(self._metadata, self._snapshot, self._durable_state), seed, seed
        )
        used = len(header) + len(prologue)
        size = max(self._segment_bytes, used + room)
        path = self._directory / str(name)
        temporary = path.with_name(path.name + _TEMPORARY)
        fd = -1
        try:
            fd = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
            self._disk.allocate(fd, size)
            self._disk.write_all(fd, header + prologue, 0)
            self._disk.sync(fd)
        except OSError as error:
            if fd >= 0:
                os.close(fd)
                with suppress(OSError):  # If this fails, the next open deletes the file.
                    temporary.unlink()
            if error.errno in _FULL:
                raise self._full(error, size) from error
            raise self._fail("making a segment", error) from error
        try:
            os.rename(temporary, path)
            self._disk.sync(self._directory_fd)
        except OSError as error:
            os.close(fd)
            raise self._fail("naming a segment", error) from error
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._seed, self._chain = fd, seed, chain
        self._offset = self._zeroed = used
        self._limit = size
        add_segment(self._segments, _Segment(name, os.fstat(fd)), self._last_index)
        self.bytes_written += used

    def _recover(self, skip_corrupt_end: bool, data_after: int) -> RecoveredLog:
        self._is_tidy = False
        names = sorted(name for name in map(SegmentName.parse, os.listdir(self._directory)) if name)
        drop_cache(self._directory / str(names[-1]))
        if len(names) > 1 and _is_blank(self._directory / str(names[-1])):
            self._blank = self._directory / str(names.pop())  # The file system renamed it before writing its data.
            _log.warn("{path}: dropping this empty segment of the write-ahead log", path=str(self._blank))
        recovery = WALRecovery(self._keyring, data_after)
        for name in names:
            path = self._directory / str(name)
            recovery.read(name, read_written(path), is_last=name is names[-1], whole=path.read_bytes)
        recovered = recovery.finish()
        end, path = recovery.ends[-1], self._directory / str(names[-1])
        if end.is_corrupt and not skip_corrupt_end:
            raise CorruptEndError(path, end.offset)
        if end.torn_bytes:
            _log.warn(
                "{path}: offset {offset}: dropping {size} bytes after entry {index}, {what}",
                path=str(path),
                offset=end.offset,
                size=end.torn_bytes,
                index=recovered.last_index,
                what="a damaged record" if end.is_corrupt else "which look like a write that a crash has interrupted",
            )
        recovered.written_s = path.stat().st_mtime
        self._key_ids = recovery.contents.key_ids
        self._resume(recovered, recovery.contents.last_index)
        for segment_end in recovery.ends:
            seen = os.stat(self._directory / str(segment_end.name))
            segment = _Segment(segment_end.name, seen, highest_index=segment_end.highest_index)
            add_segment(self._segments, segment, segment_end.name.first_index - 1)
        self._open_end(end)
        self._end_segment_if_replaced()
        return recovered

    def _open_end(self, end: SegmentEnd) -> None:
        """Open the last segment for writing."""
        self._fd = os.open(self._directory / str(end.name), os.O_RDWR)
        self._seed, self._chain = end.seed, end.chain
        self._offset = self._zeroed = end.offset
        self._limit = os.fstat(self._fd).st_size
        self._torn_bytes = end.torn_bytes
        try:
            # The last process may have crashed between write and sync, or rename and sync. Data that was only in the
            # page cache must be durable before it is used.
            self._disk.sync(self._fd)
            self._disk.sync(self._directory_fd)
        except OSError as error:
            raise self._fail("opening", error) from error

    def _tidy(self) -> None:
        """Remove what recovery has skipped. That is durable before the next record, which needs zeros under it."""
        try:
            self._discard_unfinished()
            if self._blank is not None:
                self._blank.unlink()
                self._disk.sync(self._directory_fd)
            if self._torn_bytes:
                self._disk.write_all(self._fd, bytes(self._torn_bytes), self._offset)
                self._disk.sync_data(self._fd)
        except OSError as error:
            raise self._fail("removing a torn write", error) from error
        self._is_tidy = True

    def _end_segment_if_replaced(self) -> None:
        if self._last_index == self._snapshot.index < max(segment.highest_index for segment in self._segments):
            self._limit = self._offset

    def _discard_unfinished(self) -> None:
        for path in self._directory.glob("*.wal" + _TEMPORARY):
            path.unlink()


def _lock(directory: Path) -> int:
    """Lock the directory against other processes. Returns its descriptor, which holds the lock."""
    fd = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise WALError(f"{directory}: the write-ahead log is in use by another process") from None
    return fd


def _is_blank(path: Path) -> bool:
    """Whether the file is empty or contains only zeros."""
    return length_without_zeros(read_written(path)) == 0
