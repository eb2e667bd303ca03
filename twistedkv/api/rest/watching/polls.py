"""Long polls: reads that wait while the client has the current state already.

A poll compares states by their entity tags, and needs no history. So no change between two polls is missed, whichever
members answer them and whatever is compacted. Polls with equal requests share a watch and the next response. A poll
has no timer, Deferred or coroutine while it waits.

A client with many polls shares nothing with others. Its polls are scheduled as its own work, so that they delay no
other client.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from typing import Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.api.rest.exchange import Representation, RestExchange
from twistedkv.api.rest.problems import ProblemError, ProblemKind
from twistedkv.api.rest.requests import RestRequest
from twistedkv.errors import QuotaExceededError, StoppedError
from twistedkv.protocols.http import CompleteResponse
from twistedkv.protocols.limitlog import REFUSED
from twistedkv.protocols.status import LogFailure
from twistedkv.quotas.accounts import WatchCount
from twistedkv.scheduling.fairness import Client, FairQueue
from twistedkv.scheduling.slices import Steps, in_slices
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.watch.hub import InternalWatch, WatchHub

# A client may have this many polls in the shared queue. Its further polls go into a queue of its own.
MAX_SHARED_POLLS: Final = 50

_SHARED_CLIENT: Final[Client] = "clients with few long polls"
_POLL_BYTES: Final = 3000  # The approximate memory of a poll that has its own watch and request head, without its key.
_COPIES: Final = 3  # A poll holds this many copies of its key and its header fields.
# At most this many woken polls read at a time, because one answer from the leader resumes all of them in the same
# reactor turn.
_MAX_READS: Final = 500
_TICKS_PER_S: Final = 20  # Polls that end in the same tick share a timer.
_ITEMS_PER_POLL: Final = 10  # Answering one poll counts as this many items of a slice.


class PollableResource(Protocol):
    """The handler of a resource that long polls can wait for: keys, or directories."""

    def current_tag(self, request: RestRequest) -> str:
        """The entity tag on this member now."""

    async def read(self, exchange: RestExchange, request: RestRequest) -> Representation:
        """Read the state that the request asks for, with the client's permissions."""


@dataclass(eq=False, slots=True)
class _Poll:
    exchange: RestExchange
    resource: PollableResource
    request: RestRequest
    last_tick: int
    count: WatchCount  # A waiting poll counts as a watch of its user.
    auth_changes: int = 0  # The number of auth changes at the time when its permission was last checked.
    client: Client = ""  # This is set when the poll first waits.
    queue: Client = _SHARED_CLIENT  # The client under which the poll is scheduled when it is woken.
    group: _Group | None = None  # This is set while the poll waits.


@dataclass(eq=False, slots=True)
class _Group:
    """The waiting polls with equal requests in one queue."""

    watch: InternalWatch
    polls: dict[_Poll, None] = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class _Deadline:
    """The waiting polls that end in one tick."""

    timer: IDelayedCall
    polls: dict[_Poll, None] = field(default_factory=dict)


class _ReadTurns:
    """A semaphore that serves its waiting queues in rotation."""

    def __init__(self, limit: int) -> None:
        self._free = limit
        self._waiting: FairQueue[Deferred[None]] = FairQueue()

    def acquire(self, queue: Client) -> Deferred[None]:
        turn: Deferred[None] = Deferred()
        if self._free:
            self._free -= 1
            turn.callback(None)
        else:
            self._waiting.append(queue, turn)
        return turn

    def release(self) -> None:
        if self._waiting:
            self._waiting.popleft().callback(None)
        else:
            self._free += 1


@dataclass(kw_only=True, eq=False)
class LongPolls:
    """The long polls of a member.

    Args:
        leaderless_s: when the member has had no leader for this long, the polls end. It may be missing changes.
    """

    hub: WatchHub
    clock: IReactorTime
    slicer: Slicer
    has_leader: Callable[[], bool]
    leaderless_s: float
    log_failure: LogFailure
    count_watches: Callable[[], WatchCount]

    def __post_init__(self) -> None:
        # The groups whose watch has not fired, by request and queue.
        self._groups: dict[tuple[RestRequest, Client], _Group] = {}
        self._counts = Counter[Client]()  # The number of waiting polls of each client.
        self._deadlines: dict[int, _Deadline] = {}  # The deadlines by tick. Each waiting poll is in one of them.
        self._ended_tick = 0  # The last tick whose timer has fired.
        self._turns = _ReadTurns(_MAX_READS)
        self._auth_changes = 0
        self._leaderless: IDelayedCall | None = None
        self._stopped = False

    async def answer(
        self, exchange: RestExchange, resource: PollableResource, request: RestRequest
    ) -> CompleteResponse | None:
        """The response to a read with ``wait``; None if it will be sent later."""
        last_tick = ceil((self.clock.seconds() + request.wait_s) * _TICKS_PER_S)
        return await self._read(_Poll(exchange, resource, request, last_tick, self.count_watches()))

    def auth_changed(self) -> None:
        """Wake all polls after a change of users or roles, so that each one reads again with its own permissions."""
        self._auth_changes += 1
        self._wake(self._all())

    def leader_changed(self) -> None:
        """Start or cancel the timer that ends all polls, after the member has lost or found a leader."""
        if self.has_leader() or self._stopped:
            if self._leaderless is not None:
                self._leaderless.cancel()
                self._leaderless = None
        elif self._leaderless is None:
            self._leaderless = self.clock.callLater(self.leaderless_s, self._end_without_leader)

    def stop(self) -> None:
        """Tell the clients to ask again, and cancel the timers."""
        self._stopped = True
        self.leader_changed()
        for poll in self._all():
            self._remove(poll)
            poll.exchange.respond(poll.exchange.explain(StoppedError()).response())

    # --- reading -----------------------------------------------------------------------------------

    async def _read(self, poll: _Poll) -> CompleteResponse | None:
        """Read for a poll until it has its response or can wait."""
        while True:
            representation = await self._read_once(poll)
            if self._is_answered(poll, representation):
                return representation.response
            if self._wait(poll, representation):
                return None

    async def _read_once(self, poll: _Poll) -> Representation:
        poll.auth_changes = self._auth_changes
        return await poll.resource.read(poll.exchange, poll.request)

    def _read_in_turn(self, poll: _Poll, others: Sequence[_Poll]) -> Steps[None]:
        """Begin to read for a poll that was woken.

        The polls in ``others`` have an equal request, and get its result.
        """
        yield self._turns.acquire(poll.queue)
        poll.exchange.run(self._read_for_all(poll, others))

    async def _read_for_all(self, poll: _Poll, others: Sequence[_Poll]) -> CompleteResponse | None:
        representation = None
        try:
            representation = await self._read_once(poll)
        finally:
            self._turns.release()
            if others:
                self._run(self._share(representation, others), poll.queue)
        if self._is_answered(poll, representation):
            return representation.response
        return None if self._wait(poll, representation) else await self._read(poll)

    def _share(self, representation: Representation | None, polls: Sequence[_Poll]) -> Steps[None]:
        """Give ``polls`` the result of an equal poll.

        Each one reads for itself if there is no result that it can use.
        """
        for some in in_slices(polls, max(self.slicer.size.items // _ITEMS_PER_POLL, 1)):
            for poll in some:
                if not (poll.exchange.is_over or (representation is not None and self._use(poll, representation))):
                    yield from self._read_in_turn(poll, others=())
            yield

    def _use(self, poll: _Poll, representation: Representation) -> bool:
        """Answer a poll with another one's result, or let it wait again. Returns False if it has to read."""
        if poll.auth_changes != self._auth_changes:
            return False
        if self._is_answered(poll, representation):
            poll.exchange.respond(representation.response)
            return True
        try:
            return self._wait(poll, representation)
        except (ProblemError, QuotaExceededError, StoppedError) as error:
            poll.exchange.respond(poll.exchange.explain(error).response())
            return True

    def _is_answered(self, poll: _Poll, representation: Representation) -> bool:
        return poll.last_tick <= self._ended_tick or not poll.request.conditions.is_unchanged(representation.tag)

    # --- waiting -----------------------------------------------------------------------------------

    def _wait(self, poll: _Poll, representation: Representation) -> bool:
        """Let a poll wait for the next change. Returns False if it has to read again first.

        Raises:
            ProblemError, QuotaExceededError, StoppedError: the poll cannot wait.
        """
        request = poll.request
        if poll.exchange.is_over:
            return True
        if self._stopped:
            raise StoppedError
        if poll.auth_changes != self._auth_changes or poll.resource.current_tag(request) != representation.tag:
            return False
        if not self.hub.has_room(_size_of(poll)):
            poll.exchange.peer.report("long_polls", REFUSED, "this member has too many long polls")
            raise ProblemError(
                ProblemKind.TOO_MANY_REQUESTS, "This member has too many long polls. Ask another member."
            )
        poll.count.check(poll.exchange.user)
        poll.count.add(1)
        poll.exchange.stay_logged_in()
        self.hub.watch_bytes += _size_of(poll)
        poll.client = client = poll.exchange.client
        self._counts[client] += 1
        poll.queue = queue = client if self._counts[client] > MAX_SHARED_POLLS else _SHARED_CLIENT
        group = self._groups.get((request, queue))
        if group is None:
            watch = self.hub.observe(*request.keys, 0, partial(self._changed, request, queue), queue)
            group = self._groups[request, queue] = _Group(watch)
        deadline = self._deadlines.get(poll.last_tick)
        if deadline is None:
            deadline = self._deadlines[poll.last_tick] = _Deadline(self._timer_for(poll.last_tick))
        group.polls[poll] = deadline.polls[poll] = None
        poll.group = group
        poll.exchange.on_cancel = partial(self._remove, poll)
        return True

    def _remove(self, poll: _Poll) -> None:
        group, poll.group = poll.group, None
        if group is None:
            return
        poll.exchange.on_cancel = None
        poll.count.add(-1)
        self.hub.watch_bytes -= _size_of(poll)
        self._counts[poll.client] -= 1
        if not self._counts[poll.client]:
            del self._counts[poll.client]
        del group.polls[poll]
        if not group.polls and not group.watch.closed:
            self._groups.pop((poll.request, poll.queue)).watch.cancel()
        deadline = self._deadlines[poll.last_tick]
        del deadline.polls[poll]
        if not deadline.polls:
            del self._deadlines[poll.last_tick]
            if deadline.timer.active():
                deadline.timer.cancel()

    def _timer_for(self, tick: int) -> IDelayedCall:
        return self.clock.callLater(max(tick / _TICKS_PER_S - self.clock.seconds(), 0), self._time_is_up, tick)

    def _all(self) -> list[_Poll]:
        return [poll for deadline in self._deadlines.values() for poll in deadline.polls]

    # --- waking ------------------------------------------------------------------------------------

    def _changed(self, request: RestRequest, queue: Client, revision: int, changes: object) -> None:
        group = self._groups.pop((request, queue))
        group.watch.cancel()
        self._run(self._read_again(list(group.polls)), queue)

    def _time_is_up(self, tick: int) -> None:
        """Wake the polls that end in this tick. They read once more, to be sure that this member missed no change."""
        self._ended_tick = max(self._ended_tick, tick)
        self._wake(self._deadlines[tick].polls)

    def _end_without_leader(self) -> None:
        self._leaderless = None
        self._wake(self._all())  # Their reads will be refused, which ends them.

    def _wake(self, polls: Iterable[_Poll]) -> None:
        by_queue: dict[Client, list[_Poll]] = {}
        for poll in polls:
            by_queue.setdefault(poll.queue, []).append(poll)
        for queue, woken in by_queue.items():
            self._run(self._read_again(woken), queue)

    def _read_again(self, polls: list[_Poll]) -> Steps[None]:
        """Read again for woken polls. Of the polls with equal requests, only one reads, and shares its result."""
        for some in in_slices(polls, self.slicer.size.items):
            by_request: dict[RestRequest, list[_Poll]] = {}
            for poll in some:
                if poll.group is not None:
                    self._remove(poll)
                    by_request.setdefault(poll.request, []).append(poll)
            yield
            for first, *others in by_request.values():
                yield from self._read_in_turn(first, others)

    def _run(self, steps: Steps[None], queue: Client) -> None:
        self.slicer.run(steps, queue).addErrback(self._failed)

    def _failed(self, failure: Failure) -> None:
        if failure.value is not None and not failure.check(StoppedError):
            self.log_failure(failure.value, "a long poll")


def _size_of(poll: _Poll) -> int:
    return _POLL_BYTES + _COPIES * (len(poll.request.name) + len(poll.request.start) + poll.exchange.headers.size_bytes)
