"""Delivers every change of a key range to a set of watches, from a given revision on, exactly once and in order.

A watch belongs to a client's stream, or it is an internal watch of the member. It is in one of two states:

- **synced**: it gets new revisions when its feed takes them from the store. It shares a ``WatchGroup`` with the watches
  that get the same events, and costs nothing until a key in its range changes.
- **behind**: it needs all changes from its ``position`` on, because it started in the past, its stream was full, or a
  previous pair is only in the database. Only that position is stored for it. A catch-up group serves many such watches
  at once, from the recent changes in memory or from the database.

A watch whose stream is full falls behind, so a slow client holds at most one batch and delays nobody. While the client
does not read, its watches are *parked*: they are in no catch-up group until the stream has room again.

Delivery runs in slices, and watches come and go between them. Two rules keep that simple. A watch becomes synced only
with a position after the batch that is being delivered, so it skips that batch. And whatever must not see a batch half
delivered, such as a progress notice, runs between two batches.

Everything runs on the reactor's thread, except for reading the database. Source of the rules: etcd
``server/storage/mvcc/watchable_store.go``, ``watcher.go`` and ``server/etcdserver/api/v3rpc/watch.go``.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from twistedkv.scheduling.fairness import Client
from twistedkv.scheduling.slices import Steps
from twistedkv.server.watch.catchup import CatchUpGroup
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.server.watch.history import HistoryReader
from twistedkv.state.watch.groups import Watch, WatchGroups
from twistedkv.state.watch.recent import RecentChanges, release
from twistedkv.storage.mvcc.store import ChangeSet, Store

# Answers a stream's progress requests. Returns whether it must be called again when synced_revision has risen.
AnswerProgress = Callable[["WatchFeed"], Steps[bool]]


class Subscriber(Protocol):
    """A client's stream or an internal watch. All its watches are in one feed."""

    def move_to(self, feed: WatchFeed) -> None:
        """Move all watches to ``feed``, with :meth:`WatchFeed.hand_over`."""

    def check_permissions(self) -> Steps[None]:
        """End the watches whose range the client may no longer read."""


class FeedSubscriptions:
    """The feeds that get the store's changes. They share the changes, so a further feed needs next to no memory."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.feeds: tuple[WatchFeed, ...] = ()

    def add(self, feed: WatchFeed) -> None:
        """Append the changes of each later revision to the pending ones of ``feed``."""
        self._set((*self.feeds, feed))

    def discard(self, feed: WatchFeed) -> None:
        """Undo :meth:`add`."""
        self._set(tuple(other for other in self.feeds if other is not feed))

    def is_held(self, revision: int) -> bool:
        """Whether any feed still has the changes of ``revision``."""
        return any(feed.recent.holds(revision) for feed in self.feeds)

    def _set(self, feeds: tuple[WatchFeed, ...]) -> None:
        self.feeds = feeds
        if feeds:
            self.store.subscribe(*(feed.pending for feed in feeds))
        else:
            self.store.unsubscribe()


class WatchFeed:
    """A set of watches that get the same batches of changes together.

    The feed is subscribed to the store only while it has watches.

    Args:
        recent: keeps recent changes; must be empty.
        client: the client whose turns the feed's slices take.
        is_urgent: whether the first slice of a delivery runs at once, even if that is before another client's turn.

    Attributes:
        synced_revision: the last revision that was taken for delivery. Between two batches, synced watches have
            received it.
    """

    def __init__(
        self,
        *,
        subscriptions: FeedSubscriptions,
        delivery: EventDelivery,
        history: HistoryReader,
        reactor: IReactorTime,
        recent: RecentChanges,
        client: Client,
        is_urgent: bool,
    ) -> None:
        self.store = subscriptions.store
        self.delivery = delivery
        self.reactor = reactor
        self.recent = recent
        self.client = client
        # The changes that are not delivered to synced watches yet. The store appends to this.
        self.pending = recent.pending
        self.synced_revision = self.store.revision
        # The group that is about to sync its watches. While it is set, no further batch is taken.
        self.held_by: CatchUpGroup | None = None
        self.behind = 0  # The number of watches that are behind.
        self.subscribers: dict[Subscriber, None] = {}
        self._subscriptions = subscriptions
        self._is_urgent = is_urgent
        self._budget = delivery.budget
        self._synced = WatchGroups()
        self._from_memory = CatchUpGroup(self, history, from_memory=True)
        # Watches that want previous pairs have a group of their own, because it may wait for the database.
        self._with_previous = CatchUpGroup(self, history, from_memory=True)
        self._from_database = CatchUpGroup(self, history, from_memory=False)
        self._catch_up_groups = (self._from_memory, self._with_previous, self._from_database)
        self._working = False
        self._delivered = self.synced_revision  # All synced watches have received this revision, also in mid-batch.
        self._missed = 0  # The revisions up to this one will not be pending.
        # Each task runs before anything after its revision is taken.
        self._tasks: deque[tuple[int, Steps[None]]] = deque()
        self._is_check_due = False  # Whether a check of permissions is scheduled, but has not begun yet.
        self._unfinished_checks = 0
        self._progress_due: dict[AnswerProgress, None] = {}
        self._progress_waiting: dict[AnswerProgress, None] = {}  # The progress requests that wait for the next batch.

    @property
    def is_subscribed(self) -> bool:
        """Whether the feed gets the store's changes."""
        return self in self._subscriptions.feeds

    @property
    def has_unfinished_check(self) -> bool:
        """Whether a watch may have lost its permission, and has not been ended yet."""
        return self._unfinished_checks > 0

    def unsubscribe(self) -> None:
        """Drop all changes, and cancel the timers."""
        self._subscriptions.discard(self)
        self._missed = 0
        self._release(self.recent.drop_pending() + self.recent.drop_taken(self.store.revision + 1))
        for group in self._catch_up_groups:
            group.stop()

    # --- watches come and go -----------------------------------------------------------------------

    def add(self, watch: Watch) -> None:
        """Start delivering to ``watch``, from its position on."""
        if not self.is_subscribed:
            self.synced_revision = self._delivered = self.store.revision
            self.recent.first = self.synced_revision + 1
            self._subscriptions.add(self)
        self.place(watch)

    def place(self, watch: Watch) -> None:
        """Move ``watch`` to where it gets the revisions from its position on."""
        watch.leave_group()
        group = self.group_for(watch)
        self._set_behind(watch, group is not None)
        if group is None:
            self._synced.add(watch)
        elif watch.accepts():
            group.add((watch,))
        else:
            watch.park()

    def group_for(self, watch: Watch) -> CatchUpGroup | None:
        """The catch-up group that serves ``watch`` at its position; None if it can be synced."""
        position = watch.position
        if position < self.store.compacted:
            return self._from_memory  # Any catch-up group would report the compaction, but this one never waits.
        if position > self.synced_revision:
            return None
        if position < self.recent.first:
            return self._from_database
        return self._with_previous if watch.options.prev_kv else self._from_memory

    def unpark(self, watches: Iterable[Watch]) -> None:
        """Resume delivery to parked watches that accept events again."""
        self._from_memory.add(watches)  # This group passes the watches on if they need another catch-up group.

    def remove(self, watch: Watch) -> None:
        """Stop delivering to ``watch``."""
        watch.leave_group()
        if watch.behind:
            for group in self._catch_up_groups:
                group.discard(watch)
            self._set_behind(watch, False)
        if not (self._synced or self.behind or self._working):
            self.unsubscribe()

    def hand_over(self, watch: Watch, other: WatchFeed) -> None:
        """Let ``other`` deliver what ``watch`` has not received yet. Call it between slices, also in mid-batch."""
        if not other.is_subscribed:
            other._continue_from(self)
        was_synced = not watch.behind
        if was_synced:
            watch.position = max(watch.position, self._delivered + 1)
        self.remove(watch)
        if was_synced and watch.position > other.synced_revision:
            # The watch is synced even if its position is compacted, because the changes are still pending.
            other._synced.add(watch)
        else:
            other.place(watch)

    def _continue_from(self, other: WatchFeed) -> None:
        """Subscribe with the changes that ``other`` has, so that its watches need not read them from the database."""
        self.synced_revision = self._delivered = other.synced_revision
        self._missed = other._missed
        self._from_database.waits = other._from_database.waits  # Otherwise the watches would wait twice.
        self.recent.copy_from(other.recent)
        self._subscriptions.add(self)

    def _set_behind(self, watch: Watch, behind: bool) -> None:
        if watch.behind != behind:
            self.behind += 1 if behind else -1
            watch.set_behind(behind)

    def _release(self, change_sets: list[ChangeSet]) -> None:
        if change_sets:
            self.delivery.start(release(change_sets, self._budget, self._subscriptions.is_held), self.client)

    # --- synced watches ----------------------------------------------------------------------------

    def dispatch(self) -> None:
        """Deliver new revisions to synced watches, and do what else is due."""
        is_busy = self._working or self.held_by is not None
        if (is_busy or self.recent.revision_bytes) and self.recent.overflows():
            self._skip_pending()
        if not is_busy and (self.pending or self._tasks or self._progress_due or self._missed):
            self._working = True
            if self._is_urgent or not self.delivery.slicer.contention.is_shared:
                self.delivery.start_now(self._work(), self.client)
            else:
                self.delivery.start(self._work(), self.client)

    def restored(self) -> None:
        """See :meth:`twistedkv.server.watch.hub.WatchHub.restored`."""
        self.dispatch()
        if self.is_subscribed:
            self._skip_pending()
            self.dispatch()
        for group in self._catch_up_groups:
            group.retry_now()  # The group may be waiting for exactly this snapshot.

    def between_batches(self, steps: Steps[None]) -> None:
        """Run ``steps`` between two batches. ``steps`` must not wait for anything.

        They run after the revisions so far were delivered to synced watches, and before any later revision is delivered
        to any watch of this feed.
        """
        self._tasks.append((self.store.revision, steps))
        self.dispatch()

    def check_permissions(self) -> None:
        """Schedule a check after users or roles have changed.

        A check that has not begun yet covers this change, too.
        """
        if not self._is_check_due:
            self._is_check_due = True
            self._unfinished_checks += 1
            self.between_batches(self._check_permissions())

    def _check_permissions(self) -> Steps[None]:
        self._is_check_due = False
        for subscriber in list(self.subscribers):
            if subscriber in self.subscribers:
                yield from subscriber.check_permissions()
            if self._budget.spend(1):
                yield
        self._unfinished_checks -= 1

    def _skip_pending(self) -> None:
        """Drop the pending changes. The synced watches fall behind, and read those changes from the database."""
        self._missed = self.store.revision
        self._release(self.recent.drop_pending())

    def _work(self) -> Steps[None]:
        """Deliver batch after batch, and do what is due between them, until nothing is left."""
        pending, tasks, budget = self.pending, self._tasks, self._budget
        while self.held_by is None:
            if self._progress_due:
                yield from self._answer_progress()
                if self.held_by is not None:
                    break
            if tasks and (self._missed or not pending or pending[0].revision > tasks[0][0]):
                yield from tasks.popleft()[1]
            elif self._missed:
                yield from self._all_fall_behind()
            elif pending:
                change_sets = self.recent.take(tasks[0][0] if tasks else self.store.revision)
                self._advance(change_sets[-1].revision)
                found = yield from self._synced.match(change_sets, budget)
                if found:
                    yield from self.delivery.send(found, self.synced_revision, self.place)
                self._delivered = self.synced_revision
                dropped = self.recent.trim()
                if dropped and (len(dropped) > 1 or len(dropped[0].changes) > 1):  # Usually one put replaces another.
                    yield from release(dropped, budget, self._subscriptions.is_held)
            if not (pending or tasks or self._progress_due or self._missed):
                break
            if budget.spend(1):
                yield
        self._working = False
        if not (self._synced or self.behind):
            self.unsubscribe()

    def _advance(self, revision: int) -> None:
        self.synced_revision = revision
        if self._progress_waiting:
            self._progress_due |= self._progress_waiting
            self._progress_waiting = {}

    def _all_fall_behind(self) -> Steps[None]:
        needed, missed, self._missed = self.synced_revision + 1, self._missed, 0
        self._advance(missed)
        self._release(self.recent.drop_taken(missed + 1))
        for watch in self._synced:
            watch.position = max(watch.position, needed)
            if watch.position <= missed:
                self.place(watch)
            if self._budget.spend(2):
                yield

    # --- progress notices --------------------------------------------------------------------------

    def request_progress(self, answer: AnswerProgress) -> None:
        """Run ``answer`` between two batches, after the next :meth:`dispatch`."""
        self._progress_due[answer] = None

    def cancel_progress(self, answer: AnswerProgress) -> None:
        """Cancel a progress request that is waiting for a later revision, so that its stream can be freed."""
        self._progress_waiting.pop(answer, None)

    def _answer_progress(self) -> Steps[None]:
        due, self._progress_due = self._progress_due, {}
        for answer in due:
            if (yield from answer(self)):
                self._progress_waiting[answer] = None
            if self._budget.spend(1):
                yield
