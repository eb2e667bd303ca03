"""Reads keys for clients. A service says which ranges it reads, and this module enforces these rules:

- **Permission and data belong to the same revision.** A read looks at the store only after its last wait for a turn,
  and its caller is identified and checked in the same step.
- **Its memory is limited**; see :mod:`twistedkv.server.core.readmemory`.
- **It ends, whatever is compacted meanwhile**, because the sweeper waits for it. So a read must never wait for its
  client: a stream makes a read for each part.
- **A missing row is never blamed on the wrong cause.** As no compaction has deleted it, either a snapshot has replaced
  the database, or the database is corrupt.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, cast

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.python.failure import Failure

from twistedkv.api.access import Identify
from twistedkv.errors import CompactedError, NoDatabaseError
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.rpc import Call
from twistedkv.scheduling.fairness import Client, ContentionDetector, FairQueue
from twistedkv.scheduling.slices import Steps, asking, at_once
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.readmemory import ReadMemory, ReadReservation
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.sweeper import CompactionSweeper, installed_in
from twistedkv.server.replies import with_database
from twistedkv.state.apply import Applier
from twistedkv.state.operations import Operation
from twistedkv.storage.backend import Backend, DamagedError
from twistedkv.storage.mvcc.fetching import LOOKUP_KEYS, Lookup, RevisionGoneError, RowsGoneError, StorageQuery
from twistedkv.storage.mvcc.sizes import bytes_to_read

# Lookups of about this many keys share one call of the storage thread, which delays writes and other reads.
SHARED_KEYS = LOOKUP_KEYS
# While other clients use the member, one client may have only this many long queries on the storage thread.
CLIENT_QUERIES = 2
_QUICK_RANGES: Final = 4  # The size of this many ranges is estimated at once, unless they are at old revisions.


@dataclass(frozen=True, slots=True)
class MemoryRequest:
    """A read yields this to wait until it may hold ``size_bytes``, if its response is larger than the data it read."""

    size_bytes: int


class _Read[T](NamedTuple):
    """The arguments of :meth:`ReadRunner.read`."""

    call: Call
    ranges: Sequence[RangeRequest]
    begin: Callable[[], Steps[T]]
    request: Operation


@dataclass(kw_only=True, eq=False)
class ReadRunner:
    """Runs the reads of all clients of a member."""

    applier: Applier
    database: MemberDatabase
    identify: Identify
    memory: ReadMemory
    slicer: Slicer
    sweeper: CompactionSweeper

    def __post_init__(self) -> None:
        self._lookups = _Lookups(self.database)
        self._scans = _Scans(self.database, self.slicer.contention)

    def check(self, call: Call, ranges: Sequence[RangeRequest]) -> None:
        """Raise a KVError unless the caller may read these ranges now. The read must follow before other code runs."""
        auth = self.applier.auth
        if not auth.enabled:
            return
        if call.caller.revision != auth.revision:  # Users or roles have changed since the call began.
            call.caller = self.identify(call)
        for key_range in ranges:
            self.applier.checks.range(call.caller, key_range)

    def read[T](
        self, call: Call, ranges: Sequence[RangeRequest], begin: Callable[[], Steps[T]], request: Operation = None
    ) -> Deferred[T]:
        """Run a read in slices when it has its turn, and fire with its result. The Deferred can be cancelled.

        Args:
            ranges: all that the read may look at.
            begin: returns the steps of the read. The first step must take what the read needs of the current state.
                The last step should send the response, so that it counts as unread. It may be called again if a
                snapshot replaces the state.
            request: its response is counted if the estimate is too large for the memory limit, or turns out too low.
        """
        store = self.applier.store
        read = _Read(call, ranges, begin, request)
        if len(ranges) <= _QUICK_RANGES and not any(0 < each.revision < store.revision for each in ranges):
            return self._reserve(at_once(bytes_to_read(store, ranges)), read)
        # The estimate takes a turn, too. Otherwise a burst would wait in the slicer's queue, which has no limit.
        reservation = self.memory.reserve(call, 0)
        estimate = self._in_turn(reservation, call, lambda: bytes_to_read(store, ranges))
        estimate.addBoth(_release, reservation, has_response=False)
        return estimate.addCallback(self._reserve, read)

    def _reserve[T](self, size_bytes: int, read: _Read[T]) -> Deferred[T]:
        reservation = self.memory.reserve(read.call, size_bytes)
        steps = partial(self._read, read, reservation, reservation.turn is not None)
        return self._in_turn(reservation, read.call, steps).addBoth(_release, reservation)

    def _in_turn[T](self, reservation: ReadReservation, call: Call, steps: Callable[[], Steps[T]]) -> Deferred[T]:
        if reservation.turn is None:
            return self.slicer.run(steps(), call.client)
        return reservation.turn.addCallback(lambda _: self.slicer.run(steps(), call.client))

    def _read[T](self, read: _Read[T], reservation: ReadReservation, has_waited: bool) -> Steps[T]:
        call, ranges, begin, request = read
        if has_waited:
            yield from reservation.grow((yield from bytes_to_read(self.applier.store, ranges)))
        limit, check_size = self.memory.limit, None
        if not limit.is_limited:
            request = None
        elif reservation.wanted_bytes > limit.max_read_bytes:
            check_size = self.memory.check
        while True:
            applied_index = self.applier.applied_index
            self.check(call, ranges)
            pin = self.sweeper.pin()
            queries = _Queries(self._lookups, self._scans, reservation, call.client)
            try:
                if request is not None and check_size is not None:
                    counting = asking(self.applier.executor.response_bytes(request, call.is_json), queries.ask)
                    check_size((yield from self.memory.guarded(reservation, counting)))
                    request = None
                    continue  # The permissions may have changed meanwhile.
                if request is not None:
                    queries.max_bytes = reservation.wanted_bytes + limit.margin_bytes
                return (yield from self.memory.guarded(reservation, asking(begin(), queries.ask)))
            except _UnderestimatedError:
                check_size = self.memory.check_possible
                continue
            except RevisionGoneError:
                raise CompactedError from None
            except RowsGoneError:
                pass
            finally:
                self.sweeper.unpin(pin)
            yield from self._check_replaced(applied_index)

    def _check_replaced(self, applied_index: int) -> Steps[None]:
        """Raise unless a snapshot has replaced the state since ``applied_index``, so that the read can begin again."""
        query = StorageQuery(partial(_snapshot_after, applied_index=applied_index), revision=0)
        installed = yield _ask(self.database, query)
        if installed > self.applier.applied_index:  # The database has the snapshot, but loading it has failed so far.
            raise NoDatabaseError


def _release[T](result: T, reservation: ReadReservation, *, has_response: bool = True) -> T:
    reservation.pool.release(reservation, has_response=has_response)
    return result


class _UnderestimatedError(Exception):
    """A read needs far more than its estimate, which does not know the values of old revisions."""


@dataclass(eq=False, slots=True)
class _Queries:
    """Answers the queries of one read, and reserves memory for them if the read turns out larger than estimated."""

    lookups: _Lookups
    scans: _Scans
    reservation: ReadReservation
    client: Client
    asked_bytes: int = 0
    max_bytes: int = 0  # Unless this is 0, a read that asks for more ends with _UnderestimatedError.

    def ask(self, query: StorageQuery | MemoryRequest) -> Steps[Any]:
        if isinstance(query, MemoryRequest):
            return (yield from self.reservation.grow(query.size_bytes))
        self.asked_bytes += query.size_bytes
        if 0 < self.max_bytes < self.asked_bytes:
            raise _UnderestimatedError
        yield from self.reservation.grow(self.asked_bytes)
        return (yield (self.lookups if isinstance(query.run, Lookup) else self.scans).ask(query, self.client))


class _Scans:
    """Runs the long queries of all reads.

    The storage thread takes calls in order, so each client may only have a few queries there at a time.
    """

    def __init__(self, database: MemberDatabase, contention: ContentionDetector) -> None:
        self._database = database
        self._contention = contention
        self._turns: dict[Client, DeferredSemaphore] = {}

    def ask(self, query: StorageQuery, client: Client) -> Deferred[Any]:
        """Fires with the result of the query. The Deferred can be cancelled."""
        # While the database accepts no writes, a query that needs a write would hold a turn and block the queries that
        # do not.
        if not self._contention.is_shared or self._database.needs_write(query):
            return _ask(self._database, query)
        turns = self._turns.setdefault(client, DeferredSemaphore(CLIENT_QUERIES))

        def ended(result: Any) -> Any:
            if turns.tokens == turns.limit and self._turns.get(client) is turns:
                del self._turns[client]
            return result

        def fail_waiting(failure: Failure) -> Failure:
            # Fail them here. Otherwise each would fail at once in its turn and start the next, until the stack
            # overflows.
            while failure.check(NoDatabaseError) and turns.waiting:
                turns.waiting.pop().errback(NoDatabaseError())
            return failure

        return turns.run(lambda: _ask(self._database, query).addErrback(fail_waiting)).addBoth(ended)


class _Lookups:
    """Runs the lookups of all reads. Those that arrive during a call of the storage thread share the next one.

    With a call for each, a read would wait for the round trips of all earlier ones. And the two threads would pass the
    interpreter lock back and forth during every statement, which costs several times as much as a local statement.
    """

    def __init__(self, database: MemberDatabase) -> None:
        self._database = database
        self._waiting: dict[Deferred[Any], StorageQuery] = {}
        # The keys of _waiting in a fair order. Cancelled ones stay in this queue.
        self._turns: FairQueue[Deferred[Any]] = FairQueue()
        self._is_running = False

    def ask(self, query: StorageQuery, client: Client) -> Deferred[Any]:
        """Fires with the result of the query. The Deferred can be cancelled."""
        answer: Deferred[Any] = Deferred(self._forget)
        self._waiting[answer] = query
        self._turns.append(client, answer)
        if not self._is_running:
            self._is_running = True
            Deferred.fromCoroutine(self._run())
        return answer

    def _forget(self, cancelled: Deferred[Any]) -> None:
        self._waiting.pop(cancelled, None)

    async def _run(self) -> None:
        while queries := self._next_queries():
            lookups = [cast(Lookup, query.run) for query in queries.values()]
            together = StorageQuery(partial(_run_all, lookups), max(query.revision for query in queries.values()))
            try:
                results = await _ask(self._database, together)
            except Exception:
                results = [Failure()] * len(queries)
            for answer, result in zip(queries, results, strict=True):
                if not answer.called:  # Otherwise it was cancelled.
                    answer.callback(result)
        self._is_running = False

    def _next_queries(self) -> dict[Deferred[Any], StorageQuery]:
        queries: dict[Deferred[Any], StorageQuery] = {}
        keys = 0
        while self._turns and keys < SHARED_KEYS:
            answer = self._turns.popleft()
            if answer in self._waiting:
                queries[answer] = self._waiting.pop(answer)
                keys += len(cast(Lookup, queries[answer].run).wanted)
        return queries


def _run_all(lookups: Sequence[Lookup], backend: Backend) -> list[Any]:
    """The result of each lookup, with one call of each ``find``. Blocks."""
    wanted: dict[Callable[..., Any], dict[Any, None]] = {}
    for lookup in lookups:
        wanted.setdefault(lookup.find, {}).update(dict.fromkeys(lookup.wanted))
    found = {find: find(items.keys(), backend) for find, items in wanted.items()}
    return [found[lookup.find] for lookup in lookups]


def _ask(database: MemberDatabase, query: StorageQuery) -> Deferred[Any]:
    return with_database(database, partial(database.ask_for_client, query))


def _snapshot_after(backend: Backend, applied_index: int) -> int:
    """The index of the snapshot that explains a missing row. Blocks.

    Raises:
        DamagedError: no snapshot explains it. On the storage thread, this error starts the repair.
    """
    installed = installed_in(backend)
    if installed <= applied_index:
        raise DamagedError("the database is damaged: the row of a key is missing")
    return installed
