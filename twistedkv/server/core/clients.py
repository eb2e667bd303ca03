"""Tells Raft whether this member has clients. A busy leader replicates in larger batches to a member without any."""

from dataclasses import dataclass

from twistedkv.raft.node import RaftNode
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.waiters import ApplyWait, RequestWaiters
from twistedkv.state.apply import Applier


@dataclass(kw_only=True, eq=False)
class ClientActivity:
    """Tracks whether this member has clients.

    It has clients from their first watch, read or write until an election timeout has passed without any.
    """

    node: RaftNode
    applier: Applier
    waiters: RequestWaiters
    reads: ReadIndexQueue
    apply_wait: ApplyWait

    def __post_init__(self) -> None:
        self._quiet_ticks = 0
        self._served_reads = 0  # The number of served reads at the last check.

    def tick(self) -> None:
        """Advance the time by one tick."""
        self._quiet_ticks += 1
        self.check()
        if self._quiet_ticks >= self.node.config.election_ticks:
            self.node.report_clients(False)

    def check(self) -> None:
        """Report clients if there are any now, or if one has read since the last check."""
        applier = self.applier
        v2_counts = applier.v2.counters.counts
        served_reads = applier.executor.counts.ranges + v2_counts["getsSuccess"] + v2_counts["getsFail"]
        is_watched = applier.store.subscriber is not None or applier.v2.hub.count
        if served_reads != self._served_reads or is_watched or self.reads.count or self.waiters or self.apply_wait:
            self._served_reads = served_reads
            self._quiet_ticks = 0
            self.node.report_clients(True)
