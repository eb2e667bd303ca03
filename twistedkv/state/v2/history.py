"""The recent events of the v2 store, for watchers that start in the past.

etcd keeps the last thousand events, in memory only. Here they are in the database, too, and each has the new and the
previous value of its key. So the history also has a limit in bytes. A watcher that asks for an event that was dropped
gets the same error for either limit.

No result of a log entry and no hash depends on the history. So members with different limits, and those without one,
can be in the same cluster. The format of snapshots has always allowed fewer than a thousand events.

Source: etcd ``server/etcdserver/api/v2store/event_history.go``.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Action, V2Event

CAPACITY: Final = 1000  # The maximum number of events (etcd v2store/store.go, newWatchHub).
MAX_HISTORY_BYTES: Final = 32 << 20  # This is enough for a thousand changes of values with 16 KB.
# The history takes at most this fraction of the database's quota. A database needs free space to replace old events by
# new ones, and free space counts towards its quota.
QUOTA_DIVISOR: Final = 16

_EVENT_BYTES: Final = 100  # The maximum size of an event in the database, without its strings.
_OBJECTS_BYTES: Final = 400  # The memory of an event, in addition to its size in the database.
_MAX_CHARACTER_BYTES: Final = 4  # The maximum size of a character, in UTF-8 and in the memory of a string.


class HistoryChunk(NamedTuple):
    """A record of consecutive events in the database."""

    first: int  # The index of its first event.
    size_bytes: int


class V2History:
    """The last events, in order of their indexes and without gaps.

    The newest event is kept even if it alone exceeds the limit. With an empty history, neither we nor a member that
    gets our snapshot could tell a watcher that it has missed events.

    Args:
        chunks: the records in the database, which contain at least ``events``. Without chunks, all events are fresh.

    Attributes:
        size_bytes: the size of ``events``; at most ``limit_bytes``, unless there is only one event.
        stored_bytes: the size of ``chunks``.
        fresh: how many of the last events are not in a chunk yet.
    """

    def __init__(self, events: Iterable[V2Event] = (), chunks: Iterable[HistoryChunk] = ()) -> None:
        self.events: deque[V2Event] = deque()
        self.size_bytes = 0
        self.limit_bytes = MAX_HISTORY_BYTES
        self.chunks = deque(chunks)  # The chunks are in ascending order.
        self.stored_bytes = sum(chunk.size_bytes for chunk in self.chunks)
        self.fresh = 0
        self._sizes: deque[int] = deque()  # The size of each of ``events``.
        self._fresh_event_bytes = 0
        self._fresh_node_bytes = 0  # The size of the nodes that were changed since the last chunk was added.
        self._first_unrecorded = 0  # The index of the first of those changes; 0 if there is none.
        for event in events:
            self.add(event)
        if self.chunks:
            self.mark_recorded()

    @property
    def first(self) -> int:
        """The index of the first event; 0 if there is none."""
        return self.events[0].index if self.events else 0

    @property
    def last(self) -> int:
        """The index of the last event; 0 if there is none."""
        return self.events[-1].index if self.events else 0

    @property
    def memory_bytes(self) -> int:
        """The most memory that the events take. They take less while they share their values with the tree."""
        return self.size_bytes + _OBJECTS_BYTES * len(self.events)

    @property
    def fresh_bytes(self) -> int:
        """The approximate size of the records that the changes since :meth:`mark_recorded` need, with their nodes."""
        return self._fresh_event_bytes + self._fresh_node_bytes

    @property
    def database_bytes(self) -> int:
        """The size of the events in the database, and of those that wait to be written."""
        return self.stored_bytes + self._fresh_event_bytes

    def fit_quota(self, quota_bytes: int) -> None:
        """Lower the limit if the quota of the database is small. A quota of 0 or less is unlimited."""
        if quota_bytes > 0:
            self.limit(min(MAX_HISTORY_BYTES, quota_bytes // QUOTA_DIVISOR))

    def limit(self, limit_bytes: int) -> None:
        """Set the limit, and drop the oldest events that exceed it."""
        self.limit_bytes = limit_bytes
        self._trim()

    def add(self, event: V2Event) -> None:
        """Append an event, and drop the oldest ones if the history is full."""
        node, previous = event.node, event.previous
        node_bytes = _EVENT_BYTES + _text_bytes(node.key)
        previous_bytes = 0
        if not self._first_unrecorded:
            self._first_unrecorded = node.modified
        if previous is not None:
            previous_bytes = _text_bytes(previous.value)
            if previous.modified >= self._first_unrecorded and not previous.is_dir:
                # Only the last state of a node is written. If each state counted, a key that is overwritten quickly
                # would seem to fill the quota.
                self._fresh_node_bytes -= node_bytes + previous_bytes
        node_bytes += _text_bytes(node.value)
        event_bytes = node_bytes + previous_bytes
        self.events.append(event)
        self._sizes.append(event_bytes)
        self.size_bytes += event_bytes
        self.fresh += 1
        self._fresh_event_bytes += event_bytes
        self._fresh_node_bytes += node_bytes
        self._trim()

    def mark_recorded(self) -> None:
        """Note that all events are in chunks now, and that the changed nodes are recorded, too."""
        self.fresh = 0
        self._fresh_event_bytes = 0
        self._fresh_node_bytes = 0
        self._first_unrecorded = 0

    def scan(self, path: str, recursive: bool, since: int) -> V2Event | None:
        """The first event from index ``since`` on that matches a watcher at ``path``; None if there is none yet.

        As in etcd, more events match here than for a waiting watcher: hidden nodes are included, and the removal of a
        directory matches every path that starts with the same characters, such as ``/foobar`` for ``/foo``.

        Raises:
            V2Error: some events since then have left the history. The error lacks the index of the store.
        """
        events = self.events
        if since < self.first:
            raise V2Error(V2Code.EVENT_INDEX_CLEARED, f"the requested history has been cleared [{self.first}/{since}]")
        if since > self.last:
            return None
        below = path if path.endswith("/") else path + "/"
        for position in range(since - self.first, len(events)):
            event = events[position]
            key = event.node.key
            if event.refresh:
                continue
            if key == path or (recursive and key.startswith(below)):
                return event
            removed = event.previous if event.action in (V2Action.DELETE, V2Action.EXPIRE) else None
            if removed is not None and removed.is_dir and path.startswith(key):
                return event
        return None

    def _trim(self) -> None:
        count = len(self.events)
        while count > CAPACITY or (self.size_bytes > self.limit_bytes and count > 1):
            self.events.popleft()
            event_bytes = self._sizes.popleft()
            self.size_bytes -= event_bytes
            count -= 1
            if self.fresh > count:
                self.fresh = count
                self._fresh_event_bytes -= event_bytes


def _text_bytes(text: str | None) -> int:
    """An upper bound for the size of a string, in memory and in the database. It takes constant time."""
    if text is None:
        return 0
    return len(text) if text.isascii() else _MAX_CHARACTER_BYTES * len(text)
