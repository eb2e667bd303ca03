"""Applies the policy over time: transfers leadership when another voter has been clearly better for a while."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from twisted.logger import Logger

from twistedkv.pb.leadership_pb2 import LeaderMove
from twistedkv.raft.messages import Role
from twistedkv.raft.progress import ProgressState
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.leadership.backoff import WAITS_S
from twistedkv.server.leadership.exchange import ReportExchange
from twistedkv.server.leadership.links import INTERVAL_S, WINDOW_S, VoterLink
from twistedkv.server.leadership.policy import Rating, better_leaders
from twistedkv.server.parts import ClusterParts, HostEnvironment, MemberWAL
from twistedkv.server.persistence.database import MemberState

BETTER_FOR_S: Final = 18  # A voter must be better for this long. One pause stays in the samples for WINDOW_S.
# During the leader's maintenance, it must be better for this long. There is a limit, because an upload may hang.
MAINTENANCE_S: Final = 1800
FIRST_RETRY_S: Final = 20  # The wait after a first attempt that has failed, as it may if packets are lost.
BUSY_SHARE: Final = 0.4  # A leader that uses this share of a CPU causes its own delays, as its successor would.
STORM_HANDSHAKES: Final = 32  # This many queued TLS handshakes count as maintenance.

_log = Logger()


@dataclass(eq=False)
class LeaderMonitor:
    """Compares this member, while it is the leader, with the other voters."""

    host: HostEnvironment
    lifecycle: Lifecycle
    state: MemberState
    wal: MemberWAL
    cluster: ClusterParts

    def __post_init__(self) -> None:
        self.exchange = ReportExchange(self.host, self.state, self.wal, self.cluster.peers, self._check)
        self._links, self._backoff = self.exchange.links, self.exchange.backoff
        self._node, self._me = self.wal.node, self.cluster.member_id
        self._checked_s, self._checked_commit = 0.0, 0  # The time and the commit index at the last check.
        self._busy_until_s = -inf
        self._attempt = LeaderMove()  # The last automatic transfer from this process.
        self._is_transferring = False
        self._completed: LeaderMove | None = None
        self._term = 0  # The term of the last known leader. The following attributes belong to that term.
        self._better_for_s: dict[int, float] = {}
        self._probation_until_s = -inf  # If this leader is slow before this time, the move to it has not helped.
        self._accepted: Rating | None = None  # This leader's rating when an operator chose it.
        self._predecessor = 0  # The member that led when the operator did so.

    def start(self, cpu_s: Callable[[], float], queued_handshakes: Callable[[], int]) -> None:
        """Start measuring. ``cpu_s`` returns the CPU time of this process."""
        self._cpu_s, self._queued_handshakes = cpu_s, queued_handshakes
        self._cpu_mark = (self.host.monotonic_s(), cpu_s())
        self.exchange.start()

    def operator_chose(self, target: int) -> None:
        """Record an operator's choice, before the transfer begins. ``target`` may be this leader itself."""
        if target == self._me:
            self._accept(predecessor=self._me)
        else:
            self._announce(LeaderMove(target=target, is_manual=True), steps=0)

    def successor_among(self, voters: Sequence[int]) -> int:
        """The first of these voters that can lead, unless another one is clearly better."""
        candidates = {voter: rating for voter, rating in self._links.candidates().items() if voter in voters}
        candidates = {voter: candidates[voter] for voter in filter(self._is_current, candidates)} or candidates
        if not candidates or not self._all_report():
            return voters[0]
        first = next(voter for voter in voters if voter in candidates)
        return next(iter(better_leaders(candidates[first], candidates)), first)

    def leader_changed(self) -> None:
        """Begin anew if there is a new leader, and complete the move that has led to it."""
        node = self._node
        if node.leader and node.term != self._term:
            move = self._backoff.last
            has_failed = move.term == self._term and move.target not in (0, node.leader)
            if has_failed and move.backoff == 1 and not move.is_manual:  # The winner may be another slow member.
                self._backoff.until_s = min(self._backoff.until_s, self.host.monotonic_s() + FIRST_RETRY_S)
            self._term, self._better_for_s, self._probation_until_s = node.term, {}, -inf
            if node.leader != self._me:
                self._accepted, self._is_transferring = None, False
            self._complete_move()

    def _complete_move(self) -> None:
        """Act once on the move that has led to this leader. A new voter may learn of it only after its election."""
        move = self._backoff.last
        if (
            move is self._completed
            or not move.target
            or (move.target, move.term + 1) != (self._node.leader, self._term)
        ):
            return
        self._completed = move
        if move.target == self._me and move.is_manual:
            self._accept(predecessor=move.source)
        elif move.target == self._me and move.is_for_speed:
            self._probation_until_s = self.host.monotonic_s() + WAITS_S[0]
        elif move is self._attempt:
            self.host.metrics.slow_leader_transfers += 1

    def _check_attempt(self, now_s: float) -> None:
        """Notice that this leader's transfer has timed out, which Raft does not report.

        A target that campaigns too late lacks the newer entries, so this member may also lead again in a later term.
        """
        if not self._is_transferring or self._node.transferee or self._node.leader != self._me:
            return
        self._is_transferring = False
        if self._attempt.backoff == 1:
            self._backoff.until_s = now_s + FIRST_RETRY_S
        _log.warn(
            "the leadership transfer to {target:x} timed out; the next one waits {seconds:.0f} s",
            target=self._attempt.target,
            seconds=self._backoff.until_s - now_s,
        )

    def _check(self) -> None:
        now_s = self.host.monotonic_s()
        self._complete_move()
        self._check_attempt(now_s)
        if self._node.role is Role.LEADER and self.host.config.auto_leader_transfer and self._all_report():
            self._compare(now_s)
        else:
            self._better_for_s.clear()
        self._checked_s, self._checked_commit = now_s, self._node.commit

    def _compare(self, now_s: float) -> None:
        own = self._rating(VoterLink.shortest_s if self._is_busy(now_s) else VoterLink.percentile_s)
        self._update_accepted(own)
        candidates = self._links.candidates()
        better = better_leaders(own, candidates, self._accepted)
        # Maintenance can delay reports, but does not explain a lost connection.
        connected = 1 + sum(self.cluster.peers.active_since(voter) is not None for voter in self._links.by_id)
        is_excused = bool(better) and candidates[better[0]].reached <= connected and self._is_in_maintenance()
        self._count_time(better, min(now_s - self._checked_s, INTERVAL_S), is_excused)
        ready = [voter for voter in better if self._better_for_s[voter] >= BETTER_FOR_S and self._is_current(voter)]
        if not ready or self._node.transferee:
            return
        if now_s < self._probation_until_s:
            self._probation_until_s = -inf
            self._announce(LeaderMove(), steps=2)
            _log.warn(
                "the transfer of leadership to this member has not helped; the next one waits {minutes:.0f} minutes",
                minutes=(self._backoff.until_s - now_s) / 60,
            )
        elif now_s >= self._backoff.until_s:
            self._transfer(ready[0], candidates[ready[0]], own)

    def _count_time(self, better: Sequence[int], elapsed_s: float, is_excused: bool) -> None:
        """Add the time for the voters that are better. Subtract it twice for the others, so that noise adds up to 0."""
        gain_s = elapsed_s * BETTER_FOR_S / MAINTENANCE_S if is_excused else elapsed_s
        before, self._better_for_s = self._better_for_s, {}
        for voter in self._links.by_id:
            total_s = before.get(voter, 0.0) + (gain_s if voter in better else -2 * elapsed_s)
            self._better_for_s[voter] = min(max(total_s, 0.0), BETTER_FOR_S)

    def _transfer(self, target: int, theirs: Rating, own: Rating) -> None:
        _log.warn(
            "transferring leadership to {target:x}: it reaches {reached} voters, and a majority in {ms:.0f} ms; "
            "this member reaches {own_reached}, and a majority in {own_ms:.0f} ms",
            target=target,
            reached=theirs.reached,
            ms=theirs.majority_s * 1000,
            own_reached=own.reached,
            own_ms=own.majority_s * 1000,
        )
        self._attempt = LeaderMove(target=target, is_for_speed=theirs.reached == own.reached)
        self._announce(self._attempt, steps=1)  # The wait also applies if the transfer fails.
        self._is_transferring = True
        self._node.transfer_leader(target)
        self.lifecycle.wake()

    def _announce(self, move: LeaderMove, steps: int) -> None:
        """Tell all voters of a move. The report precedes the messages of the transfer."""
        move.term, move.source = self._node.term, self._me
        self._backoff.record(move, steps, self.host.monotonic_s())
        self.exchange.send(self._links.by_id)

    def _accept(self, predecessor: int) -> None:
        self._accepted, self._predecessor = self._rating(VoterLink.current_s), predecessor

    def _update_accepted(self, own: Rating) -> None:
        accepted = self._accepted
        if accepted is None or self._predecessor not in self._node.configuration.voters:
            self._accepted = None  # `tkv member remove` moves leadership to any member before it removes the leader.
        else:  # Some links may not have been measured when the operator chose this leader.
            majority_s = own.majority_s if accepted.majority_s == inf else accepted.majority_s
            self._accepted = Rating(max(accepted.reached, own.reached), majority_s)

    def _rating(self, measure: Callable[[VoterLink], float]) -> Rating:
        voters = len(self._node.configuration.voters)
        return Rating.of(self._links.round_trips_s(measure), voters, self.wal.writer.average_sync_s)

    def _all_report(self) -> bool:
        """Whether no voter is known to run etcd, or a release without reports."""
        known = self.cluster.release.others.known()
        return all(known[voter].has_voter_reports for voter in self._links.by_id if voter in known)

    def _is_current(self, voter: int) -> bool:
        """Whether a voter accepts entries, and has stored all that were committed at the last check."""
        progress = self._node.progress.get(voter)
        if progress is None or progress.state is not ProgressState.REPLICATE:
            return False
        return progress.is_working and progress.match >= self._checked_commit

    def _is_busy(self, now_s: float) -> bool:
        """Whether this process has used much CPU time while any of the current samples was taken."""
        marked_s, marked_cpu_s = self._cpu_mark
        if now_s - marked_s >= INTERVAL_S:
            self._cpu_mark = (now_s, self._cpu_s())
            if self._cpu_mark[1] - marked_cpu_s >= BUSY_SHARE * (now_s - marked_s):
                self._busy_until_s = now_s + WINDOW_S
        return now_s < self._busy_until_s

    def _is_in_maintenance(self) -> bool:
        """Whether a snapshot, a backup, a compaction, a defragmentation or a storm of handshakes is in progress."""
        state = self.state
        uses_database = state.database.open_copies or state.sweeper.is_running or self.host.metrics.defragmenting
        return bool(uses_database) or self._queued_handshakes() >= STORM_HANDSHAKES
