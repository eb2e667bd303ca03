"""A simulated clock for tests with many delayed calls."""

from bisect import insort
from collections.abc import Callable
from math import inf
from operator import attrgetter

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock

_TIME = attrgetter("time")


class SortedClock(Clock):
    """Keeps its calls in order, as a real reactor does. ``Clock`` sorts them all again at each step."""

    def callLater(self, delay: float, callable: Callable[..., object], *args: object, **kw: object) -> DelayedCall:
        call = DelayedCall(self.rightNow + delay, callable, args, kw, self.calls.remove, self._move, self.seconds)
        insort(self.calls, call, key=_TIME)
        return call

    def next_due_s(self) -> float:
        """The time of the first call; infinite if there is none."""
        # A call that was postponed stays in its place, and does not tell the clock.
        while self.calls and (first := self.calls[0]).delayed_time:
            first.activate_delay()
            self._move(first)
        return self.calls[0].time if self.calls else inf

    def advance(self, amount: float) -> None:
        self.rightNow += amount
        while self.next_due_s() <= self.rightNow:
            call = self.calls.pop(0)
            call.called = 1
            call.func(*call.args, **call.kw)

    def _move(self, call: DelayedCall) -> None:
        self.calls.remove(call)
        insort(self.calls, call, key=_TIME)
