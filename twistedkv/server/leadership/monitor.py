"""Applies the policy over time: transfers leadership when another voter has been clearly better for a while."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.pb.leadership_pb2 import LeaderMove
from twistedkv.protocols.peer.interfaces import PeerTransport, PeerVersion
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.progress import ProgressState
from twistedkv.server.leadership.backoff import WAITS_S
from twistedkv.server.leadership.exchange import ReportExchange
from twistedkv.server.leadership.links import INTERVAL_S, WINDOW_S, VoterLink
from twistedkv.server.leadership.policy import Rating, better_leaders
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.walwriter import WALWriter

BETTER_FOR_S: Final = 18  # A voter must be better for this long. One pause stays in the samples for WINDOW_S.
# During the leader's maintenance, it must be better for this long. There is a limit, because an upload may hang.
MAINTENANCE_S: Final = 1800
BUSY_SHARE: Final = 0.4  # A leader that uses this share of a CPU causes its own delays, as its successor would.
STORM_HANDSHAKES: Final = 32  # This many queued TLS handshakes count as maintenance.

_log = Logger()


class _OperatorChoice(NamedTuple):
    """An operator's choice of this member as the leader."""

    rating: Rating  # This member's rating at that time.
    predecessor: int  # The member that led at that time.


@dataclass(slots=True)
class _TermState:
    """The monitor's state in the term of the last known leader."""

    number: int = 0
    better_for_s: dict[int, float] = field(default_factory=dict)  # For how long each voter has been better.
    probation_until_s: float = -inf  # If this leader is slow before this time, the move to it has not helped.
    # These two carry over to the next term if this member leads in it.
    choice: _OperatorChoice | None = None
    is_transferring: bool = False


@dataclass(kw_only=True, eq=False)
class LeaderMonitor:
    """Compares this member, while it is the leader, with the other voters."""

    exchange: ReportExchange
    node: RaftNode
    writer: WALWriter
    peers: PeerTransport
    metrics: Metrics
    known_versions: Callable[[], Mapping[int, PeerVersion]]
    is_enabled: Callable[[], bool]  # Whether automatic transfers are allowed.
    is_in_maintenance: Callable[[], bool]
    wake: Callable[[], None]  # This makes Raft send its messages.
    monotonic_s: Callable[[], float]

    def __post_init__(self) -> None:
        self._links, self._backoff, self._me = self.exchange.links, self.exchange.backoff, self.node.config.id
        self._checked_s, self._checked_commit = 0.0, 0  # The time and the commit index at the last check.
        self._busy_until_s = -inf
        self._attempt = LeaderMove()  # The last automatic transfer from this process.
        self._completed: LeaderMove | None = None
        self._term = _TermState()

    def start(self, cpu_s: Callable[[], float], queued_handshakes: Callable[[], int]) -> None:
        """Start measuring. ``cpu_s`` returns the CPU time of this process."""
        self._cpu_s, self._queued_handshakes = cpu_s, queued_handshakes
        self._cpu_mark = (self.monotonic_s(), cpu_s())
        self.exchange.start(self._check)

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
        node, former, move = self.node, self._term, self._backoff.last
        if node.leader and node.term != former.number:
            if move.term == former.number and move.target not in (0, node.leader):  # The winner may be slow, too.
                self._backoff.failed(move, self.monotonic_s())
            self._term = _TermState(node.term)
            if node.leader == self._me:
                self._term.choice, self._term.is_transferring = former.choice, former.is_transferring
            self._complete_move()

    def _complete_move(self) -> None:
        """Act once on the move that has led to this leader. A new voter may learn of it only after its election."""
        move = self._backoff.last
        if (
            move is self._completed
            or not move.target
            or (move.target, move.term + 1) != (self.node.leader, self._term.number)
        ):
            return
        self._completed = move
        if move.target == self._me and move.is_manual:
            self._accept(predecessor=move.source)
        elif move.target == self._me and move.is_for_speed:
            self._term.probation_until_s = self.monotonic_s() + WAITS_S[0]
        elif move is self._attempt:
            self.metrics.slow_leader_transfers += 1

    def _check_attempt(self, now_s: float) -> None:
        """Notice that this leader's transfer has timed out, which Raft does not report.

        A target that campaigns too late lacks the newer entries, so this member may also lead again in a later term.
        """
        if not self._term.is_transferring or self.node.transferee or self.node.leader != self._me:
            return
        self._term.is_transferring = False
        self._backoff.failed(self._attempt, now_s, has_timed_out=True)
        _log.warn(
            "the leadership transfer to {target:x} timed out; the next one waits {seconds:.0f} s",
            target=self._attempt.target,
            seconds=self._backoff.until_s - now_s,
        )

    def _check(self) -> None:
        now_s = self.monotonic_s()
        self._complete_move()
        self._check_attempt(now_s)
        if self.node.role is Role.LEADER and self.is_enabled() and self._all_report():
            self._compare(now_s)
        else:
            self._term.better_for_s.clear()
        self._checked_s, self._checked_commit = now_s, self.node.commit

    def _compare(self, now_s: float) -> None:
        own = self._rating(VoterLink.shortest_s if self._is_busy(now_s) else VoterLink.percentile_s)
        accepted = self._update_accepted(own)
        candidates = self._links.candidates()
        better = better_leaders(own, candidates, accepted)
        # Maintenance can delay reports, but does not explain a lost connection.
        connected = 1 + sum(self.peers.active_since(voter) is not None for voter in self._links.by_id)
        is_excused = bool(better) and candidates[better[0]].reached <= connected
        is_excused = is_excused and (self.is_in_maintenance() or self._queued_handshakes() >= STORM_HANDSHAKES)
        self._count_time(better, min(now_s - self._checked_s, INTERVAL_S), is_excused)
        better_for_s = self._term.better_for_s
        ready = [voter for voter in better if better_for_s[voter] >= BETTER_FOR_S and self._is_current(voter)]
        if not ready or self.node.transferee:
            return
        if now_s < self._term.probation_until_s:
            self._term.probation_until_s = -inf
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
        before, self._term.better_for_s = self._term.better_for_s, {}
        for voter in self._links.by_id:
            total_s = before.get(voter, 0.0) + (gain_s if voter in better else -2 * elapsed_s)
            self._term.better_for_s[voter] = min(max(total_s, 0.0), BETTER_FOR_S)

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
        self._term.is_transferring = True
        self.node.transfer_leader(target)
        self.wake()

    def _announce(self, move: LeaderMove, steps: int) -> None:
        """Tell all voters of a move. The report precedes the messages of the transfer."""
        move.term, move.source = self.node.term, self._me
        self._backoff.record(move, steps, self.monotonic_s())
        self.exchange.send(self._links.by_id)

    def _accept(self, predecessor: int) -> None:
        self._term.choice = _OperatorChoice(self._rating(VoterLink.current_s), predecessor)

    def _update_accepted(self, own: Rating) -> Rating | None:
        """Update and return this leader's rating as an operator has accepted it, if there is one."""
        choice = self._term.choice
        # `tkv member remove` moves leadership to any member before it removes the leader.
        if choice is None or choice.predecessor not in self.node.configuration.voters:
            self._term.choice = None
            return None
        # Some links may not have been measured when the operator chose this leader.
        majority_s = own.majority_s if choice.rating.majority_s == inf else choice.rating.majority_s
        self._term.choice = choice._replace(rating=Rating(max(choice.rating.reached, own.reached), majority_s))
        return self._term.choice.rating

    def _rating(self, measure: Callable[[VoterLink], float]) -> Rating:
        voters = len(self.node.configuration.voters)
        return Rating.of(self._links.round_trips_s(measure), voters, self.writer.average_sync_s)

    def _all_report(self) -> bool:
        """Whether no voter is known to lack the extensions, as etcd does."""
        known = self.known_versions()
        return all(known[voter].has_extensions for voter in self._links.by_id if voter in known)

    def _is_current(self, voter: int) -> bool:
        """Whether a voter accepts entries, and has stored all that were committed at the last check."""
        progress = self.node.progress.get(voter)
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
