"""Applies committed entries to the replicated state, in order, and answers the requests waiting for them.

Most entries are small, need only data in memory, and are applied immediately. Later entries wait while a large one is
prepared and answered in slices, while one reads from the database, and while the database or the truncation of the
WAL is too far behind. A long queue is applied over several turns. Raft limits its size, because it takes no new entries
while too many are not applied (:data:`twistedkv.raft.state.MAX_BACKLOG_BYTES`).
"""

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import Code, CompactedError, InvariantError, KVError, RequestTimeoutError, RPCError
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.scheduling.slices import Steps, asking
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.events import MemberEvents
from twistedkv.server.core.readmemory import ResponseTooLargeError, within_memory
from twistedkv.server.metrics.metrics import ApplyLabels, Metrics
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.waiters import RequestWaiters
from twistedkv.state.apply import Applier
from twistedkv.state.operations import Transaction
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.large import is_large
from twistedkv.state.v2.requests import ValueSet, decode_entry
from twistedkv.storage.backend import BackendError, DatabaseUnavailableError, UnreadableError
from twistedkv.storage.mvcc.fetching import StorageQuery

# The fields with requests in InternalRaftRequest, and their names in etcd's metrics, such as ``DeleteRange``.
_OPERATIONS: Final = {
    field.name: field.name.title().replace("_", "")
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.message_type is not None and field.name != "header"
}
RETRY_S: Final = 1.0  # The delay before a retry after the database was unavailable.
_TRUNCATION_CHECK_S: Final = 0.5
# etcd applies this limit to each entry (server/etcdserver/apply.go, warnApplyDuration). Here it applies to a batch.
_SLOW_APPLY_S: Final = 0.1
_RESPONSE_DROPPED: Final = (
    "twistedkv: the request was carried out at revision {revision}, but its response does not fit in the member's "
    "memory; the previous values can be read at the revision before"
)
_MERGED_SLICES: Final = 5
_ENDED: Final = object()
_PUT: Final = ApplyLabels("v3", "Put", True)
_TXN: Final = ApplyLabels("v3", "Txn", True)
_COMPACTION: Final = ApplyLabels("v3", "Compaction", True)
_V2_SET: Final = ApplyLabels("v2", "PUT", True)

_log = Logger(__name__)


@dataclass(kw_only=True, eq=False)
class ApplyQueue:
    """The queue of committed entries that are not applied yet.

    Args:
        write_batch: entered when entries are applied after a pause.
        slicer: a slicer only for this queue, so that writes do not wait behind the slices of many reads.
    """

    applier: Applier
    waiters: RequestWaiters
    header: HeaderEncoder
    write_batch: WriteBatch
    clock: IReactorTime
    slicer: Slicer
    metrics: Metrics
    database: MemberDatabase
    sweeper: CompactionSweeper
    compactor: WALCompactor
    events: MemberEvents
    halt: Callable[[Failure], None]

    def __post_init__(self) -> None:
        self.last_batch_s = 0.0  # The duration of the last batch. Timing each entry would add 2 to 3 µs to a put.
        # A progress counter. It grows with each batch, and with each slice or database read of an entry that has
        # several.
        self.steps = 0
        # The counts of applied requests that are not in the metrics yet.
        self._applied: dict[ApplyLabels, int] = defaultdict(int)
        self._entries: deque[Entry] = deque()
        self._holds: list[tuple[Deferred[None], Deferred[None]]] = []  # The result of each hold(), and its argument.
        self._paused = self._is_adding = False
        self._continuing: Deferred[None] = succeed(None)
        self._last_error = RepeatedError()

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_paused(self) -> bool:
        """Whether new entries have to wait: for the next slice, or for the database."""
        return self._paused

    def stop(self) -> None:
        """Apply nothing more, not even the rest of an entry."""
        self.interrupt()
        self._paused = True
        self.slicer.stop()

    def add(self, entries: Sequence[Entry]) -> None:
        """Append entries to the queue, and apply them immediately unless it is paused."""
        self._entries.extend(entries)
        if not self._paused:
            self._is_adding = True
            pause = self._apply_some()
            self._is_adding = False
            if pause is not None:
                self._pause(pause)

    def hold(self, until: Deferred[None]) -> Deferred[None]:
        """Pause the queue between two entries until ``until`` fires.

        The returned Deferred fires when the pause begins.
        """
        held: Deferred[None] = Deferred()
        self._holds = [(hold, end) for hold, end in self._holds if not hold.called]  # This drops the cancelled holds.
        self._holds.append((held, until))
        # A reply may call this method from within add(), which then pauses the queue itself.
        if not self._paused and not self._is_adding:
            self._pause(_next_slice())
        return held

    def interrupt(self) -> None:
        """Drop all entries, also one that is being prepared, because a snapshot replaces them."""
        self._entries.clear()
        self._continuing.cancel()
        self._paused = self.applier.is_applying = False
        self._grant_holds()

    def _pause(self, pause: Steps[None]) -> None:
        self._paused = True
        self._continuing = self.slicer.run(self._continue(pause)).addErrback(self._failed)

    def _grant_holds(self) -> list[Deferred[None]]:
        holds, self._holds = self._holds, []
        for held, _ in holds:
            held.callback(None)
        return [until for _, until in holds]

    def _continue(self, pause: Steps[None] | None) -> Steps[None]:
        while pause is not None:
            yield from self._counting(pause)
            for until in self._grant_holds():  # noqa: UP028 - a list cannot be sent the results
                yield until
            if self.database.behind:
                self._notify(complete=False)
                yield self.database.flush()
            while self.compactor.behind:
                self._notify(complete=False)  # This starts the truncation, or repeats one that has failed.
                if self.compactor.behind:
                    yield deferLater(self.clock, _TRUNCATION_CHECK_S)
            with self.write_batch:
                pause = self._apply_some()
        self._paused = False

    def _counting(self, steps: Steps[None]) -> Steps[None]:
        """Run ``steps``, and count them in :attr:`steps`."""
        resume: Callable[[Any], Any] = steps.send
        result: Any = None
        with closing(steps):
            while True:
                self.steps += 1
                try:
                    awaited = resume(result)
                except StopIteration:
                    return
                try:
                    resume, result = steps.send, (yield awaited)
                except Exception as error:
                    resume, result = steps.throw, error

    def _failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self.halt(failure)

    def _apply_some(self) -> Steps[None] | None:
        """Apply entries for one slice. Returns what has to be done before the next ones; None if all are applied."""
        applier, entries, events, timer = self.applier, self._entries, self.events, self.slicer.timer
        pause = None
        self.steps += 1
        began_s = timer()
        until_s = began_s + self.slicer.budget_s
        while entries:
            entry = entries.popleft()
            steps = self._apply(entry)
            if applier.applied_index == entry.index:
                events.entry_applied(len(entry.data))
            if steps is not None and next(steps, _ENDED) is not _ENDED:
                pause = steps
                break
            if timer() >= until_s:
                break
        self.last_batch_s = timer() - began_s
        if self.last_batch_s > _SLOW_APPLY_S:
            self.metrics.slow_applies += 1
        self._notify(complete=pause is None and not entries)
        if pause is None and (entries or self._holds or self.database.behind or self.compactor.behind):
            return _next_slice()
        return pause

    def _notify(self, complete: bool) -> None:
        if self._applied:
            self._count_applied()
        self.database.changed()
        self.events.batch_applied(complete=complete)

    def _apply(self, entry: Entry) -> Steps[None] | None:
        """Apply one entry and answer its waiter, or return the steps that do so. The first step waits for nothing."""
        applier = self.applier
        if entry.type is not EntryType.NORMAL:
            applier.applied_index, applier.applied_term = entry.index, entry.term
            self._apply_conf_change(entry)
            return None
        if not entry.data:
            applier.applied_index = entry.index
            if entry.term != applier.applied_term:
                applier.applied_term = entry.term
                self.events.term_began(entry.term)
            return None
        request: InternalRaftRequest | PutRequest | Transaction
        known = None if applier.is_restricted else self.waiters.decoded(entry.data)
        if known is not None:
            request_id, found = known
            if isinstance(found, ValueSet):
                applier.applied_index, applier.applied_term = entry.index, entry.term
                return self._apply_v2(request_id, found, _V2_SET)
            request = found
            labels = _TXN if isinstance(request, Transaction) else _PUT
        else:
            decoded = self._decode(entry)
            if not isinstance(decoded, InternalRaftRequest):
                labels = ApplyLabels("v2", decoded.Method, True)
                if is_large(decoded, applier.v2, self.slicer.size):
                    return self._commit_v2(entry, decoded, labels)
                applier.applied_index, applier.applied_term = entry.index, entry.term
                return self._apply_v2(decoded.ID, decoded, labels)
            request_id, request, labels = decoded.header.ID, decoded, _labels_of(decoded)
        times = self.database.times
        if not entry.data.endswith(times.endings):
            times.enter(entry.data)
        # Set before the waiter is answered: an answer may cause a flush, whose batch records the applied index.
        before = applier.applied_index, applier.applied_term
        applier.applied_index, applier.applied_term = entry.index, entry.term
        try:
            result = applier.apply(request)
        except KVError as error:
            self._refuse(request_id, labels, error)
            return None
        if type(result) is not ApplyResult:
            applier.applied_index, applier.applied_term = before
            return self._commit(entry, request_id, labels, result)  # type: ignore[arg-type]
        answering = self._answer(request_id, labels, result)
        if labels is _COMPACTION:
            self.sweeper.sweep()
        return answering

    def _commit(self, entry: Entry, request_id: int, labels: ApplyLabels, steps: Steps[ApplyResult]) -> Steps[None]:
        """Run the steps of an entry.

        The entry counts as applied in the turn of the last step, which makes the change.
        """
        applier = self.applier
        applier.is_applying = True
        result: ApplyResult | KVError
        try:
            result = yield from asking(steps, self._ask)
        except KVError as error:
            result = error
        applier.is_applying = False
        applier.applied_index, applier.applied_term = entry.index, entry.term
        self.events.entry_applied(len(entry.data))
        if isinstance(result, KVError):
            self._refuse(request_id, labels, result)
        elif (answering := self._answer(request_id, labels, result)) is not None:
            yield from answering

    def _refuse(self, request_id: int, labels: ApplyLabels, error: KVError) -> None:
        self._applied[labels._replace(success=isinstance(error, CompactedError))] += 1
        if self.applier.store.changed:
            raise InvariantError(f"entry {self.applier.applied_index} failed half-way") from error
        waiter = self.waiters.take(request_id)
        if waiter is not None:
            waiter.fail(error)

    def _answer(self, request_id: int, labels: ApplyLabels, result: ApplyResult) -> Steps[None] | None:
        """Reply to the waiter of an applied entry, or return the steps that do so.

        Only the member that has the waiter encodes a response.
        """
        self._applied[labels] += 1
        revision, body = result
        if type(body) is not bytes:
            return self._answer_later(request_id, revision, body) if request_id in self.waiters else None  # type: ignore[arg-type]
        waiter = self.waiters.take(request_id)
        if waiter is not None:
            waiter.reply(self.header.field(revision, self.events.term) + body)
        return None

    def _answer_later(self, request_id: int, revision: int, body: Steps[list[bytes]]) -> Steps[None]:
        """Build a response in steps, and reply to the waiter.

        Later entries wait for this, because a compaction could delete the rows that it reads.
        """
        yield
        self._notify(complete=False)
        header = self.header.field(revision, self.events.term)
        try:
            parts = [header, *(yield from self._while_awaited(request_id, body))]
        except ResponseTooLargeError, MemoryError:  # Other requests have taken the memory since it was proposed.
            if (waiter := self.waiters.take(request_id)) is not None:
                waiter.fail(RPCError(Code.RESOURCE_EXHAUSTED, _RESPONSE_DROPPED.format(revision=revision)))
            return
        except BackendError as error:  # One cause is a full disk, on which the index by key cannot be completed.
            _log.error("cannot read the response to a change that was made: {error}", error=error)
            if (waiter := self.waiters.take(request_id)) is not None:
                waiter.fail(RequestTimeoutError())  # Any other error would say that nothing has changed.
            return
        waiter = self.waiters.take(request_id)
        if hasattr(waiter, "reply_parts"):
            waiter.reply_parts(parts)
        elif waiter is not None:
            waiter.reply(b"".join(parts))

    def _while_awaited(self, request_id: int, body: Steps[list[bytes]]) -> Steps[list[bytes]]:
        """Build the parts of a response. Returns an empty list as soon as the request has timed out."""
        answer, asked_bytes, limit = None, 0, self.database.memory
        if limit.is_limited:
            body = within_memory(limit, body, lambda: asked_bytes)
        while request_id in self.waiters:
            try:
                query = body.send(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            asked_bytes += 0 if query is None else query.size_bytes
            answer = (yield) if query is None else (yield from self._ask(query, lambda: request_id in self.waiters))
        return []

    def _ask(self, query: StorageQuery, is_needed: Callable[[], bool] = lambda: True) -> Steps[Any]:
        """Read from the database. All attempts together count as one step, because a failed attempt is no progress."""
        yield
        return (yield Deferred.fromCoroutine(self._ask_until_answered(query, is_needed)))

    async def _ask_until_answered(self, query: StorageQuery, is_needed: Callable[[], bool]) -> Any:
        """Repeat a query while the database or its disk is unavailable.

        An entry must not fail, because other members apply it.
        """
        while is_needed():
            try:
                answer = await self.database.ask(query)
            except (DatabaseUnavailableError, UnreadableError) as error:
                if self._last_error.is_new(error):
                    _log.error("cannot apply changes until the database is back: {error}", error=error)
                await deferLater(self.clock, RETRY_S)
            else:
                self._last_error.clear()
                return answer
        return None

    def _apply_v2(self, request_id: int, request: Request | ValueSet, labels: ApplyLabels) -> Steps[None] | None:
        try:
            event = self.applier.apply_v2(request)
        except V2Error as error:
            self._applied[labels._replace(success=False)] += 1
            waiter = self.waiters.take(request_id)
            if waiter is not None:
                waiter.fail(error)
            return None
        return self._answer_v2(request_id, labels, event)

    def _commit_v2(self, entry: Entry, request: Request, labels: ApplyLabels) -> Steps[None]:
        """Like :meth:`_commit`, for an entry that removes very many nodes."""
        applier = self.applier
        if len(applier.store.batch.records) + len(applier.v2.changed) > _MERGED_SLICES * self.slicer.size.items:
            yield
            # Otherwise the entry's last step would have to merge its records with all the unflushed ones.
            yield self.database.flush()
        event = yield from applier.apply_large_v2(request)
        applier.applied_index, applier.applied_term = entry.index, entry.term
        self.events.entry_applied(len(entry.data))
        yield from self._answer_v2(request.ID, labels, event) or ()

    def _answer_v2(self, request_id: int, labels: ApplyLabels, event: V2Event | None) -> Steps[None] | None:
        """Reply to the waiter. Returns the steps that notify the remaining watchers, if there are any."""
        self._applied[labels] += 1
        waiter = self.waiters.take(request_id)
        if waiter is not None:
            waiter.reply(event)
        hub = self.applier.v2.hub
        return hub.deliver_postponed() if hub.postponed else None

    def _count_applied(self) -> None:
        """Count the batch's requests, each with an equal share of its duration. Timing each would slow puts by 2%."""
        each_s = self.last_batch_s / sum(self._applied.values())
        for labels, count in self._applied.items():
            self.metrics.applied(labels, count, each_s)
        self._applied.clear()

    def _decode(self, entry: Entry) -> InternalRaftRequest | Request:
        try:
            return decode_entry(entry.data)
        except ValueError as error:
            raise InvariantError(f"entry {entry.index} cannot be carried out: {error}") from error

    def _apply_conf_change(self, entry: Entry) -> None:
        if entry.type is EntryType.CONF_CHANGE_V2:
            return  # Such an entry concerns only Raft: it has no URLs or names, and members do not propose it.
        change = ConfChange.FromString(entry.data)
        waiter = self.waiters.take(change.id)
        try:
            self.applier.apply_conf_change(change)
        except (KVError, ValueError) as error:
            if waiter is not None:
                waiter.fail(error)
        else:
            self.events.member_changed(change)
            if waiter is not None:
                waiter.reply(b"")


def _next_slice() -> Steps[None]:
    yield


def _labels_of(request: InternalRaftRequest) -> ApplyLabels:
    """The labels under which a request is counted if it succeeds."""
    if request.HasField("put"):
        return _PUT
    if request.HasField("txn"):
        return _TXN
    if request.HasField("compaction"):
        return _COMPACTION
    operation = next((name for field, name in _OPERATIONS.items() if request.HasField(field)), "unknown")
    return ApplyLabels("v3", operation, True)
