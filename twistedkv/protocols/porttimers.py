"""The timers of a port's HTTP/2 connections: deadlines of calls, clients that must wait, and pings.

All connections share one timer of each kind, which is only set while a connection needs it.
"""

from math import inf
from typing import Final, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.protocols.http2.limits import WINDOW_S
from twistedkv.protocols.sockets.sweep import AbortableConnection, sweep
from twistedkv.protocols.sockets.writebatch import WriteBatch

TICK_S: Final = 0.05  # Deadlines are checked at most this often, so a call may end this much too late.
ACK_DELAY_S: Final = 0.02  # The answer to a bandwidth ping waits at most this long for other output.
KEEPALIVE_TICK_S: Final = 1.0  # The minimum time between keepalive checks.


class TimedConnection(AbortableConnection, Protocol):
    """The methods of a connection that the timers of its port call."""

    def expire(self, now_s: float) -> float:
        """Check the deadlines of calls and of closing; returns when to check again."""

    def resume(self) -> None:
        """Process the data that was held back."""

    def send_owed_ack(self) -> None:
        """Answer a ping that no output has followed."""

    def keep_alive(self, now_s: float) -> float:
        """Ping a silent client, or disconnect it if it did not answer; returns when to check again."""


class PortTimers:
    """Calls the connections of one port when something is due.

    Args:
        write_batch: sends the output that these calls cause.
    """

    def __init__(self, clock: IReactorTime, write_batch: WriteBatch) -> None:
        self._clock = clock
        self._write_batch = write_batch
        self.connections: dict[TimedConnection, None] = {}
        self._held: dict[TimedConnection, None] = {}  # These connections are not read until the next window.
        self._owing: dict[TimedConnection, None] = {}  # These connections may owe the answer to a ping.
        self._ticking: IDelayedCall | None = None
        self._tick_s = inf  # When that timer fires.
        self._acking: IDelayedCall | None = None
        self._resuming: IDelayedCall | None = None
        self._keepalive: IDelayedCall | None = None

    def add(self, connection: TimedConnection) -> None:
        """Include a connection in all later checks."""
        self.connections[connection] = None

    def remove(self, connection: TimedConnection) -> None:
        """Forget a connection that was closed."""
        self.connections.pop(connection, None)
        self._held.pop(connection, None)
        self._owing.pop(connection, None)

    def watch_deadline(self, due_s: float) -> None:
        """Check deadlines at ``due_s``, unless an earlier check is scheduled."""
        if due_s >= self._tick_s:
            return
        now_s = self._clock.seconds()
        wait_s = max(due_s - now_s, TICK_S)
        if now_s + wait_s < self._tick_s:
            if self._ticking is not None:
                self._ticking.cancel()
            self._ticking, self._tick_s = self._clock.callLater(wait_s, self._tick), now_s + wait_s

    def hold(self, connection: TimedConnection) -> None:
        """Let a client that sends too many control frames wait.

        All such clients are served at the same moments, however many there are, so that others seldom wait for them.
        """
        self._held[connection] = None
        if self._resuming is None:
            self._resuming = self._clock.callLater(WINDOW_S, self._resume_held)

    def owe_ack(self, connection: TimedConnection) -> None:
        """Have a ping answered soon, even if the connection has no other output."""
        self._owing[connection] = None
        if self._acking is None:
            self._acking = self._clock.callLater(ACK_DELAY_S, self._send_acks)

    def watch_keepalive(self, due_s: float) -> None:
        """Check for silent clients at ``due_s``, unless an earlier check is scheduled.

        A single timer is enough: all connections have the same interval, so a new one is never due first, and received
        data only postpones a check. Receiving data therefore costs nothing; the timer calculates which clients are due.
        """
        if self._keepalive is None and due_s < inf and self.connections:
            wait_s = max(due_s - self._clock.seconds(), KEEPALIVE_TICK_S)
            self._keepalive = self._clock.callLater(wait_s, self._keep_alive)

    def stop(self) -> None:
        """Cancel all timers."""
        for timer in (self._ticking, self._keepalive, self._resuming, self._acking):
            if timer is not None:
                timer.cancel()
        self._ticking = self._keepalive = self._resuming = self._acking = None
        self._tick_s = inf

    def _tick(self) -> None:
        self._ticking, self._tick_s = None, inf
        now_s = self._clock.seconds()
        dues_s: list[float] = []
        with self._write_batch:
            sweep(self.connections, lambda connection: dues_s.append(connection.expire(now_s)))
        self.watch_deadline(min(dues_s, default=inf))

    def _resume_held(self) -> None:
        self._resuming = None
        held, self._held = self._held, {}
        with self._write_batch:
            sweep(held, lambda connection: connection.resume())

    def _send_acks(self) -> None:
        self._acking = None
        owing, self._owing = self._owing, {}
        with self._write_batch:
            sweep(owing, lambda connection: connection.send_owed_ack())

    def _keep_alive(self) -> None:
        self._keepalive = None
        now_s = self._clock.seconds()
        dues_s: list[float] = []
        with self._write_batch:
            sweep(self.connections, lambda connection: dues_s.append(connection.keep_alive(now_s)))
        self.watch_keepalive(min(dues_s, default=inf))
