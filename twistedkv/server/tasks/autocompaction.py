"""Automatic compaction (``--auto-compaction-mode``) while this member is the leader.

Source: etcd ``server/etcdserver/api/v3compactor/{periodic,revision}.go``.
"""

from __future__ import annotations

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
from twistedkv.storage.mvcc.store import Store

_REVISION_INTERVAL_S: Final = 300.0
_SAMPLES_PER_PERIOD: Final = 10
_MAX_INTERVAL_S: Final = 3600.0

_log = Logger()


@dataclass(kw_only=True, eq=False)
class AutoCompaction(PeriodicTask):
    """Compacts periodically if this member is the leader. Subclasses choose the revision and the interval."""

    retention: float
    store: Store
    node: RaftNode
    proposer: Proposer
    clock: IReactorTime

    expected_errors = (KVError,)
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
    The first compaction is after one period, then there is one per interval. A failure is retried at the next sample.
    """

    def __post_init__(self) -> None:
        interval_s = min(self.retention, _MAX_INTERVAL_S)
        PeriodicTask.__init__(self, self.clock, interval_s / _SAMPLES_PER_PERIOD)
        self._kept = max(1, round(self.retention / self._interval_s))
        self._samples: deque[int] = deque(maxlen=self._kept + 1)
        self._until_next = 0  # The number of samples to take before the next compaction.

    def startService(self) -> None:
        """Start the task, and take the first sample now."""
        self._samples.append(self.store.revision)
        super().startService()

    def tick(self) -> None:
        """Take a sample, also while a compaction is waiting."""
        self._samples.append(self.store.revision)
        self._until_next -= 1

    async def check(self) -> None:
        has_whole_period = len(self._samples) > self._kept
        if not has_whole_period or self._until_next > 0:
            return
        if await self._compact(self._samples[0]):
            self._until_next = _SAMPLES_PER_PERIOD


@dataclass(kw_only=True, eq=False)
class RevisionCompaction(AutoCompaction):
    """Keeps the last ``retention`` revisions. Checks every five minutes."""

    def __post_init__(self) -> None:
        PeriodicTask.__init__(self, self.clock, _REVISION_INTERVAL_S)

    async def check(self) -> None:
        revision = self.store.revision - int(self.retention)
        if revision > 0:
            await self._compact(revision)
