"""Automatic compaction (``--auto-compaction-mode``) while this member is the leader.

Source: etcd ``server/etcdserver/api/v3compactor/{periodic,revision}.go``.
"""

from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import CompactedError, KVError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import CompactionRequest
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import Backend, BackendError, TimedBackend
from twistedkv.storage.mvcc.store import Store

_REVISION_INTERVAL_S: Final = 300.0
_SAMPLES_PER_PERIOD: Final = 10
_MAX_INTERVAL_S: Final = 3600.0
_STEPS_PER_RETENTION: Final = 8

_log = Logger()


@dataclass(kw_only=True, eq=False)
class AutoCompaction(PeriodicTask):
    """Compacts periodically if this member is the leader. Subclasses choose the revision and the interval."""

    retention: float
    store: Store
    node: RaftNode
    proposer: Proposer
    clock: IReactorTime
    database: MemberDatabase | None = None  # It has the times of the revisions from before the start.

    expected_errors = (BackendError, KVError)
    _last = 0  # The revision of the last successful compaction.

    def report(self, error: BaseException) -> None:
        _log.warn("automatic compaction failed: {error}", error=error)

    async def _compact(self, revision: int) -> bool:
        """Compact to ``revision``, if it is new and this member leads. Returns whether that was done.

        Raises:
            KVError: the proposal has failed.
        """
        if revision == self._last or self.node.role is not Role.LEADER:
            return False
        request = InternalRaftRequest(compaction=CompactionRequest(revision=revision))
        with suppress(CompactedError):  # The revision may be compacted already, for example by a client.
            await self.proposer.propose_request(request, leading=True)
        self._last = revision
        return True


@dataclass(kw_only=True, eq=False)
class PeriodicCompaction(AutoCompaction):
    """Keeps the history of the last ``retention`` seconds: compacts to the revision that was current one period ago.

    The interval is the period or one hour, whichever is shorter, and the revision is sampled ten times per interval.
    There is one compaction per interval, and a failure is retried at the next sample. Samples do not depend on the time
    of day, so the stored times of revisions are used only until the member has run for one period.
    """

    def __post_init__(self) -> None:
        interval_s = min(self.retention, _MAX_INTERVAL_S)
        PeriodicTask.__init__(self, self.clock, interval_s / _SAMPLES_PER_PERIOD)
        self._kept = max(1, round(self.retention / self._interval_s))
        self._samples: deque[int] = deque(maxlen=self._kept + 1)
        self._until_next = 0  # The number of samples to take before the next compaction.
        self._started_s = self.database.times.now() if self.database is not None else 0

    def startService(self) -> None:
        """Start the task, and take the first sample now."""
        self._samples.append(self.store.revision)
        super().startService()

    def tick(self) -> None:
        """Take a sample, also while a compaction is waiting."""
        self._samples.append(self.store.revision)
        self._until_next -= 1

    async def check(self) -> None:
        if self._until_next > 0 or self.node.role is not Role.LEADER:
            return
        has_whole_period = len(self._samples) > self._kept
        revision = self._samples[0] if has_whole_period else await self._expired_before_start()
        if revision and await self._compact(revision):
            self._until_next = _SAMPLES_PER_PERIOD

    async def _expired_before_start(self) -> int:
        """The revision of one period ago according to the stored times; 0 if it is unknown or compacted."""
        if self.database is None:
            return 0
        age_s = self.retention - (len(self._samples) - 1) * self._interval_s
        revision: int = await self.database.run_after_flush(
            revision_before, self.store.revision, self._started_s, age_s, self.retention / _STEPS_PER_RETENTION
        )
        return revision if revision > self.store.compacted else 0


@dataclass(kw_only=True, eq=False)
class RevisionCompaction(AutoCompaction):
    """Keeps the last ``retention`` revisions. Checks every five minutes."""

    def __post_init__(self) -> None:
        PeriodicTask.__init__(self, self.clock, _REVISION_INTERVAL_S)

    async def check(self) -> None:
        revision = self.store.revision - int(self.retention)
        if revision > 0:
            await self._compact(revision)


def revision_before(backend: Backend, newest: int, time_s: float, age_s: float, step_s: float) -> int:
    """The revision that was current at least ``age_s`` before ``time_s``; 0 if it is unknown. Blocks.

    A clock that has jumped ahead looks like a period without changes. So this goes back in steps, and a step that finds
    no change skips the rest of that period, which therefore counts as two steps at most. For example, with a retention
    of 72 hours and steps of 9, a clock that jumps ahead by a year leaves at least 54 hours of history.
    """
    if not isinstance(backend, TimedBackend):
        return 0
    while True:
        (following,) = backend.first_after([int(time_s) - 1])
        revision = following - 1 if following else newest
        (second,) = backend.times([revision])
        if not second:
            return 0
        if age_s <= 0:
            return revision
        time_s = min(time_s - min(step_s, age_s), second + 1)
        age_s -= step_s
