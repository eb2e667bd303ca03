"""Notices that this member is stuck: it runs, but has work for its WAL or its state that makes no progress.

The watchdog looks at progress, not at causes, so it also notices calls that neither return nor fail. It tells Raft,
which makes another member the leader (:mod:`twistedkv.raft.leading.handoff`), and the health checks, which send
clients elsewhere. A member that is only slow is not stuck: each finished write, each slice of a large entry, and each
answer of the database counts as progress. The limit also grows with the duration of syncs and with the size of a write:
the largest write to the database, after a burst of changes, may take 13 seconds.

A stuck leader hands over about 2.5 election timeouts after its last progress. If no other member could work or be
elected, it stays and goes on renewing leases. A stuck member leaves elections to the others, and is refused as the
target of a transfer. A stuck follower refuses watches that require a leader, and ends open ones after three election
timeouts.

An idle member notices a disk that hangs only when it writes. So the health checks write an empty record to the WAL
after ``IDLE_S`` without a write.

Time is counted in ticks. So a process that was suspended does not blame its disk for the pause.
"""

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from twistedkv.errors import INSTALLS_SNAPSHOT
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import NO_MEMBER, StuckReason
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.server.core.applyqueue import ApplyQueue
from twistedkv.server.core.installer import SnapshotInstaller
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.persistence.writebehind import SLOWEST_BYTES_PER_S

STUCK_TIMEOUTS: Final = 2  # A member is stuck after this many election timeouts without progress.
MIN_STUCK_S: Final = 1.0  # With a short election timeout, one slow sync must not make a member stuck.
SYNCS_PER_OPERATION: Final = 4  # A new segment of the WAL, or its truncation, needs several syncs.
IDLE_S: Final = 2.0  # After this time without a write, a health check tries one.

_log = Logger()


class _Wait:
    """Counts the ticks during which there was work, but no progress."""

    def __init__(self) -> None:
        self.ticks = 0
        self._progress = 0

    def tick(self, *, has_work: bool, progress: int) -> None:
        """Count one tick. ``progress`` is a number that changes whenever some of the work is done."""
        is_waiting = has_work and progress == self._progress
        self.ticks = self.ticks + 1 if is_waiting else 0
        self._progress = progress


@dataclass(kw_only=True, eq=False)
class Watchdog:
    """Decides with each tick whether this member is stuck.

    Args:
        tick_s: the interval at which :meth:`tick` is called.
    """

    node: RaftNode
    writer: WALWriter
    database: MemberDatabase
    apply_queue: ApplyQueue
    installer: SnapshotInstaller
    tick_s: float

    def __post_init__(self) -> None:
        self._writing = _Wait()
        self._applying = _Wait()
        self._committing = _Wait()
        self._idling = _Wait()  # This counts the ticks since the last operation on the WAL.
        self._probes = DeferredGroup[None]()  # The callers of probe().
        self._is_probing = False
        self._successor = NO_MEMBER  # The last successor that was logged.

    # --- what it has found ---------------------------------------------------------------------------

    @property
    def stuck(self) -> StuckReason:
        """What this member cannot do, as of the last tick."""
        return self.node.stuck

    @property
    def is_stuck(self) -> bool:
        """Whether this member cannot write or cannot apply."""
        return self.stuck is not StuckReason.NO

    @property
    def stuck_s(self) -> float:
        """For how long this member has made no progress; 0 unless it is stuck."""
        ticks = {
            StuckReason.NO: 0,
            StuckReason.APPLYING: self._applying.ticks,
            StuckReason.WRITING: max(self._writing.ticks, 1),
        }
        return round(ticks[self.stuck] * self.tick_s, 3)

    @property
    def reason(self) -> str:
        """Why this member is stuck; empty if it is not. It may name files and servers."""
        if self.stuck is StuckReason.NO:
            return ""
        if self.stuck is StuckReason.WRITING:
            return str(self.writer.failure or f"no answer for {self.stuck_s:.0f} s")
        if self.installer.busy:
            return INSTALLS_SNAPSHOT
        return self.database.failure or f"it has waited for the database for {self.stuck_s:.0f} s"

    @property
    def lacks_commits(self) -> bool:
        """Whether entries have long waited for a quorum. Stuck members answer heartbeats, but store nothing."""
        return self._committing.ticks * self.tick_s >= 2 * self._limit_s

    def probe(self) -> Deferred[None]:
        """Fires when :attr:`stuck` is up to date. An idle member first has to write something to find out."""
        if self.is_stuck or self._idling.ticks * self.tick_s < IDLE_S or self.writer.wal.is_remote:
            return succeed(None)  # The server of a remote WAL is asked regularly anyway.
        known = self._probes.add()
        if not self._is_probing:
            self._is_probing = True
            self.writer.probe().addCallback(self._probed)
        return known

    def _probed(self, _: None) -> None:
        self._is_probing = False
        self._idling.ticks = 0
        self._probes.fire(None)

    # --- time passes ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Look for progress since the last tick, and report a change."""
        self._count_waits()
        stuck = self._judge()
        if stuck is not self.stuck:
            self._change_to(stuck)

    def log_transfer(self) -> None:
        """Log that Raft has chosen a successor. Call it after Raft's tick, because a transfer ends before the next."""
        successor = self.node.transferee if self.is_stuck else NO_MEMBER
        if successor not in (NO_MEMBER, self._successor):
            _log.warn("the leader is stuck; transferring leadership to {target:x}", target=successor)
        self._successor = successor

    def stop(self) -> None:
        """Let the callers of :meth:`probe` go on."""
        self._idling.ticks = 0
        self._probes.fire(None)

    def _count_waits(self) -> None:
        writer, database, queue, raft_log = self.writer, self.database, self.apply_queue, self.node.log
        self._writing.tick(has_work=writer.is_waiting, progress=writer.operations)
        self._idling.tick(has_work=True, progress=writer.operations)
        # A large transaction shows no progress until it ends, so it gets the time that its size needs.
        waits = self.installer.busy or (queue.is_paused and not database.is_write_on_time)
        self._applying.tick(has_work=waits, progress=queue.steps)
        has_uncommitted = self.node.leader != NO_MEMBER and raft_log.committed < raft_log.last_index
        self._committing.tick(has_work=has_uncommitted, progress=raft_log.committed)

    @property
    def _limit_s(self) -> float:
        """The longest time without progress that is normal for this member's disk."""
        election_s = self.node.config.election_ticks * self.tick_s
        return max(STUCK_TIMEOUTS * election_s, MIN_STUCK_S) + SYNCS_PER_OPERATION * self.writer.average_sync_s

    def _judge(self) -> StuckReason:
        write_limit_s = self._limit_s + self.writer.writing_bytes / SLOWEST_BYTES_PER_S
        if self.writer.failure is not None or self._writing.ticks * self.tick_s >= write_limit_s:
            return StuckReason.WRITING
        if self._applying.ticks * self.tick_s >= self._limit_s:
            return StuckReason.APPLYING
        return StuckReason.NO

    def _change_to(self, stuck: StuckReason) -> None:
        self.node.report_stuck(stuck)
        if stuck is StuckReason.NO:
            _log.info("this member makes progress again")
        else:
            _log.warn("this member is stuck and {what}: {reason}", what=stuck.value, reason=self.reason)
        self._probes.fire(None)
