"""Delivers every change of a key range, from a given revision on, exactly once and in order.

A watch belongs to a client's stream, or it is an observation by the member itself. It is in one of two states:

- **synced**: it gets new revisions when the hub takes them from the store. It shares a ``WatchGroup`` with the watches
  that get the same events, and costs nothing until a key in its range changes.
- **behind**: it needs all changes from its ``position`` on, because it started in the past, its stream was full, or a
  previous pair is only in the database. Only that position is stored for it. A catch-up lane serves many such watches
  at once, from the recent changes in memory or from the database.

A watch whose stream is full falls behind, so a slow client holds at most one batch and delays nobody. While the client
does not read, its watches are *parked*: they are in no lane until the stream has room again.

Delivery runs in slices, and watches come and go between them. Two rules keep that simple. A watch becomes synced only
with a position after the batch that is being delivered, so it skips that batch. And whatever must not see a batch half
delivered, such as a progress notice, runs between two batches.

Everything runs on the reactor's thread, except for reading the database. Source of the rules: etcd
``server/storage/mvcc/watchable_store.go``, ``watcher.go`` and ``server/etcdserver/api/v3rpc/watch.go``.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.errors import CompactedError
from twistedkv.server.metrics.watch import WatchMetrics
from twistedkv.server.watch.catchup import Lane
from twistedkv.server.watch.delivery import Delivery
from twistedkv.server.watch.history import Database, History
from twistedkv.slices import Steps
from twistedkv.state.watch.events import Events, Response, WatchOptions
from twistedkv.state.watch.groups import Watch, WatchGroups
from twistedkv.state.watch.recent import RecentChanges, release
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange, Store

PROGRESS_INTERVAL_S = 600.0  # between notices to watches that asked for them; etcd server/etcdserver/api/v3rpc/watch.go

# Answers a stream's progress requests. Returns whether it must be called again when synced_revision has risen.
AnswerProgress = Callable[[], Steps[bool]]


@dataclass(eq=False)
class WatchHub:
    """All watches of one member.

    Args:
        store: the source of changes; subscribed to only while there are watches.
        random: varies the time between progress notices by up to 10 %.
        recent: keeps recent changes; must be empty.
    """

    store: Store
    delivery: Delivery
    database: Database
    reactor: IReactorTime
    random: Random
    recent: RecentChanges = field(default_factory=RecentChanges)
    progress_interval_s: float = PROGRESS_INTERVAL_S

    def __post_init__(self) -> None:
        self.pending = self.recent.pending  # not yet delivered to synced watches; the store appends to it
        # The last revision that was taken for delivery. Between two batches, synced watches have received it.
        self.synced_revision = self.store.revision
        self.held_by: Lane | None = None  # this lane is about to sync its watches, so no further batch is taken
        self.watchers = 0  # number of watches of clients
        self.watch_bytes = 0  # their approximate memory
        self.streams = 0
        self.behind = 0  # number of watches that are behind
        self._budget = self.delivery.budget
        self._synced = WatchGroups()
        history = History(self.database, self._budget)
        self._from_memory = Lane(self, history, from_memory=True)
        self._with_previous = Lane(self, history, from_memory=True)  # apart, because it may wait for the database
        self._from_database = Lane(self, history, from_memory=False)
        self._lanes = (self._from_memory, self._with_previous, self._from_database)
        self._working = False
        self._missed = 0  # the revisions up to this one will not be pending
        self._tasks: deque[tuple[int, Steps[None]]] = deque()  # each runs before anything after its revision is taken
        self._progress_due: dict[AnswerProgress, None] = {}
        self._progress_waiting: dict[AnswerProgress, None] = {}  # for the next batch

    @property
    def revision(self) -> int:
        """The store's revision."""
        return self.store.revision

    @property
    def events(self) -> int:
        """The number of events that were sent to clients."""
        return self.delivery.events

    @property
    def metrics(self) -> WatchMetrics:
        """The durations of sending."""
        return self.delivery.metrics

    def stop(self) -> None:
        """Unsubscribe from the store, end all work, and cancel the timers."""
        self.delivery.stopped = True
        self._unsubscribe()
        for lane in self._lanes:
            lane.stop()

    # --- watches come and go -----------------------------------------------------------------------

    def observe(
        self, key: bytes, range_end: bytes, start_revision: int, on_change: Callable[[int, list[KeyChange]], None]
    ) -> Observation:
        """Call ``on_change`` for every revision from ``start_revision`` on (0: the next one) that changes the range.

        ``on_change`` receives the revision and its changes inside the range. A call without changes means that some
        changes were missed, because everything before that revision was compacted: read the current state again.
        ``on_change`` may add and remove watches, but must not raise.

        Raises:
            CompactedError: ``start_revision`` is already compacted.
        """
        if 0 < start_revision < self.store.compacted:
            raise CompactedError
        options = WatchOptions(key, range_end, encoded=False)
        observation = Observation(self, options, start_revision or self.revision + 1, on_change)
        self.add(observation)
        return observation

    def add(self, watch: Watch) -> None:
        """Start delivering to ``watch``, from its position on."""
        if self.store.subscriber is None:
            self.synced_revision = self.store.revision
            self.recent.first = self.synced_revision + 1
            self.store.subscribe(self.pending)
        self.place(watch)

    def place(self, watch: Watch) -> None:
        """Move ``watch`` to where it gets the revisions from its position on."""
        watch.leave_group()
        lane = self.lane_for(watch)
        self._set_behind(watch, lane is not None)
        if lane is None:
            self._synced.add(watch)
        elif watch.accepts():
            lane.add((watch,))
        else:
            watch.park()

    def lane_for(self, watch: Watch) -> Lane | None:
        """The lane that serves ``watch`` at its position; None if it can be synced."""
        position = watch.position
        if position < self.store.compacted:
            return self._from_memory  # any lane reports that, but this one never waits
        if position > self.synced_revision:
            return None
        if position < self.recent.first:
            return self._from_database
        return self._with_previous if watch.options.prev_kv else self._from_memory

    def unpark(self, watches: Iterable[Watch]) -> None:
        """These parked watches accept events again."""
        self._from_memory.add(watches)  # which passes them on if they need another lane

    def remove(self, watch: Watch) -> None:
        """Stop delivering to ``watch``."""
        if watch.closed:
            return
        watch.closed = True
        watch.leave_group()
        if watch.behind:
            for lane in self._lanes:
                lane.discard(watch)
            self._set_behind(watch, False)
        if not (self._synced or self.behind or self._working):
            self._unsubscribe()

    def _set_behind(self, watch: Watch, behind: bool) -> None:
        if watch.behind != behind:
            self.behind += 1 if behind else -1
            watch.set_behind(behind)

    def _unsubscribe(self) -> None:
        self.store.unsubscribe()
        self._missed = 0
        self._release(self.recent.drop_pending() + self.recent.drop_taken(self.revision + 1))

    def _release(self, change_sets: list[ChangeSet]) -> None:
        if change_sets:
            self.delivery.start(release(change_sets, self._budget))

    # --- synced watches ----------------------------------------------------------------------------

    def dispatch(self) -> None:
        """Deliver new revisions to synced watches; as much as fits in a slice now. Call it after each applied batch."""
        if self._working or self.held_by is not None:
            if self.recent.overflows():
                self._skip_pending()
        elif self.pending or self._tasks or self._progress_due or self._missed:
            self._working = True
            self.delivery.start_now(self._work())

    def restored(self) -> None:
        """A snapshot has replaced the store's content with a later state, without reporting the changes in between.

        Synced watches fall behind and get the missed changes from the database. Watches that wait for a future revision
        keep waiting. Call it in the same reactor turn in which the store was restored, after the database was replaced.
        """
        self.dispatch()
        if self.store.subscriber is not None:
            self._skip_pending()
            self.dispatch()
        for lane in self._lanes:
            lane.retry_now()  # it may be waiting for exactly this

    def between_batches(self, steps: Steps[None]) -> None:
        """Run ``steps`` after the revisions so far were delivered to synced watches, and before any later one is
        delivered to any watch. ``steps`` must not wait for anything.
        """
        self._tasks.append((self.revision, steps))
        self.dispatch()

    def _skip_pending(self) -> None:
        """Let the synced watches get everything up to the store's revision from the database."""
        self._missed = self.revision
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
                dropped = self.recent.trim()
                if dropped and (len(dropped) > 1 or len(dropped[0].changes) > 1):  # usually one put replaces another
                    yield from release(dropped, budget)
            if not (pending or tasks or self._progress_due or self._missed):
                break
            if budget.spend(1):
                yield
        self._working = False
        if not (self._synced or self.behind):
            self._unsubscribe()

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
        """Do not keep ``answer`` until the next batch."""
        self._progress_waiting.pop(answer, None)

    def after_progress_interval(self, notify: Callable[[], None]) -> IDelayedCall:
        """Call ``notify`` when the next periodic progress notice is due."""
        return self.reactor.callLater(self.progress_interval_s * (1 + self.random.random() / 10), notify)

    def _answer_progress(self) -> Steps[None]:
        due, self._progress_due = self._progress_due, {}
        for answer in due:
            if (yield from answer()):
                self._progress_waiting[answer] = None
            if self._budget.spend(1):
                yield


class Observation(Watch):
    """A watch by the member itself; accepts everything."""

    def __init__(
        self, hub: WatchHub, options: WatchOptions, position: int, on_change: Callable[[int, list[KeyChange]], None]
    ) -> None:
        super().__init__(options, position)
        self._hub = hub
        self._on_change = on_change

    def cancel(self) -> None:
        """Stop the calls."""
        self._hub.remove(self)

    def deliver(self, batch: int, events: Events, start: int, responses: list[Response]) -> bool:
        revisions = events.revisions
        while start < len(revisions) and not self.closed:
            end = bisect_right(revisions, revisions[start], start)
            self._on_change(revisions[start], events.changes[start:end])
            start = end
        return True

    def compacted(self, revision: int) -> None:
        self.position = revision
        self._on_change(revision, [])
