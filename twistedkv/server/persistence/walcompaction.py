"""Deletes old entries of the Raft log: in memory those that followers no longer need, on disk those in the database.

A *snapshot* here is the state in the database. Before a part of the WAL is deleted, all changes are written to
the database and synced. Only then is a snapshot recorded in the WAL that replaces this part.

A database server may lose what it had synced, by a failover to a standby that lagged behind. With such a database, the
WAL also keeps the entries since the snapshot before the last one, or after a restart, as many entries.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import MustStopError, StoppedError
from twistedkv.raft.log import RaftLog, payload_bytes
from twistedkv.raft.messages import Entry, SnapshotMeta
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.storage.wal.base import DurableWAL

# This many bytes of applied entries are always kept for followers. Older ones are kept only while one needs them.
CATCH_UP_BYTES = 16 << 20
WAL_BYTES = 256 << 20  # The WAL is truncated after this size even if it has few entries; see DurableWAL.scale.
REMOTE_WAL_BYTES = 16 << 20  # The limit for a WAL on a server, which a standby must read before it can take over.
# Applying pauses if the WAL has grown by this much and cannot be truncated. Entries that change little do not fill the
# backlog of the database, so without this limit they could fill the disk while the database is down.
MAX_WAL_BYTES = 512 << 20
# This much of the log is kept in memory for a follower, or as much as the database has. Beyond that, the follower is
# stuck, or a new snapshot would be smaller than the entries. A memory limit may allow less.
HELD_BYTES = 256 << 20

_log = Logger()


@dataclass(eq=False)
class LogHold:
    """Keeps entries in memory for a follower that gets a snapshot."""

    index: int  # The entries after this index are kept. The holder may raise it.


@dataclass(eq=False)
class WALCompactor:
    """Decides when to truncate the log, and truncates it.

    Args:
        snapshot_count: number of entries after which the WAL is truncated.
        catch_up_entries: number of entries kept in memory for followers that are behind.
        make_durable: fires when everything applied before the call is written to the database and synced.
        database_bytes: returns the size of the database.
        keep_previous: delete only what the snapshot before the last one replaces from the WAL.

    Attributes:
        followers: returns the last index of each follower that should not need a snapshot.
    """

    raft_log: RaftLog
    writer: WALWriter
    snapshot_count: int
    catch_up_entries: int
    make_durable: Callable[[], Deferred[None]]
    database_bytes: Callable[[], int]
    slicer: Slicer
    keep_previous: bool = False
    memory: MemoryAccount = field(default_factory=MemoryAccount)

    def __post_init__(self) -> None:
        wal = self.writer.wal
        local_bytes = min(self.memory.limit.scaled(WAL_BYTES), int(WAL_BYTES * wal.scale))
        self._wal_bytes = REMOTE_WAL_BYTES if wal.is_remote else local_bytes
        self._trim_bytes = self.memory.limit.scaled(CATCH_UP_BYTES)
        # At the start, the log in memory has the same entries as the WAL.
        entries = self.raft_log.slice(self.raft_log.compacted + 1, self.raft_log.last_index)
        self._holds: list[LogHold] = []
        self.followers: Callable[[], Iterable[int]] = tuple
        self._previous = self._find_previous(entries)  # The WAL still has the entries that this snapshot replaces.
        self._snapshot_index = self.raft_log.compacted  # The WAL starts after this index.
        self._snapshot_bytes = -payload_bytes(entries)  # The value of WALWriter.bytes_written at the last snapshot.
        self._truncated_bytes = self._snapshot_bytes  # The same value at the last snapshot that has succeeded.
        self._snapshotting = False
        self._last_error = RepeatedError()
        self._applied_bytes = 0  # The size of the entries applied since the log in memory was trimmed.
        self._dropping = False
        self._drop_up_to = 0  # The index up to which entries are dropped from memory.

    @property
    def untruncated_bytes(self) -> int:
        """How much was written to the WAL since the snapshot at which it was last truncated."""
        return self.writer.wal.bytes_written - self._truncated_bytes

    @property
    def behind(self) -> bool:
        """Whether the WAL is so long that applying must pause until :meth:`check` has truncated it."""
        return self.untruncated_bytes > MAX_WAL_BYTES * self.writer.wal.scale

    def always_keeps_after(self, index: int) -> bool:
        """Whether the entries after ``index`` are so few that they stay in memory without a :meth:`hold`."""
        raft_log = self.raft_log
        return raft_log.applied - index <= self.catch_up_entries and raft_log.bytes_after(index) <= CATCH_UP_BYTES

    def hold(self) -> LogHold:
        """Keep the entries in memory until :meth:`release_hold`, or until they exceed the limit: see ``HELD_BYTES``."""
        hold = LogHold(self.raft_log.compacted)
        self._holds.append(hold)
        return hold

    def release_hold(self, hold: LogHold) -> None:
        """End a hold, unless it has ended."""
        if hold in self._holds:
            self._holds.remove(hold)

    def restored(self) -> None:
        """The log, in memory and on disk, was replaced by a snapshot from the leader and now starts after it."""
        self._holds.clear()
        self._previous = None
        self._snapshot_index = self.raft_log.compacted
        self._snapshot_bytes = self._truncated_bytes = self.writer.bytes_written
        self._applied_bytes = 0

    def applied(self, size_bytes: int) -> None:
        """Count an applied entry."""
        self._applied_bytes += size_bytes

    def check(self, applied: int, describe: Callable[[], SnapshotMeta]) -> None:
        """Truncate the log if it is too long. Called after each applied batch."""
        has_many = applied - self.raft_log.compacted > 2 * self.catch_up_entries
        if (has_many or self._applied_bytes > self._trim_bytes) and not self._dropping:
            self.trim(applied)
        if self._snapshotting:
            return
        written_bytes = self.writer.wal.bytes_written
        if (
            applied - self._snapshot_index >= self.snapshot_count
            or written_bytes - self._snapshot_bytes > self._wal_bytes
            or written_bytes - self._truncated_bytes > MAX_WAL_BYTES * self.writer.wal.scale
        ):
            Deferred.fromCoroutine(self._release(describe(), self.keep_previous))

    async def truncate(self, meta: SnapshotMeta) -> None:
        """Truncate the WAL up to the applied entry now, unless it is being truncated. A failure is only logged."""
        if not self._snapshotting:
            await self._release(meta, keep_previous=False)

    def trim(self, applied: int) -> None:
        """Drop entries from memory that followers are unlikely to need. Does not change the WAL."""
        raft_log = self.raft_log
        self._end_large_holds()
        needed = [hold.index for hold in self._holds]
        needed += [index for index in self.followers() if index >= raft_log.compacted and self._may_keep_after(index)]
        held = min(needed, default=applied)
        if needed and held <= raft_log.compacted:
            return  # This is called for each batch, so do not search for entries that must stay anyway.
        self._applied_bytes = 0
        last = min(applied, raft_log.applied)
        first = max(last - self.catch_up_entries, raft_log.compacted)
        kept = 0
        if first < min(last, held):
            for entry in reversed(raft_log.slice(first + 1, last)):
                kept += len(entry.data)
                if kept > min(CATCH_UP_BYTES, 2 * self._trim_bytes):
                    first = entry.index
                    break
        self._drop_up_to = min(first, held)
        if not self._dropping:
            self._dropping = True
            self.slicer.run(self._drop()).addErrback(lambda failure: failure.trap(StoppedError))

    def _may_keep_after(self, index: int) -> bool:
        room_bytes = self.memory.share(self.memory.limit.max_log_bytes, self.raft_log.size_bytes)
        return self.raft_log.bytes_after(index) <= min(max(HELD_BYTES, self.database_bytes()), room_bytes)

    def _end_large_holds(self) -> None:
        for hold in list(self._holds):
            index = min(hold.index, self.raft_log.last_index)  # A new leader may have shortened the log.
            if not self._may_keep_after(index):
                _log.warn(
                    "a member that catches up is {size} MB behind, and will need another snapshot; "
                    "if this repeats, it is too slow for the rate of writes",
                    size=self.raft_log.bytes_after(index) >> 20,
                )
                self.release_hold(hold)

    def _drop(self) -> Steps[None]:
        """Free entries in slices, because very many of them may have piled up during a :meth:`hold`."""
        raft_log, size = self.raft_log, self.slicer.size
        while raft_log.compacted < self._drop_up_to:
            first = raft_log.compacted + 1
            last = raft_log.slice(first, min(first + size.items - 1, self._drop_up_to), size.bytes)[-1].index
            raft_log.compact(last)
            if last < self._drop_up_to:
                yield
        self._dropping = False

    def _find_previous(self, entries: Sequence[Entry]) -> SnapshotMeta | None:
        """The part of a long WAL that may be dropped after a restart: all but the last ``snapshot_count`` entries.

        Otherwise the WAL of a member that is often restarted would grow without limit.
        """
        raft_log, size = self.raft_log, 0
        for entry in reversed(entries[: raft_log.applied - raft_log.compacted]):
            size += len(entry.data)
            if raft_log.applied - entry.index >= self.snapshot_count or size > self._wal_bytes:
                return SnapshotMeta(entry.index, entry.term)
        return None

    async def _release(self, meta: SnapshotMeta, keep_previous: bool) -> None:
        self._snapshotting = True
        written_bytes = self._snapshot_bytes = self.writer.bytes_written

        def release(wal: DurableWAL, meta: SnapshotMeta) -> None:
            wal.save_snapshot(meta)
            wal.release(meta.index)

        try:
            await self.make_durable()
            if meta.index < self._snapshot_index:
                return  # Meanwhile, a snapshot from the leader has replaced the log.
            replaced = self._previous if keep_previous else meta
            self._previous = meta
            if replaced is not None:
                # The snapshot's members only matter if the database is empty, and then this WAL cannot be used.
                await self.writer.run(partial(release, meta=replaced._replace(conf_state=meta.conf_state)))
                _log.info("truncated the log up to index {index}", index=replaced.index)
            self._truncated_bytes = max(self._truncated_bytes, written_bytes)
            self._last_error.clear()
        except CancelledError:
            raise  # The calling task is stopping, and must not go on as it would after a failure.
        except MustStopError:
            pass  # The member has stopped, and has logged the reason.
        # This is an error of the database or the disk. The truncation is retried after another snapshot_count entries.
        except Exception as error:
            if self._last_error.is_new(error):
                _log.error("cannot truncate the log, will retry later: {error}", error=error)
        finally:
            self._snapshot_index = max(meta.index, self._snapshot_index)
            self._snapshotting = False
