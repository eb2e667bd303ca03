"""Several watches whose events are passed on in the order of their revisions."""

from collections.abc import Callable, Sequence
from typing import Final, Self

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.deferreds import first_of

# Events are held for at most this long, because a progress request may get no answer: etcd's gRPC proxy never answers
# one, and etcd does not while the watch catches up.
MAX_HOLD_S: Final = 0.5
MAX_HELD_EVENTS: Final = 100_000


class MergedWatch:
    """Watches prefixes until the end of the ``with`` block. A transaction that changes several appears as a whole.

    An event is held until the other watches have reached its revision; they are asked for their progress.

    Args:
        revision: the events begin after this one.
        on_events: gets the events of one or more whole revisions.
        is_quiet: do not log outages, because another watch does.
        on_progress: called when :attr:`complete_revision` may have risen without an event.
        on_resumed: see :class:`Watcher`.
    """

    def __init__(
        self,
        channel: Channel,
        prefixes: Sequence[bytes],
        revision: int,
        on_events: Callable[[list[Event]], None],
        is_quiet: bool = False,
        on_progress: Callable[[], None] = lambda: None,
        on_resumed: Callable[[], None] = lambda: None,
    ) -> None:
        self._clock = channel.reactor
        self._on_events = on_events
        self._on_progress = on_progress
        self._prefixes = prefixes
        self._watchers: list[Watcher] = []
        for start, end in map(prefix_range, prefixes):
            request = WatchCreateRequest(key=start, range_end=end, start_revision=revision + 1)
            self._watchers.append(Watcher(channel, request, is_quiet=is_quiet, on_resumed=on_resumed))
            is_quiet = True
        self._held: list[Event] = []
        # The watchers that were asked for their progress and have not responded since.
        self._asked: set[Watcher] = set()
        self._timer: IDelayedCall | None = None  # The timer runs while events are held.

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._stop_timer()
        for watcher in self._watchers:
            watcher.cancel()

    @property
    def is_connected(self) -> bool:
        """Whether all watches are connected."""
        return all(watcher.is_connected for watcher in self._watchers)

    @property
    def complete_revision(self) -> int:
        """All events up to this revision have been passed on. After :data:`MAX_HOLD_S`, some later ones are, too."""
        return min(watcher.next_revision for watcher in self._watchers) - 1

    def passed_revision(self, prefix: bytes) -> int:
        """The events of one of the prefixes have been passed on up to this revision, and no further."""
        held = (event.kv.mod_revision for event in self._held if event.kv.key.startswith(prefix))
        return next(held, self._watchers[self._prefixes.index(prefix)].next_revision) - 1

    def request_progress(self) -> None:
        """Ask the server to raise :attr:`complete_revision` to its own revision. It may not answer."""
        for watcher in self._watchers:
            watcher.request_progress()

    async def create(self) -> None:
        """Wait until the server has created the watches. Raises what a :class:`Watcher` raises, or its refusal."""
        for watcher in self._watchers:
            response = await anext(watcher)
            if response.canceled:
                raise cancel_error(response)

    async def follow(self) -> None:
        """Pass on events until a watch fails. Raises like :meth:`create`."""
        await first_of(*(Deferred.fromCoroutine(self._follow(watcher)) for watcher in self._watchers))

    async def _follow(self, watcher: Watcher) -> None:
        async for response in watcher:
            if response.canceled:
                raise cancel_error(response)
            self._asked.discard(watcher)
            self._held.extend(response.events)
            if len(self._held) > MAX_HELD_EVENTS:
                self._release_all()
            self._release(self.complete_revision + 1)
            self._ask_for_progress()
            if not response.events:
                self._on_progress()

    def _release(self, end_revision: int) -> None:
        ready = [event for event in self._held if event.kv.mod_revision < end_revision]
        if ready:
            self._held = [event for event in self._held if event.kv.mod_revision >= end_revision]
            self._stop_timer()
            self._on_events(sorted(ready, key=lambda event: event.kv.mod_revision))

    def _release_all(self) -> None:
        self._release(max(watcher.next_revision for watcher in self._watchers))

    def _ask_for_progress(self) -> None:
        if not self._held:
            return
        if self._timer is None:
            self._timer = self._clock.callLater(MAX_HOLD_S, self._waited, self.is_connected)
        newest = max(watcher.next_revision for watcher in self._watchers)
        for watcher in self._watchers:
            if watcher.next_revision < newest and watcher not in self._asked:
                self._asked.add(watcher)
                watcher.request_progress()

    def _waited(self, was_connected: bool) -> None:
        self._timer = None
        self._asked.clear()
        if was_connected and self.is_connected:  # A watch that resumes may still bring earlier events.
            self._release_all()
        self._ask_for_progress()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
