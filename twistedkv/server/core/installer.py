"""Installs a received snapshot: replaces the state in the database, then in memory, then the start of the WAL.

A crash at any time leaves either the complete old state or the complete new one. The database is replaced in a single,
durable transaction, and the state in memory immediately afterwards. Then the WAL is changed to start after the
snapshot. After a crash between these steps the database is ahead of its WAL. It then has a record of the installed
snapshot, with which the next start completes the installation: :func:`finish_installation`.

Source: etcd ``server/etcdserver/server.go`` (applySnapshot), which swaps a file instead.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.errors import InvariantError
from twistedkv.raft.messages import HardState, Ready, Snapshot, SnapshotMeta
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.core.applyqueue import ApplyQueue
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.snapshot.load import load_state, read_snapshot
from twistedkv.server.snapshot.receiver import IncomingSnapshots
from twistedkv.state.apply import META_INSTALLED, LoadedState
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.wal.base import DurableWAL, WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

RETRY_S: Final = 5.0  # The delay before a retry after an error of the database or the log.

_log = Logger()


@dataclass(kw_only=True, eq=False)
class SnapshotInstaller:
    """Installs snapshots, one at a time, while nothing else is applied.

    Args:
        marks: records of this member that must remain in the database.
    """

    database: MemberDatabase
    sweeper: CompactionSweeper
    writer: WALWriter
    incoming: IncomingSnapshots
    apply_queue: ApplyQueue
    clock: IReactorTime
    config: Config
    marks: Mapping[bytes, bytes]

    def __post_init__(self) -> None:
        self.busy = False
        self.count = 0  # The number of installed snapshots.
        self._retry: Deferred[None] | None = None
        self._stopped = False

    def stop(self) -> None:
        """Stop retrying. A database transaction in progress still completes."""
        self._stopped = True
        if self._retry is not None:
            self._retry.cancel()

    async def install(self, ready: Ready, snapshot: Snapshot, take: Callable[[LoadedState], None]) -> None:
        """Install ``snapshot``, and save the rest of ``ready``.

        If the database fails or the WAL cannot be written, it retries until it succeeds or :meth:`stop` is called.

        Args:
            take: replaces the state in memory; called in the reactor turn that learns of the new database.

        Raises:
            BackendError: the database failed while the member was stopping.
            InvariantError: the snapshot's file is missing.
            WALError: the WAL cannot be written.
        """
        self.busy = True
        self.sweeper.hold()
        meta = snapshot.meta
        path = self.incoming.take(meta.index)
        if path is None:
            raise InvariantError(f"there is no file for the snapshot at {meta.index}, which Raft has accepted")
        self.apply_queue.interrupt()
        former_applied = self.apply_queue.applier.applied_index
        last_error = RepeatedError()
        while True:
            try:
                await self.database.flush()
                if self._stopped:
                    return
                loaded: LoadedState = await self.database.replace(self._replace, path, snapshot)
                break
            except (BackendError, OSError) as error:
                if self._stopped:
                    raise
                if last_error.is_new(error):
                    _log.error("cannot install a snapshot, retrying: {error}", error=error)
            await self._pause()
        if self._stopped:
            return
        take(loaded)
        self.database.restored(loaded)
        self.sweeper.restored(loaded.compaction_done)
        if len(self.apply_queue.applier.quotas):
            # If the snapshot is from etcd, the quotas are only in memory now, and no entry would bring them back.
            self.database.changed()
            # A failed write is repeated, so an error means that this member is stopping, or needs a repair.
            with suppress(BackendError):
                await self.database.run_after_flush(lambda backend: backend.sync())
            if self._stopped:
                return
        while True:
            try:
                await self.writer.run(partial(_begin_wal_behind, meta, ready, former_applied))
                break
            except WALUnavailableError as error:
                if last_error.is_new(error):
                    _log.error("cannot write an installed snapshot to the log, retrying: {error}", error=error)
            await self._pause()
            if self._stopped:
                return
        await self.writer.until_owned()
        self.incoming.delete(path)
        self.count += 1
        self.busy = False
        _log.info("installed the snapshot at index {index}", index=meta.index)

    def _replace(self, backend: Backend, path: Path, snapshot: Snapshot) -> LoadedState:
        """Replace the database in one durable transaction. Runs on the storage thread."""
        marks = {**self.marks, META_INSTALLED: b"%d" % snapshot.meta.index}
        with read_snapshot(path, snapshot, marks) as batches:
            backend.replace(batches)
        backend.sync()
        return load_state(backend, self.config)

    async def _pause(self) -> None:
        self._retry = deferLater(self.clock, RETRY_S)
        with suppress(CancelledError):  # stop() cancels the pause, and the caller checks for that.
            await self._retry


def _begin_wal_behind(meta: SnapshotMeta, ready: Ready, former_applied: int, wal: DurableWAL) -> None:
    """Make the WAL start after the snapshot. Runs on the WAL's thread.

    If the disk is full it may fail half-way. It can be repeated.

    Args:
        former_applied: the applied index of the state that the snapshot has replaced.
    """
    if ready.hard_state is not None:
        # The new commit index comes last. After a crash, it would otherwise point beyond the end of the WAL, or make
        # old entries count as committed that the snapshot replaces.
        wal.append(ready.hard_state._replace(commit=former_applied), ())
    wal.save_snapshot(meta)
    wal.release(meta.index)
    wal.append(ready.hard_state, ready.entries)


def finish_installation(wal: DurableWAL, recovered: RecoveredLog, installed: int, meta: SnapshotMeta) -> RecoveredLog:
    """Complete an installation that was interrupted by a crash. Blocks.

    Args:
        recovered: the contents of the WAL.
        installed: the index of the last snapshot installed in the database; 0 if there was none.
        meta: the current state of the database.

    Returns:
        The new contents of the WAL, which are the old ones if there was no such installation.

    Raises:
        InvariantError: entries were applied after the snapshot although the WAL does not have it.
    """
    if installed <= recovered.snapshot.index:
        return recovered
    if meta.index != installed:
        raise InvariantError(f"a snapshot at {installed} was installed, and the database is at {meta.index}")
    _log.info("completing the interrupted installation of the snapshot at index {index}", index=installed)
    state = recovered.hard_state
    if state.term < meta.term:  # The crash came before the leader's term was saved. No message was sent meanwhile.
        state = HardState(meta.term, 0, meta.index)
        wal.append(state, ())
    wal.save_snapshot(meta)
    kept = [entry for entry in recovered.entries if meta.index < entry.index <= wal.last_index]
    return replace(recovered, snapshot=meta, hard_state=state, entries=kept)
