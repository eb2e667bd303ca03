"""A write-ahead log for each test."""

import errno
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.server.ids import META_CLUSTER, META_HISTORY, META_MEMBER
from twistedkv.state.apply import META_APPLIED_TERM
from twistedkv.storage.contract.log.case import SMALL as SMALL
from twistedkv.storage.contract.log.case import entries as entries
from twistedkv.storage.contract.log.case import fill as fill
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL, RecoveredLog


class FaultyDisk(Disk):
    """A real disk until :meth:`fail` is called; then the given call does part of its work and fails."""

    def __init__(self) -> None:
        self.call = ""
        self.errno = errno.ENOSPC
        self.part_bytes = 0  # how much of the failing write is still done
        self.write: Callable[[int, Sequence[Any], int], int] = self._write  # type: ignore[misc]
        self.sync: Callable[[int], None] = self._sync  # type: ignore[misc]
        self.sync_data: Callable[[int], None] = self._sync_data  # type: ignore[misc]

    def fail(self, call: str, error: int, part_bytes: int = 0) -> None:
        """Make the next ``call`` fail, once."""
        self.call, self.errno, self.part_bytes = call, error, part_bytes

    def _check(self, call: str) -> None:
        if self.call == call:
            self.call = ""
            raise OSError(self.errno, os.strerror(self.errno))

    def _write(self, fd: int, parts: Sequence[Any], offset: int) -> int:
        if self.call == "write" and self.part_bytes:
            data = b"".join(parts)[: self.part_bytes]
            self.part_bytes = 0
            return os.pwrite(fd, data, offset)  # a short write; the next one fails
        self._check("write")
        return os.pwritev(fd, parts, offset)

    def _sync(self, fd: int) -> None:
        self._check("sync")
        os.fsync(fd)

    def _sync_data(self, fd: int) -> None:
        self._check("sync_data")
        os.fdatasync(fd)

    def allocate(self, fd: int, size: int) -> None:
        self._check("allocate")
        super().allocate(fd, size)


class WALCase(SynchronousTestCase):
    """Provides a directory for each test, and helpers to open a log as after a restart."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()) / "wal"
        self.opened: list[WAL] = []

    def tearDown(self) -> None:
        for wal in self.opened:
            wal.close()

    def create(self, **options: Any) -> WAL:
        shutil.rmtree(self.directory, ignore_errors=True)
        wal = WAL.create(
            self.directory, b"meta", segment_bytes=options.pop("segment_bytes", SMALL), **options, keyring=None
        )
        self.opened.append(wal)
        return wal

    def open(self, **options: Any) -> tuple[WAL, RecoveredLog]:
        wal, recovered = WAL.open(
            self.directory, segment_bytes=options.pop("segment_bytes", SMALL), **options, keyring=None
        )
        self.opened.append(wal)
        return wal, recovered

    def crash(self) -> RecoveredLog:
        """What a restart would find if the process crashed now. Opens a copy of the files; the log stays usable."""
        copy = Path(self.mktemp())
        shutil.copytree(self.directory, copy)
        wal, recovered = WAL.open(copy, segment_bytes=SMALL, keyring=None)
        wal.close()
        return recovered

    def files(self) -> list[Path]:
        return sorted(self.directory.iterdir())


def log_for(meta: Mapping[bytes, bytes], last: int, snapshot: int = 0) -> RecoveredLog:
    """A log up to ``last`` that has the member, the history and the term of a database with these records."""
    member, cluster = (int(meta.get(name, b"0"), 16) for name in (META_MEMBER, META_CLUSTER))
    identity = Metadata(NodeID=member, ClusterID=cluster, History=meta.get(META_HISTORY))
    term = int(meta.get(META_APPLIED_TERM, b"1"))
    logged = [each._replace(term=term) for each in entries(snapshot + 1, last - snapshot)]
    begin = SnapshotMeta(snapshot, term) if snapshot else SnapshotMeta()
    return RecoveredLog(identity.SerializeToString(), begin, HardState(term, 1, last), logged)
