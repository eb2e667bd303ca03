"""Limits for the memory of all connections of a port together. Each connection also has limits of its own."""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memoryaccount import MemoryAccount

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


class _Backlog(NamedTuple):
    size_bytes: int
    sent_bytes: int  # See BufferedConnection.
    stalled_checks: int  # The number of checks in a row at which nothing more had been sent.


class ResponseMemory:
    """Divides the room for responses among the connections, and closes the largest ones that have stopped reading.

    Clients that read are not closed. A large event for a thousand watchers is in memory once, but counts a thousand
    times. The last stalled client may keep a few responses, because a single response may have any size.

    Args:
        connections: returns the open connections.
    """

    def __init__(
        self, clock: IReactorTime, connections: Callable[[], Collection[BufferedConnection]], account: MemoryAccount
    ) -> None:
        self._clock = clock
        self._connections = connections
        self._account = account
        self._room_bytes = account.allowance(SHARED_RESPONSE_BYTES, 0)
        self._busy: dict[BufferedConnection, int] = {}  # The room that each connection has reserved.
        self._reserved_bytes = 0
        self._backlogs: dict[BufferedConnection, _Backlog] = {}
        self._unread_bytes = 0  # The size of the backlogs beyond their reserved room, at the last check.
        self._timer: IDelayedCall | None = None

    def size_bytes(self) -> int:
        """The reserved room, and other output that waits for its client."""
        return self._reserved_bytes + self._unread_bytes

    def share_of(self, connection: BufferedConnection, reserved_bytes: int, *, is_busy: bool) -> int:
        """Record how much of the room a connection uses, and return how much it may have until the next call."""
        self._reserved_bytes -= self._busy.pop(connection, 0)
        if not is_busy:
            return UNCOUNTED_BYTES
        self._busy[connection] = reserved_bytes
        self._reserved_bytes += reserved_bytes
        return max(self._room_bytes // len(self._busy), UNCOUNTED_BYTES)

    def start(self) -> None:
        """Check regularly, unless that is done already."""
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)

    def stop(self) -> None:
        """Stop checking, because there are no connections."""
        self._unread_bytes = 0
        self._backlogs = {}
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)
        blocked = {each: size for each in self._connections() if (size := each.blocked_bytes)}
        self._unread_bytes = sum(max(size - self._busy.get(each, 0), 0) for each, size in blocked.items())
        self._room_bytes = self._account.allowance(SHARED_RESPONSE_BYTES, self._reserved_bytes)
        self._backlogs = {each: self._backlog_of(each) for each, size in blocked.items() if size > UNCOUNTED_BYTES}
        stalled = {
            connection: backlog.size_bytes
            for connection, backlog in self._backlogs.items()
            if backlog.stalled_checks >= STALLED_CHECKS
        }
        stalled_bytes = sum(stalled.values())
        limit_bytes = self._account.allowance(MAX_STALLED_BYTES, stalled_bytes)
        largest_first = sorted(stalled, key=stalled.__getitem__, reverse=True)
        for connection in largest_first:
            is_spared = connection is largest_first[-1] and not connection.has_too_much_unread
            if stalled_bytes <= limit_bytes or is_spared:
                break
            stalled_bytes -= stalled[connection]
            connection.close_at_limit("unread_responses", f"the client does not read {stalled[connection]} bytes")

    def _backlog_of(self, connection: BufferedConnection) -> _Backlog:
        before = self._backlogs.get(connection)
        # The size of the backlog does not show whether a client reads, because new responses may replace the old ones.
        if before is None or connection.sent_bytes > before.sent_bytes:
            return _Backlog(connection.blocked_bytes, connection.sent_bytes, stalled_checks=0)
        return _Backlog(connection.blocked_bytes, connection.sent_bytes, before.stalled_checks + 1)
