"""A leader's view of one member: how much of the log it has, and how much may be sent to it.

There are three states (Raft thesis §10.2.1 on pipelining; etcd raft/tracker/progress.go):

* *probe*: it is unknown where the member's log matches the leader's. Only one append is sent at a time, and only
  the first has entries. etcd repeats them with each heartbeat, which fills a slow link.
* *replicate*: the matching index is known. Appends are sent without waiting for responses, up to the in-flight window.
* *snapshot*: the member needs compacted entries. Nothing is sent until the snapshot is reported as delivered or failed.
"""

from collections import deque
from enum import Enum

from twistedkv.raft.log import NO_LIMIT


class ProgressState(Enum):
    """How a leader sends entries to a member."""

    PROBE = "StateProbe"
    REPLICATE = "StateReplicate"
    SNAPSHOT = "StateSnapshot"


class Progress:
    """What a leader knows about one member, or about itself.

    ``match`` is the highest index known to be durable in its log; ``next`` is the first one not sent to it yet.
    """

    def __init__(self, next_index: int, max_inflight: int, max_inflight_bytes: int = NO_LIMIT) -> None:
        self.state = ProgressState.PROBE
        self.match = 0
        self.next = next_index  # match < next
        self.sent_commit = 0  # The highest commit index that was sent to the member.
        self.pending_snapshot = 0  # The index of the snapshot being sent; only in the state SNAPSHOT.
        self.recent_active = False  # Whether the member has responded since the last CheckQuorum.
        # In the state PROBE, this means that an answer is outstanding; in the state REPLICATE, that the window is full.
        self.is_paused_by_probe = False
        # Whether the member has yet to acknowledge a probe's entries, or a delivered snapshot; only in the state PROBE.
        self.has_unacknowledged = False
        # The next three flags come from the last heartbeat response. Members of etcd never change them.
        self.is_stuck = False  # The member cannot write or cannot apply.
        self.is_full = False  # The member drops appends until it has written or applied earlier ones.
        self.has_clients = True  # The member has clients, which may wait for its entries and its commit index.
        self.max_inflight = max_inflight
        self.max_inflight_bytes = max_inflight_bytes
        # The last index and the size of each unacknowledged append; only in the state REPLICATE.
        self.inflight = deque[tuple[int, int]]()
        self.inflight_bytes = 0  # The total size of the appends in ``inflight``.

    def become_probe(self) -> None:
        """Search again for the index where the member's log matches. A snapshot that was delivered counts as known."""
        next_index = self.match + 1
        if self.state is ProgressState.SNAPSHOT:
            next_index = max(next_index, self.pending_snapshot + 1)
        self._enter(ProgressState.PROBE)
        self.next = next_index
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Start sending appends without waiting, because the member's log is known to match up to ``match``."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Start sending a snapshot at ``index``."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = max(index, self.match) + 1  # The member may have entries that the leader has not applied yet.
        self.sent_commit = index

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.is_paused_by_probe = self.has_unacknowledged = False
        self.pending_snapshot = 0
        self.inflight.clear()
        self.inflight_bytes = 0

    @property
    def is_paused(self) -> bool:
        """Whether no entries may be sent to the member now."""
        return self.is_paused_by_probe or self.is_full or self.state is ProgressState.SNAPSHOT

    @property
    def is_working(self) -> bool:
        """Whether the member has reported nothing that would keep it from leading, or from installing a snapshot."""
        return not (self.is_stuck or self.is_full)

    @property
    def is_window_full(self) -> bool:
        """Whether the maximum number or size of unacknowledged appends is reached (etcd raft/tracker/inflights.go)."""
        return len(self.inflight) >= self.max_inflight or self.inflight_bytes >= self.max_inflight_bytes

    @property
    def is_throttled(self) -> bool:
        """Whether appends must be empty until the member responds. They still show whether earlier data was lost."""
        return self.is_window_full if self.state is ProgressState.REPLICATE else self.has_unacknowledged

    def sent_entries(self, last: int, size_bytes: int) -> None:
        """Record that an append with entries up to ``last`` was sent.

        For an append without entries, ``last`` is ``next - 1``.
        """
        if self.state is ProgressState.REPLICATE:
            if last >= self.next:
                self.next = last + 1
                self.inflight.append((last, size_bytes))
                self.inflight_bytes += size_bytes
            self.is_paused_by_probe = self.is_window_full
        elif last >= self.next or self.has_unacknowledged:
            self.is_paused_by_probe = self.has_unacknowledged = True

    def maybe_update(self, index: int) -> bool:
        """Record that the member acknowledged its log up to ``index``. Returns whether that is new."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.is_paused_by_probe = False
        return True

    def free_inflight(self, index: int) -> None:
        """Remove acknowledged appends up to ``index`` from the window."""
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Continue after ``hint``, because an append after ``rejected`` was rejected. False for a stale rejection."""
        if rejected <= self.match:
            # The rejection is stale, or the member has lost its log. In that case the same append would be sent and
            # rejected again and again, without a pause.
            return False
        if self.state is ProgressState.REPLICATE:
            self.next = self.match + 1
            self.sent_commit = min(self.sent_commit, self.next - 1)
            return True
        if self.next - 1 != rejected:
            return False  # This is a response to an earlier probe.
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.is_paused_by_probe = self.has_unacknowledged = False
        return True
