"""Receives snapshots from the leader into files, and checks them before Raft gets the message.

:mod:`twistedkv.server.core.installer` installs them. After a restart the files are deleted, because the leader
sends a new snapshot. Source: etcd ``server/etcdserver/api/snap/db.go``.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import IO, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.files.private import make_directory
from twistedkv.raft.messages import Message, Snapshot
from twistedkv.scheduling.slices import Steps
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.encryption.scratch import create_file
from twistedkv.storage.volumes import space_text

DIRECTORY: Final = "incoming"  # This directory is inside the data directory.
MAX_WAITING: Final = 2  # At most this many files wait, each as large as the state. Raft uses the last one.
# The file is synced after this many bytes. One sync of the whole file would hold up the storage thread, and syncs of
# the WAL.
SYNC_BYTES: Final = 8 << 20

_log = Logger()


@dataclass(eq=False)
class IncomingSnapshots:
    """Receives snapshots, and keeps the files until they are installed or no longer needed.

    A second snapshot may arrive while the first one waits or is being installed. Raft may choose either.

    Args:
        data_dir: needs room for a file as large as the state.
        examine: checks a snapshot by reading its whole file; raises an error if it is corrupt. Its steps block.
    """

    data_dir: Path
    worker: StorageWorker
    examine: Callable[[Snapshot, Path, int | None], Steps[None]]
    metrics: Metrics
    is_encrypted: bool

    def __post_init__(self) -> None:
        self._directory = self.data_dir / DIRECTORY
        self._files = 0
        self.waiting: dict[int, Path] = {}  # The files of complete snapshots, by index.

    def start(self) -> None:
        """Delete files from before the restart."""
        self.worker.run(self._clear).addErrback(
            lambda failure: _log.warn("cannot clear {path}: {error}", path=str(self._directory), error=failure.value)
        )

    def begin(self, message: Message, crc32c: int | None, arrived: Callable[[Message], None]) -> IncomingSnapshot:
        """Start receiving a snapshot. ``arrived`` is called with its message when the file is complete and checked."""
        self._files += 1
        path = self._directory / f"{self._files}.db"
        return IncomingSnapshot(self, path, message, crc32c, arrived)

    def take(self, index: int) -> Path | None:
        """Take the file of the snapshot at ``index``; ``None`` if there is none. The caller must :meth:`delete` it."""
        return self.waiting.pop(index, None)

    def drop_but(self, index: int) -> None:
        """Delete all waiting snapshots except the one at ``index``."""
        for other in [other for other in self.waiting if other != index]:
            self.delete(self.waiting.pop(other))

    def delete(self, path: Path) -> None:
        """Delete a file that is no longer needed."""
        self.worker.run(path.unlink, missing_ok=True).addErrback(
            lambda failure: _log.warn("cannot delete {path}: {error}", path=str(path), error=failure.value)
        )

    def _clear(self) -> None:
        for path in self._directory.glob("*.db"):
            if path.stem.isdecimal():  # An option may have put the log or the database here.
                path.unlink()


@dataclass(eq=False)
class IncomingSnapshot:
    """One snapshot that is being received; see :class:`twistedkv.protocols.peer.receiver.SnapshotSink`."""

    incoming: IncomingSnapshots
    path: Path
    message: Message
    crc32c: int | None
    arrived: Callable[[Message], None]

    def __post_init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._received_bytes = self._unsynced_bytes = 0
        self._check_steps = self._examine()
        self._over = False
        self._began_s = perf_counter()
        self._fsync_s = 0.0

    def write(self, chunk: bytes) -> Deferred[None]:
        """Write a part; fires when it is written, fails if the disk is full."""
        self._received_bytes += len(chunk)
        return self.incoming.worker.run(self._write, chunk)

    def finish(self) -> Deferred[None]:
        """Sync and check the file, then pass the message to Raft. Fails if the snapshot is corrupt."""
        return Deferred.fromCoroutine(self._finish())

    def abort(self) -> None:
        """Delete the file. Does nothing if Raft already has the message."""
        if self._over:
            return
        self._over = True
        self.incoming.worker.run(self._discard).addErrback(
            lambda failure: _log.warn("cannot delete {path}: {error}", path=str(self.path), error=failure.value)
        )

    # --- on the worker's thread ----------------------------------------------------------------------

    def _open(self) -> IO[bytes]:
        if self._file is None:
            make_directory(self.path.parent)
            # The file stays open until the last part is written.
            self._file = create_file(self.incoming.is_encrypted, self.path)
        return self._file

    def _write(self, chunk: bytes) -> None:
        try:
            self._unsynced_bytes += self._open().write(chunk)
            if self._unsynced_bytes >= SYNC_BYTES:
                self._sync()
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            self._discard()
            # The size of the rest is unknown, and the installation needs as much again.
            space = space_text(self.path.parent, 2 * self._received_bytes)
            raise OSError(error.errno, f"{error.strerror}; {space}; allow twice the leader's database") from error

    def _sync(self) -> None:
        file = self._open()
        file.flush()
        began_s = perf_counter()
        os.fsync(file.fileno())
        self._fsync_s += perf_counter() - began_s
        self._unsynced_bytes = 0

    def _examine_some(self) -> bool:
        """Take one step; returns whether all is done."""
        return next(self._check_steps, True) is True

    def _examine(self) -> Steps[None]:
        self._sync()
        self._open().close()
        snapshot = self.message.snapshot
        if snapshot is None:
            raise ValueError("the message has no snapshot")
        yield from self.incoming.examine(snapshot, self.path, self.crc32c)

    def _discard(self) -> None:
        self._check_steps.close()
        if self._file is not None:
            with suppress(OSError):  # On a full disk, the file fails to write its buffer, but is closed.
                self._file.close()
            self._file = None
        self.path.unlink(missing_ok=True)

    # --- on the reactor's thread ---------------------------------------------------------------------

    async def _finish(self) -> None:
        while not self._over and not await self.incoming.worker.run(self._examine_some):
            pass
        if self._over:
            raise ConnectionError("the snapshot was cancelled while it was checked")
        self._over = True
        incoming, message = self.incoming, self.message
        incoming.metrics.received_fsync.observe(self._fsync_s)
        incoming.metrics.received_save.observe(perf_counter() - self._began_s)
        if message.snapshot is not None:
            index = message.snapshot.meta.index
            former = incoming.take(index)
            if former is not None:
                incoming.delete(former)
            incoming.waiting[index] = self.path
            while len(incoming.waiting) > MAX_WAITING:  # A snapshot that is being installed does not count.
                incoming.delete(incoming.waiting.pop(next(iter(incoming.waiting))))
            self.arrived(message)
