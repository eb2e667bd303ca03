"""Shares the reactor's turns between work that runs in slices (:mod:`.slices`) and everything else."""

from collections.abc import Callable
from dataclasses import dataclass, field
from time import perf_counter
from types import GeneratorType
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.errors import StoppedError
from twistedkv.scheduling.fairness import MEMBER, Client, ContentionDetector, FairQueue
from twistedkv.scheduling.slices import SLICE, SliceSize, Steps

BUDGET_S: Final = 0.005  # No slice begins after all slices of a turn have taken this long.
# The budget while several clients use the member. It is smaller, because a request needs several turns.
SHARED_BUDGET_S: Final = 0.001


@dataclass(slots=True, eq=False)
class _Work:
    steps: Steps[Any]
    outcome: Deferred[Any]
    client: Client
    awaited: Deferred[Any] | None = None
    result: Any = None  # The result of the awaited Deferred, which may be a Failure.
    is_cancelled: bool = False


@dataclass(eq=False)
class Slicer:
    """Runs slices for a few milliseconds in each turn. Clients take turns, and so does the work of each client.

    Twisted's ``Cooperator`` does not begin in the current turn, and does not pass results to or from the generator.

    Args:
        size: the size that the work should give its slices.
        budget_s: with 0, each turn has one slice.
        pause_s: the pause between two turns with slices. Simulations set it, so that other things happen in between.
        contention: the detector that all slicers of a member share.
        shared_budget_s: applies while the member is shared, if it is less than ``budget_s``.
    """

    clock: IReactorTime
    size: SliceSize = SLICE
    budget_s: float = BUDGET_S
    pause_s: float = 0.0
    timer: Callable[[], float] = perf_counter
    contention: ContentionDetector = field(default_factory=lambda: ContentionDetector(perf_counter))
    shared_budget_s: float = SHARED_BUDGET_S

    def __post_init__(self) -> None:
        self._queue: FairQueue[_Work] = FairQueue()
        self._spent_s = 0.0  # The time that slices have taken in this turn.
        self._next_turn: IDelayedCall | None = None  # This is set from the first slice of a turn on.
        self._running = self._stopped = False

    def run[T](self, steps: Steps[T], client: Client = MEMBER) -> Deferred[T]:
        """Run ``steps``, beginning now unless this turn's time is used up. So small work ends before this returns.

        ``steps`` may yield a Deferred to wait for its result. Cancelling the returned Deferred closes ``steps``, and
        cancels what they wait for.

        Args:
            client: the client whose turns the slices take.
        """
        outcome: Deferred[T] = Deferred(lambda _: self._cancel(work))
        work = _Work(steps if isinstance(steps, GeneratorType) else _as_generator(steps), outcome, client)
        self._resume(None, work)
        return outcome

    def stop(self) -> None:
        """Run no more slices. Work fails with :class:`StoppedError`, now or when it would go on."""
        self._stopped = True
        if not self._running:
            self._run()
        if self._next_turn is not None:
            self._next_turn.cancel()
            self._next_turn = None

    def _cancel(self, work: _Work) -> None:
        work.is_cancelled = True
        if not work.steps.gi_running:  # type: ignore[attr-defined]
            work.steps.close()
        if work.awaited is not None:
            work.awaited.cancel()

    def _resume(self, result: Any, work: _Work) -> None:
        if work.is_cancelled:
            return
        work.awaited, work.result = None, result
        self._queue.append(work.client, work)
        if not self._running:
            self._run()

    def _on_turn(self) -> None:
        self._next_turn, self._spent_s = None, 0.0
        self._run()

    def _run(self) -> None:
        self._running = True
        budget_s = min(self.budget_s, self.shared_budget_s) if self.contention.is_shared else self.budget_s
        try:
            while self._queue and (self._stopped or self._next_turn is None or self._spent_s < budget_s):
                if self._next_turn is None and not self._stopped:
                    self._next_turn = self.clock.callLater(self.pause_s, self._on_turn)
                began_s = self.timer()
                self._advance(self._queue.popleft())
                self._spent_s += self.timer() - began_s
        finally:
            self._running = False

    def _advance(self, work: _Work) -> None:
        """Run one slice."""
        steps, outcome, result, work.result = work.steps, work.outcome, work.result, None
        if work.is_cancelled:
            return
        if self._stopped:
            steps.close()
            outcome.errback(StoppedError())
            return
        try:
            awaited = result.throwExceptionIntoGenerator(steps) if isinstance(result, Failure) else steps.send(result)
        except StopIteration as end:
            if not work.is_cancelled:  # The work's own last step may have cancelled it.
                outcome.callback(end.value)
        except Exception:
            if not work.is_cancelled:
                outcome.errback()
        else:
            # This step has cancelled the work. What the work has reserved must not wait for the garbage collector.
            if work.is_cancelled:
                work.awaited = None if awaited is None else awaited.addErrback(lambda _: None)
                self._cancel(work)
            elif awaited is None:
                self._resume(None, work)
            else:
                work.awaited = awaited
                awaited.addBoth(self._resume, work)


def _as_generator[T](steps: Steps[T]) -> Steps[T]:
    """Wrap the steps of a compiled module. Those cannot tell if they are running, and are not closed when dropped."""
    return (yield from steps)
