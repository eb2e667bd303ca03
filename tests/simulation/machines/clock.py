"""The simulated clock, and a view of it for each process, whose calls stop when the process pauses or dies."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

from twisted.internet.base import DelayedCall
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ServerFactory
from twisted.internet.task import Clock
from zope.interface import implementer

START_S = 1_000_000.0  # The initial value of the monotonic clock.
EPOCH_S = 1_800_000_000.0  # The time of day at the start.
_PAUSED_S = 0.05  # The interval between two checks of the reason for a pause.


class PowerCut(BaseException):
    """Raised to end a process in the middle of a call. ``except Exception`` does not catch it."""


class SimulatedClock(Clock):
    """A clock that jumps to the next delayed call. Calls with the same time run in the order they were created."""

    def __init__(self) -> None:
        super().__init__()
        self.rightNow = START_S
        self.steps = 0  # number of calls made so far
        self.running_member = 0  # the ID of the member whose call is being made
        self._heap: list[tuple[float, int, DelayedCall, ProcessTime | None]] = []
        self._numbers = count()

    def wall_s(self) -> float:
        """The true time of day."""
        return EPOCH_S + self.rightNow - START_S

    def callLater(self, delay: float, callable: Callable[..., object], *args: object, **kw: object) -> DelayedCall:
        """Schedule a call that belongs to no process."""
        return self.call_for(None, delay, callable, args, kw)

    def call_for(
        self,
        owner: ProcessTime | None,
        delay_s: float,
        function: Callable[..., object],
        args: Sequence[object] = (),
        named: dict[str, object] | None = None,
    ) -> DelayedCall:
        """Schedule a call for the process ``owner``. It waits during pauses, and is dropped if the process dies."""
        call = DelayedCall(self.rightNow + delay_s, function, args, named or {}, _nothing, self._moved, self.seconds)
        heappush(self._heap, (call.time, next(self._numbers), call, owner))
        return call

    def step(self, until_s: float) -> bool:
        """Make the next call before ``until_s``. If there is none, advance to ``until_s`` and return False."""
        heap = self._heap
        while heap and heap[0][0] < until_s:
            due_s, number, call, owner = heappop(heap)
            if call.cancelled or call.called or (owner is not None and owner.dead):
                continue
            if call.getTime() > due_s:  # it was postponed
                heappush(heap, (call.getTime(), number, call, owner))
                continue
            if owner is not None and owner.paused:
                owner.held.append((due_s, number, call, owner))
                continue
            self.rightNow = max(self.rightNow, due_s)
            self.steps += 1
            call.called = 1
            self.running_member = 0 if owner is None else owner.member_id
            with suppress(PowerCut):
                call.func(*call.args, **call.kw)
                if owner is not None and not owner.dead:
                    owner.acted()
            return True
        self.rightNow = max(self.rightNow, until_s)
        return False

    def give_back(self, held: list[Any]) -> None:
        """Reschedule calls that became due while their process was paused."""
        for item in held:
            heappush(self._heap, item)

    def forget(self) -> None:
        """Drop all scheduled calls."""
        self._heap.clear()

    def calls_of(self, owner: ProcessTime) -> list[DelayedCall]:
        """The scheduled calls of a process, unordered."""
        items = [*self._heap, *owner.held]
        return [call for _, _, call, whose in items if whose is owner and not (call.cancelled or call.called)]

    def _moved(self, call: DelayedCall) -> None:
        """Handle a call that was reset to an earlier time. Its old entry in the heap is ignored later."""
        owner = next(owner for _, _, each, owner in self._heap if each is call)
        heappush(self._heap, (call.getTime(), next(self._numbers), call, owner))


class Listener(NamedTuple):
    """An open port."""

    stopListening: Callable[[], object]


@implementer(IReactorTime)
class ProcessTime:
    """The reactor of one process.

    Args:
        acted: called after each of its calls.
    """

    def __init__(self, clock: SimulatedClock, member_id: int, acted: Callable[[], None]) -> None:
        self.member_id = member_id
        self.clock = clock
        self.acted = acted
        self.dead = False
        self.resumed_s = 0.0  # the end of the last pause
        self.is_on_worker = False  # whether the current code runs on a simulated thread
        self.listening: dict[int, ServerFactory] = {}  # by port
        self.held: list[Any] = []  # calls that became due during a pause
        self._pauses = 0  # number of current pauses
        self._paused_since_s = 0.0  # the beginning of the first of them
        self._paused_s = 0.0  # the total of the pauses that have ended

    @property
    def paused(self) -> bool:
        """Whether the process is paused, as by SIGSTOP. The time continues."""
        return self._pauses > 0

    @property
    def running_s(self) -> float:
        """The time on a clock that stops during pauses."""
        return (self._paused_since_s if self.paused else self.clock.rightNow) - self._paused_s

    def seconds(self) -> float:
        """See :class:`IReactorTime`."""
        return self.clock.rightNow

    def callLater(self, delay: float, callable: Callable[..., object], *args: object, **kw: object) -> DelayedCall:
        """See :class:`IReactorTime`."""
        return self.clock.call_for(self, delay, callable, args, kw)

    def getDelayedCalls(self) -> list[DelayedCall]:
        """See :class:`IReactorTime`. Contains only calls scheduled by the process itself."""
        return [call for call in self.clock.calls_of(self) if not hasattr(call, "is_from_outside")]

    def from_outside(self, delay_s: float, function: Callable[..., object], *args: object) -> DelayedCall:
        """Schedule a call caused by the network, a disk or a client."""
        call = self.clock.call_for(self, delay_s, function, args)
        call.is_from_outside = True
        return call

    def pause_for(self, seconds: float) -> None:
        """Pause the process. Pauses may overlap."""
        self._pause()
        self.clock.callLater(seconds, self._resume)

    def pause_while(self, condition: Callable[[], bool]) -> None:
        """Pause the process for as long as ``condition`` holds."""

        def look() -> None:
            if condition() and not self.dead:
                self.clock.callLater(_PAUSED_S, look)
            else:
                self._resume()

        self._pause()
        look()

    def listenTCP(self, port: int, factory: ServerFactory, backlog: int, interface: str) -> Listener:
        """Let simulated clients connect to this port."""
        self.listening[port] = factory
        return Listener(partial(self.listening.pop, port))

    def _pause(self) -> None:
        if not self._pauses:
            self._paused_since_s = self.clock.rightNow
        self._pauses += 1

    def _resume(self) -> None:
        self._pauses -= 1
        self.resumed_s = self.clock.rightNow
        if not self._pauses:
            self._paused_s += self.resumed_s - self._paused_since_s
            held, self.held = self.held, []
            self.clock.give_back(held)


def _nothing(_: DelayedCall) -> None:
    """Does nothing: a cancelled call remains in the heap until it is due."""
