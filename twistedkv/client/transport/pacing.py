"""Lets calls that were refused for their user's rate try again, no faster than that rate.

A server only says how long the user needs to earn one more request. If all refused calls came back after that time, all
but one would be refused again. So they wait in a queue, and leave it one by one.
"""

from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater

from twistedkv.errors import RateLimitedError
from twistedkv.scheduling.backoff import backoff_s

# Each interval is stretched by a random factor up to this, so that the processes of one user drift apart.
_JITTER: Final = 1.2
_SHORTEST_INTERVAL_S: Final = 0.0001
_LONGEST_BACKOFF_S: Final = 1.0


@dataclass(eq=False, slots=True)
class _Queue:
    """The calls that wait for one limit, oldest first."""

    interval_s: float
    due_s: float  # When the next call is due.
    timer: IDelayedCall | None = None
    turns: dict[Deferred[bool], None] = field(default_factory=dict)


class RetryPacer:
    """Queues a channel's rate-limited calls, and lets them retry no faster than the limit allows."""

    def __init__(self, clock: IReactorTime, random: Random) -> None:
        self._clock = clock
        self._random = random
        self._queues: dict[str, _Queue] = {}  # The key is the error's reason, which names the limit. No queue is empty.

    async def wait(self, error: RateLimitedError, earlier_refusals: int, until_s: float) -> bool:
        """Wait for the turn of a refused call. Returns False at ``until_s`` if it has not come by then."""
        clock, interval_s = self._clock, max(error.retry_after_s, _SHORTEST_INTERVAL_S)
        # Back off, because other processes may use the same limit, and this queue does not know their calls.
        if earlier_refusals:
            longest_s = backoff_s(interval_s, _LONGEST_BACKOFF_S, earlier_refusals)
            await deferLater(clock, max(min(self._random.uniform(0, longest_s), until_s - clock.seconds()), 0))
        left_s = until_s - clock.seconds()
        if left_s <= 0:
            return False
        turn: Deferred[bool] = Deferred()
        timeout = clock.callLater(left_s, turn.callback, False) if left_s < inf else None
        queue = self._queues.get(error.reason)
        if queue is None:
            queue = self._queues[error.reason] = _Queue(interval_s, clock.seconds() + self._stretched(interval_s))
            self._schedule(queue)
        queue.turns[turn] = None
        try:
            return await turn
        finally:
            if timeout is not None and timeout.active():
                timeout.cancel()
            del queue.turns[turn]
            if not queue.turns:
                del self._queues[error.reason]
                if queue.timer is not None and queue.timer.active():
                    queue.timer.cancel()

    def release_all(self) -> None:
        """Give all calls in the queues their turn now, because the channel was closed."""
        for turn in [turn for queue in self._queues.values() for turn in queue.turns]:
            if not turn.called:  # The caller of an earlier call may have cancelled this one.
                turn.callback(True)

    def _schedule(self, queue: _Queue) -> None:
        queue.timer = self._clock.callLater(max(queue.due_s - self._clock.seconds(), 0), self._release, queue)

    def _release(self, queue: _Queue) -> None:
        """Release the calls that are due. If the timer is late, that is several: a server allows a burst of 1 s."""
        now_s = self._clock.seconds()
        queue.due_s = min(max(queue.due_s, now_s - max(1 - queue.interval_s, 0)), now_s)
        while queue.turns and queue.due_s <= now_s:
            queue.due_s += self._stretched(queue.interval_s)
            next(iter(queue.turns)).callback(True)
        if queue.turns:
            self._schedule(queue)

    def _stretched(self, interval_s: float) -> float:
        return interval_s * self._random.uniform(1, _JITTER)
