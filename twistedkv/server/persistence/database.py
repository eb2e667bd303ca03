"""Writes the replicated state to the database asynchronously, and reads from it.

Each transaction also writes the applied index, so that after a crash the WAL is replayed from exactly that index. (In
etcd the two could differ: issue 13766.)
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.errors import MustStopError, NoDatabaseError
from twistedkv.server.clusterclock import ClusterClock
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.persistence.writebehind import WriteBehind
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, Applier, LoadedState
from twistedkv.state.v2.records import count_changes, record_changes
from twistedkv.storage.backend import (
    BACKLOG_BYTES,
    BACKLOG_ROWS,
    Backend,
    BackendError,
    Batch,
    Bucket,
    DatabaseUnavailableError,
    Size,
    main_of,
)
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.mvcc.consistency import META_LAST_VALUE, add_marks
from twistedkv.storage.mvcc.fetching import StorageQuery, read_unless_compacted
from twistedkv.storage.mvcc.replaced import ReplacedPairs
from twistedkv.storage.mvcc.store import META_LIVE

MAX_CALLS = 4096  # At most this many calls of run_after_flush() may wait or run.
STALLED_S = 60.0  # A database that accepts no changes for longer makes the member not ready.
SILENT_S = 5.0  # Clients stop waiting for a database that has answered no call for this long.
STOP_FLUSH_S = 10.0  # This limits the last flush in case the database accepts no writes. The WAL has all changes, too.
_MARGIN_S = 0.01  # This margin keeps a timer from firing a rounding error too early.

_log = Logger()


@dataclass(eq=False)
class MemberDatabase:
    """Writes the store's changes to the database in the background, and reads data that is not in memory.

    Args:
        halt: called with errors that are bugs in twistedkv, and with a :class:`MustStopError` from any call.
        times: records when revisions are reached.
    """

    applier: Applier
    backend: Backend
    worker: StorageWorker
    clock: IReactorTime
    metrics: Metrics
    halt: Callable[[Failure], None]
    times: TimeRecorder
    keyring: Keyring | None  # This is None unless data is encrypted at rest.
    memory: MemoryLimit = UNLIMITED

    def __post_init__(self) -> None:
        self.is_remote = Capabilities.of(self.backend).is_remote
        self.has_several_primaries = Capabilities.of(self.backend).has_several_primaries
        self._store = self.applier.store
        if self.is_remote:
            self._store.replaced = ReplacedPairs(self.memory)
        self._v2 = self.applier.v2
        # The part of the store's batch that was reported to the write-behind.
        self._reported_rows = self._reported_bytes = 0
        self._replacing = False  # While the database is being replaced, this store's changes must not be written.
        # The revision in the database before and after the last write.
        self._before_write = self._after_write = self._store.revision
        self._stopped = False
        # META_LAST_VALUE may be left from a run without encryption.
        self._must_drop_last_value = self.keyring is not None
        self.open_reads = 0  # The number of database reads that are queued or running.
        self.open_copies: set[object] = set()  # The snapshots and backups that are being created or sent.
        self.defragmentations = 0  # The number of defragmentations in progress.
        self._calls = 0  # See MAX_CALLS.
        self.size_bytes = 0  # The size at the last measurement.
        self._is_measuring = False
        self._heard_s = self.clock.seconds()  # When the last call succeeded, or the current measurement began.
        self._warned_of_s: float | None = None  # The beginning of the last silence that was logged.
        self._write_behind = WriteBehind(
            self.backend,
            self.worker,
            self._take_batch,
            self.clock,
            self.halt,
            self.metrics.backend_commit.observe,
            self.memory,
        )

    @property
    def failure(self) -> str | None:
        """Why the database accepts no changes at the moment, or None."""
        reason = self._write_behind.last_error.text
        if reason and self.behind:
            return f"{reason}; the write backlog is full; applying is paused"
        return reason

    @property
    def stalled_s(self) -> float:
        """For how long the database has accepted no changes, if that is unusually long; otherwise 0."""
        waiting_s = self._write_behind.waiting_s
        return waiting_s if waiting_s >= STALLED_S else 0.0

    @property
    def silent_s(self) -> float:
        """For how long the database has answered no call; 0 during a large write that is on time.

        This relies on :meth:`measure`, which is called once a second, and waits behind whatever hangs.
        """
        if not self._is_measuring or self.is_write_on_time:
            return 0.0
        return self.clock.seconds() - self._heard_s

    @property
    def is_write_on_time(self) -> bool:
        """Whether a write is in progress, and has not taken longer than its size explains."""
        return self._write_behind.is_on_time

    @property
    def backlog_bytes(self) -> int:
        """Size of the changes that are not in the database yet."""
        return self._write_behind.backlog_bytes

    @property
    def behind(self) -> bool:
        """Whether so many changes wait to be written that applying must pause."""
        return self._write_behind.backlog_rows > BACKLOG_ROWS or self.backlog_bytes > self.memory.scaled(BACKLOG_BYTES)

    def is_backlog_high(self) -> bool:
        """Whether the backlog exceeds half of the limits of :attr:`behind`. A write is in progress in that case."""
        return (
            self._write_behind.backlog_rows > BACKLOG_ROWS // 2
            or self.backlog_bytes > self.memory.scaled(BACKLOG_BYTES) // 2
        )

    def changed(self) -> None:
        """Schedule a write if the store has changed. Called after each applied batch."""
        if not self._replacing:
            self.times.record()
        batch, v2_records = self._store.batch, count_changes(self._v2)
        if batch or v2_records:
            rows = self._store.batch_rows + len(batch.records) + v2_records
            size = self._store.batch_bytes + self._v2.hub.history.fresh_bytes
            new_rows, new_bytes = rows - self._reported_rows, size - self._reported_bytes
            self._reported_rows, self._reported_bytes = rows, size
            self._write_behind.dirty(new_rows, new_bytes)  # This comes last, because it may take the batch.

    def record_applied(self) -> None:
        """Add the applied index to the next write, even if nothing else has changed."""
        self._store.record(Bucket.META, META_APPLIED_INDEX, b"%d" % self.applier.applied_index)
        self._store.record(Bucket.META, META_APPLIED_TERM, b"%d" % self.applier.applied_term)

    def flush(self) -> Deferred[None]:
        """Fires when everything applied so far is written to the database, though not necessarily synced."""
        return self._write_behind.flush()

    def ask(self, query: StorageQuery) -> Deferred[Any]:
        """Read data that the store does not have in memory. Waits for a write only if the query needs its changes."""
        if self.needs_write(query):
            return self._after_flush(query.run)
        self.open_reads += 1
        return self.run(query.run).addBoth(self._ended)

    def needs_write(self, query: StorageQuery) -> bool:
        """Whether a query needs changes that are not in the database yet."""
        return query.revision > (self._before_write if self._write_behind.is_writing else self._after_write)

    def ask_for_client(self, query: StorageQuery) -> Deferred[Any]:
        """Like :meth:`ask`, but fails with NoDatabaseError if the database hangs, so that the client can move on."""
        if self.silent_s >= SILENT_S:
            return fail(self._give_up())  # This also keeps queries from piling up behind the call that hangs.
        asking = self.ask(query)
        has_given_up = False
        timer: IDelayedCall

        def check() -> None:
            nonlocal timer, has_given_up
            if self.silent_s >= SILENT_S:
                has_given_up = True
                asking.cancel()
            else:
                timer = self.clock.callLater(SILENT_S - self.silent_s + _MARGIN_S, check)

        def ended(result: Any) -> Any:
            if timer.active():
                timer.cancel()
            return Failure(self._give_up()) if has_given_up else result

        timer = self.clock.callLater(SILENT_S - self.silent_s + _MARGIN_S, check)
        return asking.addBoth(ended)

    def fetch(self, revisions: Collection[int]) -> Deferred[dict[int, bytes]]:
        """Read encoded pairs by their packed revisions. Those that are compacted are left out."""
        return self.ask(StorageQuery(partial(read_unless_compacted, dict.fromkeys(revisions)), main_of(max(revisions))))

    def run_after_flush(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Run ``function(backend, *arguments)`` on the storage thread, after everything applied so far was written.

        Hashes, snapshots and other requests for maintenance begin with this call. So that they cannot pile up while
        the database hangs, it fails with DatabaseUnavailableError if :data:`MAX_CALLS` others have not ended.
        """
        if self._calls >= MAX_CALLS:
            return fail(DatabaseUnavailableError(f"{MAX_CALLS} calls are waiting for the database"))
        self._calls += 1
        return self._after_flush(function, *arguments).addBoth(self._call_ended)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Run ``function(backend, *arguments)`` on the storage thread, without waiting for pending writes."""
        return self.worker.run(function, self.backend, *arguments).addCallbacks(self._answered, self._failed)

    def measure(self) -> Deferred[Size]:
        """Fires with the size of the database.

        This is called once a second, so it is usually the first to detect that another program changed the database.
        """

        def ended(result: Size | Failure) -> Size | Failure:
            self._is_measuring = False
            if isinstance(result, Failure):
                return self._failed(result)
            self.size_bytes = result.total
            return result

        if not self._is_measuring:
            self._is_measuring = True
            self._heard_s = self.clock.seconds()
        return self.worker.run(self.backend.size).addBoth(ended)

    def count_defragmentation(self, change: int) -> None:
        """Record that a defragmentation has begun (1) or ended (-1)."""
        self.defragmentations += change
        self.metrics.defragmenting += change

    def make_durable(self) -> Deferred[None]:
        """Fires when everything applied so far is written to the database and synced."""
        self.record_applied()
        syncing = self._write_behind.run_after_flush(self._sync)
        return syncing.addCallbacks(self.metrics.snapshot_fsync.observe, self._failed)

    def replace(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Like :meth:`run`, for a function that replaces the whole state in the database.

        Until :meth:`restored`, no changes of this store are written, not even by :meth:`stop`. Call :meth:`flush`
        first. If the function fails, the caller must call this method again.
        """
        self._replacing = True
        return self.run(function, *arguments)

    def restored(self, loaded: LoadedState) -> None:
        """Resume writing, after both the database and the store were replaced by this state."""
        self._replacing = False
        self._before_write = self._after_write = self._store.revision
        self.times.begin(loaded)
        self._reported_rows = self._reported_bytes = 0

    async def stop(self) -> None:
        """Write everything applied so far, for at most ``STOP_FLUSH_S``, then stop writing.

        If that succeeds, this also closes a database on a server, before the WAL is closed. Otherwise a process that is
        suspended in between would keep it locked, because the server only ends the WAL's session when it is silent.
        """
        self._stopped = True
        self.record_applied()
        try:
            await self._write_behind.flush().addTimeout(STOP_FLUSH_S, self.clock)
        except (BackendError, TimeoutError) as error:
            reason = f"no answer for {STOP_FLUSH_S:g} s" if isinstance(error, TimeoutError) else error
            reason = self._write_behind.last_error.text or reason
            _log.warn("the database is incomplete; the next start will replay the log: {error}", error=reason)
            self.abandon()
            return
        self.abandon()
        if self.is_remote:  # It must be unlocked before the WAL is closed. The process closes other backends.
            await self.worker.run(self.backend.close)

    def abandon(self) -> None:
        """Start no more writes. The next start replays missing changes from the WAL."""
        self._stopped = True
        self._write_behind.stop()

    def _after_flush(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        self.open_reads += 1
        running = self._write_behind.run_after_flush(function, self.backend, *arguments)
        return running.addBoth(self._ended).addCallbacks(self._answered, self._failed)

    def _give_up(self) -> NoDatabaseError:
        """Return the error for a client that stops waiting.

        The error refers to the log, so each hang is logged once.
        """
        if self._warned_of_s != self._heard_s:
            self._warned_of_s = self._heard_s
            _log.warn(
                "reads fail because the database has not answered for {seconds:.0f} s; check its load, its locks, "
                "and its disk or network",
                seconds=self.silent_s,
            )
        return NoDatabaseError()

    def _call_ended(self, result: Any) -> Any:
        self._calls -= 1
        return result

    def _ended(self, result: Any) -> Any:
        self.open_reads -= 1
        return result

    def _answered(self, result: Any) -> Any:
        self._heard_s = self.clock.seconds()
        return result

    def _failed(self, failure: Failure) -> Failure:
        if failure.check(MustStopError):  # The callers would only log it, or try again.
            self.halt(failure)
        return failure

    def _sync(self) -> float:
        """Sync the database; returns the duration in seconds. Runs on the storage thread."""
        began_s = perf_counter()
        self.backend.sync()
        return perf_counter() - began_s

    def _take_batch(self) -> Batch:
        if self._replacing:
            return Batch()
        self.times.record()  # Some changes may not have been reported yet, because a reply has caused this write.
        record_changes(self._v2, self._store.record)
        if self._store.batch:
            self.record_applied()
        self._reported_rows = self._reported_bytes = 0
        self._before_write, self._after_write = self._after_write, self._store.revision
        batch = self._store.take_batch()
        if batch:
            batch.records[Bucket.META, META_LIVE] = b"%d %d" % (self._store.revision, self._store.index.revision_sum)
        batch.times = self.times.take()
        add_marks(batch, is_encrypted=self.keyring is not None)
        if batch and self._must_drop_last_value:
            batch.records[Bucket.META, META_LAST_VALUE] = None
            self._must_drop_last_value = False
        return batch


@dataclass(frozen=True, slots=True)
class MemberState:
    """The replicated state in memory, and the parts that keep the database up to date."""

    applier: Applier
    database: MemberDatabase
    sweeper: CompactionSweeper
    wall_s: Callable[[], float]  # The time of day in seconds since 1970.
    cluster_clock: ClusterClock

    def is_in_maintenance(self) -> bool:
        """Whether a snapshot, a backup, a compaction or a defragmentation is in progress."""
        return bool(self.database.open_copies or self.sweeper.is_running or self.database.defragmentations)
