"""Callers that wait for a log entry or an index to be applied."""

from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any, Final, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import KVError, RequestTimeoutError
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.state.apply import Applier
from twistedkv.state.operations import Transaction
from twistedkv.state.v2.requests import ValueSet

DecodedRequest = PutRequest | Transaction | ValueSet
"""What this member has kept of a request that it proposed, so that it need not decode the log entry."""

_NOBODY: Final = (None, 0.0, b"")


class Waiter[T](Protocol):
    """Waits for the log entry of a proposal to be applied by this member. Exactly one of the methods is called, once.

    The result is the encoded response with its header (``Waiter[bytes]``) or, for the v2 keys API, an event
    (``Waiter[V2Event]``). A client's gRPC call is passed as the waiter of its own proposal, because
    :class:`twistedkv.protocols.rpc.Call` has this interface. That saves an object and a call for each request.
    """

    @property
    def is_cancelled(self) -> bool:
        """Whether the client has stopped waiting. If the proposal is then lost, it is not repeated."""

    def reply(self, result: T, /) -> None:
        """The entry was applied."""

    def fail(self, error: BaseException) -> None:
        """The proposal was rejected, or its outcome is unknown."""


class DeferredWaiter[T]:
    """A waiter that fires a Deferred."""

    def __init__(self) -> None:
        self.deferred: Deferred[T] = Deferred()
        self.reply = self.deferred.callback
        self.fail = self.deferred.errback

    @property
    def is_cancelled(self) -> bool:
        """See :class:`Waiter`."""
        return self.deferred.called


class RequestWaiters:
    """The waiters by request id, oldest first. v2 and v3 requests never share an id."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self.size_bytes = 0  # The size of the entries of all waiters.
        # Each waiter with its deadline and its entry. The deadlines ascend.
        self._waiters: dict[int, tuple[Waiter[Any], float, bytes]] = {}
        # The ids and decoded requests, by the data of their log entries.
        self._decoded: dict[bytes, tuple[int, DecodedRequest]] = {}

    def __len__(self) -> int:
        return len(self._waiters)

    def __iter__(self) -> Iterator[int]:
        return iter(self._waiters)

    def __contains__(self, request_id: int) -> bool:
        return request_id in self._waiters

    def add(
        self,
        request_id: int,
        waiter: Waiter[Any],
        now_s: float,
        data: bytes = b"",
        decoded: DecodedRequest | None = None,
    ) -> None:
        """Add a waiter, whose timeout starts at ``now_s``.

        Args:
            data: the data of the log entry. Without it, the request is never proposed again.
            decoded: the request in that entry, for :meth:`decoded`.
        """
        self._waiters[request_id] = (waiter, now_s + self._timeout_s, data)
        self.size_bytes += len(data)
        if decoded is not None:
            self._decoded[data] = (request_id, decoded)

    def take(self, request_id: int) -> Any:
        """Remove and return the :class:`Waiter`; None if another member proposed the request, or it has timed out."""
        waiter, _, data = self._waiters.pop(request_id, _NOBODY)
        self.size_bytes -= len(data)
        self._decoded.pop(data, None)
        return waiter

    def decoded(self, data: bytes) -> tuple[int, DecodedRequest] | None:
        """The id and the request in a log entry with this data; None if it has to be decoded."""
        return self._decoded.get(data) if self._decoded else None

    def expired(self, now_s: float) -> list[tuple[int, Waiter[Any]]]:
        """Remove and return the waiters whose deadline has passed, with their request ids."""
        late: list[tuple[int, Waiter[Any]]] = []
        for request_id, (waiter, deadline_s, _) in self._waiters.items():
            if deadline_s > now_s:
                break
            late.append((request_id, waiter))
        for request_id, _ in late:
            self.take(request_id)
        return late

    def awaited_data(self, request_id: int) -> bytes:
        """The data that was added with a waiter; empty if the waiter is removed or cancelled."""
        waiter, _, data = self._waiters.get(request_id, _NOBODY)
        return b"" if waiter is None or waiter.is_cancelled else data

    def empty(self) -> list[Waiter[Any]]:
        """Remove and return all waiters."""
        waiters, self._waiters, self._decoded = self._waiters, {}, {}
        self.size_bytes = 0
        return [waiter for waiter, *_ in waiters.values()]


class _IndexWaiter(NamedTuple):
    applied_index: int
    number: int  # Callbacks for the same index run in the order they were added.
    deadline_s: float
    reached: Callable[[], None]
    fail: Callable[[KVError], None]


class ApplyWait:
    """Callbacks by the log index they wait for. Source: etcd ``pkg/wait/wait_time.go``."""

    def __init__(self, applier: Applier, clock: IReactorTime, timeout_s: float) -> None:
        self._applier = applier
        self._clock = clock
        self._timeout_s = timeout_s
        self._heap: list[_IndexWaiter] = []
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._heap)

    def when_applied(self, index: int, reached: Callable[[], None], fail: Callable[[KVError], None]) -> None:
        """Call ``reached`` when the entry at ``index`` is applied, perhaps immediately, or ``fail`` after a timeout."""
        if index <= self._applier.applied_index:
            reached()
        else:
            deadline_s = self._clock.seconds() + self._timeout_s
            heappush(self._heap, _IndexWaiter(index, next(self._numbers), deadline_s, reached, fail))

    def until_applied(self, index: int) -> Deferred[None]:
        """Like :meth:`when_applied`, but returns a Deferred, which may be cancelled."""
        done: Deferred[None] = Deferred()
        self.when_applied(index, lambda: done.callback(None), done.errback)
        return done

    def applied(self, index: int) -> None:
        """Run and remove the callbacks for all indexes up to ``index``."""
        heap = self._heap
        while heap and heap[0].applied_index <= index:
            heappop(heap).reached()

    def expire(self) -> None:
        """Fail the waiters that have timed out. Otherwise they would pile up at a member that applies nothing."""
        now_s = self._clock.seconds()
        late = [waiter for waiter in self._heap if waiter.deadline_s <= now_s]
        if late:
            self._heap[:] = [waiter for waiter in self._heap if waiter.deadline_s > now_s]
            heapify(self._heap)
        for waiter in late:
            waiter.fail(RequestTimeoutError())
