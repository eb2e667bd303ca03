"""Leadership handoff: how a stuck leader selects the member that takes over.

Raft replaces a leader that is silent, but not one that sends heartbeats while it cannot write or apply. Such a leader
transfers leadership (Raft thesis §3.10), but only if that helps: the successor must be able to work, and to win the
election. Otherwise the cluster would lose a leader that can still confirm reads and renew leases.

So the leader first appends an empty entry, the *probe*. If a quorum stores the probe, it can also store votes, with or
without the leader. That also holds for members of etcd, which never report that they are stuck.
"""

from collections.abc import Callable

from twistedkv.raft.progress import ProgressState
from twistedkv.raft.quorum import VoteResult, joint_vote
from twistedkv.raft.state import NO_MEMBER, RaftState, StuckReason


class LeaderHandoff:
    """A stuck leader's search for a successor, during one term.

    Args:
        append_probe: appends an empty entry, and returns its index.
    """

    def __init__(self, state: RaftState, append_probe: Callable[[], int]) -> None:
        self._state = state
        self._append_probe = append_probe
        self._probe: int | None = None  # The index of the probe entry.
        self._waited_ticks = 0  # The ticks since a quorum has stored the probe.
        self._last_successor = NO_MEMBER

    def tick(self) -> int:
        """Advance the time by one tick. Returns the member that should take over now, or 0."""
        state = self._state
        candidates = [] if state.stuck is StuckReason.NO else self._working_voters()
        if not candidates:
            self._probe = None
            return NO_MEMBER
        if self._probe is None:
            self._probe = self._append_probe()
            self._waited_ticks = 0
            return NO_MEMBER
        if not self._has_electorate(self._probe):
            return NO_MEMBER
        self._waited_ticks += 1
        if self._waited_ticks < state.config.election_ticks // 2:
            # Wait, in case all members share the fault: it may reach the others a moment later, or end sooner there.
            return NO_MEMBER
        proven = [voter for voter in candidates if state.progress[voter].match >= self._probe]
        if not proven:
            return NO_MEMBER
        self._probe = None  # If the transfer fails, the next attempt needs a new probe.
        self._last_successor = max(proven, key=self._rank)
        return self._last_successor

    def _working_voters(self) -> list[int]:
        state = self._state
        others = sorted(state.configuration.voters - {state.config.id})
        return [voter for voter in others if state.progress[voter].is_working]

    def _has_electorate(self, probe: int) -> bool:
        """Whether a quorum can be expected to write its votes to disk, so that an election can succeed."""
        state = self._state
        votes: dict[int, bool] = {}
        for member, progress in state.progress.items():
            # A member that waits for a snapshot cannot get the probe, and this leader may be unable to create one.
            needs_snapshot = progress.state is ProgressState.SNAPSHOT or progress.next <= state.log.compacted
            is_excused = needs_snapshot and progress.recent_active and progress.is_working
            votes[member] = progress.match >= probe or (is_excused and member != state.config.id)
        return joint_vote(state.configuration.voters, state.configuration.outgoing, votes) is VoteResult.WON

    def _rank(self, voter: int) -> tuple[bool, int]:
        """Prefer a voter that has not just failed to take over, and then the one with the longest log."""
        return voter != self._last_successor, self._state.progress[voter].match
