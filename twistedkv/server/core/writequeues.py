"""Lets writes wait for room in the log, and lets clients take turns while the log of a shared member is busy.

Entries are applied in the order of the log, so a write waits for all that were proposed before it. Therefore a client
may only have its share in the log, and its further writes wait here, in its own queue. Only this member's clients
take turns here; the leader takes the proposals of other members as they come.

The wait has no timeout as long as entries are applied. A write whose call has ended is dropped.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import Code, RequestTimeoutError, RPCError, StoppedError, TooManyRequestsError
from twistedkv.protocols.limitlog import caused_by
from twistedkv.scheduling.fairness import MEMBER, Client, ContentionDetector
from twistedkv.server.waiters import RequestWaiters, Waiter

LOG_BYTES = 32 << 20  # The limit for writes that are proposed but not applied.
SHARED_LOG_BYTES = 2 << 20  # That limit while several clients use the member. Those that wait share it equally.
SMALL_BYTES = 64 << 10  # This much of a client's writes is proposed at once, however busy the log and the database are.
MAX_HELD_BYTES = 256 << 20  # If all queued writes exceed this size, the client with the most is refused.
STALLED_S = 2.0  # Writes wait for a member that is far behind, unless it has applied nothing for this long.

# This is added to the size of each write, because even an empty write takes as long as this many bytes.
_ENTRY_BYTES: Final = 4 << 10
_WRITE_BYTES: Final = 2 << 10  # The memory of a queued write, without its request.
_CHECK_S: Final = 0.01  # While writes wait, timeouts and room in the database are checked at this interval.

Propose = Callable[[Waiter[Any]], None]


class _Write(NamedTuple):
    propose: Propose
    waiter: Waiter[Any]
    size_bytes: int
    queued_s: float

    @property
    def held_bytes(self) -> int:
        return self.size_bytes - _ENTRY_BYTES + _WRITE_BYTES


@dataclass(eq=False, slots=True)
class _Queue:
    client: Client
    writes: deque[_Write] = field(default_factory=deque)
    held_bytes: int = 0  # The size of the queued writes.
    proposed_bytes: int = 0  # The size of the writes that have left the queue, and have no answer yet.


@dataclass(kw_only=True, eq=False)
class WriteQueues:
    """The writes that wait for their client's turn.

    Args:
        waiters: the requests that are proposed.
        is_backlog_high: whether the database is so far behind that more large writes would soon pause all of them.
        is_far_behind: whether so many entries are not applied that a further write would be refused.
        timeout_s: the longest wait in a queue while nothing is applied.
    """

    contention: ContentionDetector
    waiters: RequestWaiters
    is_backlog_high: Callable[[], bool]
    is_far_behind: Callable[[], bool]
    applied_index: Callable[[], int]
    clock: IReactorTime
    timeout_s: float
    memory: MemoryAccount = field(default_factory=MemoryAccount)

    def __post_init__(self) -> None:
        self.held_bytes = 0
        self._queues: dict[Client, _Queue] = {}
        self._timer: IDelayedCall | None = None
        self._is_advancing = False
        self._applied = (-1, 0.0)  # The applied index, and when it was first seen.
        self.resize()

    @property
    def memory_bytes(self) -> int:
        """The memory of the queued and the proposed writes, without their calls and their entries."""
        return self.held_bytes + self.waiters.size_bytes

    def resize(self) -> None:
        """Follow the account. Small keys take several times the size of their write, so the log gets little of it."""
        self._limit_bytes, self._max_bytes = LOG_BYTES, self.memory.room_bytes
        if (limit := self.memory.limit.hard).is_limited:
            room_bytes = self.memory_bytes + self.memory.free_bytes
            self._limit_bytes = min(LOG_BYTES, limit.max_write_bytes, max(room_bytes // 8, SHARED_LOG_BYTES))
            self._max_bytes = max(room_bytes // 2, limit.max_write_bytes)

    def takes(self, waiter: Waiter[Any]) -> bool:
        """Whether the write of this waiter has to go through :meth:`add`. A member's own writes never do."""
        return (bool(self._queues) or self._is_busy() or self._is_full()) and client_waiting(waiter) != MEMBER

    def add(self, waiter: Waiter[Any], size_bytes: int, propose: Propose) -> None:
        """Call ``propose`` with a waiter when it is the client's turn, perhaps at once, or fail ``waiter``."""
        client = client_waiting(waiter)
        queue = self._queues.get(client)
        if queue is None:
            queue = self._queues[client] = _Queue(client)
        write = _Write(propose, waiter, size_bytes + _ENTRY_BYTES, self.clock.seconds())
        queue.writes.append(write)
        self._count(queue, write.held_bytes)
        self._advance(queue)
        while self.held_bytes > MAX_HELD_BYTES or (self.held_bytes and self.memory_bytes > self._max_bytes):
            longest = max(self._queues.values(), key=lambda queue: queue.held_bytes)
            self._refuse(longest, longest.writes.pop(), caused_by("pending_writes", TooManyRequestsError()))

    def stop(self) -> None:
        """Fail the writes that wait."""
        for queue in list(self._queues.values()):
            while queue.writes:
                self._refuse(queue, queue.writes.pop(), StoppedError())
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def answered(self, queue: _Queue, size_bytes: int) -> None:
        """Record that a proposed write of ``queue`` was answered, and propose the next ones."""
        queue.proposed_bytes -= size_bytes
        self._advance(queue)

    def _log_bytes(self) -> int:
        return self.waiters.size_bytes + len(self.waiters) * _ENTRY_BYTES

    def _is_busy(self) -> bool:
        return (self._log_bytes() > SHARED_LOG_BYTES or self.is_backlog_high()) and self.contention.is_shared

    def _is_full(self) -> bool:
        return self._log_bytes() > self._limit_bytes or (self.is_far_behind() and self._stalled_s() < STALLED_S)

    def _stalled_s(self) -> float:
        """For how long nothing has been applied, as far as that was observed."""
        index, now_s = self.applied_index(), self.clock.seconds()
        if index != self._applied[0]:
            self._applied = (index, now_s)
        return now_s - self._applied[1]

    def _waited_s(self, write: _Write) -> float:
        """The part of the wait that counts towards the timeout."""
        return min(self.clock.seconds() - write.queued_s, self._stalled_s())

    def _advance(self, queue: _Queue) -> None:
        """Propose what the client may have in the log now."""
        if not self._is_advancing:  # A proposal that is refused at once re-enters this method.
            self._is_advancing = True
            try:
                while queue.writes and self._has_turn(queue):
                    write = queue.writes.popleft()
                    if has_ended(write.waiter):
                        self._refuse(queue, write, RPCError(Code.CANCELLED, "context canceled"))
                    elif (
                        self._waited_s(write) > self.timeout_s / 2
                    ):  # Earlier writes have timed out, and so would this.
                        self._refuse(queue, write, RequestTimeoutError())
                    else:
                        self._count(queue, -write.held_bytes)
                        queue.proposed_bytes += write.size_bytes
                        write.propose(_Proposed(self, queue, write))
            finally:
                self._is_advancing = False
        self._schedule_or_remove(queue)

    def _has_turn(self, queue: _Queue) -> bool:
        is_small = queue.proposed_bytes + queue.writes[0].size_bytes <= SMALL_BYTES
        may_pass = is_small and self.waiters.size_bytes <= 2 * self._limit_bytes  # There may be thousands of clients.
        if self._is_full() and (not may_pass or self.is_far_behind()):
            return False
        if is_small or not self.contention.is_shared:
            return True
        return queue.proposed_bytes * len(self._queues) < SHARED_LOG_BYTES and not self.is_backlog_high()

    def _schedule_or_remove(self, queue: _Queue) -> None:
        if queue.writes:
            if self._timer is None:
                self._timer = self.clock.callLater(_CHECK_S, self._check)
        elif not queue.proposed_bytes and self._queues.get(queue.client) is queue:
            del self._queues[queue.client]

    def _check(self) -> None:
        self._timer = None
        for queue in sorted(self._queues.values(), key=lambda queue: queue.writes[0].queued_s if queue.writes else 0):
            while queue.writes and self._waited_s(queue.writes[0]) >= self.timeout_s:
                self._refuse(queue, queue.writes.popleft(), RequestTimeoutError())
            self._advance(queue)

    def _refuse(self, queue: _Queue, write: _Write, error: Exception) -> None:
        self._count(queue, -write.held_bytes)
        if not queue.writes:
            self._schedule_or_remove(queue)
        write.waiter.fail(error)

    def _count(self, queue: _Queue, size_bytes: int) -> None:
        queue.held_bytes += size_bytes
        self.held_bytes += size_bytes


class _Proposed:
    """Passes on the answer to a write, and gives its place in the log to the next one of its queue.

    It has no ``client``, so the write does not get queued again.
    """

    __slots__ = ("_queue", "_queues", "_size_bytes", "_waiter")

    def __init__(self, queues: WriteQueues, queue: _Queue, write: _Write) -> None:
        self._queues = queues
        self._queue = queue
        self._waiter = write.waiter
        self._size_bytes = write.size_bytes

    @property
    def is_cancelled(self) -> bool:
        return self._waiter.is_cancelled

    def reply(self, result: Any, /) -> None:
        self._queues.answered(self._queue, self._size_bytes)
        self._waiter.reply(result)

    def reply_parts(self, parts: list[bytes]) -> None:
        if hasattr(self._waiter, "reply_parts"):
            self._queues.answered(self._queue, self._size_bytes)
            self._waiter.reply_parts(parts)
        else:
            self.reply(b"".join(parts))

    def fail(self, error: BaseException) -> None:
        self._queues.answered(self._queue, self._size_bytes)
        self._waiter.fail(error)


def has_ended(waiter: Waiter[Any]) -> bool:
    """Whether the call of a write has ended. A change through the HTTP API or v2 goes on without its client."""
    return bool(getattr(waiter, "done", False))


def client_waiting(waiter: Waiter[Any]) -> Client:
    """The client that has sent a write. The waiters of clients, such as calls, have the attribute ``client``."""
    return getattr(waiter, "client", MEMBER)
