"""Asynchronous writes to the database: batches the store's changes and writes them in order, without loss.

Only callers of ``flush`` and ``run_after_flush`` wait for the database. A batch that fails is retried before any later
one is written. Runs on the reactor's thread; the blocking calls run on the storage thread.
"""

from collections.abc import Callable
from dataclasses import dataclass
from time import perf_counter

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.errors import MustStopError
from twistedkv.scheduling.backoff import Backoff
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.backend import Backend, BackendError, Batch
from twistedkv.storage.capabilities import Capabilities

# A v2 key that changes several times within the delay is written only once. With 0.1 s, v2 sets were a tenth slower.
DELAY_S = 1.0  # The longest time that a change stays in the buffer.
FULL_ROWS = 10_000  # A buffer with this many rows is written without delay.
FULL_BYTES = 24 << 20  # A buffer of this size is written without delay, too.
FIRST_RETRY_S = 0.1
MAX_RETRY_S = 5.0
# A write that is slower than these rates is overdue. A healthy database is about ten times as fast.
SLOWEST_ROWS_PER_S = 10_000
SLOWEST_BYTES_PER_S = 8 << 20
STOPPED = "the storage is stopped"

_log = Logger()


@dataclass(eq=False)
class WriteBehind:
    """Writes the store's changes to the backend.

    Args:
        backend: only used on ``worker``.
        take: swaps the store's buffer for an empty one and returns its contents.
        halt: called when a write fails with a :class:`MustStopError`, or with anything but a :class:`BackendError`,
            which is a bug. It is not retried, and nothing more is written.
        on_commit: called with the duration of each transaction in seconds.
    """

    backend: Backend
    worker: StorageWorker
    take: Callable[[], Batch]
    clock: IReactorTime
    halt: Callable[[Failure], None]
    on_commit: Callable[[float], None]
    memory: MemoryLimit = UNLIMITED

    def __post_init__(self) -> None:
        self.last_error = RepeatedError()  # The error of the last write.
        self.backlog_rows = 0  # The number of rows that are not in the database yet.
        self.backlog_bytes = 0  # The size of these rows, as given to dirty().
        self._taken: Batch | None = None  # The batch that is being written.
        self._taken_s = 0.0  # When that batch was taken.
        self._taken_rows = self._taken_bytes = 0  # That batch's part of the backlog. The rest is in the store's buffer.
        # The first dirty() starts this timer, and the buffer is due once it has passed.
        self._delay: IDelayedCall | None = None
        self._retry: IDelayedCall | None = None
        self._backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        self._stopped = False
        self._wait_for_taken = DeferredGroup[None]()  # This is fired when _taken is written.
        self._wait_for_buffer = DeferredGroup[None]()  # This is fired when the current buffer is written.

    @property
    def is_writing(self) -> bool:
        """Whether the batch that was taken last is not in the database yet."""
        return self._taken is not None

    @property
    def waiting_s(self) -> float:
        """For how long the database has not accepted the oldest change that is due; 0 if there is none."""
        return 0.0 if self._taken is None else self.clock.seconds() - self._taken_s

    @property
    def is_on_time(self) -> bool:
        """Whether a batch is being written, has not failed, and has not taken longer than its size explains."""
        if self._taken is None or self.last_error.text is not None:
            return False
        return self.waiting_s < self._taken_rows / SLOWEST_ROWS_PER_S + self._taken_bytes / SLOWEST_BYTES_PER_S

    def dirty(self, rows: int, size_bytes: int) -> None:
        """Report new rows in the store's buffer; 0 rows if only records changed. Call it once per reactor iteration."""
        self.backlog_rows += rows
        self.backlog_bytes += size_bytes
        if self._stopped:
            return
        if self._is_full():
            self._write_if_due()
        elif self._delay is None:
            self._delay = self.clock.callLater(DELAY_S, self._write_if_due)

    def flush(self) -> Deferred[None]:
        """Return a Deferred that fires when the current contents of the buffer are in the database.

        There is no timeout while the database fails; add one if it matters. Cancelling the Deferred only stops the
        waiting. It fails with :class:`BackendError` if :meth:`stop` is called first.
        """
        if self._stopped:
            return fail(BackendError(self.last_error.text or STOPPED))
        written = self._wait_for_buffer.add()
        self._write_if_due()
        return written

    def run_after_flush[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Run ``function`` on the storage thread after writing the buffer. Calls keep their order."""
        return self.flush().addCallback(lambda _: self.worker.run(function, *args, **kwargs))

    def stop(self) -> None:
        """Start no more writes, and fail all pending :meth:`flush` calls. The WAL still has the changes."""
        self._stopped = True
        for timer in (self._delay, self._retry):
            if timer is not None and timer.active():
                timer.cancel()
        for waiting in (self._wait_for_taken, self._wait_for_buffer):
            waiting.fire(Failure(BackendError(self.last_error.text or STOPPED)))

    def _is_full(self) -> bool:
        full_bytes = self.memory.scaled(FULL_BYTES)
        return self.backlog_rows - self._taken_rows >= FULL_ROWS or self.backlog_bytes - self._taken_bytes >= full_bytes

    def _write_if_due(self) -> None:
        """Write the buffer if it is due, full or awaited, unless another batch is being written."""
        is_due = self._delay is not None and not self._delay.active()
        wanted = is_due or self._wait_for_buffer or self._is_full()
        if not wanted or self._taken is not None or self._stopped:
            return
        if self._delay is not None and not is_due:
            self._delay.cancel()
        self._delay = None
        self._taken, self._taken_s = self.take(), self.clock.seconds()
        self._taken_rows, self._taken_bytes = self.backlog_rows, self.backlog_bytes
        self._wait_for_taken, self._wait_for_buffer = self._wait_for_buffer, DeferredGroup()
        self._try(self._taken)

    def _try(self, batch: Batch) -> None:
        if batch:
            writing = self.worker.run(self._write, batch)
            writing.addCallbacks(self._written, self._retry_later, errbackArgs=(batch,))
            writing.addErrback(self._fail)
        else:
            self._written()

    def _write(self, batch: Batch) -> float:
        """Write on the storage thread; returns the duration in seconds."""
        began_s = perf_counter()
        is_plain = type(batch.rows) is list and type(batch.records) is dict
        if not is_plain and not Capabilities.of(self.backend).takes_lazy_batches:
            batch.rows, batch.records = list(batch.rows), dict(batch.records)
        self.backend.write(batch)
        return perf_counter() - began_s

    def _written(self, seconds: float | None = None) -> None:
        if seconds is not None:
            self.on_commit(seconds)
        self.backlog_rows -= self._taken_rows
        self.backlog_bytes -= self._taken_bytes
        self._taken, self._taken_rows, self._taken_bytes = None, 0, 0
        self._backoff.reset()
        if self.last_error.text is not None:
            _log.info("the database accepts writes again")
            self.last_error.clear()
        self._wait_for_taken.fire(None)
        self._write_if_due()

    def _retry_later(self, failure: Failure, batch: Batch) -> None:
        error = failure.value
        if isinstance(error, MustStopError) or not isinstance(error, BackendError):
            self._fail(failure)
            return
        if self.last_error.is_new(error):
            _log.error("writing to the database failed, retrying: {reason}", reason=self.last_error.text)
        if not self._stopped:
            self._retry = self.clock.callLater(self._backoff.failed(), self._try, batch)

    def _fail(self, failure: Failure) -> None:
        if self._stopped:
            _log.failure("a write failed after the storage was stopped", failure=failure)
            return
        self.last_error.text = failure.getErrorMessage()
        self.stop()
        self.halt(failure)
