"""Limits for the memory of all connections of a port together. Each connection also has limits of its own."""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memory import UNLIMITED, MemoryLimit

# If the requests of all clients need more memory than this, calls of the largest connection are refused.
MAX_REQUEST_MEMORY_BYTES: Final = 512 << 20
# If the unread responses of stalled clients exceed this, the largest connections are closed.
MAX_STALLED_BYTES: Final = 512 << 20
SHARED_RESPONSE_BYTES: Final = 64 << 20  # The busy HTTP/2 connections share this room for responses equally.
UNCOUNTED_BYTES: Final = 128 << 10  # A connection with at most this much unsent output is never stalled.
CHECK_INTERVAL_S: Final = 1.0
STALLED_CHECKS: Final = 2  # A client counts as stalled after this many checks in a row without progress.


class BufferedConnection(Protocol):
    """A client's connection whose buffers count towards the memory limits of its port."""

    @property
    def blocked_bytes(self) -> int:
        """The size of its unsent output if that waits until the client reads; 0 while it only waits for its turn."""

    @property
    def sent_bytes(self) -> int:
        """How much of the output that had to wait has been sent, since the connection was opened."""

    @property
    def has_too_much_unread(self) -> bool:
        """Whether that output is more than a few responses, and exceeds the limit of one connection."""

    def close_at_limit(self, limit: str, reason: str) -> None:
        """Close the connection at once, and report it."""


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
