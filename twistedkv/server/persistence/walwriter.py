"""Writes the WAL: on the reactor's thread if the disk is fast and the batch small, otherwise on the WAL's own thread.

Operations on the WAL run one at a time. During one, :attr:`WALWriter.busy` is true and the next batch waits; proposals
that arrive meanwhile become part of it. If the disk is full or the WAL's server does not answer, the batch is retried
until it is written.

Syncing on another thread costs two switches of the interpreter lock, which take longer than a fast sync. Even with
syncs of up to 1 ms, a thread was slower, because batches became smaller and each one needs its own sync. Waiting
for that thread with a timeout would keep the reactor running if a fast disk stalls, but costs a single writer 6 %.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import MustStopError
from twistedkv.raft.log import payload_bytes
from twistedkv.raft.messages import HardState, Ready
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.walownership import WALOwnership
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.wal.base import DiskFullError, DurableWAL, WALUnavailableError
from twistedkv.storage.wal.format import APPEND, ENTRY, WALError

INLINE_SYNC_S = 0.002  # If the average sync takes longer, the reactor's thread does not wait for the disk.
INLINE_BYTES = 1 << 20  # The reactor's thread does not wait for a larger batch either.
RETRY_S = 0.5
_SMOOTHING = 0.1  # The weight of the last sync in the average.

_log = Logger()


@dataclass(eq=False)
class WALWriter:
    """Writes to the WAL. Its methods must be called on the reactor's thread.

    Args:
        worker: the WAL's own thread, which may block.
        idle: called when a job of :meth:`run` has ended, and when it was confirmed that this process owns the WAL.
        halt: called when the WAL has become unusable.

    Attributes:
        ownership: says whether another process may have taken over the WAL; None if that cannot happen, because the WAL
            is on disk.
    """

    wal: DurableWAL
    worker: StorageWorker
    clock: IReactorTime
    metrics: Metrics
    idle: Callable[[], None]
    halt: Callable[[Failure], None]

    def __post_init__(self) -> None:
        self.busy = False
        self.failure: WALUnavailableError | None = None  # Why nothing can be written at the moment.
        self._reasons: set[str] = set()  # The reasons that were logged since the last write.
        self.average_sync_s = 0.0
        self.operations = 0  # The number of appends and jobs that have succeeded.
        self.writing_bytes = 0  # The size of the batch that the WAL's thread is writing.
        self._jobs: deque[tuple[Callable[[DurableWAL], None], Deferred[None]]] = deque()
        self._retry: IDelayedCall | None = None
        self._stopped = False
        self.ownership: WALOwnership | None = None
        if self.wal.is_remote:
            self.ownership = WALOwnership(
                wal=self.wal,
                worker=self.worker,
                clock=self.clock,
                on_confirmed=self._owner_confirmed,
                on_unavailable=self._failed,
                halt=self.halt,
            )

    def start(self) -> None:
        """If the WAL is on a server, begin to confirm regularly that this process owns it."""
        if self.ownership is not None:
            self.ownership.confirm()

    @property
    def bytes_written(self) -> int:
        """Bytes written to the WAL since it was opened."""
        return self.wal.bytes_written

    @property
    def full(self) -> bool:
        """Whether the disk is full."""
        return isinstance(self.failure, DiskFullError)

    @property
    def unavailable(self) -> bool:
        """Whether the WAL is on a server that does not answer. Another process may have taken it over meanwhile."""
        return self.failure is not None and not self.full

    @property
    def is_waiting(self) -> bool:
        """Whether the member waits for the WAL: for an operation, or for the confirmation that it still owns it."""
        return self.busy or (self.ownership is not None and not self.ownership.is_certain)

    def until_owned(self) -> Deferred[None]:
        """Fires as soon as it is certain that this process owns the WAL; never if the member stops first."""
        return succeed(None) if self.ownership is None else self.ownership.until_certain()

    def append(self, ready: Ready, durable: Callable[[Ready], None]) -> bool:
        """Make the entries and the hard state of ``ready`` durable.

        Returns:
            True if they are durable now. Otherwise the WAL is busy until they are; then ``durable(ready)`` is called.
        """
        size = APPEND.size + ENTRY.size * len(ready.entries) + payload_bytes(ready.entries)
        self.writing_bytes = size
        is_quick = self.average_sync_s < INLINE_SYNC_S and size <= INLINE_BYTES and size <= self.wal.room_bytes
        if is_quick and not self.wal.is_remote:
            try:
                self.wal.append(ready.hard_state, ready.entries)
            except WALUnavailableError as error:
                self._append_later(ready, durable, error)
                return False
            self._measured()
            return True
        self._append_on_worker(ready, durable)
        return False

    def note(self, hard_state: HardState) -> None:
        """Keep a new commit index for the next write. Must not be called while the WAL is busy."""
        self.wal.note(hard_state)

    def run(self, job: Callable[[DurableWAL], None]) -> Deferred[None]:
        """Run ``job`` on the WAL's thread when the WAL is not busy. It may block."""
        done: Deferred[None] = Deferred()
        self._jobs.append((job, done))
        if not self.busy:
            self._next_job()
        return done

    def probe(self) -> Deferred[None]:
        """Write an empty record on the WAL's thread, to see whether the disk answers. Fires when it has."""

        def failed(failure: Failure) -> None:
            if not failure.check(WALUnavailableError):  # A full disk has answered, too. The next batch will report it.
                self.halt(failure)

        return self.run(lambda wal: wal.append(None, ())).addErrback(failed)

    async def stop(self) -> None:
        """Wait for the current operation and close the WAL."""
        self.abandon()
        try:
            await self.worker.run(self.wal.close)
        except (WALError, MustStopError) as error:  # The WAL is closed anyway, and no acknowledged entry is missing.
            _log.warn("the log was closed without its last commit index: {error}", error=error)

    def abandon(self) -> None:
        """Stop retrying, and start no more jobs."""
        self._stopped = True
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        self._retry = None
        if self.ownership is not None:
            self.ownership.stop()

    def _append_on_worker(self, ready: Ready, durable: Callable[[Ready], None]) -> None:
        self._retry = None
        self.busy = True

        def appended(_: None) -> None:
            self._works()
            self._measured()
            if self.ownership is None:
                resume()
            else:  # This process may have been suspended since the server's answer.
                self.ownership.until_certain().addCallback(resume).addErrback(self.halt)

        def resume(_: None = None) -> None:
            if not self._stopped:
                self.busy = False
                self._next_job()  # This comes before the next batch, or jobs would never run under load.
                durable(ready)

        def failed(failure: Failure) -> None:
            if isinstance(failure.value, WALUnavailableError):
                self._append_later(ready, durable, failure.value)
            else:
                self.halt(failure)

        appending = self.worker.run(self.wal.append, ready.hard_state, ready.entries)
        appending.addCallbacks(appended, failed).addErrback(self.halt)

    def _owner_confirmed(self) -> None:
        if not self.busy:
            self._works()
        self.idle()

    def _works(self) -> None:
        if self.failure is not None:
            _log.info("the log can be written again")
            self.failure = None
            self._reasons.clear()

    def _failed(self, error: WALUnavailableError) -> None:
        if str(error) not in self._reasons:
            self._reasons.add(str(error))
            _log.error("cannot write to the log, retrying: {error}", error=error)
        self.failure = error

    def _append_later(self, ready: Ready, durable: Callable[[Ready], None], error: WALUnavailableError) -> None:
        # After the first failure of a remote WAL, reconnect at once.
        retry_s = 0.0 if self.wal.is_remote and self.failure is None else RETRY_S
        self._failed(error)
        self.busy = True
        if not self._stopped:
            self._retry = self.clock.callLater(retry_s, self._append_on_worker, ready, durable)

    def _next_job(self) -> None:
        if self.busy or not self._jobs:
            return
        job, done = self._jobs.popleft()
        self.busy = True

        def ended(result: Any) -> Any:
            self.busy = False
            if not isinstance(result, Failure):
                self.operations += 1
            if not self._stopped:
                self._next_job()
                self.idle()
            return result

        self.worker.run(job, self.wal).addBoth(ended).chainDeferred(done)

    def _measured(self) -> None:
        """Update the counters, the average and the metrics after an append."""
        self.operations += 1
        self.writing_bytes = 0
        sync_s = self.wal.sync_s
        self.metrics.wal_write.observe(self.wal.write_s)
        self.metrics.wal_fsync.observe(sync_s)
        self.average_sync_s += (min(sync_s, 1.0) - self.average_sync_s) * _SMOOTHING
