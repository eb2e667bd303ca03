"""Limits the memory of the reads that a member cannot answer at once.

A read has three phases. While it *waits* for its turn it holds only its request, and has not looked at the store. While
it *runs* it holds the keys of its revision, and the response that it builds. Then its response is *unread* until the
client has taken it.

Only the last phase depends on the client. So a connection gets only a share of the memory, and its further reads wait.
If clients that read too slowly fill the whole memory nevertheless, they lose their responses as soon as another read
needs the room. Small reads have memory of their own, so that they never wait for large ones.

Unread responses are polled. Once a client is known to be too slow, that ends until its connection is active again.

Under a memory limit, the pools shrink as the member's memory account fills.

A single read may be larger than any of these limits, so each applies to the sum without the largest item. Only the
memory limit of the process restricts a single read, and never by an estimate: a read is refused if its counted response
exceeds the free memory, or ended if the memory runs out while it runs. The estimate does not know old values, so a read
that exceeds it by a sixteenth of the limit is counted then, and starts again. The free memory is also measured between
slices, because no count shows what sorting or other requests need.

Memory is reserved by an estimate. A v2 listing that turns out larger waits again for the rest. The keys of a lease are
estimated by those that the member knows, so a follower that is behind may reserve too little. Some reads reserve
nothing: a few small cached values, a v2 directory with up to 31 short values, about a hundred leases or keys of a
lease, the lists of users and roles, and the keys of a lease that the leader sends to another member.

A read that has waited shows the revision at which it begins, and the user's permissions are checked at that revision.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memory import MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.errors import Code, KVError, RPCError, StoppedError
from twistedkv.protocols.limitlog import caused_by
from twistedkv.protocols.rpc import Call, CallPeer
from twistedkv.scheduling.fairness import Client, ConnectionClient
from twistedkv.scheduling.slices import Steps

TINY_READ_BYTES = 16 << 10  # A read that needs at most this much does not wait for small ones either.
TINY_READS_BYTES = 64 << 20  # The limit for a member's tiny reads that are running or unread.
SMALL_READ_BYTES = 1 << 20  # A read that needs more than this is large.
SMALL_READS_BYTES = 128 << 20  # The limit for a member's small reads that are running or unread.
LARGE_READS_BYTES = 256 << 20  # The same limit for its large reads.

# The limit for the reads of one connection, half for the small and half for the large ones. With the tiny ones, it
# must stay below ``HTTP2Limits.unsent_bytes``, or calls would be refused while its further reads only have to wait.
CONNECTION_BYTES = 64 << 20

# These apply to the small reads and to the large reads separately.
CONNECTION_READS = 8  # At most this many reads of a connection run at a time. More would only delay other connections.
WAITING_BYTES = 128 << 20  # The limit for the requests that wait for their turn.

POLL_S = 0.02  # The time between two measurements of the unread responses.
POLLED_RESPONSES = 500  # One poll measures about this many responses, and discards at most as many.
# A client is too slow if it reads less than this fraction of its responses in READ_RATE_POLLS measurements, because it
# would need more than a minute for them. Measurements are counted instead of seconds, so that a pause of the member
# does not count against its clients.
MIN_READ_FRACTION = 1 / 30
READ_RATE_POLLS = 100

_RECHECK_BYTES: Final = 64 << 10  # Under a memory limit, a pool asks the account again after reads of this size in all.
_CALL_BYTES: Final = 2_000  # The memory of a call, without its request.
_REQUEST_COPIES: Final = 4  # A request is held both as received and decoded, which takes several times its size.


class ResponseTooLargeError(KVError):
    """A response does not fit in the memory limit. In a cgroup, it would get the member killed."""

    _limit = "memory"  # See twistedkv.protocols.limitlog.
    code = Code.RESOURCE_EXHAUSTED
    text = (
        "twistedkv: the response is too large for the member's memory limit; read the range in smaller pages, "
        "or with `tkv get --stream`"
    )


class ReadCall(Protocol):
    """A read whose response counts against the memory limit, such as a :class:`~twistedkv.protocols.rpc.Call`."""

    peer: CallPeer
    message: bytes

    @property
    def unsent_bytes(self) -> int:
        """How much of the response the transport still holds."""

    @property
    def waits_for_client(self) -> bool:
        """Whether :attr:`unsent_bytes` depends only on the client."""

    def abandon(self) -> None:
        """Discard what the client has not read."""


class HeldSizes[K: Hashable]:
    """Tracks the bytes that each item holds, in the order in which the items were added."""

    def __init__(self) -> None:
        self.sizes: dict[K, int] = {}
        self.total_bytes = 0
        self._max_bytes = 0  # No item is larger. This saves most searches for the largest.

    @property
    def counted_bytes(self) -> int:
        """The sum without the largest item."""
        return self.total_bytes - max(self.sizes.values(), default=0)

    def has_room(self, item: K, size_bytes: int, limit_bytes: int) -> bool:
        """Whether ``item``, new or not, may have this size without raising :attr:`counted_bytes` above the limit."""
        present_bytes = self.sizes.get(item, 0)
        total_bytes = self.total_bytes - present_bytes + size_bytes
        if total_bytes - size_bytes <= limit_bytes:
            return True
        if not present_bytes and total_bytes - max(self._max_bytes, size_bytes) > limit_bytes:
            return False
        largest_bytes = self._max_bytes = max(self.sizes.values(), default=0)
        if present_bytes == largest_bytes:  # The largest item may always grow, so reads cannot all wait for each other.
            return True
        return total_bytes - max(largest_bytes, size_bytes) <= limit_bytes

    def set(self, item: K, size_bytes: int) -> None:
        """Add an item, or change its size."""
        self.total_bytes += size_bytes - self.sizes.get(item, 0)
        self.sizes[item] = size_bytes
        self._max_bytes = max(self._max_bytes, size_bytes)

    def discard(self, item: K) -> None:
        """Remove an item if it is there."""
        self.total_bytes -= self.sizes.pop(item, 0)


class _Phase(Enum):
    """The phases of a reservation, in order. A reservation may skip any phase."""

    WAITING = auto()
    RUNNING = auto()
    UNREAD = auto()
    ENDED = auto()


@dataclass(eq=False, slots=True)
class ReadReservation:
    """The memory of one read.

    Attributes:
        turn: None if the read has the memory that it has asked for. Otherwise the read must wait for this Deferred.
    """

    pool: ReadPool
    connection: _Connection
    call: ReadCall
    wanted_bytes: int
    phase: _Phase = _Phase.WAITING
    turn: Deferred[None] | None = None
    blocked_bytes: int = 0  # The size of the unread response, if that waits only for the client.

    @property
    def request_bytes(self) -> int:
        """The memory that the read holds while it waits."""
        return _CALL_BYTES + _REQUEST_COPIES * len(self.call.message)

    @property
    def running_bytes(self) -> int:
        """The memory that the read holds while it runs."""
        return self.request_bytes + self.wanted_bytes

    def grow(self, size_bytes: int) -> Steps[None]:
        """Wait until the running read may hold ``size_bytes`` in all."""
        self.pool.grow(self, size_bytes)
        if self.turn is not None:
            yield self.turn


@dataclass(eq=False, slots=True)
class _Connection:
    """The reads of one connection in one pool."""

    key: int
    sender: ConnectionClient
    client: Client
    waiting: OrderedDict[ReadReservation, None] = field(default_factory=OrderedDict)
    waiting_bytes: int = 0
    running: int = 0
    # The next poll begins with the first of these.
    unread: OrderedDict[ReadCall, ReadReservation] = field(default_factory=OrderedDict)
    unmeasured: int = 0  # How many of them have not been measured since the connection was last active.
    blocked_bytes: int = 0  # The sum of their ``blocked_bytes``.
    # The memory held by running and unread reads.
    held: HeldSizes[ReadReservation] = field(default_factory=HeldSizes)
    checked_poll: int = 0  # The poll at which the client's read rate was last checked.
    read_bytes: int = 0  # The bytes that the client has read since that check.

    def has_room(self, reservation: ReadReservation) -> bool:
        if self.running >= CONNECTION_READS or self.sender.dropped_calls:
            return False
        share_bytes = min(CONNECTION_BYTES, reservation.pool.limit_bytes) // 2  # No connection fills a pool alone.
        return self.held.has_room(reservation, reservation.running_bytes, share_bytes)


class ReadPool:
    """Memory that reads share. Clients take turns, then their connections; a connection's reads keep their order.

    Args:
        full_bytes: returns the size of the pool without a memory limit.

    Attributes:
        limit_bytes: the limit for :attr:`held_bytes`.
        waiting_bytes: the memory that the waiting reads hold; at most :data:`WAITING_BYTES`.
    """

    def __init__(self, clock: IReactorTime, account: MemoryAccount, full_bytes: Callable[[], int]) -> None:
        self.limit_bytes = self.waiting_bytes = 0
        self._clock = clock
        self._account = account
        self._full_bytes = full_bytes
        self._max_waiting_bytes = 0
        self._recheck_bytes = 0  # The limits are updated after reads have asked for this much more.
        self._held = HeldSizes[ReadReservation]()
        self._connections: dict[int, _Connection] = {}
        # The connections with waiting reads, by client, in the order of their turns.
        self._queue: dict[Client, dict[_Connection, None]] = {}
        self._growing: dict[ReadReservation, None] = {}  # Running reads that wait for more memory.
        self._is_full = False  # Whether a read waits for the pool's limit, not only for its connection's.
        self._is_granting = False
        self._polls = 0
        self._polled = OrderedDict[_Connection, None]()  # The connections whose unread responses may have changed.
        self._too_slow: dict[_Connection, None] = {}
        self._timer: IDelayedCall | None = None
        self._stopped = False

    @property
    def size_bytes(self) -> int:
        """The memory of all waiting, running and unread reads."""
        return self._held.total_bytes + self.waiting_bytes

    @property
    def held_bytes(self) -> int:
        """The memory of running reads and unread responses, without the largest read."""
        return self._held.counted_bytes

    def reserve(self, call: ReadCall, size_bytes: int) -> ReadReservation:
        """Ask for the memory of a read. The caller must wait for its ``turn``, and must call :meth:`release`."""
        key = id(call.peer)  # Each connection has its own peer object, but the peers of a Unix socket compare equal.
        connection = self._connections.get(key)
        if connection is None:
            connection = self._connections[key] = _Connection(key, call.peer.sender, call.peer.sender.client)
            connection.sender.listeners[connection] = partial(self._note_activity, connection)
        reservation = ReadReservation(self, connection, call, size_bytes)
        self._recheck_bytes -= reservation.running_bytes
        if self._recheck_bytes < 0:
            self._update_limits()
        is_next = not (self._is_full or connection.waiting)
        if is_next and connection.has_room(reservation) and self._has_room(reservation):
            self._begin(reservation)
        else:
            self._enqueue(reservation)
        return reservation

    def grow(self, reservation: ReadReservation, size_bytes: int) -> None:
        """Ask for ``size_bytes`` in all for a running read, which must then wait for its ``turn``.

        The share of the connection does not apply: a running read must not wait until its own client reads.
        """
        if size_bytes <= reservation.wanted_bytes or reservation.phase is not _Phase.RUNNING:
            return
        reservation.wanted_bytes = size_bytes
        self._update_limits()
        if self._has_room(reservation):
            self._hold(reservation, reservation.running_bytes)
        else:
            reservation.turn = Deferred()
            self._growing[reservation] = None
            self._is_full = True
            self._schedule_poll()

    def release(self, reservation: ReadReservation, *, has_response: bool = True) -> None:
        """Release the memory of a read that has ended in any way.

        With ``has_response``, what the client has not read still counts.
        """
        connection = reservation.connection
        if reservation.phase is _Phase.WAITING:
            self._dequeue(reservation)
            self._end(reservation)
        elif reservation.phase is _Phase.RUNNING:
            connection.running -= 1
            self._growing.pop(reservation, None)
            if has_response and reservation.call.unsent_bytes and not self._stopped:
                self._keep_unread(reservation)
            else:
                self._end(reservation)
        if self._queue or self._is_full:
            self._grant()

    def stop(self) -> None:
        """Cancel the timer, and fail the reads that wait."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for reservation in [read for connection in self._in_turn() for read in connection.waiting]:
            self._refuse(reservation, StoppedError())
        for reservation in list(self._growing):
            _wake(reservation, StoppedError())

    def _update_limits(self) -> None:
        self.limit_bytes = self._account.allowance(self._full_bytes(), self._held.total_bytes)
        self._max_waiting_bytes = self._account.allowance(WAITING_BYTES, self.waiting_bytes)
        self._recheck_bytes = _RECHECK_BYTES if self._account.limit.is_limited else 0

    # --- waiting -----------------------------------------------------------------------------------

    def _enqueue(self, reservation: ReadReservation) -> None:
        connection = reservation.connection
        reservation.turn = Deferred()
        connection.waiting[reservation] = None
        connection.waiting_bytes += reservation.request_bytes
        self.waiting_bytes += reservation.request_bytes
        self._queue.setdefault(connection.client, {})[connection] = None
        # If the limit has fallen, the queue shrinks a little with each new read, and not in one long turn.
        max_bytes = max(self._max_waiting_bytes, self.waiting_bytes - 2 * reservation.request_bytes)
        while self.waiting_bytes > max_bytes:
            # Refuse a read of the busiest client. If the new read were refused, one client could have the reads of all
            # others refused.
            of_client = max(self._queue.values(), key=lambda queue: sum(read.waiting_bytes for read in queue))
            busiest = max(of_client, key=lambda read: read.waiting_bytes)
            error = RPCError(Code.RESOURCE_EXHAUSTED, "twistedkv: too many reads are waiting; send fewer at a time")
            self._refuse(next(reversed(busiest.waiting)), caused_by("pending_reads", error))
        self._grant()

    def _dequeue(self, reservation: ReadReservation) -> None:
        connection = reservation.connection
        del connection.waiting[reservation]
        connection.waiting_bytes -= reservation.request_bytes
        self.waiting_bytes -= reservation.request_bytes
        if not connection.waiting:
            queue = self._queue[connection.client]
            del queue[connection]
            if not queue:
                del self._queue[connection.client]

    def _in_turn(self) -> Iterator[_Connection]:
        """The connections with waiting reads; the first has the next turn."""
        for queue in self._queue.values():
            yield from queue

    def _refuse(self, reservation: ReadReservation, error: KVError) -> None:
        if reservation.phase is _Phase.WAITING and reservation.turn is not None:
            self._dequeue(reservation)
            self._end(reservation)
            reservation.turn.errback(error)

    def _grant(self) -> None:
        """Give memory to the reads that wait for it, as far as there is room."""
        if self._is_granting or self._stopped:  # A read may end at once, which re-enters this method.
            return
        self._is_granting = True
        try:
            while self._grant_one():
                pass
        finally:
            self._is_granting = False
        self._schedule_poll()

    def _grant_one(self) -> bool:
        """Give memory to the next read; returns whether that was possible. Running reads come first."""
        self._is_full = True
        for reservation in self._growing:
            if self._has_room(reservation):
                del self._growing[reservation]
                self._hold(reservation, reservation.running_bytes)
                _wake(reservation)
                return True
        if self._growing:
            return False
        for connection in self._in_turn():
            reservation = next(iter(connection.waiting))
            if not connection.has_room(reservation):
                continue
            if not self._has_room(reservation):
                return False  # If later reads could overtake this one, the largest reads would never begin.
            queue = self._queue[connection.client] = self._queue.pop(connection.client)
            queue[connection] = queue.pop(connection)
            self._dequeue(reservation)
            self._begin(reservation)
            _wake(reservation)
            return True
        self._is_full = False
        return False

    # --- running -----------------------------------------------------------------------------------

    def _has_room(self, reservation: ReadReservation) -> bool:
        return self._held.has_room(reservation, reservation.running_bytes, self.limit_bytes)

    def _begin(self, reservation: ReadReservation) -> None:
        reservation.phase = _Phase.RUNNING
        reservation.connection.running += 1
        self._hold(reservation, reservation.running_bytes)

    def _hold(self, reservation: ReadReservation, size_bytes: int) -> None:
        self._held.set(reservation, size_bytes)
        reservation.connection.held.set(reservation, size_bytes)

    def _end(self, reservation: ReadReservation) -> None:
        connection = reservation.connection
        reservation.phase = _Phase.ENDED
        self._held.discard(reservation)
        connection.held.discard(reservation)
        connection.blocked_bytes -= reservation.blocked_bytes
        if not connection.unread:
            self._too_slow.pop(connection, None)
        if not (connection.waiting or connection.held.sizes):
            del self._connections[connection.key], connection.sender.listeners[connection]

    # --- unread ------------------------------------------------------------------------------------

    def _keep_unread(self, reservation: ReadReservation) -> None:
        call, connection = reservation.call, reservation.connection
        if not connection.unread:
            connection.checked_poll = self._polls
        earlier_part = connection.unread.get(call)
        if earlier_part is not None:  # A stream continues only when its client has read the earlier part.
            connection.read_bytes += connection.held.sizes[earlier_part]
            self._end(earlier_part)
        reservation.phase = _Phase.UNREAD
        connection.unread[call] = reservation
        self._hold(reservation, reservation.request_bytes + call.unsent_bytes)
        self._note_activity(connection)

    def _note_activity(self, connection: _Connection) -> None:
        connection.unmeasured = len(connection.unread)
        self._polled[connection] = None
        self._schedule_poll()

    def _schedule_poll(self) -> None:
        if self._timer is None and not self._stopped and (self._polled or (self._is_full and self._too_slow)):
            self._timer = self._clock.callLater(POLL_S, self._poll)

    def _poll(self) -> None:
        """Give other reads the memory that clients have freed, and then that of clients which are too slow."""
        self._timer = None
        self._update_limits()
        self._polls += 1
        left = POLLED_RESPONSES
        for connection in list(islice(self._polled, left)):
            left -= len(connection.unread)
            del self._polled[connection]
            if self._measure(connection):
                self._polled[connection] = None
            if left <= 0:
                break
        self._grant()
        if self._is_full:
            self._make_room()

    def _measure(self, connection: _Connection) -> bool:
        """Note what the client has read, and check its read rate. Returns whether to poll the connection again."""
        for call, reservation in list(islice(connection.unread.items(), POLLED_RESPONSES)):
            unsent_bytes = call.unsent_bytes
            size_bytes = reservation.request_bytes + unsent_bytes
            connection.read_bytes += max(connection.held.sizes[reservation] - size_bytes, 0)
            connection.unmeasured -= 1
            if not unsent_bytes:
                del connection.unread[call]
                self._end(reservation)
                continue
            connection.unread.move_to_end(call)
            self._hold(reservation, size_bytes)
            blocked_bytes = unsent_bytes if call.waits_for_client else 0
            connection.blocked_bytes += blocked_bytes - reservation.blocked_bytes
            reservation.blocked_bytes = blocked_bytes
            if not blocked_bytes:  # The size may change while the connection is not active.
                connection.unmeasured = len(connection.unread)
        if connection.read_bytes >= connection.blocked_bytes * MIN_READ_FRACTION:
            self._too_slow.pop(connection, None)
            connection.checked_poll, connection.read_bytes = self._polls, 0
        elif self._polls - connection.checked_poll >= READ_RATE_POLLS:
            self._too_slow[connection] = None
            connection.checked_poll, connection.read_bytes = self._polls, 0
        return bool(connection.unread) and (connection.unmeasured > 0 or connection not in self._too_slow)

    def _make_room(self) -> None:
        """Discard the responses of clients that are too slow, the largest first, until no read waits for the pool."""
        left = POLLED_RESPONSES
        for connection in sorted(self._too_slow, key=lambda connection: connection.held.total_bytes, reverse=True):
            if not (self._is_full and left):
                return
            unread = [connection.unread.popitem()[1] for _ in range(min(len(connection.unread), left))]
            left -= len(unread)
            for reservation in unread:
                self._end(reservation)
            for reservation in unread:
                reservation.call.peer.report("unread_responses", "ended a read", "the client reads too slowly")
                reservation.call.abandon()
            self._grant()


class ReadMemory:
    """All memory that the reads of one member may hold.

    Attributes:
        views: the memory that each open RangeStream may keep for its revision; see
            :mod:`twistedkv.api.services.rangestream`. The account leaves it out, because the store has the same data.
    """

    def __init__(self, clock: IReactorTime, account: MemoryAccount) -> None:
        self.account = account
        self.limit = account.limit.hard
        self.tiny = ReadPool(clock, account, lambda: TINY_READS_BYTES)
        self.small = ReadPool(clock, account, lambda: SMALL_READS_BYTES)
        self.large = ReadPool(clock, account, lambda: LARGE_READS_BYTES)
        self.views = HeldSizes[Call]()
        self._leave_account = account.add(
            Part.RESPONSES, lambda: self.tiny.size_bytes + self.small.size_bytes + self.large.size_bytes
        )

    def reserve(self, call: ReadCall, size_bytes: int) -> ReadReservation:
        """See :meth:`ReadPool.reserve`."""
        pool = self.small if size_bytes <= SMALL_READ_BYTES else self.large
        return (self.tiny if size_bytes <= TINY_READ_BYTES else pool).reserve(call, size_bytes)

    def check(self, response_bytes: int) -> None:
        """Raise ResponseTooLargeError unless a response of this counted size fits now."""
        if response_bytes > self.limit.margin_bytes and not self.limit.has_room(response_bytes):
            raise ResponseTooLargeError

    def check_possible(self, response_bytes: int) -> None:
        """Like :meth:`check`, but keep nothing for writes, and always admit the share of one read.

        Memory that the allocator keeps for reuse is measured as used. So a response may exceed the free memory by an
        eighth of the limit; :func:`within_memory` ends it if it does not fit.
        """
        limit = self.limit
        if response_bytes > limit.max_read_bytes and response_bytes > limit.free_bytes() + limit.size_bytes // 8:
            raise ResponseTooLargeError

    def guarded[T](self, reservation: ReadReservation, steps: Steps[T]) -> Steps[T]:
        """The steps of a read, which end with ResponseTooLargeError if it is large and the memory is running out.

        This covers what no count shows in advance, such as the memory for sorting or for the keys of an old revision.
        """
        return within_memory(self.limit, steps, lambda: reservation.wanted_bytes) if self.limit.is_limited else steps

    def run[T](
        self, call: ReadCall, estimate: Callable[[], int], read: Callable[[ReadReservation], Steps[T]]
    ) -> Steps[T]:
        """Run a read when it has its turn.

        Args:
            estimate: returns the bytes that the read would need now.
            read: returns its steps. The last one should send the response, so that it counts as unread.
        """
        reservation = self.reserve(call, estimate())
        try:
            if reservation.turn is not None:
                yield reservation.turn
                yield from reservation.grow(estimate())
            return (yield from self.guarded(reservation, read(reservation)))
        finally:
            reservation.pool.release(reservation)

    def stop(self) -> None:
        """Cancel the timers, and fail the reads that wait."""
        self.tiny.stop()
        self.small.stop()
        self.large.stop()
        leave_account, self._leave_account = self._leave_account, lambda: None
        leave_account()


def within_memory[T](limit: MemoryLimit, steps: Steps[T], size: Callable[[], int]) -> Steps[T]:
    """Run ``steps``, but raise ResponseTooLargeError if their ``size`` in bytes is large and the memory runs out."""
    margin_bytes, reserve_bytes, most_free_bytes = limit.margin_bytes, limit.reserve_bytes(size()), 0
    with closing(steps):
        try:
            awaited = next(steps)
            while True:
                if size() > margin_bytes:
                    free_bytes = limit.free_bytes()
                    most_free_bytes = max(most_free_bytes, free_bytes)
                    # A member may have had little free memory before, and the read may need none of it.
                    if free_bytes <= min(reserve_bytes, most_free_bytes // 2):
                        raise ResponseTooLargeError
                try:
                    answer = yield awaited
                except Exception as error:
                    awaited = steps.throw(error)
                else:
                    awaited = steps.send(answer)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]


def _wake(reservation: ReadReservation, error: KVError | None = None) -> None:
    """End the wait of a read, which may run before this returns."""
    turn, reservation.turn = reservation.turn, None
    if turn is None:
        return
    if error is None:
        turn.callback(None)
    else:
        turn.errback(error)
