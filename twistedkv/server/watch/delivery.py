"""Sends events to groups of watches, and runs this and all other work on watches in slices."""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

from twisted.python.failure import Failure

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.scheduling.fairness import Client
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.metrics.watch import WatchMetrics
from twistedkv.server.watch.backlog import WatchBacklog
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import SHARED_BYTES, EncodedResponse, EventList, ResponseEncoder
from twistedkv.state.watch.groups import Watch, WatchGroup

# An internal watch costs this many items, because it wakes locks and elections, which then read keys.
_OBSERVER_ITEMS = 50
# The slice size is divided by this while several clients use the member, because they all wait for each slice.
_SHARED_DIVISOR = 5
_DONE: Any = object()


@dataclass(eq=False)
class EventDelivery:
    """Sends events to watches in slices. The feeds, their catch-up groups and the streams share it.

    Args:
        term: returns the current Raft term, for headers.
        halt: called with the errors of work in slices, which are bugs.
    """

    encoder: ResponseEncoder
    term: Callable[[], int]
    slicer: Slicer
    halt: Callable[[Failure], None]
    memory: MemoryAccount = field(default_factory=MemoryAccount)

    def __post_init__(self) -> None:
        self.budget = SliceBudget(self.slicer.size)
        # Each is called once after the slice, so that streams send what they have collected.
        self.after_slice: list[Callable[[], None]] = []
        self.events = 0  # The number of events sent to clients.
        self.metrics = WatchMetrics()
        self.backlog = WatchBacklog(self.memory)
        self.stopped = False  # Once this is true, no further slice runs.
        self._batches = 0
        self._unmeasured_responses = self._measured_events = 0

    def start(self, steps: Steps[None], client: Client) -> None:
        """Run work in slices, when it is the turn of ``client``."""
        self._continue(steps, client, None, started=False)

    def start_now(self, steps: Steps[None], client: Client) -> None:
        """Run the first slice now, even if this turn's time is used up. Most deliveries have no second one."""
        awaited = self._slice(steps)
        if awaited is not _DONE:
            self._continue(steps, client, awaited, started=True)

    def send(
        self,
        found: dict[WatchGroup, EventList],
        revision: int,
        refused: Callable[[Watch], None],
        first: int = 0,
        compacted: int = 0,
    ) -> Steps[None]:
        """Send each watch in ``found`` its events from its position on, and advance the position. Empties ``found``.

        Args:
            revision: the revision for the headers.
            refused: gets each watch that does not take its events, or whose events lack previous pairs. The first of
                these events is then its position.
            first: watches with a lower position need earlier events first, and are skipped.
            compacted: see :meth:`ResponseEncoder.with_events`.
        """
        budget, header = self.budget, self.encoder.header(revision, self.term())
        self._batches = batch = self._batches + 1
        for group in list(found):
            events = found.pop(group)
            options, revisions = group.options, events.revisions
            oldest, after, count = revisions[0], revisions[-1] + 1, len(revisions)
            whole: list[EncodedResponse] = []
            responses: list[EncodedResponse] = []
            prepared = -1  # The position at which ``responses`` begin.
            items, copied_bytes = 1, 0  # The cost of ``responses`` for each watch.
            for watch in list(group.watches):
                start = 0 if watch.position <= oldest else bisect_left(revisions, watch.position)
                if start != prepared and start < count and not events.lacks_previous and watch.accepts(batch):
                    prepared = start
                    if not options.encoded:
                        items, copied_bytes = _OBSERVER_ITEMS + count - start, len(events.changes[start].pair)
                    else:
                        encode = self.encoder.with_events
                        whole = whole or (yield from encode(events, range(count), options, header, compacted, budget))
                        responses = _from_position(whole, start) if start else whole
                        if start and (places := range(start, responses[0].start if responses else count)):
                            responses[:0] = yield from encode(events, places, options, header, compacted, budget)
                        items, copied_bytes = _cost(responses)
                        if watch.position >= after:
                            continue  # The watch was in another feed meanwhile, and got the events there.
                if watch.group is group and watch.position >= first:
                    if start == prepared and watch.deliver(batch, events, start, responses):
                        watch.position = after
                        if responses:
                            self.events += count - start
                            self._unmeasured_responses += len(responses)
                    elif start < count:
                        watch.position = revisions[start]
                        refused(watch)
                if budget.spend(items, copied_bytes):
                    yield
            if count > budget.size.items:
                yield from events.release(budget)
            elif budget.spend(count):
                yield

    def _continue(self, steps: Steps[None], client: Client, awaited: Any, *, started: bool) -> None:
        if not self.stopped:
            self.slicer.run(self._slices(steps, awaited, started), client).addErrback(self._failed)

    def _slices(self, steps: Steps[None], awaited: Any, started: bool) -> Steps[None]:
        """Run each slice of ``steps`` through :meth:`_slice`, and pass on what it waits for and the results."""
        if not started:
            awaited = self._slice(steps)
        while awaited is not _DONE:
            try:
                result = yield awaited
            except Exception as error:
                awaited = self._slice(steps, error=error)
            else:
                awaited = self._slice(steps, result)

    def _slice(self, steps: Steps[None], result: Any = None, error: Exception | None = None) -> Any:
        """Run one slice, send what it has collected, and measure how long that takes."""
        if self.stopped:
            return _DONE
        began_s, contention = monotonic(), self.slicer.contention
        self.budget.refill(_SHARED_DIVISOR if contention.was_shared and contention.is_shared else 1)
        try:
            if error is not None:
                return steps.throw(error)
            return next(steps, _DONE) if result is None else steps.send(result)
        except StopIteration:
            return _DONE
        finally:
            if self.after_slice:
                after_slice, self.after_slice = self.after_slice, []
                for flush in after_slice:
                    flush()
            if self._unmeasured_responses:
                events = self.events - self._measured_events
                self.metrics.events_sent(monotonic() - began_s, self._unmeasured_responses, events)
                self._unmeasured_responses, self._measured_events = 0, self.events

    def _failed(self, failure: Failure) -> None:
        if not self.stopped:
            self.halt(failure)


def _from_position(responses: list[EncodedResponse], start: int) -> list[EncodedResponse]:
    """The rest of ``responses``, from the first response that begins at position ``start`` or later."""
    return next((responses[number:] for number, response in enumerate(responses) if response.start >= start), [])


def _cost(responses: list[EncodedResponse]) -> tuple[int, int]:
    """The items and the bytes that it costs to send ``responses`` to one watch."""
    items = copied_bytes = 0
    for response in responses:
        items += len(response.parts)
        if response.size < SHARED_BYTES:
            copied_bytes += response.size
    return items, copied_bytes
