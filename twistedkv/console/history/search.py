"""Searches the history from the newest revision backwards, and records how far it got and why it stopped.

A watch only goes forwards, so the history is read in windows that grow. Counting keys at past revisions would be
cheaper, but misses a folder that was created and deleted between two counts.
"""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from enum import Enum
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple, Protocol

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.replay import replay, replay_in_parallel
from twistedkv.client.kv.times import NoTimesError, known_times, times_of
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event

FIRST_CHANGE: Final = 2  # Revision 1 is the empty store.
_FIRST_WINDOW: Final = 10  # The first window has this many revisions.
_GROWTH: Final = 10
_LARGE_WINDOW: Final = 100_000
SLICE: Final = 2000  # This many events or revisions are handled between two pauses.
PAUSE_S: Final = 0.001

KeyRange = tuple[bytes, bytes]


class SearchLimits(NamedTuple):
    """The limits of one history search."""

    revisions: int  # No further window is begun after this many revisions.
    widening_s: float  # No further window is begun after this time.
    window_s: float  # A window that takes longer is abandoned, because a watch would wait for the end of an outage.


QUICK_SEARCH: Final = SearchLimits(revisions=10_000, widening_s=1.0, window_s=5.0)
SEARCH: Final = SearchLimits(revisions=200_000, widening_s=20.0, window_s=120.0)


class StopReason(Enum):
    """Why a search has stopped."""

    COMPLETE = "complete"  # The search has read all requested revisions.
    COMPACTED = "compacted"
    FULL = "full"  # The search has found as much as it may keep.
    DISTANCE = "distance"
    TIME = "time"


class RevisionSummary(Protocol):
    """A summary of the events that one revision has in one range."""

    def add(self, event: Event) -> None:
        """Take the next event."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchTopic[S: RevisionSummary]:
    """Selects and summarizes the events that a history search looks for.

    Attributes:
        summary: makes an empty summary for a revision and a range.
        kept: the number of revisions with selected events, after which the search stops.
        only_deletions: ``selects`` accepts no put, so the server need not send them.
    """

    summary: Callable[[int, KeyRange], S]
    kept: int
    selects: Callable[[Event], bool] = lambda event: True
    prev_kv: bool = False
    only_deletions: bool = False


class HistorySearch[S: RevisionSummary]:
    """A backward search through the history. Call :meth:`begin`, and then go through :meth:`windows`.

    Attributes:
        now: the cluster's revision at the beginning.
        oldest: all revisions from this one on have been read.
        oldest_s: the time of that revision; 0 if it is not known.
        end: None while the search goes on.
        found: the summaries of those revisions, newest first.
    """

    def __init__(
        self, channel: Channel, ranges: Sequence[KeyRange], topic: SearchTopic[S], limits: SearchLimits
    ) -> None:
        self._channel = channel
        self._ranges = ranges
        self._topic = topic
        self._limits = limits
        self._is_etcd = False
        self._until_s = 0.0
        self._before = 0
        self._floor = FIRST_CHANGE  # The oldest revision that is wanted, and not known to be compacted.
        self._end_at_floor = StopReason.COMPLETE
        self._revisions_found = 0
        self.now = 0
        self.oldest = 0
        self.oldest_s = 0.0
        self.found: list[S] = []
        self.end: StopReason | None = None

    async def begin(self, *, after: int = 0, before: int = 0) -> None:
        """Choose the revisions. Both bounds are exclusive, and 0 means that there is none."""
        self._until_s = self._channel.reactor.seconds() + self._limits.widening_s
        key, _ = self._ranges[0]
        # Read only one key, because etcd visits all keys of a range.
        request = pb.RangeRequest(key=key, keys_only=True)
        self.now = (await self._channel.unary(methods.RANGE, request)).header.revision
        self.oldest = self._before = before if 0 < before <= self.now else self.now + 1
        if 0 < after <= self.now:  # After a restore, `after` can be in the future.
            self._floor = after + 1
        try:
            await times_of(self._channel, [self.now])
        except NoTimesError:
            self._is_etcd = True

    async def windows(self, goes_on: Callable[[], bool] = lambda: False) -> AsyncGenerator[None]:
        """Yield after each window, and once more when the ``end`` is known.

        Args:
            goes_on: whether to read beyond the usual number of revisions.
        """
        if self.oldest <= self._floor:
            self.end = StopReason.COMPLETE
        while self.end is None:
            await self._widen()
            if self.end is None:
                yield
                if self._before - self.oldest >= self._limits.revisions and not goes_on():
                    self.end = StopReason.DISTANCE
        yield

    def answer(self, changes: Sequence[object]) -> dict[str, Any]:
        """The page's answer. ``searched`` has the ``oldest`` revision, its ``time``, the ``end``, and the progress."""
        done = self._before - self.oldest
        searched = {
            "oldest": str(self.oldest),
            "time": self.oldest_s,
            "end": self.end.value if self.end else "",
            "done": done,
            "of": max(min(self._before - self._floor, self._limits.revisions), done),
        }
        return {"revision": str(self.now), "changes": changes, "searched": searched}

    async def _widen(self) -> None:
        behind = self.now + 1 - self.oldest
        # A watch may read on to the newest revision, so small windows far behind would cost as much as large ones.
        size = max(min(behind * _GROWTH, _LARGE_WINDOW), behind // 2, _FIRST_WINDOW)
        first = max(self.oldest - size, self._floor)
        window = _Window(self._topic, first, self._topic.kept - self._revisions_found, self._channel.reactor)
        reading = Deferred.fromCoroutine(self._read(window))
        try:
            await reading.addTimeout(self._limits.window_s, self._channel.reactor)
        except TimeoutError:
            self.end = StopReason.TIME
            return
        except CompactedError as error:
            self._floor, self._end_at_floor = max(first, error.compact_revision) + 1, StopReason.COMPACTED
        else:
            self.found += window.summaries()
            self._revisions_found += len(window)
            self.oldest = window.first
            times = {} if self._is_etcd else await known_times(self._channel, [self.oldest])
            self.oldest_s = times[self.oldest].timestamp() if times else 0
        self.end = self._reason_to_stop()

    def _reason_to_stop(self) -> StopReason | None:
        if self.oldest <= self._floor:
            return self._end_at_floor
        if self._revisions_found >= self._topic.kept:
            return StopReason.FULL
        return StopReason.TIME if self._channel.reactor.seconds() > self._until_s else None

    async def _read(self, window: _Window[S]) -> None:
        first, last = window.first, self.oldest - 1
        for keys in self._ranges:
            if self._is_etcd:
                await self._read_from_etcd(keys, first, last, window)
                continue
            request = self._watch_for(keys, first)
            request.fragment = True
            await self._pass_on(replay(self._channel, request, last), keys, window)

    async def _read_from_etcd(self, keys: KeyRange, first: int, last: int, window: _Window[S]) -> None:
        """Read without fragments, for which etcd needs quadratic time (``api/v3rpc/watch.go``, sendFragments)."""
        if not self._topic.only_deletions:
            await replay_in_parallel(self._channel, self._watch_for(keys, first), last, partial(window.take, keys))
            return

        async def take_deletions(events: Sequence[Event]) -> None:
            deleting = [event.kv.mod_revision for event in events if event.type == Event.DELETE]
            if deleting:
                request = self._watch_for(keys, deleting[0])
                await self._pass_on(replay(self._channel, request, deleting[-1], has_event_at_last=True), keys, window)

        # A watch with a filter does not show that it has passed the window, and previous pairs triple etcd's work. So
        # plain watches find the deletions, and only those are read again.
        key, range_end = keys
        plain = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=first)
        await replay_in_parallel(self._channel, plain, last, take_deletions)

    def _watch_for(self, keys: KeyRange, first: int) -> pb.WatchCreateRequest:
        key, range_end = keys
        request = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=first, prev_kv=self._topic.prev_kv)
        if self._topic.only_deletions:
            request.filters.append(pb.WatchCreateRequest.NOPUT)
        return request

    @staticmethod
    async def _pass_on(pages: AsyncGenerator[Sequence[Event]], keys: KeyRange, window: _Window[S]) -> None:
        async with aclosing(pages):
            async for events in pages:
                await window.take(keys, events)


class _Window[S: RevisionSummary]:
    """The summaries of the newest ``kept`` revisions among those that it gets, in any order.

    Attributes:
        first: no revision from this one on has been dropped.
    """

    def __init__(self, topic: SearchTopic[S], first: int, kept: int, clock: IReactorTime) -> None:
        self._topic = topic
        self._kept = kept
        self._clock = clock
        self._revisions: list[int] = []  # This list is a heap.
        self._summaries: dict[KeyRange, dict[int, S]] = {}
        self.first = first

    def __len__(self) -> int:
        return len(self._revisions)

    async def take(self, keys: KeyRange, events: Sequence[Event]) -> None:
        summaries = self._summaries.setdefault(keys, {})
        async for some in slices_of(events, self._clock):
            for event in filter(self._topic.selects, some):
                revision = event.kv.mod_revision
                if revision not in summaries and self._admit(revision):
                    summaries[revision] = self._topic.summary(revision, keys)
                if revision >= self.first:
                    summaries[revision].add(event)

    def summaries(self) -> list[S]:
        """The kept summaries, newest first."""
        ranges = self._summaries.values()
        revisions = sorted(self._revisions, reverse=True)
        return [summaries[revision] for revision in revisions for summaries in ranges if revision in summaries]

    def _admit(self, revision: int) -> bool:
        if revision >= self.first and not any(revision in summaries for summaries in self._summaries.values()):
            heappush(self._revisions, revision)
        if len(self._revisions) > self._kept:
            dropped = heappop(self._revisions)
            self.first = dropped + 1
            for summaries in self._summaries.values():
                summaries.pop(dropped, None)
        return revision >= self.first


async def slices_of[T](items: Sequence[T], clock: IReactorTime) -> AsyncGenerator[Sequence[T]]:
    """The items in slices, with pauses in which a member that serves the console has time for other clients."""
    for start in range(0, len(items), SLICE):
        if start:
            await deferLater(clock, PAUSE_S)
        yield items[start : start + SLICE]
