"""Limits for the memory of all connections of a port together. Each connection also has limits of its own."""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memory import RESERVE_BYTES, UNLIMITED, MemoryLimit

# If the requests of all clients need more memory than this, calls of the largest connection are refused.
MAX_REQUEST_MEMORY_BYTES: Final = 512 << 20
# If the unread responses of stalled clients exceed this, the largest connections are closed.
MAX_STALLED_BYTES: Final = 512 << 20
SHARED_RESPONSE_BYTES: Final = 64 << 20  # The busy HTTP/2 connections share this room for responses equally.
UNCOUNTED_BYTES: Final = 128 << 10  # A connection that needs at most this much is neither counted nor closed.
CHECK_INTERVAL_S: Final = 1.0
_MEASURED_EVERY_BYTES: Final = 1 << 20  # A cgroup's free memory is measured after requests have grown by this much.
STALLED_CHECKS: Final = 2  # A client counts as stalled after this many checks in a row without progress.


class BufferedConnection(Protocol):
    """A client's connection whose buffers count towards the memory limits of its port."""

    @property
    def request_bytes(self) -> int:
        """The approximate memory of the connection's requests and open calls."""

    @property
    def blocked_bytes(self) -> int:
        """The size of its unsent output if that waits until the client reads; 0 while it only waits for its turn."""

    @property
    def sent_bytes(self) -> int:
        """How much of the output that had to wait has been sent, since the connection was opened."""

    @property
    def has_too_much_unread(self) -> bool:
        """Whether that output is more than a few responses, and exceeds the limit of one connection."""

    def shed(self, size_bytes: int) -> None:
        """Free this much of :attr:`request_bytes`, if refusing calls can do that."""

    def close_at_limit(self, limit: str, reason: str) -> None:
        """Close the connection at once, and report it."""


class RequestMemory:
    """Limits the memory that all connections of a port together need for their requests and open calls.

    Large requests wait long before this limit; see :mod:`twistedkv.protocols.requestturns`. At the limit, the
    connection that needs the most loses calls, or is closed if that is impossible. If the newest request were refused
    instead, one client that never completes its requests could lock out all others.

    A cgroup also counts the buffers of TLS and of the sockets, which can exceed the requests themselves. So calls are
    also refused while less than ``RESERVE_BYTES`` is free in it, until an eighth of the limit for requests is used.

    Attributes:
        size_bytes: the total memory of the connections, each as it was when it was last counted.
    """

    def __init__(self, memory: MemoryLimit = UNLIMITED) -> None:
        self._limit_bytes = memory.scaled(MAX_REQUEST_MEMORY_BYTES)
        self.size_bytes = 0
        self._counted: dict[BufferedConnection, int] = {}
        self._memory = memory.hard
        self._grown_bytes = 0  # The growth of requests since the free memory was measured.

    def count(self, connection: BufferedConnection) -> None:
        """Count a connection that has received data, and needs more than :data:`UNCOUNTED_BYTES`."""
        before_bytes = self.size_bytes
        self._update(connection)
        self._grown_bytes += max(self.size_bytes - before_bytes, 0)
        if self.size_bytes > self._limit_bytes:
            self._make_room()
        elif self._grown_bytes >= _MEASURED_EVERY_BYTES and self._memory.cgroup is not None:
            self._grown_bytes = 0
            self._keep_reserve()

    def forget(self, connection: BufferedConnection) -> None:
        """Stop counting a connection that is closed."""
        self.size_bytes -= self._counted.pop(connection, 0)

    def _update(self, connection: BufferedConnection) -> None:
        request_bytes = connection.request_bytes
        self.size_bytes += request_bytes - self._counted.get(connection, 0)
        self._counted[connection] = request_bytes

    def _keep_reserve(self) -> None:
        """Refuse calls if memory is short. No connection is closed, because the shortage may have another cause."""
        least_bytes = self._limit_bytes // 8
        if self.size_bytes > least_bytes and (lacking_bytes := RESERVE_BYTES - self._memory.free_bytes()) > 0:
            self._recount()
            until_bytes = max(self.size_bytes - lacking_bytes, least_bytes)
            for connection in sorted(self._counted, key=self._counted.__getitem__, reverse=True):
                if self.size_bytes <= until_bytes:
                    break
                connection.shed(self.size_bytes - until_bytes)
                self._update(connection)

    def _recount(self) -> None:
        # Requests end without being counted again, so the sum may be out of date.
        current = {connection: connection.request_bytes for connection in self._counted}
        self._counted = {connection: size for connection, size in current.items() if size > UNCOUNTED_BYTES}
        self.size_bytes = sum(self._counted.values())

    def _make_room(self) -> None:
        self._recount()
        while (before_bytes := self.size_bytes) > self._limit_bytes:
            largest = max(self._counted, key=self._counted.__getitem__)
            # With some more, this search is not repeated for each call.
            largest.shed(self.size_bytes - self._limit_bytes + self._limit_bytes // 256)
            self._update(largest)
            if self.size_bytes >= before_bytes:
                self.forget(largest)
                largest.close_at_limit("open_requests", "the requests of all clients need too much memory")


class ResponseRoom:
    """Divides the room for responses that can wait to be built among the connections that use it."""

    def __init__(self, memory: MemoryLimit = UNLIMITED) -> None:
        self._size_bytes = memory.scaled(SHARED_RESPONSE_BYTES)
        self._busy: set[BufferedConnection] = set()

    def share_of(self, connection: BufferedConnection, *, is_busy: bool) -> int:
        """Record whether a connection uses the room, and return how much it may have until the next call."""
        if not is_busy:
            self._busy.discard(connection)
            return UNCOUNTED_BYTES
        self._busy.add(connection)
        return max(self._size_bytes // len(self._busy), UNCOUNTED_BYTES)


class _Backlog(NamedTuple):
    size_bytes: int
    sent_bytes: int  # See BufferedConnection.
    stalled_checks: int  # The number of checks in a row at which nothing more had been sent.


class StalledOutput:
    """Limits the memory of responses to clients that have stopped reading, by closing the largest connections.

    Clients that read do not count. A large event for a thousand watchers is in memory once, but would count a thousand
    times. The last stalled client may keep a few responses, because a single response may have any size.

    Args:
        connections: returns the open connections.

    Attributes:
        size_bytes: the unread output of the stalled clients, after the last check.
    """

    def __init__(
        self,
        clock: IReactorTime,
        connections: Callable[[], Collection[BufferedConnection]],
        memory: MemoryLimit = UNLIMITED,
    ) -> None:
        self._limit_bytes = memory.scaled(MAX_STALLED_BYTES)
        self.size_bytes = 0
        self._clock = clock
        self._connections = connections
        self._backlogs: dict[BufferedConnection, _Backlog] = {}
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Check regularly, unless that is done already."""
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)

    def stop(self) -> None:
        """Stop checking, because there are no connections."""
        self.size_bytes = 0
        self._backlogs = {}
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)
        self._backlogs = {
            connection: self._backlog_of(connection)
            for connection in self._connections()
            if connection.blocked_bytes > UNCOUNTED_BYTES
        }
        stalled = {
            connection: backlog.size_bytes
            for connection, backlog in self._backlogs.items()
            if backlog.stalled_checks >= STALLED_CHECKS
        }
        self.size_bytes = sum(stalled.values())
        largest_first = sorted(stalled, key=stalled.__getitem__, reverse=True)
        for connection in largest_first:
            is_spared = connection is largest_first[-1] and not connection.has_too_much_unread
            if self.size_bytes <= self._limit_bytes or is_spared:
                break
            self.size_bytes -= stalled[connection]
            connection.close_at_limit("unread_responses", f"the client does not read {stalled[connection]} bytes")

    def _backlog_of(self, connection: BufferedConnection) -> _Backlog:
        before = self._backlogs.get(connection)
        # The size of the backlog does not show whether a client reads, because new responses may replace the old ones.
        if before is None or connection.sent_bytes > before.sent_bytes:
            return _Backlog(connection.blocked_bytes, connection.sent_bytes, stalled_checks=0)
        return _Backlog(connection.blocked_bytes, connection.sent_bytes, before.stalled_checks + 1)
