"""Timeouts, shared timers and concurrency limits for health checks."""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.client.discovery.checks.outcomes import NoAnswerError

LONGEST_S: Final = 86400.0 * 20  # This stands for infinity, which timers and poll() do not accept.

_BATCHES_PER_DELAY: Final = 10
_PARTS: Final = 4  # A timeout is counted in this many parts.
# Without this limit, a process that is always busy would never notice a target that hangs.
_MAX_REPEATED_PARTS: Final = 8
_LATE_S: Final = 0.05


class CheckDeadline:
    """Calls ``expire`` after ``timeout_s`` in which this process was able to take an answer.

    The time is counted in parts. A part whose timer is late is repeated, because this process was suspended or busy:
    the answer may be waiting to be read, or the request to be sent. ``addTimeout`` would fail a healthy target then.
    """

    def __init__(self, clock: IReactorTime, timeout_s: float, expire: Callable[[], None]) -> None:
        self._clock = clock
        self._part_s = min(timeout_s, LONGEST_S) / _PARTS
        self._expire = expire
        self._parts_left = _PARTS
        self._repeats_left = _MAX_REPEATED_PARTS
        self._timer = clock.callLater(self._part_s, self._count)

    def cancel(self) -> None:
        """Cancel the deadline, unless it has expired."""
        if self._timer.active():
            self._timer.cancel()

    def _count(self) -> None:
        is_late = self._clock.seconds() - self._timer.getTime() > _LATE_S
        if is_late and self._repeats_left:
            self._repeats_left -= 1
        else:
            self._parts_left -= 1
        if self._parts_left:
            self._timer = self._clock.callLater(self._part_s, self._count)
        else:
            self._expire()


async def within[T](clock: IReactorTime, timeout_s: float, work: Deferred[T]) -> T:
    """The result of ``work``, or :class:`NoAnswerError`. Unlike ``addTimeout``, this ends even if ``work`` goes on."""

    def pass_on(result: T | Failure) -> None:
        if not outcome.called:
            outcome.callback(result)

    outcome: Deferred[T] = Deferred(lambda _: None)
    deadline = CheckDeadline(clock, timeout_s, lambda: outcome.errback(NoAnswerError(timeout_s)))
    work.addBoth(pass_on)
    try:
        return await outcome
    finally:
        deadline.cancel()
        work.cancel()


@dataclass(slots=True)
class _Batch:
    timer: IDelayedCall
    sleepers: dict[Deferred[None], None] = field(default_factory=dict)  # The dictionary serves as an ordered set.


class CheckScheduler:
    """Lets checks that are due at about the same time share a timer. Waking the process costs more than a check."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._batches: dict[float, _Batch] = {}  # The key is the time at which the batch is due.

    def sleep(self, delay_s: float) -> Deferred[None]:
        """Fires after ``delay_s``, give or take 5 %."""
        delay_s, now_s = min(delay_s, LONGEST_S), self._clock.seconds()
        grid_s = delay_s / _BATCHES_PER_DELAY
        due_s = round((now_s + delay_s) / grid_s) * grid_s
        if due_s not in self._batches:
            self._batches[due_s] = _Batch(self._clock.callLater(max(0.0, due_s - now_s), self._wake, due_s))
        batch = self._batches[due_s]

        def leave(_: object) -> None:
            del batch.sleepers[sleeper]
            if not batch.sleepers and batch.timer.active():
                batch.timer.cancel()
                del self._batches[due_s]

        sleeper: Deferred[None] = Deferred(leave)
        batch.sleepers[sleeper] = None
        return sleeper

    def _wake(self, due_s: float) -> None:
        for sleeper in list(self._batches.pop(due_s).sleepers):
            if not sleeper.called:  # An earlier sleeper may have cancelled this one.
                sleeper.callback(None)


class ConcurrencyLimiter:
    """Lets a number of checks run at a time, in the order of their arrival.

    Unlike with ``DeferredSemaphore``, slots expire, and thousands of checks that end at once do not nest their calls.

    Args:
        hold_s: after this time a check gives up its slot even if it still runs, so that it cannot hold up the others.
    """

    def __init__(self, clock: IReactorTime, slots: int, hold_s: float = inf) -> None:
        self._clock = clock
        self._slots = slots
        self._hold_s = hold_s
        self._holders: dict[object, float] = {}  # The time at which each holder's slot expires, the earliest first.
        self._waiting: dict[object, Deferred[None]] = {}
        self._timer: IDelayedCall | None = None  # The timer runs only while checks are waiting.

    async def enter(self, holder: object) -> None:
        """Wait for a free slot."""
        self._holders.pop(holder, None)
        if not self._waiting and self._has_room():
            self._holders[holder] = self._clock.seconds() + self._hold_s
            return
        turn = self._waiting[holder] = Deferred(lambda _: self.leave(holder))
        self._set_timer()
        await turn

    def leave(self, holder: object) -> None:
        """Release the slot, if ``holder`` has one."""
        self._holders.pop(holder, None)
        self._waiting.pop(holder, None)
        self._set_timer()

    def _has_room(self) -> bool:
        if len(self._holders) >= self._slots:
            now_s = self._clock.seconds()
            self._holders = {holder: until_s for holder, until_s in self._holders.items() if until_s > now_s}
        return len(self._holders) < self._slots

    def _set_timer(self) -> None:
        """Start waiting checks from a timer, because checks that end at once would otherwise nest without limit."""
        due_s = inf
        if self._waiting:
            due_s = 0.0 if len(self._holders) < self._slots else next(iter(self._holders.values()))
        now_s = self._clock.seconds()
        if self._timer is not None and self._timer.active():
            if self._waiting and self._timer.getTime() <= max(now_s, due_s):
                return
            self._timer.cancel()
        if due_s < inf:
            self._timer = self._clock.callLater(max(0.0, due_s - now_s), self._admit)

    def _admit(self) -> None:
        while self._waiting and self._has_room():
            holder = next(iter(self._waiting))
            self._holders[holder] = self._clock.seconds() + self._hold_s
            self._waiting.pop(holder).callback(None)
        self._set_timer()
