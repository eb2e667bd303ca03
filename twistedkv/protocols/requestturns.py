"""Bounds the memory of a port's requests: a burst waits at the clients, and only then are requests refused.

The HTTP/2 connections share ``SHARED_BYTES`` equally, but each may have one request in progress. So beyond
``PAUSE_BYTES``, only a few connections at a time may continue their large requests. The others get no stream credit,
or, with HTTP/1.1, are not read. The turns go alternately to the oldest and to the newest request, so that one
request does not wait for a thousand uploads that have not yet proved to be slow.

What clients send without a turn can still add up to ``MAX_REQUEST_MEMORY_BYTES``. Then the connections that need the
most lose calls. If the newest request were refused instead, a client that never completes its requests could lock out
all others. Under a memory limit, all these sizes shrink by one factor.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.protocols.memory import CHECK_INTERVAL_S, MAX_REQUEST_MEMORY_BYTES, UNCOUNTED_BYTES, BufferedConnection
from twistedkv.scheduling.fairness import Client, ConnectionClient, FairQueue

SHARED_BYTES: Final = 32 << 20
PAUSE_BYTES: Final = 64 << 20
STEP_BYTES: Final = 4 << 10  # A connection is counted whenever its requests have grown by this much.
LARGE_BYTES: Final = 16 << 10  # A connection with more data takes a share, and is also counted when a request ends.
TURNS: Final = 32  # This many connections continue at a time.
TURN_CHECK_S: Final = 0.1  # A turn ends if less than LARGE_BYTES arrive in this time,
TURN_CHECKS: Final = 10  # and after this many checks at the latest.
STALLED_CHECKS: Final = 3  # A connection is stalled after this many CHECK_INTERVAL_S without any progress.

_FAST_BYTES: Final = LARGE_BYTES * TURN_CHECKS  # A sender is slow if less arrives in CHECK_INTERVAL_S.
_ASKED_EVERY_BYTES: Final = 256 << 10  # The account is asked for the limit after requests have grown by this much.
_SLOW_CLIENTS: Final[Client] = "slow senders"  # They share one queue, so as not to delay those with their address.


class RequestSizes(NamedTuple):
    """The memory of a connection's requests, in bytes."""

    calls: int = 0  # The open calls, without their data.
    held: int = 0  # The incomplete requests, as far as they were received.
    complete: int = 0  # The requests that wait for their response.
    promised: int = 0  # The full size of the incomplete requests that have got credit.
    socket: int = 0  # What may wait in the socket, if that counts towards the memory limit.

    @property
    def used(self) -> int:
        """What is in memory now."""
        return self.calls + self.held + self.complete + self.socket

    @property
    def data(self) -> int:
        """The size of the requests once the credit is used."""
        return max(self.held, self.promised) + self.complete


class SendingConnection(BufferedConnection, Protocol):
    """A client's connection that sends requests."""

    sender: ConnectionClient

    @property
    def wants_turn(self) -> bool:
        """Whether it has a large request that could continue."""

    @property
    def is_served(self) -> bool:
        """Whether one of its large requests waits for the member, and not for the client."""

    @property
    def has_input(self) -> bool:
        """Whether data waits in its socket."""

    def measure_requests(self) -> RequestSizes:
        """Return the sizes, from which the next ``STEP_BYTES`` are counted."""

    def limit_requests(self, size_bytes: int) -> None:
        """Keep the data at about this size, if the protocol has flow control. With 0, large requests wait."""

    def limit_calls(self, size_bytes: int) -> None:
        """Refuse new calls while the open ones need this much without their data."""

    def shed(self, size_bytes: int, limit: str) -> None:
        """Free this much, if refusing calls can do that."""


@dataclass(eq=False, slots=True)
class _Sender:
    sizes: RequestSizes = RequestSizes()
    # Its data and the bytes sent to it at the last check; None if it was waiting. Checks are counted instead of
    # seconds, so that a pause of the member does not count.
    checked: tuple[int, int] | None = None
    stalled_checks: int = 0
    is_slow: bool = False


class RequestTurns:
    """The connections of a port that have more than ``STEP_BYTES`` of requests.

    Attributes:
        size_bytes: the memory of their requests, each as it was when it was last counted.
    """

    def __init__(self, clock: IReactorTime, account: MemoryAccount) -> None:
        self.size_bytes = self._calls_bytes = self._data_bytes = self._complete_bytes = 0
        self._clock = clock
        self._account = account
        self._senders: dict[SendingConnection, _Sender] = {}
        self._large_count = 0  # The number of those with more than LARGE_BYTES of data.
        self._waiting: set[SendingConnection] = set()
        self._oldest: FairQueue[SendingConnection] = FairQueue()  # This also has some that no longer wait.
        self._newest: dict[SendingConnection, None] = {}  # Those that wait and are not slow.
        self._takes_newest = False
        self._turns: dict[SendingConnection, tuple[int, int]] = {}  # The checks so far, and the held bytes at the last.
        self._timer: IDelayedCall | None = None
        self._turn_timer: IDelayedCall | None = None
        self._limit_bytes = self._refused_above_bytes = MAX_REQUEST_MEMORY_BYTES
        self._grown_bytes = _ASKED_EVERY_BYTES  # The growth since the account was asked.

    def count(self, connection: SendingConnection) -> None:
        """Count a connection whose requests have changed, and decide whether its large ones may continue."""
        before_bytes = self.size_bytes
        sender = self._measure(connection)
        has_grown = self.size_bytes > before_bytes
        self._grown_bytes += max(self.size_bytes - before_bytes, 0)
        if self._grown_bytes >= _ASKED_EVERY_BYTES:
            self._ask_account()
        wants_turn = connection.wants_turn
        if connection in self._turns and (
            self._is_drained(connection, sender.sizes) if wants_turn else sender.sizes.data <= LARGE_BYTES
        ):
            del self._turns[connection]
        has_turn = connection in self._turns and self._turns[connection][0] < TURN_CHECKS
        may_continue = has_turn or not (self._is_short or connection in self._waiting)
        if may_continue or not wants_turn:
            self._end_wait(connection)
            connection.limit_requests(self._share_bytes)
        else:
            connection.limit_requests(0)
            if connection not in self._waiting:
                self._waiting.add(connection)
                self._oldest.append(_SLOW_CLIENTS if sender.is_slow else connection.sender.client, connection)
                if not sender.is_slow:
                    self._newest[connection] = None
        self._limit_calls(connection, sender)
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)
        if has_grown and self.size_bytes > self._refused_above_bytes:
            self._make_room()
        self._give_turns()

    def forget(self, connection: SendingConnection) -> None:
        """Stop counting a connection."""
        if connection not in self._senders:
            return
        self._resize(self._senders.pop(connection), RequestSizes())
        self._end_wait(connection)
        self._turns.pop(connection, None)
        self._give_turns()
        if not self._senders:
            for timer in (self._timer, self._turn_timer):
                if timer is not None:
                    timer.cancel()
            self._timer = self._turn_timer = None

    # --- sizes -------------------------------------------------------------------------------------------------------

    def _ask_account(self) -> None:
        self._grown_bytes = 0
        limit_bytes = self._account.allowance(MAX_REQUEST_MEMORY_BYTES, self.size_bytes)
        self._refused_above_bytes += limit_bytes - self._limit_bytes
        self._limit_bytes = limit_bytes

    def _scaled(self, full: int) -> int:
        return max(full * self._limit_bytes // MAX_REQUEST_MEMORY_BYTES, 1)

    @property
    def _is_short(self) -> bool:
        return self._data_bytes > self._scaled(PAUSE_BYTES)

    @property
    def _is_member_late(self) -> bool:
        return self._complete_bytes >= self._scaled(PAUSE_BYTES)

    @property
    def _share_bytes(self) -> int:
        return self._scaled(SHARED_BYTES // max(self._large_count, 1))

    def _measure(self, connection: SendingConnection) -> _Sender:
        sender = self._senders.get(connection) or self._senders.setdefault(connection, _Sender())
        self._resize(sender, connection.measure_requests())
        return sender

    def _resize(self, sender: _Sender, sizes: RequestSizes) -> None:
        before, sender.sizes = sender.sizes, sizes
        data_bytes, before_bytes = sizes.data, before.data
        self.size_bytes += sizes.used - before.used
        self._calls_bytes += sizes.calls - before.calls
        self._complete_bytes += sizes.complete - before.complete
        self._data_bytes += data_bytes - before_bytes
        self._large_count += (data_bytes > LARGE_BYTES) - (before_bytes > LARGE_BYTES)
        if not data_bytes:
            sender.checked, sender.stalled_checks, sender.is_slow = None, 0, False

    def _limit_calls(self, connection: SendingConnection, sender: _Sender) -> None:
        """A call that has begun cannot be refused, so no connection's calls may take all that is left."""
        connection.limit_calls((self._limit_bytes - self._calls_bytes + sender.sizes.calls) * 3 // 4)

    # --- turns -------------------------------------------------------------------------------------------------------

    def _is_drained(self, connection: SendingConnection, sizes: RequestSizes) -> bool:
        """Whether it uses HTTP/1.1 and its socket is empty, while there is memory to try the next one instead."""
        has_room = self._data_bytes < self._limit_bytes // 2 and not self._is_member_late
        return has_room and not sizes.calls and not connection.has_input

    def _end_wait(self, connection: SendingConnection) -> None:
        self._waiting.discard(connection)
        self._newest.pop(connection, None)
        if self._oldest and not self._waiting:
            self._oldest = FairQueue()

    def _give_turns(self) -> None:
        while self._waiting and len(self._turns) < (1 if self._is_member_late else self._scaled(TURNS)):
            connection = self._newest.popitem()[0] if self._takes_newest and self._newest else self._oldest.popleft()
            if connection in self._waiting:
                self._takes_newest = not self._takes_newest
                self._end_wait(connection)
                if not self._is_drained(connection, sizes := self._senders[connection].sizes):
                    self._turns[connection] = (0, sizes.held)
                connection.limit_requests(self._share_bytes)
        if self._turns and self._turn_timer is None:
            self._turn_timer = self._clock.callLater(TURN_CHECK_S, self._check_turns)

    def _check_turns(self) -> None:
        self._turn_timer = None
        for connection, (checks, held_bytes) in list(self._turns.items()):
            sender = self._measure(connection)
            self._turns[connection] = (checks + 1, sender.sizes.held)
            is_idle = not sender.sizes.complete and abs(sender.sizes.held - held_bytes) < LARGE_BYTES
            if checks:  # The turn may have begun just before its first check.
                sender.is_slow = is_idle and not connection.has_input
                # Credit cannot be taken back, so the next turn waits until the member has read what this one allowed.
                is_unread = sender.sizes.promised > sender.sizes.held and connection.has_input
                if sender.is_slow or (checks + 1 >= TURN_CHECKS and not is_unread):
                    del self._turns[connection]
        self._give_turns()

    # --- refusing ----------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        self._timer = self._clock.callLater(CHECK_INTERVAL_S, self._check)
        for connection in self._senders:
            self._note_progress(connection, self._measure(connection))
        self._ask_account()
        self._refused_above_bytes = self._limit_bytes
        is_short = self._is_short
        for connection, sender in list(self._senders.items()):
            # If data waits in the socket, the member is late, and not the client.
            is_stalled = sender.stalled_checks >= STALLED_CHECKS and sender.sizes.data > LARGE_BYTES
            if is_short and is_stalled and not connection.has_input:
                self._shed(connection, sender.sizes.used, "incomplete_requests")
            elif sender.sizes.used <= STEP_BYTES and not connection.wants_turn and connection not in self._waiting:
                connection.limit_calls(MAX_REQUEST_MEMORY_BYTES)
                self.forget(connection)
            else:
                self._limit_calls(connection, sender)
        if self.size_bytes > self._limit_bytes:
            self._make_room()
        self._give_turns()

    def _note_progress(self, connection: SendingConnection, sender: _Sender) -> None:
        sizes, before = sender.sizes, sender.checked
        if not sizes.data or connection in self._waiting or connection.is_served:
            sender.checked, sender.stalled_checks = None, 0
            return
        sender.checked = (sizes.held + sizes.complete, connection.sent_bytes)
        if before is not None:
            sender.stalled_checks = sender.stalled_checks + 1 if sender.checked == before else 0
            sender.is_slow = 0 <= sender.checked[0] - before[0] < _FAST_BYTES

    def _make_room(self) -> None:
        """Free a sixteenth more than is needed, so that this search is not repeated for each request."""
        senders = self._senders
        for connection in senders:
            self._measure(connection)  # Small requests end without being counted.
        spare_bytes = self._limit_bytes // 16
        if self.size_bytes > self._limit_bytes:
            for connection in sorted(senders, key=lambda each: (each in self._turns, -senders[each].sizes.used)):
                excess_bytes = self.size_bytes - self._limit_bytes + spare_bytes
                if excess_bytes <= 0:
                    break
                self._shed(connection, excess_bytes, "open_requests")
        self._refused_above_bytes = max(self._limit_bytes, self.size_bytes + spare_bytes)

    def _shed(self, connection: SendingConnection, size_bytes: int, limit: str) -> None:
        """Refuse calls. If there are none, close a connection that is stalled, or has a large WebSocket message."""
        sender = self._senders.get(connection)
        if sender is None:
            return
        before = sender.sizes
        connection.shed(size_bytes, limit)
        if connection not in self._senders:
            return
        self.count(connection)
        is_stalled = sender.stalled_checks >= STALLED_CHECKS
        if sender.sizes.used >= before.used and (is_stalled or before.held > UNCOUNTED_BYTES):
            self.forget(connection)
            connection.close_at_limit(limit, "its requests hold memory that others need")
