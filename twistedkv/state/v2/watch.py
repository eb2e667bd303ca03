"""Watchers of the v2 store. Those that start in the past get events from :mod:`twistedkv.state.v2.history`.

A watcher receives changes of the node at its path and, with ``recursive``, of all nodes below. Nodes whose name starts
with ``_`` are hidden, with everything below them, from watchers above them. When a directory is removed, watchers of
every node in it are notified. Without ``stream``, a watcher is removed just before it receives its first event.

Watchers are called while the change is applied, and must not change the store. After :meth:`V2Hub.limit`, only one
slice of them is called then; the others get their events, in order, from :meth:`V2Hub.deliver_postponed`.

Source: etcd ``server/etcdserver/api/v2store/{watcher,watcher_hub}.go``. As in etcd, a stream receives the removal of
the node that it watches twice. Difference from etcd: a stream that starts in the past receives all events since then,
while etcd sends one event and then nothing.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.history import V2History

# The memory limit for all watchers together. It is enough for about 250,000 of them.
MAX_WATCHER_BYTES: Final = 512 << 20

_WATCHER_BYTES: Final = 2048  # The approximate memory of a watcher and its request, without the path.
_DELIVERY_ITEMS: Final = 4  # A delivery counts as this many items of a slice, because it ends in a system call.


class V2Listener(Protocol):
    """Receives the events of one watcher."""

    def happened(self, event: V2Event) -> None:
        """Receive an event. Without ``stream``, it is the watcher's only event."""

    def lost(self) -> None:
        """Called when the watcher was removed, because it has missed events that left the history."""


@dataclass(slots=True, eq=False)
class V2Watcher:
    """A registered watcher."""

    path: str
    recursive: bool  # Whether it also watches all nodes below the path.
    stream: bool  # Whether it receives more than one event.
    since: int  # The watcher ignores events with a lower index.
    listener: V2Listener


class V2Hub:
    """All watchers of one member. Its :class:`~twistedkv.state.v2.tree.V2Store` notifies it of each change."""

    def __init__(self, history: V2History | None = None) -> None:
        self.history = history or V2History()
        self.count = 0  # The number of watchers.
        self.watcher_bytes = 0  # The approximate memory of all watchers.
        self.has_room: Callable[[int], bool] = lambda size_bytes: True  # Whether the member has this much memory.
        self.requests = 0  # The number of calls of watch().
        self._watchers: dict[str, dict[V2Watcher, None]] = {}  # The watchers by path, in order of registration.
        self.postponed: deque[Iterator[None]] = deque()  # Each step of these iterators notifies one watcher.
        self._size: SliceSize | None = None
        self._used = 0.0  # The part of a slice that deliveries have taken since the last pause.

    def limit(self, size: SliceSize) -> None:
        """Postpone deliveries from now on whenever they have filled a slice."""
        self._size = size

    def deliver_postponed(self) -> Steps[None]:
        """Notify the watchers that are :attr:`postponed`. Apply no entries meanwhile, or their events pile up."""
        while self.postponed:
            self._used = 0.0
            while self.postponed and self._used < 1:
                if next(self.postponed[0], True):
                    self.postponed.popleft()
            if self.postponed:
                yield

    def watch(
        self, path: str, recursive: bool, stream: bool, since: int, index: int, listener: V2Listener
    ) -> V2Watcher | None:
        """Call ``listener`` for the first matching event from ``since`` on, and with ``stream`` for all later ones.

        Events from the history are delivered before this method returns. Returns None if the only event was among them.

        Args:
            path: absolute, without a trailing slash.
            since: an index; 0 for the next event.
            index: the store's current index.

        Raises:
            V2Error: some events since then have left the history, or there are too many watchers.
        """
        self.requests += 1
        since = since or index + 1
        try:
            event = self.history.scan(path, recursive, since)
        except V2Error as error:
            error.index = index
            raise
        if event is not None and not stream:
            listener.happened(event)
            return None
        if self.watcher_bytes + _watcher_bytes(path) > MAX_WATCHER_BYTES or not self.has_room(_watcher_bytes(path)):
            raise V2Error(V2Code.RAFT_INTERNAL, "twistedkv: this member has too many watchers", index)
        watcher = V2Watcher(path, recursive, stream, since, listener)
        self._watchers.setdefault(path, {})[watcher] = None
        self.count += 1
        self.watcher_bytes += _watcher_bytes(path)
        if event is not None:
            self.catch_up(watcher, since)
        return watcher

    def remove(self, watcher: V2Watcher) -> None:
        """Remove a watcher; does nothing if it was already removed."""
        at_path = self._watchers.get(watcher.path)
        if at_path is not None and watcher in at_path:
            del at_path[watcher]
            self.count -= 1
            self.watcher_bytes -= _watcher_bytes(watcher.path)
            if not at_path:
                del self._watchers[watcher.path]

    def catch_up(self, watcher: V2Watcher, since: int) -> None:
        """Deliver the events from ``since`` on that are in the history. Does nothing if the watcher was removed."""
        at_path = self._watchers.get(watcher.path, {})
        while watcher in at_path:  # A notified watcher may remove itself or others.
            try:
                event = self.history.scan(watcher.path, watcher.recursive, since)
            except V2Error:
                self.remove(watcher)
                watcher.listener.lost()
                return
            if event is None:
                # Otherwise a postponed event would be delivered twice.
                watcher.since = max(watcher.since, self.history.last + 1)
                return
            self._deliver(watcher, event)
            since = event.index + 1

    def restored(self, history: V2History) -> None:
        """Switch to the ``history`` of a snapshot that has replaced the store, and deliver the events in between."""
        untold = self.history.last + 1
        history.limit(self.history.limit_bytes)
        self.history = history
        self._run(self._catch_up_all([watcher for at_path in self._watchers.values() for watcher in at_path], untold))

    def notify(self, event: V2Event) -> None:
        """Record an event and notify watchers, except of a refresh."""
        self.history.add(event)
        if event.refresh or not self.count:
            return
        key = event.node.key
        self._notify_at("/", event)
        end = key.find("/", 1)
        while end > 0:
            self._notify_at(key[:end], event)
            end = key.find("/", end + 1)
        self._notify_at(key, event)

    def removed(self, event: V2Event, path: str) -> None:
        """Notify watchers at ``path`` that ``event`` removes their node."""
        if self.count:
            self._notify_at(path, event, removed=True)

    def removed_where(self, is_removed: Callable[[str], bool]) -> None:
        """Like :meth:`removed`, for the last event and all watched paths that match."""
        for path in list(filter(is_removed, self._watchers)):
            self.removed(self.history.events[-1], path)

    def _notify_at(self, path: str, event: V2Event, *, removed: bool = False) -> None:
        at_path = self._watchers.get(path)
        if at_path is None:
            return
        key = event.node.key
        exact = key == path
        if not exact and _is_hidden(path, key):
            return
        self._run(self._deliver_all(list(at_path), at_path, event, exact or removed))

    def _run(self, deliveries: Iterator[None]) -> None:
        """Make deliveries until the slice is full, and postpone the others."""
        if not self.postponed:
            for _ in deliveries:
                if self._used >= 1:
                    break
            else:
                return
        self.postponed.append(deliveries)

    def _deliver_all(
        self, watchers: list[V2Watcher], registered: dict[V2Watcher, None], event: V2Event, to_all: bool
    ) -> Iterator[None]:
        """Deliver an event to the recursive ``watchers``, or ``to_all``, unless they were removed meanwhile."""
        share = self._share(_DELIVERY_ITEMS, _response_bytes(event))
        for watcher in watchers:
            if (to_all or watcher.recursive) and event.index >= watcher.since and watcher in registered:
                self._deliver(watcher, event)
                self._used += share
                yield

    def _catch_up_all(self, watchers: list[V2Watcher], untold: int) -> Iterator[None]:
        # Scanning ten events counts as one item.
        share = self._share(_DELIVERY_ITEMS + len(self.history.events) // 10, 0)
        for watcher in watchers:
            self.catch_up(watcher, max(watcher.since, untold))
            self._used += share
            yield

    def _share(self, items: int, size_bytes: int) -> float:
        """The fraction of a slice that ``items`` items with ``size_bytes`` bytes take."""
        return 0.0 if self._size is None else max(items / self._size.items, size_bytes / self._size.bytes)

    def _deliver(self, watcher: V2Watcher, event: V2Event) -> None:
        if not watcher.stream:
            self.remove(watcher)
        watcher.listener.happened(event)


def _response_bytes(event: V2Event) -> int:
    """The approximate size of what a watcher is sent for an event."""
    views = (event.node,) if event.previous is None else (event.node, event.previous)
    return sum(len(view.key) + len(view.value or "") for view in views)


def _watcher_bytes(path: str) -> int:
    return _WATCHER_BYTES + 2 * len(path)  # The request has the path, too.


def _is_hidden(path: str, key: str) -> bool:
    """Whether ``key`` is hidden from a watcher at ``path``; only nodes below ``path`` can be."""
    rest = key[len(path) :]
    return rest.startswith("_") or "/_" in rest
