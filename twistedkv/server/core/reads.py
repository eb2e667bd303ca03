"""Linearizable reads (Raft thesis §6.4). One confirmation by the quorum serves all reads that were waiting for it.

A read waits until a quorum has confirmed a round that began after the read, and then until the state has applied the
round's index. Unlike in etcd, rounds overlap. DESIGN.md explains why that is safe.

Source: etcd ``server/etcdserver/v3_server.go``, linearizableReadLoop and requestCurrentIndex.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import takewhile
from typing import NamedTuple

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedkv.errors import KVError, RequestTimeoutError, StoppedError, TooManyRequestsError
from twistedkv.protocols.limitlog import caused_by
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.persistence.walownership import WALOwnership

RETRY_S = 0.5  # After this time without an answer, a new round starts (etcd readIndexRetryTime).
# The shortest time between overlapping rounds. On a fast network, more rounds would only make their batches smaller.
MIN_SPACING_S = 0.002
ROUNDS_IN_FLIGHT = 8  # About this many rounds overlap if reads arrive steadily.
CATCH_UP_S = 2.0  # The longest wait of catch_up(). It is below the usual timeout of clients.
MAX_READS = 100_000  # New reads are refused while this many are waiting.


class PendingRead(NamedTuple):
    """A linearizable read that waits for a read index."""

    deadline_s: float
    ready: Callable[[], None]
    fail: Callable[[KVError], None]
    needs_state: bool = True  # If this is false, the read only waits for the quorum.


class _Round(NamedTuple):
    """An unanswered request for a read index."""

    context: bytes
    began_s: float
    reads: list[PendingRead]  # The reads that arrived between the previous round and this one.


@dataclass(eq=False)
class ReadIndexQueue:
    """The reads that wait for a read index. The drive loop sends the requests to Raft and reports the answers here.

    Args:
        new_id: creates ids that are unique in the cluster, because the leader gets requests from all members.
        ownership: the ownership of this member's WAL; None if no other process can take the WAL over.
        may_overlap: whether the current leader accepts overlapping rounds.
        is_behind_follower: whether this member leads, and has an early commit index above its own.

    Attributes:
        is_alone: whether this member leads as the only voter, so that no other member can have committed a write.
        at_once: whether reads need not wait, because no learner or other process can have acknowledged a write either.
    """

    clock: IReactorTime
    timeout_s: float
    new_id: Callable[[], int]
    lifecycle: Lifecycle
    ownership: WALOwnership | None = None
    may_overlap: Callable[[], bool] = lambda: True
    is_behind_follower: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self.is_alone = self.at_once = False
        self.count = 0  # The number of waiting reads.
        self._is_current: Callable[[], bool] | None = None
        self._next_round: list[PendingRead] = []  # The reads that wait for the next round.
        self._rounds: deque[_Round] = deque()  # Oldest first.
        self._overlap_at_s = 0.0  # When the next round may start although others are unanswered.
        self._retry_at_s = 0.0  # When it starts even without new reads.
        self._has_timer = False  # Whether _spacing_ended() is scheduled.
        self.retries = 0
        self.confirmed_index = 0  # The index of the last confirmed round.
        self.lost_rounds = 0  # How often a change of leader has interrupted rounds.
        # The reads that wait until an index is applied, in the order of their rounds.
        self._confirmed: deque[tuple[int, list[PendingRead]]] = deque()

    @property
    def waiting(self) -> bool:
        """Whether any reads are waiting."""
        return bool(self._next_round or self._rounds or self._confirmed)

    def set_alone(self, is_alone: bool, is_current: Callable[[], bool] | None = None) -> None:
        """Set whether this member leads as the only voter.

        Args:
            is_current: whether all committed entries are applied. Needed if there are learners, because a learner may
                apply and acknowledge a write before its leader does.
        """
        self.is_alone, self._is_current = is_alone, is_current
        self.at_once = is_alone and self.ownership is None and is_current is None

    def when_readable(self, ready: Callable[[], None], fail: Callable[[KVError], None]) -> None:
        """Call ``ready`` when the state includes all writes acknowledged before this call, or ``fail`` on an error."""
        if self.at_once or (
            self.is_alone
            and (self.ownership is None or self.ownership.is_certain)
            and (self._is_current is None or self._is_current())
        ):
            ready()
        elif self.lifecycle.stopped:
            fail(StoppedError())
        else:
            self._add(PendingRead(self.clock.seconds() + self.timeout_s, ready, fail))

    def when_confirmed(self, ready: Callable[[], None], fail: Callable[[KVError], None]) -> None:
        """Like :meth:`when_readable`, but without waiting until the entries that are committed now are applied."""
        if self.lifecycle.stopped or (self.is_alone and self._is_current is None):
            self.when_readable(ready, fail)
        else:
            self._add(PendingRead(self.clock.seconds() + self.timeout_s, ready, fail, needs_state=False))

    def _add(self, read: PendingRead) -> None:
        # Reads that need no state are the member's own, for its leases.
        if read.needs_state and self.count >= MAX_READS:
            read.fail(caused_by("pending_reads", TooManyRequestsError()))
            return
        self.count += 1
        self._next_round.append(read)
        self.lifecycle.wake()

    def until_readable(self) -> Deferred[None]:
        """Like :meth:`when_readable`, but returns a Deferred, which may be cancelled."""
        done: Deferred[None] = Deferred()
        self.when_readable(lambda: done.callback(None), done.errback)
        return done

    def catch_up(self) -> Deferred[bool]:
        """Like :meth:`until_readable`, for work that must also succeed without a quorum. Fires with False then."""

        def failed(failure: Failure) -> bool:
            failure.trap(KVError, TimeoutError)
            return False

        return self.until_readable().addTimeout(CATCH_UP_S, self.clock).addCallbacks(lambda _: True, failed)

    async def catch_up_as_leader(self) -> None:
        """Catch up only if this member leads, and is behind a follower. This is for calls that show the local state."""
        if self.is_behind_follower():
            await self.catch_up()

    def begin_round(self) -> bytes | None:
        """Start a round if one is due, and return its context. If it is too early, schedule the drive loop for it."""
        now_s, rounds = self.clock.seconds(), self._rounds
        if rounds and now_s >= self._retry_at_s:
            self.retries += 1
            self._retry_at_s = now_s + RETRY_S
        elif not self._next_round:
            return None
        elif not rounds:
            self._retry_at_s = now_s + RETRY_S
        elif not self.may_overlap():
            return None
        elif now_s < self._overlap_at_s:
            if not self._has_timer:
                self._has_timer = True
                self.lifecycle.later(self._overlap_at_s - now_s, self._spacing_ended)
            return None
        context = self.new_id().to_bytes(8, "big")
        rounds.append(_Round(context, now_s, self._next_round))
        self._next_round = []
        # The age of the oldest round approaches the time that an answer takes. Without answers, it grows, so that
        # rounds become rare.
        self._overlap_at_s = now_s + max(MIN_SPACING_S, (now_s - rounds[0].began_s) / ROUNDS_IN_FLIGHT)
        return context

    def _spacing_ended(self) -> None:
        self._has_timer = False
        if self._next_round:
            self.lifecycle.drive_now()

    def round_confirmed(self, context: bytes, index: int) -> None:
        """The quorum confirmed a round. Its reads and all earlier ones are served when ``index`` is applied."""
        reads = self._take_rounds(self._count_confirmed(context))
        if not reads:
            return
        if self._rounds:
            self._retry_at_s = max(self._retry_at_s, self._rounds[0].began_s + RETRY_S)
        self.confirmed_index = index
        self._confirmed.append((index, [read for read in reads if read.needs_state]))
        for read in reads:
            if not read.needs_state:
                self.count -= 1
                read.ready()

    def _count_confirmed(self, context: bytes) -> int:
        """How many of the oldest rounds an answer confirms; 0 if its own round has ended."""
        for count, each in enumerate(self._rounds, 1):
            if each.context == context:
                return count
        return 0

    def _take_rounds(self, count: int) -> list[PendingRead]:
        """End the ``count`` oldest rounds, and return their reads."""
        reads: list[PendingRead] = []
        for _ in range(count):
            reads += self._rounds.popleft().reads
        self._drop_empty_rounds()
        return reads

    def _drop_empty_rounds(self) -> None:
        """End the rounds whose answer would serve no read: retries for ended rounds, and those that have timed out."""
        while self._rounds and not self._rounds[0].reads:
            self._rounds.popleft()

    def applied(self, index: int) -> None:
        """Serve the confirmed reads up to ``index``, which has been applied."""
        confirmed = self._confirmed
        while confirmed and confirmed[0][0] <= index:
            _, reads = confirmed.popleft()
            self.count -= len(reads)
            for read in reads:
                read.ready()

    def serve_all(self) -> None:
        """Serve all reads now, because no other member can have acknowledged a write."""
        for read in self._take_all():
            read.ready()

    def leader_changed(self) -> None:
        """Repeat the unanswered rounds, which may have been lost with the former leader.

        etcd fails its reads instead. Repeating them is safe, because a later round confirms a state at least as new.
        """
        if self._rounds:
            self.lost_rounds += 1
            self._next_round = self._take_rounds(len(self._rounds)) + self._next_round

    def repeat_uncommitted(self, committed: int) -> None:
        """Repeat the confirmed rounds with an index above ``committed``, which a new leader's log may never reach."""
        repeated = [read for index, reads in self._confirmed if index > committed for read in reads]
        self._confirmed = deque((index, reads) for index, reads in self._confirmed if index <= committed)
        self._next_round = repeated + self._next_round

    def expire(self) -> None:
        """Fail the reads that have timed out. Each list is in the order of the deadlines."""
        now_s = self.clock.seconds()
        confirmed = (reads for _, reads in self._confirmed)
        for reads in (*confirmed, *(each.reads for each in self._rounds), self._next_round):
            expired = list(takewhile(lambda read: read.deadline_s <= now_s, reads))
            del reads[: len(expired)]
            self.count -= len(expired)
            for read in expired:
                read.fail(RequestTimeoutError())
        self._drop_empty_rounds()
        if self._confirmed:  # Otherwise a member that applies nothing would keep one empty list for each round.
            self._confirmed = deque((index, reads) for index, reads in self._confirmed if reads)

    def fail_all(self, error: KVError) -> None:
        """Fail all reads."""
        for read in self._take_all():
            read.fail(error)

    def _take_all(self) -> list[PendingRead]:
        taken = [read for _, reads in self._confirmed for read in reads]
        taken += self._take_rounds(len(self._rounds)) + self._next_round
        self._confirmed.clear()
        self.count = 0
        self._next_round = []
        return taken
