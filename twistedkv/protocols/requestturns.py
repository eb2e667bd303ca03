"""Lets the connections of a port take turns with large requests, so that a burst waits at the clients.

The HTTP/2 connections share ``SHARED_BYTES`` equally, and keep to that by flow control. But each may have one request
in progress, and has a window of megabytes at first. So beyond ``PAUSE_BYTES``, only a few connections with an
incomplete large request are read at a time, and the others wait in their sockets. Connections that hold memory then,
and make no progress, are closed.
"""

from dataclasses import dataclass
from typing import Final, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.protocols.memory import UNCOUNTED_BYTES, BufferedConnection
from twistedkv.scheduling.fairness import Client, ConnectionClient, FairQueue

SHARED_BYTES: Final = 32 << 20
PAUSE_BYTES: Final = 64 << 20
TURNS: Final = 32  # This many connections are read at a time.
TURN_S: Final = 1.0  # A turn ends after this time, or as soon as the client makes no progress.
STALLED_S: Final = 3.0  # A connection is stalled if it makes no progress for this long.
PROGRESS_BYTES: Final = 16 << 10  # Progress means that its requests or its responses advance by this much.
CHECK_S: Final = 0.05

_SLOW_CLIENTS: Final[Client] = (
    "slow senders"  # They share one queue, so that they do not delay those with their address.
)


class SendingConnection(BufferedConnection, Protocol):
    """A client's connection that sends large requests."""

    sender: ConnectionClient

    @property
    def data_bytes(self) -> int:
        """The size of its requests that have no response yet."""

    @property
    def held_bytes(self) -> int:
        """The size of those that are incomplete."""

    @property
    def served_bytes(self) -> int:
        """The size of those that wait for the member."""

    @property
    def has_input(self) -> bool:
        """Whether data waits in its socket."""

    def limit_requests(self, size_bytes: int) -> None:
        """Keep :attr:`data_bytes` at about this size, if the protocol has flow control."""

    def pause_reading(self) -> None:
        """Read nothing until :meth:`resume_reading`."""

    def resume_reading(self) -> None:
        """Read again."""


@dataclass(eq=False, slots=True)
class _Sender:
    size_bytes: int = 0
    at_progress: tuple[int, int] = (0, 0)  # The size of its requests, and the bytes sent to it, at its last progress.
    idle_s: float = 0.0  # The time since then. Checks are counted, so that a pause of the member does not count.
    was_read: bool = False  # Whether data was received since then.
    is_paused: bool = False
    is_slow: bool = False  # Whether it has lost a turn for lack of progress, and has had no better one since.


class RequestTurns:
    """The connections with more than :data:`~twistedkv.protocols.memory.UNCOUNTED_BYTES` of requests.

    Attributes:
        size_bytes: the size of their requests, each as it was when it was last counted.
    """

    def __init__(self, clock: IReactorTime, memory: MemoryLimit = UNLIMITED) -> None:
        self.size_bytes = 0
        self._clock = clock
        self._shared_bytes, self._pause_bytes = memory.scaled(SHARED_BYTES), memory.scaled(PAUSE_BYTES)
        self._max_turns = memory.scaled(TURNS)  # Each turn may add the megabytes that a client has already sent.
        self._senders: dict[SendingConnection, _Sender] = {}
        self._paused: FairQueue[SendingConnection] = FairQueue()  # Closed connections stay until their turn.
        self._turns: dict[SendingConnection, float] = {}  # The time that is left of each turn.
        self._timer: IDelayedCall | None = None

    def count(self, connection: SendingConnection) -> None:
        """Count a connection that has received data, and pause it if its requests grow without a turn."""
        size_bytes = connection.data_bytes
        if size_bytes <= UNCOUNTED_BYTES:
            return
        sender = self._senders.setdefault(connection, _Sender())
        more_bytes = size_bytes - sender.size_bytes
        self.size_bytes += more_bytes
        sender.size_bytes, sender.was_read = size_bytes, True
        connection.limit_requests(self._shared_bytes // len(self._senders))
        must_wait = more_bytes > 0 and self.size_bytes > self._pause_bytes and connection not in self._turns
        if must_wait and connection.held_bytes > UNCOUNTED_BYTES:
            connection.pause_reading()
            if not sender.is_paused:
                sender.is_paused = True
                self._paused.append(_SLOW_CLIENTS if sender.is_slow else connection.sender.client, connection)
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_S, self._check)

    def forget(self, connection: SendingConnection) -> None:
        """Stop counting a connection."""
        self.size_bytes -= self._senders.pop(connection, _Sender()).size_bytes
        self._turns.pop(connection, None)
        if not self._senders and self._timer is not None:
            self._timer.cancel()
            self._timer, self._paused = None, FairQueue()

    def _check(self) -> None:
        self._timer = self._clock.callLater(CHECK_S, self._check)
        served_bytes = sum(self._measure(connection, sender) for connection, sender in list(self._senders.items()))
        for connection, left_s in list(self._turns.items()):
            sender = self._senders[connection]
            sender.is_slow = sender.idle_s > CHECK_S
            self._turns[connection] = left_s - CHECK_S
            if sender.is_slow or left_s <= CHECK_S:
                del self._turns[connection]
        if self.size_bytes > self._pause_bytes:
            for connection, sender in list(self._senders.items()):
                # If data waits and nothing was read, the member is late, and not the client.
                if sender.idle_s >= STALLED_S and (sender.was_read or not connection.has_input):
                    self.forget(connection)
                    connection.close_at_limit("incomplete_requests", "its requests hold memory and make no progress")
        turns = self._max_turns if served_bytes < self._pause_bytes else 1
        while self._paused and (len(self._turns) < turns or self.size_bytes <= self._pause_bytes):
            connection = self._paused.popleft()
            if connection in self._senders:
                self._senders[connection].is_paused = False
                if len(self._turns) < turns:
                    self._turns[connection] = TURN_S
                connection.resume_reading()

    def _measure(self, connection: SendingConnection, sender: _Sender) -> int:
        """Count a connection again, and return its ``served_bytes``."""
        size_bytes, served_bytes = connection.data_bytes, connection.served_bytes
        self.size_bytes += size_bytes - sender.size_bytes
        sender.size_bytes = size_bytes
        sent_bytes, (earlier_size_bytes, earlier_sent_bytes) = connection.sent_bytes, sender.at_progress
        moved_bytes = abs(size_bytes - earlier_size_bytes) + sent_bytes - earlier_sent_bytes
        sender.idle_s += CHECK_S
        if sender.is_paused or served_bytes or moved_bytes >= PROGRESS_BYTES:
            sender.at_progress, sender.idle_s, sender.was_read = (size_bytes, sent_bytes), 0.0, False
        if size_bytes <= UNCOUNTED_BYTES and not sender.is_paused:
            self.forget(connection)
        return served_bytes
