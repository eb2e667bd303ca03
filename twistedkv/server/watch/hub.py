"""All watches of a member, and which :class:`~twistedkv.server.watch.feed.WatchFeed` serves which client.

A feed delivers a batch to all its watches before it takes the next one. So a client with thousands of busy watches
would delay every other client of its feed. It gets a feed of its own, whose slices take that client's turns. All other
clients share one feed, so that their equal events are encoded once, and they catch up together.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memoryaccount import Part
from twistedkv.errors import CompactedError
from twistedkv.scheduling.fairness import MEMBER, Client
from twistedkv.scheduling.slices import Steps, at_once
from twistedkv.server.metrics.watch import WatchMetrics
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.server.watch.feed import FeedSubscriptions, Subscriber, WatchFeed
from twistedkv.server.watch.history import HistoryDatabase, HistoryReader
from twistedkv.state.watch.events import EncodedResponse, EventList, WatchOptions
from twistedkv.state.watch.groups import Watch
from twistedkv.state.watch.recent import RecentChanges
from twistedkv.storage.mvcc.store import KeyChange, Store

# The time between notices to watches that asked for them (etcd server/etcdserver/api/v3rpc/watch.go).
PROGRESS_INTERVAL_S = 600.0
MAX_WATCH_BYTES = 1 << 30  # The limit for all watches and long polls of a member. It is enough for about a million.
MAX_SHARED_WATCHES = 250  # A client with more watches leaves the shared feed, and returns when it has half as many.
MAX_SEPARATE_FEEDS = 8  # Each feed matches every change, so further clients with many watches share one more feed.

SHARED_CLIENT: Client = "clients with few watches"
_OVERFLOW_CLIENT: Client = "further clients with many watches"
_OBSERVATION_WATCHES = 5  # An internal watch counts as this many watches, because it wakes a request that reads keys.


@dataclass(eq=False, slots=True)
class _Account:
    """The watches of one client."""

    feed: WatchFeed
    subscribers: Counter[Subscriber] = field(default_factory=Counter)  # The number of watches of each subscriber.
    watches: int = 0  # The total number of watches.


@dataclass(eq=False)
class WatchHub:
    """All watches of one member.

    Args:
        store: the source of changes; subscribed to only while there are watches.
        random: varies the time between progress notices by up to 10 %.
        new_recent: creates the buffer for the recent changes of a feed.
    """

    store: Store
    delivery: EventDelivery
    database: HistoryDatabase
    reactor: IReactorTime
    random: Random
    new_recent: Callable[[], RecentChanges] = RecentChanges
    progress_interval_s: float = PROGRESS_INTERVAL_S

    def __post_init__(self) -> None:
        self.watchers = 0  # The number of watches of clients.
        self.watch_bytes = 0  # The approximate memory of these watches, and of long polls.
        self.streams = 0
        self.subscriptions = FeedSubscriptions(self.store)
        self._history = HistoryReader(self.database, self.delivery.budget, self.delivery.memory)
        self.shared = self._new_feed(SHARED_CLIENT)
        self._overflow = self._new_feed(_OVERFLOW_CLIENT)
        self._accounts: dict[Client, _Account] = {}  # The accounts of the clients that have watches.
        self._own_feeds: dict[Client, WatchFeed] = {}
        # Feeds are reused, because a feed and its catch-up groups form a reference cycle.
        self._spare_feeds: list[WatchFeed] = []
        self._misplaced: dict[Client, None] = {}  # The clients that may have to move to another feed.
        self._move_timer: IDelayedCall | None = None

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

    @property
    def behind(self) -> int:
        """The number of watches that are behind."""
        return sum(feed.behind for feed in self.subscriptions.feeds)

    @property
    def pending_revisions(self) -> int:
        """How many revisions wait for delivery in the slowest feed."""
        return max((len(feed.pending) for feed in self.subscriptions.feeds), default=0)

    def stop(self) -> None:
        """Unsubscribe from the store, end all work, and cancel the timers."""
        self.delivery.stopped = True
        for feed in self.subscriptions.feeds:
            feed.unsubscribe()
        if self._move_timer is not None:
            self._move_timer.cancel()
            self._move_timer = None

    # --- what concerns all feeds -------------------------------------------------------------------

    def dispatch(self) -> None:
        """Deliver new revisions to synced watches; as much as fits in a slice now. Call it after each applied batch."""
        for feed in self.subscriptions.feeds:
            feed.dispatch()

    def restored(self) -> None:
        """A snapshot has replaced the store's content with a later state, without reporting the changes in between.

        Synced watches fall behind and get the missed changes from the database. Watches that wait for a future revision
        keep waiting. Call it in the same reactor turn in which the store was restored, after the database was replaced.
        """
        for feed in self.subscriptions.feeds:
            feed.restored()

    def check_permissions(self) -> None:
        """Users or roles have changed. Watches that are no longer allowed end before they get any later change."""
        for feed in self.subscriptions.feeds:
            feed.check_permissions()

    def after_progress_interval(self, notify: Callable[[], None]) -> IDelayedCall:
        """Call ``notify`` when the next periodic progress notice is due."""
        return self.reactor.callLater(self.progress_interval_s * (1 + self.random.random() / 10), notify)

    # --- watches come and go -----------------------------------------------------------------------

    def has_room(self, size_bytes: int) -> bool:
        """Whether a new watch or long poll of this size may be added to ``watch_bytes``."""
        return self.watch_bytes + size_bytes <= MAX_WATCH_BYTES and self.delivery.memory.admits(
            Part.WATCHES, size_bytes
        )

    def observe(
        self,
        key: bytes,
        range_end: bytes,
        start_revision: int,
        on_change: Callable[[int, list[KeyChange]], None],
        client: Client = MEMBER,
    ) -> InternalWatch:
        """Call ``on_change`` for every revision from ``start_revision`` on (0: the next one) that changes the range.

        ``on_change`` receives the revision and its changes inside the range. A call without changes means that some
        changes were missed, because everything before that revision was compacted: read the current state again.
        ``on_change`` may add and remove watches, but must not raise.

        Args:
            client: for whom the member observes the range.

        Raises:
            CompactedError: ``start_revision`` is already compacted.
        """
        if 0 < start_revision < self.store.compacted:
            raise CompactedError
        options = WatchOptions(key, range_end, encoded=False)
        return InternalWatch(self, client, options, start_revision or self.revision + 1, on_change)

    def join(self, client: Client, subscriber: Subscriber, watches: int = 1) -> WatchFeed:
        """Count further watches of a subscriber. Returns the feed to which it must add them."""
        account = self._accounts.get(client)
        if account is None:
            account = self._accounts[client] = _Account(self.shared)
        account.subscribers[subscriber] += watches
        account.watches += watches
        account.feed.subscribers[subscriber] = None
        if self._is_misplaced(account):
            self._move_soon(client)
        return account.feed

    def leave(self, client: Client, subscriber: Subscriber, watches: int = 1) -> None:
        """Undo :meth:`join`."""
        account = self._accounts[client]
        account.subscribers[subscriber] -= watches
        account.watches -= watches
        if not account.subscribers[subscriber]:
            del account.subscribers[subscriber]
            del account.feed.subscribers[subscriber]
        if not account.watches:
            del self._accounts[client]
            self._free_own_feed(client)
        elif self._is_misplaced(account):
            self._move_soon(client)

    # --- clients move between feeds ----------------------------------------------------------------

    def _is_misplaced(self, account: _Account) -> bool:
        if account.feed is self.shared:
            return account.watches > MAX_SHARED_WATCHES
        return account.watches <= MAX_SHARED_WATCHES // 2

    def _move_soon(self, client: Client) -> None:
        """Move in the next turn, because a watch may come or go in the middle of a slice.

        The move needs no slices: the client has at most the watches that it can create in one turn above the limit.
        """
        self._misplaced[client] = None
        if self._move_timer is None and not self.delivery.stopped:
            self._move_timer = self.reactor.callLater(0, self._move_misplaced)

    def _move_misplaced(self) -> None:
        clients, self._misplaced, self._move_timer = self._misplaced, {}, None
        for client in clients:
            account = self._accounts.get(client)
            if account is not None and account.feed.has_unfinished_check:
                # The next feed may be past that check, and would deliver changes that are no longer allowed.
                for subscriber in list(account.subscribers):
                    at_once(subscriber.check_permissions())
            if account is not None and account.watches and self._is_misplaced(account):
                self._move(account, self._next_feed(client, account))

    def _next_feed(self, client: Client, account: _Account) -> WatchFeed:
        if account.feed is not self.shared:
            self._free_own_feed(client)
            return self.shared
        if len(self._own_feeds) >= MAX_SEPARATE_FEEDS:
            return self._overflow
        feed = self._own_feeds[client] = self._spare_feeds.pop() if self._spare_feeds else self._new_feed(client)
        feed.client = client
        return feed

    def _free_own_feed(self, client: Client) -> None:
        if client in self._own_feeds:
            self._spare_feeds.append(self._own_feeds.pop(client))

    def _move(self, account: _Account, feed: WatchFeed) -> None:
        previous, account.feed = account.feed, feed
        for subscriber in account.subscribers:
            del previous.subscribers[subscriber]
            feed.subscribers[subscriber] = None
            subscriber.move_to(feed)
        feed.dispatch()

    def _new_feed(self, client: Client) -> WatchFeed:
        return WatchFeed(
            subscriptions=self.subscriptions,
            delivery=self.delivery,
            history=self._history,
            reactor=self.reactor,
            recent=self.new_recent(),
            client=client,
            is_urgent=client == SHARED_CLIENT,
        )


class InternalWatch(Watch):
    """A watch by the member itself; accepts everything. See :meth:`WatchHub.observe`."""

    def __init__(
        self,
        hub: WatchHub,
        client: Client,
        options: WatchOptions,
        position: int,
        on_change: Callable[[int, list[KeyChange]], None],
    ) -> None:
        super().__init__(options, position)
        self._hub = hub
        self._client = client
        self._on_change = on_change
        self._feed = hub.join(client, self, _OBSERVATION_WATCHES)
        self._feed.add(self)

    def cancel(self) -> None:
        """Stop the calls."""
        if not self.closed:
            self.closed = True
            self._on_change = lambda *_: None  # The observer may refer to this watch, which would be a reference cycle.
            self._hub.leave(self._client, self, _OBSERVATION_WATCHES)
            self._feed.remove(self)

    def move_to(self, feed: WatchFeed) -> None:
        """See :class:`~twistedkv.server.watch.feed.Subscriber`."""
        self._feed.hand_over(self, feed)
        self._feed = feed

    def check_permissions(self) -> Steps[None]:
        """Does nothing: the request that is woken reads the keys with its own permissions."""
        yield from ()

    def deliver(self, batch: int, events: EventList, start: int, responses: list[EncodedResponse]) -> bool:
        revisions = events.revisions
        while start < len(revisions) and not self.closed:
            end = bisect_right(revisions, revisions[start], start)
            self._on_change(revisions[start], events.changes[start:end])
            start = end
        return True

    def compacted(self, revision: int) -> None:
        self.position = revision
        self._on_change(revision, [])
