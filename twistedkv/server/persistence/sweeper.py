"""Deletes compacted rows from the database in the background.

Source: etcd ``server/storage/mvcc/kvstore_compaction.go``.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.errors import RequestTimeoutError
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.waiters import Waiter
from twistedkv.state.apply import META_INSTALLED
from twistedkv.storage.backend import Backend, Bucket, DatabaseUnavailableError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.mvcc.hashkv import KVHash
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, Store
from twistedkv.storage.paging import compact_step

# The most rows in a batch (etcd: 1,000). Here a batch writes a page for each key, and takes about 0.1 s.
BATCH_ROWS = 25_000
REPLACED_ROWS = 5_000  # The most rows in a batch of the second pass, in which each row usually has another key.
HASHED_ROWS = 2_000  # One step hashes this many rows, which takes about 10 ms.
MAX_HASHES = 10  # etcd server/mvcc/hash.go, hashStorageMaxSize
MAX_WAITING = 1024  # At most this many callers wait in swept(), and as many in hold_in_turn().
MAX_HELD_S = 60.0  # After the sweeper has waited for this long, new holders wait for the sweeper.
PAUSE_S = 0.01  # etcd --compaction-sleep-interval
RETRY_S = 1.0  # The delay before a retry after an error of the database.

# Takes the last revision examined so far, and returns the same as Backend.compact.
PassStep = Callable[[Backend, int], tuple[int, int]]

_log = Logger()


class PhysicalCompaction:
    """The waiter of a compaction whose client gets the reply only after the compacted rows are deleted."""

    def __init__(self, sweeper: CompactionSweeper, revision: int, client: Waiter[bytes]) -> None:
        self._sweeper = sweeper
        self._revision = revision
        self._client = client
        self.fail = client.fail

    @property
    def is_cancelled(self) -> bool:
        """See :class:`~twistedkv.server.waiters.Waiter`."""
        return self._client.is_cancelled

    def reply(self, message: bytes) -> None:
        """The compaction was applied."""
        self._sweeper.swept(self._revision).addCallbacks(
            lambda _: self._client.reply(message), lambda failure: self.fail(failure.value)
        )


@dataclass(eq=False)
class CompactionSweeper:
    """Deletes compacted rows in batches, with pauses so that other database calls can run in between.

    Before deleting, it may compute a hash like etcd does. The last hashes are kept, so that members can compare them.

    The rows of a compaction are deleted only after the reads that began before it have ended; see :meth:`pin`.

    Args:
        run_after_flush: runs ``function(backend, …)`` on the storage thread, after all applied changes are written.
        done: the revision up to which rows were deleted before this process started.
        needs_hashes: whether any member may compare the hash of a compaction. Hashing costs more than deleting.
    """

    store: Store
    run_after_flush: Callable[..., Deferred[Any]]
    clock: IReactorTime
    done: int
    metrics: Metrics
    needs_hashes: Callable[[], bool] = lambda: True

    def __post_init__(self) -> None:
        self.hashes: dict[int, KVHash] = {}  # The newest hashes, by the revision of the compaction, ascending.
        self.rows_deleted = 0
        self.ended_s = 0.0  # When the last compaction ended.
        self._compacted = self.store.compacted  # The store's compact revision at the last sweep().
        self._swept = -1  # Like ``done``, but only after this sweeper has run deletion_passes() on the database.
        self._hashings: deque[KVHash] = deque()  # The hashes that must be completed before rows are deleted.
        self._waiting: deque[tuple[int, Deferred[None]]] = deque()
        self.is_running = False
        self._sweeping: Deferred[None] = succeed(None)  # The current or last run of _sweep().
        self._holders = 0  # The number of hold() calls without a release().
        self._released = DeferredGroup[None]()  # The last release() fires this.
        # Since when the deletion has waited for the last release(), or None if it does not wait.
        self._held_since_s: float | None = None
        self._next_holders = DeferredGroup[None]()  # This is fired when the deletion ends or fails.
        self._pins = Counter[int]()  # The number of running reads, by the compact revision at which they began.
        self._unpinned = DeferredGroup[None]()  # This is fired when the last read of a compact revision ends.
        self._stopped = False

    def sweep(self) -> None:
        """Start deleting rows up to the store's compact revision, unless a deletion is running or nothing is left.

        Must be called after each compaction.
        """
        before, self._compacted = self._compacted, self.store.compacted
        if self._compacted > before and self.needs_hashes():
            self._hashings.append(KVHash(self._compacted, before, compacting=True))
            if len(self._hashings) > MAX_HASHES + 1:
                # The newer hashes would displace its result anyway. The first one may be running.
                del self._hashings[1]
        if not self.is_running and not self._stopped:
            self.is_running = True
            self._sweeping = Deferred.fromCoroutine(self._sweep()).addBoth(self._ended)

    def swept(self, revision: int) -> Deferred[None]:
        """Fires when the rows dropped by the compaction at ``revision`` are deleted.

        Fails with RequestTimeoutError if :data:`MAX_WAITING` later callers are waiting.
        """
        if self._swept >= revision:
            return succeed(None)
        if len(self._waiting) >= MAX_WAITING:
            _, oldest = self._waiting.popleft()  # The oldest client is the most likely to have given up.
            oldest.errback(RequestTimeoutError())
        waiter: Deferred[None] = Deferred()
        self._waiting.append((revision, waiter))
        self.sweep()
        return waiter

    def hold(self) -> None:
        """Start no more batches until :meth:`release` was called as often as this method."""
        self._holders += 1

    async def hold_in_turn(self) -> None:
        """Like :meth:`hold`, but if holds have delayed a deletion for :data:`MAX_HELD_S`, first wait for its end.

        Otherwise holds that overlap could stop the sweeper for ever.

        Raises:
            DatabaseUnavailableError: :data:`MAX_WAITING` other callers are waiting.
        """
        is_overdue = self._held_since_s is not None and self.clock.seconds() - self._held_since_s >= MAX_HELD_S
        if len(self._next_holders) >= MAX_WAITING:
            raise DatabaseUnavailableError(f"{MAX_WAITING} calls are waiting for a compaction")
        if is_overdue or self._next_holders:
            await self._next_holders.add()
        self.hold()

    def release(self) -> None:
        """Undo one :meth:`hold`, and continue deleting after the last one."""
        self._holders -= 1
        if not self._holders:
            self._released.fire(None)

    def pin(self, after: int | None = None) -> int:
        """Keep all rows that can be read now, until the result is passed to :meth:`unpin`.

        With ``after``, which must not be below the compact revision of a running deletion, keep only the later rows.

        Unlike holds, pins that overlap cannot stop the sweeper for ever: a pin delays only later compactions. It does
        not prevent a snapshot from replacing the database; see :func:`installed_in`.
        """
        pin = self.store.compacted if after is None else after
        self._pins[pin] += 1
        return pin

    def unpin(self, pin: int) -> None:
        """Undo one :meth:`pin`."""
        self._pins[pin] -= 1
        if not self._pins[pin]:
            del self._pins[pin]
            if self._unpinned:
                self._unpinned.fire(None)

    def restored(self, done: int) -> None:
        """Continue with a replaced database, in which rows up to revision ``done`` are already deleted.

        This also undoes one :meth:`hold`, so the caller that replaced the database must not call :meth:`release`.
        """
        self._sweeping.cancel()
        self.done, self._swept = done, -1
        self._compacted = self.store.compacted
        self._hashings.clear()
        self.hashes.clear()  # The hashes are of data that this member no longer has.
        self._holders -= 1
        self.sweep()

    def stop(self) -> None:
        """Stop deleting; the next process continues. Deferreds returned by :meth:`swept` do not fire."""
        self._stopped = True
        self._sweeping.cancel()

    async def _sweep(self) -> None:
        """Delete all rows that compactions have dropped. Cancelled by :meth:`stop` and :meth:`restored`."""
        last_error = RepeatedError()
        while self._swept < self.store.compacted:
            try:
                await self._take_turn()
            except CancelledError:
                raise
            except Exception as error:  # This catches any error of the database.
                if self._stopped:  # This error has stopped the member, when it was too late to cancel the call.
                    return
                if last_error.is_new(error):
                    _log.error("compaction failed, will retry: {error}", error=error)
                await deferLater(self.clock, RETRY_S)

    async def _take_turn(self) -> None:
        try:
            await self._delete_up_to(self.store.compacted)
        finally:
            self._next_holders.fire(None)

    def _ended(self, _: Any) -> None:
        self.is_running = False

    async def _delete_up_to(self, revision: int) -> None:
        began_s = self.clock.seconds()
        # Later hashes are left out, or this loop could go on for ever.
        while self._hashings and self._hashings[0].revision <= revision:
            await self._no_holder()
            if await self.run_after_flush(self._hashings[0].advance, HASHED_ROWS):
                await deferLater(self.clock, PAUSE_S)
                continue
            made = self._hashings.popleft()
            self.hashes[made.revision] = made
            if len(self.hashes) > MAX_HASHES:
                del self.hashes[min(self.hashes)]

        while any(pin < revision for pin in self._pins):
            await self._unpinned.add()
        for step in deletion_passes(revision, self.done):
            await self._run_pass(step)
        if self.done < revision:
            self.done = revision
            self.ended_s = self.clock.seconds()
            self.metrics.compaction_ms.observe((self.ended_s - began_s) * 1000)
            self.store.record(Bucket.META, META_COMPACTION_DONE, b"%d" % revision)
            _log.info("compacted up to revision {revision}", revision=revision)
        self._swept = revision
        self._answer_swept()

    async def _run_pass(self, step: PassStep) -> None:
        last = 0
        while True:
            await self._no_holder()
            began_s = self.clock.seconds()
            deleted, last = await self.run_after_flush(step, last)
            self.rows_deleted += deleted
            self.metrics.compaction_pause_ms.observe((self.clock.seconds() - began_s) * 1000)
            if not last:
                return
            await deferLater(self.clock, PAUSE_S)

    async def _no_holder(self) -> None:
        """Wait for the last :meth:`release`."""
        if self._holders:
            self._held_since_s = self.clock.seconds()
            try:
                await self._released.add()
            finally:
                self._held_since_s = None

    def _answer_swept(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        for revision, waiter in waiting:
            if revision <= self._swept:
                waiter.callback(None)
            else:
                self._waiting.append((revision, waiter))


def deletion_passes(revision: int, done: int) -> list[PassStep]:
    """The passes that delete the rows of a compaction at ``revision``, if the one at ``done`` has ended before.

    A watch may start at the compact revision, and needs all of its rows, including tombstones (etcd issue 18089). For
    example, a key is put at revisions 2 and 3, and deleted at 4. Of a compaction at 4, the first pass deletes row 2,
    and the second pass row 3. The tombstone stays until the next compaction.

    Releases before 1.2 had only the first pass, so the second one also runs for a compaction that has ended.
    """

    def history(backend: Backend, after: int) -> tuple[int, int]:
        return compact_step(backend, revision - 1, after, BATCH_ROWS)

    def replaced(backend: Backend, after: int) -> tuple[int, int]:
        return Capabilities.of(backend).compact_replaced(revision, after, REPLACED_ROWS)

    return [history, replaced] if done < revision else [replaced]


def finish_compaction(backend: Backend) -> None:
    """Delete the rows that the last compaction of a stopped member has left. Blocks."""
    meta = backend.records(Bucket.META)
    for step in deletion_passes(int(meta.get(META_COMPACTED, b"0")), int(meta.get(META_COMPACTION_DONE, b"0"))):
        _, last = step(backend, 0)
        while last:
            _, last = step(backend, last)


def installed_in(backend: Backend) -> int:
    """The log index of the last snapshot that has replaced the database; 0 if there was none. Blocks.

    It is higher than the applied index of every read that began before that snapshot.
    """
    return int(backend.records(Bucket.META).get(META_INSTALLED, b"0"))
