"""Brings watches that are behind up to date. They share each batch of past changes, however many they are."""

from collections import Counter
from collections.abc import Iterable
from math import inf
from typing import Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twistedkv.scheduling.fairness import Client
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.scheduling.slices import Steps
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.server.watch.history import HistoryBatch, HistoryReader, RevisionTooLargeError
from twistedkv.state.watch.events import SHARED_BYTES, EventList
from twistedkv.state.watch.groups import Watch, WatchGroup, WatchGroups
from twistedkv.state.watch.recent import RecentChanges, release
from twistedkv.storage.backend import BackendError
from twistedkv.storage.mvcc.chunks import PAIR_BYTES, EvictedValue
from twistedkv.storage.mvcc.store import Store

RETRY_S = 1.0  # The delay before a retry after reading the database has failed.
_TOO_LARGE = "twistedkv: the previous values are too large for the member's memory limit; watch without them"

# When clients reconnect, each round would read the same rows for the watches that came during the last one. So while
# this many keep arriving, the next read waits for more, but only a few times.
LARGE_GROUP = 50
LARGE_GROUP_WAIT_S = 0.1  # etcd watchable_store.go, watchResyncPeriod
_LARGE_GROUP_WAITS = 10
# The watches of quiet keys resume from old revisions, and would keep a member busy with searching the same history.
# A search is a round for this many new watches that has more revisions than events. While searches keep following each
# other, further watches join only after a multiple of the last one's duration.
RESUMING_WATCHES = 8
SEARCHES_WITHOUT_WAIT = 3
RESUMING_WAIT_FACTOR = 9
MAX_RESUMING_WAIT_S = 1.0

# Rounds serve the watches that are furthest behind, so that they join the others. Each nth round serves the watches
# that are least behind, or those would wait for as long as new watches arrive.
_FOREMOST_EVERY = 8

_log = Logger()


class CatchUpFeed(Protocol):
    """The part of :class:`twistedkv.server.watch.feed.WatchFeed` that a catch-up group uses."""

    store: Store
    reactor: IReactorTime
    delivery: EventDelivery
    recent: RecentChanges
    client: Client
    synced_revision: int
    held_by: CatchUpGroup | None

    def dispatch(self) -> None:
        """Deliver what is pending, and answer progress requests."""

    def group_for(self, watch: Watch) -> CatchUpGroup | None:
        """The catch-up group that the watch belongs in; None if it is up to date."""

    def place(self, watch: Watch) -> None:
        """Move the watch to where it belongs."""


class CatchUpGroup:
    """Watches that catch up from the same source, in rounds. A round delivers one batch to all that need it.

    Args:
        from_memory: whether the source is the feed's recent changes, or else the database.
    """

    def __init__(self, feed: CatchUpFeed, history: HistoryReader, *, from_memory: bool) -> None:
        self._feed = feed
        self._history = history
        self._from_memory = from_memory
        self._budget = feed.delivery.budget
        # These watches join between two rounds, because otherwise they would miss a part of the batch.
        self._arrived: dict[Watch, None] = {}
        self._watches = WatchGroups()
        self._rounds = 0
        self.waits = 0  # The number of waits for a large group since the last round.
        self._admits_from_s = -inf
        self._searches = 0  # The number of searches that have followed each other closely.
        self._revisions = 0  # The number of revisions in all batches so far.
        self._running = False
        self._timer: IDelayedCall | None = None
        self._last_error = RepeatedError()

    def add(self, watches: Iterable[Watch]) -> None:
        """Add watches that are in no group. They are served from the next turn on, when more may have arrived."""
        self._arrived |= dict.fromkeys(watches)
        self._schedule(0)

    def discard(self, watch: Watch) -> None:
        """Forget a watch that has left its group."""
        self._arrived.pop(watch, None)

    def retry_now(self) -> None:
        """Do not wait for the next attempt."""
        if self._timer is not None:
            self._timer.reset(0)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, delay_s: float) -> None:
        if self._timer is None and not (self._running or self._feed.delivery.stopped):
            self._timer = self._feed.reactor.callLater(delay_s, self._start)

    def _start(self) -> None:
        self._timer, self._running = None, True
        self._feed.delivery.start(self._run(), self._feed.client)

    def _run(self) -> Steps[None]:
        feed = self._feed
        last: int | None = 0
        while last is not None and (self._watches or self._arrived):
            began_s = feed.reactor.seconds()
            admitted = 0 if self._admission_wait_s() else len(self._arrived)
            if admitted:
                yield from self._admit()
            elif not self._watches:
                break
            is_large = not self._from_memory and admitted >= LARGE_GROUP
            if is_large and self.waits < _LARGE_GROUP_WAITS:
                self.waits += 1
                break
            are_many, self.waits = self.waits > 0 or admitted >= RESUMING_WATCHES, 0
            newest, revisions, events = feed.synced_revision, self._revisions, feed.delivery.events
            last = yield from self._round()
            if are_many and self._revisions - revisions > feed.delivery.events - events:
                self._searched(began_s)
            if self._from_memory and self._watches and last is not None and last >= newest and feed.held_by is None:
                # Only what came during this round is missing. If more could come during the next one, watches that
                # need several turns for a round would never be synced.
                feed.held_by = self
                last = yield from self._round()
                self._let_go()
            feed.dispatch()
            if self._budget.spend(1):
                yield
        self._running = False
        if self._watches or self._arrived:
            wait_s = LARGE_GROUP_WAIT_S if self.waits else self._admission_wait_s()
            self._schedule(RETRY_S if last is None else wait_s)

    def _searched(self, began_s: float) -> None:
        self._searches = self._searches + 1 if began_s < self._admits_from_s + MAX_RESUMING_WAIT_S else 1
        self._admits_from_s = now_s = self._feed.reactor.seconds()
        if self._searches > SEARCHES_WITHOUT_WAIT:
            self._admits_from_s += min(RESUMING_WAIT_FACTOR * (now_s - began_s), MAX_RESUMING_WAIT_S)

    def _admission_wait_s(self) -> float:
        wait_s = self._admits_from_s - self._feed.reactor.seconds()
        return wait_s if 0 < wait_s < 2 * MAX_RESUMING_WAIT_S else 0.0  # The clock may have been set back.

    def _let_go(self) -> None:
        if self._feed.held_by is self:
            self._feed.held_by = None
            self._feed.dispatch()

    def _admit(self) -> Steps[None]:
        for watch in list(self._arrived):
            if watch in self._arrived:
                del self._arrived[watch]
                self._watches.add(watch)
            if self._budget.spend(2):
                yield

    def _round(self) -> Steps[int | None]:
        """Deliver one batch.

        Returns its last revision; 0 if there was none; None if the database cannot be used now.
        """
        first = yield from self._choose_first()
        if not first or self._was_dropped(first):
            return 0
        found: dict[WatchGroup, EventList] = {}
        try:
            batch = yield from self._read(first)
            self._revisions += batch.last - first + 1
            found = yield from self._watches.match(batch.change_sets, self._budget)
            last = 0 if self._was_dropped(first) else (yield from self._deliver(first, batch, found))
        except RevisionTooLargeError as error:
            yield from self._skip_revision(error.revision, error.keys)
            last = 0
        except BackendError as error:
            if self._last_error.is_new(error):
                _log.error("cannot read old events for watchers, will retry: {error}", error=error)
            last = None
        else:
            self._last_error.clear()
        while found:
            yield from found.popitem()[1].release(self._budget)
        return last

    def _skip_revision(self, revision: int, keys: list[bytes]) -> Steps[None]:
        """Tell the watches that want the most of these keys that the revision is compacted, so that they read again."""
        counts = Counter(group for key in keys for group in self._watches.by_range.matching(key))
        most = max(counts.values(), default=0)
        watches = [watch for group, count in counts.items() if 2 * count >= most for watch in group.watches]
        text = "the events of revision {revision} do not fit in memory; watches that were told it is compacted: {count}"
        _log.warn(text, revision=revision, count=len(watches))
        for watch in watches:
            if not watch.closed:
                watch.compacted(max(watch.position, revision + 1))
            if self._budget.spend(10):
                yield

    def _read(self, first: int) -> Steps[HistoryBatch]:
        if self._from_memory:
            change_sets = self._feed.recent.since(first)
            return HistoryBatch(change_sets, first + len(change_sets) - 1)
        return (yield from self._history.read(first, self._feed.synced_revision, self._watches))

    def _was_dropped(self, revision: int) -> bool:
        return self._from_memory and revision < self._feed.recent.first

    def _deliver(self, first: int, batch: HistoryBatch, found: dict[WatchGroup, EventList]) -> Steps[int | None]:
        feed, compacted = self._feed, batch.compacted
        if not self._from_memory:
            yield from release(batch.change_sets, self._budget)
        if feed.delivery.memory.limit.hard.is_limited:
            yield from self._refuse_too_large(first, found)
        if lacking := [events for events in found.values() if events.lacks_previous]:
            self._let_go()  # Synced watches never wait for the database.
            compacted = max(compacted, (yield from self._history.fetch_previous(lacking)))
            lacking.clear()  # Otherwise this list would free all events at once.
        if compacted > feed.store.compacted:
            return None  # The database already holds a snapshot that the store does not have yet.
        if first < feed.store.compacted:
            yield from self._choose_first()  # The batch may be incomplete for some watches, which this call removes.
        yield from feed.delivery.send(found, feed.synced_revision, feed.place, first, feed.store.compacted)
        for watch in self._watches:
            if first <= watch.position <= batch.last + 1:
                watch.position = batch.last + 1
                if feed.group_for(watch) is not self:
                    feed.place(watch)
            if self._budget.spend(1 if watch.behind else 3):
                yield
        return batch.last

    def _refuse_too_large(self, first: int, found: dict[WatchGroup, EventList]) -> Steps[None]:
        """End the watches whose previous pairs exceed the memory limit, and remove their events from ``found``.

        A batch has whole revisions, and one revision can delete more values than the memory holds.
        """
        limit = self._feed.delivery.memory.limit
        room_bytes, taken_bytes = limit.max_read_bytes, 0
        for group, events in [(group, events) for group, events in found.items() if events.lacks_previous]:
            size_bytes = copied_bytes = 0
            for change in events.changes:
                if isinstance(change.previous, EvictedValue):
                    size_bytes += change.previous.value_bytes
                    if change.previous.value_bytes < SHARED_BYTES:  # The response has a copy of a small event.
                        copied_bytes += change.previous.value_bytes + 3 * len(change.key) + 2 * PAIR_BYTES
                if self._budget.spend(1):
                    yield
            needed_bytes = taken_bytes + size_bytes + copied_bytes
            if size_bytes <= room_bytes and (
                needed_bytes <= limit.margin_bytes
                or needed_bytes <= limit.max_read_bytes - self._feed.store.index.key_memory_bytes
                or needed_bytes <= limit.free_bytes() - limit.reserve_bytes(size_bytes)
            ):
                room_bytes, taken_bytes = room_bytes - size_bytes, needed_bytes
                continue
            for watch in list(group.watches):
                if first <= watch.position <= events.revisions[-1]:
                    watch.refuse(_TOO_LARGE)
            yield from found.pop(group).release(self._budget)

    def _choose_first(self) -> Steps[int]:
        """The revision at which the next batch begins, or 0. Removes the watches that this group cannot serve.

        A watch whose stream is full stays while others need batches, because its client may have read by then.
        """
        feed, budget = self._feed, self._budget
        lowest = highest = 0
        for watch in self._watches:
            if watch.position < feed.store.compacted and watch.accepts():
                watch.compacted(feed.store.compacted)
                if not watch.closed:
                    feed.place(watch)
                budget.spend(10)
            elif watch.position < feed.store.compacted or feed.group_for(watch) is not self:
                feed.place(watch)
            elif not lowest <= watch.position <= highest and watch.accepts():
                lowest, highest = min(lowest or watch.position, watch.position), max(highest, watch.position)
            if budget.spend(1):
                yield
        if not lowest:
            for watch in self._watches:
                feed.place(watch)
                if budget.spend(2):
                    yield
        self._rounds += 1
        return lowest if self._rounds % _FOREMOST_EVERY else highest
