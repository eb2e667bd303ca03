"""Ships the log between snapshots to ``--backup-dir``, for point-in-time restore.

Every member keeps the entries that it has applied, until it sees them in the backup store. The leader ships entries
that have waited for :data:`EVERY_S`, and the other members those that have waited a little longer. So they need no
agreement: usually only the leader writes, another member steps in if the leader is down or cannot reach the backup
store, and members with directories of their own fill one each. Segments that overlap do no harm. Only applied entries
are shipped, and no crash undoes those.

The entries wait in a :class:`ShippingBacklog`, apart from the Raft log, which is truncated as usual. If the backup
store is down for long, the oldest ones are dropped. That leaves a gap, after which a new snapshot is taken.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.errors import KVError
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.backlog import ShippingBacklog
from twistedkv.server.backup.names import LogSegment
from twistedkv.server.backup.segments import checksum_of, write_segment
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import covering
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.metrics.primitives import single
from twistedkv.server.parts import ClusterParts, WALAtStart
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import Applier

EVERY_S: Final = 10.0
STEP_IN_S: Final = 3.0  # The last member in line waits this much longer.
SEGMENT_BYTES: Final = 8 << 20  # The leader ships without waiting when the backlog uses this much memory.
STEP_IN_SEGMENTS: Final = 3  # The last member in line waits for this many more segments.
CHECK_S: Final = 0.5
RETRY_S: Final = 2.0
# The time allowed for the last segment. Entries that it lacks are shipped after the next start, or by another member.
STOP_S: Final = 2.0

_log = Logger()


@dataclass(kw_only=True, eq=False)
class LogShipper(PeriodicTask, Collector):
    """Writes a member's applied entries to the backup store as log segments, and exports metrics about that.

    Args:
        worker: a thread for this task only, which the task starts and stops. It may hang.
        options: see :func:`twistedkv.server.backup.segments.options_of`.
        is_prompt: see :meth:`twistedkv.server.clusterclock.ClusterClock.is_prompt`.
        observe_batches: see :meth:`twistedkv.server.core.events.MemberEvents.observe_batches`.
        begin_series: gives the cluster a new series.
        check_snapshot: called if the changes that were shipped may have no snapshot to start from.

    Attributes:
        backlog: the entries that wait.
    """

    archive: BackupArchive
    worker: StorageWorker
    options: Mapping[str, int]
    applier: Applier
    cluster: ClusterParts
    node: RaftNode
    reads: ReadIndexQueue
    wall_s: Callable[[], float]
    wal_at_start: WALAtStart
    is_prompt: Callable[[], bool]
    clock: IReactorTime
    observe_batches: Callable[[Callable[[], None]], Callable[[], None]]
    begin_series: Callable[[], Awaitable[None]]
    check_snapshot: Callable[[], None]
    memory: MemoryLimit = UNLIMITED

    expected_errors = (BackupError, KVError)

    def __post_init__(self) -> None:
        super().__init__(self.clock, CHECK_S)
        self.backlog = ShippingBacklog(self.memory)
        self._noted = 0  # The index of the last entry that was added to the backlog.
        self._due_bytes = 0.0  # A larger backlog is shipped without waiting.
        self._compared_series = ""  # The last series whose segments were compared with the log.
        self._shipped_series = ""  # The series of the last segment that this member wrote.
        self._failures = 0

    def startService(self) -> None:
        """Start with the entries that are still in the log, because the last process may not have shipped them."""
        self.worker.start()
        self.tick()
        self._note(is_late=True)
        self._stop_observing = self.observe_batches(self._note)
        super().startService()
        self.check_now()

    def stopService(self) -> Deferred[None] | None:
        """Ship the last changes, unless the backup store is slow. Does not wait for the thread, which may hang."""
        if not self.running:
            return None
        self._stop_observing()
        return self.stop_with_last_check(STOP_S).addCallback(self._stop_worker)

    def _stop_worker(self, _: None) -> None:
        self.worker.stop()

    def tick(self) -> None:
        """Update the values that are too slow to compute in :meth:`_note`."""
        self.backlog.set_time(self.clock.seconds())
        self._due_bytes = self.memory.scaled(SEGMENT_BYTES) * (1 + STEP_IN_SEGMENTS * self._position_in_line())

    async def check(self) -> None:
        """Ship what is due. The segments of a series that is new to this process are compared with the log at once."""
        if self._is_due() or self.is_failing or self._compared_series != self.applier.series:
            await self._ship()
        if self.is_failing:
            _log.info("the changes reach {place} again", place=str(self.archive.store))

    def failed(self, error: BaseException) -> None:
        self._failures += 1
        self.delay_checks(RETRY_S)

    def report(self, error: BaseException) -> None:
        _log.error("cannot ship changes to the backups, will retry: {error}", error=error)

    def collect(self) -> Iterator[Metric]:
        """The metrics."""
        waiting_s = self.backlog.waiting_s(self.clock.seconds())
        text = "Age of the oldest change that this member has not seen in the backups; 0 if there is none."
        yield single("twistedkv_backup_changes_waiting_seconds", "gauge", text, waiting_s)
        text = "Failed attempts to ship changes to the backups."
        yield single("twistedkv_backup_changes_failures_total", "counter", text, self._failures)

    # --- when to ship ------------------------------------------------------------------------------------

    def _note(self, is_late: bool = False) -> None:
        """Keep the entries that were just applied. Called after each batch, so this has to be quick.

        Args:
            is_late: the entries were applied at some earlier time.
        """
        log = self.node.log
        first = self._noted + 1
        if first <= log.compacted:  # The log was truncated before the start, or a snapshot was installed.
            first = log.compacted + 1
        last = self.applier.applied_index
        if first <= last <= log.last_index:
            self._noted = last
            is_exact = not is_late and self.is_prompt()
            time_s, term = (self.wall_s(), 0) if is_exact else self._bounds_of_late(last)
            revision = self.applier.store.revision
            self.backlog.add(log.slice(first, last), int(time_s * 1000), is_exact, revision, term)
            if self.backlog.size_bytes > self._due_bytes:  # By the next check, a burst could have filled the backlog.
                self.check_now()

    def _bounds_of_late(self, index: int) -> tuple[float, int]:
        """The time and the term of an :class:`AppliedBatch` that ends at ``index``, and was not applied promptly.

        An entry of an earlier term may have been committed long after it was proposed, and one above the commit index
        of the last process long after that wrote the WAL. Only a sole voter commits by writing. It applies the first
        entry of its new term together with the others.
        """
        wal, now_s = self.wal_at_start, self.wall_s()
        is_sole_voter = [voter.id for voter in self.cluster.membership.voters()] == [self.cluster.member_id]
        committed, term = (wal.last_index + 1, 0) if is_sole_voter else (wal.commit, self.node.term)
        return min(now_s, wal.written_s) if wal.written_s and index <= committed else now_s, term

    def _is_due(self) -> bool:
        """Whether this member should write a segment now."""
        if not self.backlog:
            return False
        if not self.running:  # This is the last check.
            return True
        due_s = EVERY_S + STEP_IN_S * self._position_in_line()
        return self.backlog.size_bytes > self._due_bytes or self.backlog.waiting_s(self.clock.seconds()) >= due_s

    def _position_in_line(self) -> float:
        """This member's turn to ship, from 0 for the first member to 1 for the last.

        The leader is first, and the others follow in the order of their IDs.
        """
        me = self.cluster.member_id
        line = sorted({me, *self.cluster.membership.members}, key=lambda member: (member != self.node.leader, member))
        return line.index(me) / max(len(line) - 1, 1)

    # --- shipping ----------------------------------------------------------------------------------------

    async def _ship(self) -> None:
        """Forget the entries that the backup store has, and write those that are still due then."""
        while self.backlog and self.applier.series:
            series = self.applier.series
            stored = await self.worker.run(self.archive.segments, series, reaching=self.backlog.oldest.first - 1)
            if await self._has_other_history(stored):
                store = str(self.archive.store)
                _log.warn("{place} has changes that this cluster lacks; starting a new series", place=store)
                await self.begin_series()
                continue
            self._compared_series = series
            self._forget(stored)
            if self._is_due():
                await self._write_segment(series, stored)
            if not self._is_due():
                return

    async def _has_other_history(self, stored: list[LogSegment]) -> bool:
        """Whether the cluster went back in time: by ``--force-new-cluster``, or from a copy of a member's files."""
        if stored and stored[-1].last > self.applier.applied_index:
            await self.reads.until_readable()  # This member may just be behind.
            if stored[-1].last > self.applier.applied_index:
                return True
        for segment in stored:
            entry = self.backlog.entry_at(segment.last)
            if entry is not None and checksum_of(entry) != segment.checksum:
                return True
        return False

    def _forget(self, stored: list[LogSegment]) -> None:
        """Remove the oldest entries from the backlog, as far as the ``stored`` segments contain them."""
        backlog = self.backlog
        if stored and not backlog.oldest.is_exact:
            # This batch may be the whole log, of which retention has deleted the beginning from the backup store. If it
            # were shipped again, its segment would be restored instead of those that have exact times.
            backlog.forget(min(stored[-1].last, backlog.oldest.last))
        while backlog:  # The segments may continue after a hole in the backlog.
            chain = covering(stored, backlog.oldest.first - 1)
            if not chain:
                return
            backlog.forget(chain[-1].last)

    async def _write_segment(self, series: str, stored: list[LogSegment]) -> None:
        """Write the oldest entries, up to where the backup store has a segment already."""
        first = self.backlog.oldest.first
        next_stored = min((segment.first for segment in stored if segment.first > first), default=None)
        with self.backlog.writing(SEGMENT_BYTES, before=next_stored) as batches:
            member_id = self.cluster.member_id
            await self.worker.run(
                write_segment, self.archive, batches, series=series, member_id=member_id, options=self.options
            )
        follows_a_segment = any(segment.first < first <= segment.last + 1 for segment in stored)
        if series != self._shipped_series or not follows_a_segment:
            self.check_snapshot()
        self._shipped_series = series
