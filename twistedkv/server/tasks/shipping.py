"""Ships the changes between two snapshots to ``--backup-dir``, so that any moment can be restored.

Every member keeps the entries that it has applied, until it sees them in the place. The leader ships what has waited
for :data:`EVERY_S`, and the others what has waited a little longer. So they need no agreement: usually only the leader
writes, another member steps in if the leader is down or cannot reach the place, and members with directories of their
own fill one each. Pieces that overlap do no harm.

The entries wait in memory, apart from the Raft log, which is truncated as usual. If the place is down for long, the
oldest ones are dropped. That leaves a gap, after which a new snapshot is taken.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import CancelledError, Deferred, TimeoutError, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError
from twistedkv.raft.log import payload_bytes
from twistedkv.server.backup.archive import Archive, Piece
from twistedkv.server.backup.changes import Applied, checksum_of, write_piece
from twistedkv.server.backup.place import BackupError
from twistedkv.server.backup.spans import covering
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import single
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.tasks.clusterversion import propose_level
from twistedkv.waiting.periodic import PeriodicTask
from twistedkv.waiting.repeatederror import RepeatedError

EVERY_S: Final = 10.0
STEP_IN_S: Final = 3.0  # the last member in line waits this much longer
CHECK_S: Final = 0.5
RETRY_S: Final = 2.0
STOP_S: Final = 2.0  # for the last piece; what it lacks is shipped after the next start, or by another member
PIECE_BYTES: Final = 8 << 20  # of memory; so much is shipped without waiting
MAX_BYTES: Final = 64 << 20

_ENTRY_BYTES: Final = 160  # memory of an entry without its data
_BATCH_BYTES: Final = 240
_new: Final = tuple.__new__  # creates a NamedTuple in half the time

_log = Logger()


class Shipper(PeriodicTask, Collector):
    """Writes a member's changes to the place of the backups, and reports on that in metrics.

    Args:
        worker: a thread for this task only. It may hang.
        check_snapshot: called if the changes that were shipped may have no snapshot to start from.
    """

    def __init__(self, member: Member, worker: StorageWorker, check_snapshot: Callable[[], None]) -> None:
        super().__init__(member.reactor, CHECK_S)
        self._config, self._cluster, self._requests = member.config, member.cluster, member.requests
        self._applier, self._node, self._times = member.state.applier, member.wal.node, member.state.database.times
        self._clock, self._reactions, self._random = member.reactor, member.reactions, member.host.random
        self._worker, self._check_snapshot = worker, check_snapshot
        self._archive = Archive(member.config.backup_dir, member.state.database.keyring)
        self._batches: list[Applied] = []  # ascending; an installed snapshot leaves a hole
        self._marks: list[tuple[int, float, int]] = []  # for each check: last index, time, new bytes of memory
        self._counted = 0  # the number of batches in the marks
        self._last = 0  # index of the last entry that was noted
        self._shipping: Deferred[None] = succeed(None)
        self._retry_s = 0.0
        self._compared = self._shipped = ""  # the series that was last compared with the log, and last shipped
        self._failures = 0
        self._error = RepeatedError()

    def startService(self) -> None:
        """Start with the entries that are still in the log, because the last process may not have shipped them."""
        self._worker.start()
        self._note(is_late=True)
        self._stop_observing = self._reactions.observe_batches(self._note)
        super().startService()
        self.check()

    def stopService(self) -> Deferred[None]:
        """Ship the last changes, unless the place is slow. Does not wait for the thread, which may hang."""
        if not self.running:
            return succeed(None)
        super().stopService()
        self._stop_observing()
        self._shipping.cancel()
        self._mark()
        return Deferred.fromCoroutine(self._finish())

    async def _finish(self) -> None:
        last = Deferred.fromCoroutine(self._ship(everything=True))
        await last.addTimeout(STOP_S, self._clock).addErrback(self._failed)
        self._worker.stop()

    def check(self) -> None:
        self._mark()
        while self._waiting_bytes > MAX_BYTES and len(self._marks) > 1:
            dropped, since_s, _ = self._marks[0]
            self._forget(dropped)
            self._marks[0] = self._marks[0][0], since_s, self._marks[0][2]  # or the alert might never fire
        is_due = self._is_due() or self._compared != self._applier.series
        if is_due and self._shipping.called and self._clock.seconds() >= self._retry_s:
            self._shipping = Deferred.fromCoroutine(self._ship()).addErrback(self._failed)

    def collect(self) -> Iterator[Metric]:
        """The metrics."""
        text = "Age of the oldest change that this member has not seen in the backups; 0 if there is none."
        yield single("twistedkv_backup_changes_waiting_seconds", "gauge", text, self._waiting_s)
        text = "Failed attempts to ship changes to the backups."
        yield single("twistedkv_backup_changes_failures_total", "counter", text, self._failures)

    # --- the entries that wait ---------------------------------------------------------------------------

    def _note(self, is_late: bool = False) -> None:
        """Keep the entries that were just applied. Called after each batch, so this has to be quick."""
        applier, log = self._applier, self._node.log
        first, last = max(self._last, log.compacted) + 1, applier.applied_index
        if first <= last <= log.last_index:
            self._last = last
            time_s, is_replayed = self._times.time_of(last)
            time_ms = int(time_s * (-1000 if is_late or is_replayed else 1000))
            self._batches.append(_new(Applied, (log.slice(first, last), time_ms, applier.store.revision)))

    def _mark(self) -> None:
        """Record the age and the size of the new batches."""
        if new := self._batches[self._counted :]:
            entries = [entry for batch in new for entry in batch.entries]
            size = payload_bytes(entries) + _ENTRY_BYTES * len(entries) + _BATCH_BYTES * len(new)
            self._marks.append((entries[-1].index, self._clock.seconds() - CHECK_S, size))
            self._counted = len(self._batches)

    def _forget(self, last: int) -> None:
        """Drop the entries up to this index."""
        count = self._position(last + 1)
        del self._batches[:count]
        self._counted = max(self._counted - count, 0)
        if self._batches and (known := last + 1 - self._batches[0].entries[0].index) > 0:
            self._batches[0] = self._batches[0]._replace(entries=self._batches[0].entries[known:])
        self._marks = [each for each in self._marks if each[0] > last]

    def _position(self, index: int) -> int:
        """Of the first batch that ends at this index or later."""
        return bisect_left(self._batches, index, key=lambda batch: batch.entries[-1].index)

    @property
    def _waiting_s(self) -> float:
        return self._clock.seconds() - self._marks[0][1] if self._marks else 0.0

    @property
    def _waiting_bytes(self) -> int:
        return sum(size for _, _, size in self._marks)

    def _is_due(self) -> bool:
        me, leader, members = self._cluster.member_id, self._node.leader, self._cluster.membership.members
        turn = sum((each != leader, each) < (me != leader, me) for each in members) / max(len(members) - 1, 1)
        is_large = self._waiting_bytes > PIECE_BYTES * (1 + 3 * min(turn, 1))
        return is_large or self._waiting_s >= EVERY_S + STEP_IN_S * min(turn, 1)

    # --- the place ---------------------------------------------------------------------------------------

    async def _ship(self, everything: bool = False) -> None:
        """Forget what the place has, and write what is still due then. No crash takes an applied entry back."""
        while self._batches and (series := self._applier.series):
            first = self._batches[0].entries[0].index
            _, pieces = await self._worker.run(self._archive.changes, series, first - 1)
            if await self._has_other_history(pieces):
                _log.warn("{place} has changes that this cluster lacks; starting a new series", place=self._place)
                await propose_level(self._applier, self._requests.proposer, random=self._random, new_series=True)
                continue
            self._compared = series
            if pieces and self._batches and (oldest := self._batches[0]).time_ms < 0:
                # It may be the whole log, of which retention has deleted the beginning. As a piece, it would take the
                # place of those that have exact times.
                self._forget(min(pieces[-1].last, oldest.entries[-1].index))
            while self._batches and (chain := covering(pieces, self._batches[0].entries[0].index - 1)):
                self._forget(chain[-1].last)
            if not (everything or self._is_due()) or not (batches := self._next_piece(pieces)):
                break
            await self._worker.run(write_piece, self._archive, series, self._cluster.member_id, self._config, batches)
            self._forget(batches[-1].entries[-1].index)
            first = batches[0].entries[0].index
            if self._shipped != series or not any(each.first < first <= each.last + 1 for each in pieces):
                self._check_snapshot()
            self._shipped = series
            if not (everything or self._is_due()):  # saves a request
                break
        if self._error.text:
            _log.info("the changes reach {place} again", place=self._place)
        self._error.clear()

    async def _has_other_history(self, pieces: list[Piece]) -> bool:
        """Whether the cluster went back in time: by ``--force-new-cluster``, or from a copy of a member's files."""
        if pieces and pieces[-1].last > self._applier.applied_index:
            await self._requests.reads.until_readable()  # this member may just be behind
            if pieces[-1].last > self._applier.applied_index:
                return True
        for piece in pieces:
            for entries, _, _ in self._batches[(at := self._position(piece.last)) : at + 1]:
                if (offset := piece.last - entries[0].index) >= 0 and checksum_of(entries[offset]) != piece.checksum:
                    return True
        return False

    def _next_piece(self, pieces: list[Piece]) -> list[Applied]:
        """The oldest batches: up to a hole, to the size of a piece, or to where the place has a piece already."""
        if not self._marks:
            return []
        following, size = self._batches[0].entries[0].index, 0
        end = min((each.first for each in pieces if each.first > following), default=self._last + 1)
        for last, _, mark_bytes in self._marks:
            if (size := size + mark_bytes) > PIECE_BYTES:
                end = min(end, last + 1)
                break
        found = []
        for batch in self._batches:
            if batch.entries[0].index != following or following >= end:
                break
            found.append(batch)
            following += len(batch.entries)
        return found

    @property
    def _place(self) -> str:
        return str(self._archive.place)

    def _failed(self, failure: Failure) -> None:
        if failure.check(CancelledError, TimeoutError):
            return
        self._failures += 1
        self._retry_s = self._clock.seconds() + RETRY_S
        if not self._error.is_new(failure.value or Exception()):
            return
        if failure.check(BackupError, KVError):
            _log.error("cannot ship changes to the backups, will retry: {error}", error=failure.value)
        else:
            _log.failure("unexpected error while shipping changes to the backups", failure)
