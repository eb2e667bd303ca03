"""Collects requests during a reactor iteration, proposes them to Raft as one batch, and handles their timeouts.

Without a leader, requests are kept until there is one or until they time out. For those that were proposed to a former
leader, see :mod:`twistedkv.server.core.lostproposals`.

Source: etcd ``server/etcdserver/v3_server.go`` (processInternalRaftRequestOnce, parseProposeCtxErr) and ``server.go``
(configure).
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import (
    ConnectionLostTimeoutError,
    KVError,
    LeaderChangedError,
    LeaderFailureTimeoutError,
    NoSpaceError,
    NotLeaderError,
    RequestTimeoutError,
    RequestTooLargeError,
    StoppedError,
    TooManyRequestsError,
)
from twistedkv.pb.encode import varint, varint_of_id
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.pb.rpc_pb2 import AlarmRequest, PutRequest
from twistedkv.protocols.limitlog import caused_by
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ProposalDropped, Role
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.lostproposals import LostProposals
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.writequeues import WriteQueues
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.sizelimit import ALWAYS_FITS_BYTES, SizeLimit
from twistedkv.server.persistence.sweeper import CompactionSweeper, PhysicalCompaction
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.waiters import DecodedRequest, DeferredWaiter, RequestWaiters, Waiter
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.members import Membership
from twistedkv.state.operations import Transaction
from twistedkv.state.v2.requests import ValueSet, encode_entry, is_v2_entry

MAX_PENDING_BYTES = 64 << 20  # New requests are refused while those not proposed yet exceed this size.
MAX_WAITING_BYTES = 128 << 20  # The same limit for all requests without an answer, including those sent to the leader.
# The maximum size of the requests proposed at once. A batch can exceed Raft's limits by its own size.
MAX_BATCH_BYTES = 4 << 20
# The maximum size of a v2 request. Go accepts forms of 10 MiB, and etcd has no other limit.
V2_MAX_BYTES: Final = 12 << 20

# The limit on unapplied entries (etcd server/etcdserver/v3_server.go, maxGapBetweenApplyAndCommitIndex).
_MAX_UNAPPLIED = 5_000
_FEW_WRITES_BYTES: Final = 32 << 10  # However small these writes are, they do not fill the log.
_LARGE_BYTES: Final = 512  # A decoded transaction can take 16 times its size.
_HEADER_TAG: Final = varint(100 << 3 | 2)  # InternalRaftRequest.header
# These are indexed by the length of the ID.
_HEADER_STARTS: Final = tuple(_HEADER_TAG + bytes((size + 1, 0x08)) for size in range(11))

_log = Logger(__name__)


@dataclass(kw_only=True, eq=False)
class ProposalQueue:
    """The client requests and membership changes that this member proposes.

    Args:
        new_id: creates request ids, each greater than the one before.
        wake: makes the drive loop call :meth:`propose_pending` soon.
        v2_refusal: returns the error for v2 requests if the cluster cannot take them now, otherwise None.
        can_bind: returns whether proposals to the current leader can be bound to its term.
        time_field: returns the end of a new entry; see :mod:`twistedkv.state.entrytime`.
    """

    node: RaftNode
    peers: PeerTransport
    membership: Membership
    waiters: RequestWaiters
    new_id: Callable[[], int]
    clock: IReactorTime
    timeout_s: float
    election_s: float
    limit_bytes: int
    database_limit: SizeLimit
    metrics: Metrics
    wake: Callable[[], None]
    v2_refusal: Callable[[], KVError | None]
    can_bind: Callable[[], bool]
    time_field: Callable[[], bytes]

    def __post_init__(self) -> None:
        self._time: bytes | None = None  # The time in new entries. It is read once for each batch or tick.
        self._has_v2 = False  # Whether _pending contains v2 requests.
        self._pending: dict[int, bytes] = {}  # Encoded requests that are not proposed yet, by ascending id.
        self.pending_bytes = 0  # The total size of _pending.
        # The ids of the requests that are only valid while this member leads, each with its term.
        self._leader_only: dict[int, int] = {}
        self._lost = LostProposals(
            waiters=self.waiters, clock=self.clock, election_s=self.election_s, metrics=self.metrics
        )
        self._leader_since_s = 0.0
        self._changes: deque[ConfChange] = deque()  # Membership changes without an answer.
        self._change_proposed = False  # Whether the first of _changes is proposed.

    @property
    def has_pending(self) -> bool:
        """Whether there is anything to propose."""
        return bool(self._pending or (self._changes and not self._change_proposed))

    def add(
        self,
        body: bytes,
        waiter: Waiter[bytes],
        *,
        leading: bool = False,
        decoded: PutRequest | Transaction | None = None,
    ) -> None:
        """Add a request. ``waiter`` gets the answer when it is applied, or an error.

        Args:
            body: the request as an encoded field of ``InternalRaftRequest``: tag, length, message.
            leading: whether only the leader may make this request. It fails if this member is not the leader, and it is
                never forwarded or repeated: a leader that was paused may not know its successor yet, which would accept
                the request as a client's.
            decoded: the same request, if it is a put or a transaction. Then its entry need not be decoded when it is
                applied.
        """
        request_id = self._admit(waiter, leading)
        if request_id:
            number = varint_of_id(request_id)
            if (time := self._time) is None:
                time = self._time = self.time_field()
            data = b"".join((body, _HEADER_STARTS[len(number)], number, time))
            # The time does not count against the limit, which is then the same as in etcd.
            self._enqueue(request_id, data, self.limit_bytes + len(time), waiter, leading, decoded)

    def add_v2(
        self, fields: bytes, waiter: Waiter[Any], *, leading: bool = False, decoded: ValueSet | None = None
    ) -> None:
        """Add a request of the v2 API; otherwise like :meth:`add`.

        Args:
            fields: an encoded ``etcdserverpb.Request`` without an id.
            waiter: gets the :class:`~twistedkv.state.v2.events.V2Event`, or None for a ``SYNC`` request.
            decoded: the same request, if it only sets a value.
        """
        request_id = self._admit(waiter, leading)
        if request_id:
            self._has_v2 = True
            self._enqueue(request_id, encode_entry(request_id, fields), V2_MAX_BYTES, waiter, leading, decoded)

    def _admit(self, waiter: Waiter[Any], leading: bool) -> int:
        """Return an id for a new request, or tell ``waiter`` why it is refused and return 0."""
        if leading and self.node.role is not Role.LEADER:
            waiter.fail(NotLeaderError())
            return 0
        # The leader's own requests are few and small. If clients could crowd them out, no lease would expire.
        if not leading and (self.pending_bytes > MAX_PENDING_BYTES or self.waiters.size_bytes > MAX_WAITING_BYTES):
            waiter.fail(caused_by("pending_writes", TooManyRequestsError()))
            return 0
        return self.new_id()

    def _enqueue(
        self,
        request_id: int,
        data: bytes,
        limit_bytes: int,
        waiter: Waiter[Any],
        leading: bool,
        decoded: DecodedRequest | None = None,
    ) -> None:
        if len(data) > limit_bytes or (len(data) > ALWAYS_FITS_BYTES and not self._can_be_stored(data)):
            waiter.fail(caused_by("request_size", RequestTooLargeError()))
            return
        self.pending_bytes += len(data)
        self._pending[request_id] = data
        if leading:
            self._leader_only[request_id] = self.node.term
            self.waiters.add(request_id, waiter, self.clock.seconds())  # Without its data, it cannot be repeated.
        else:
            self.waiters.add(request_id, waiter, self.clock.seconds(), data, decoded)

    def _can_be_stored(self, data: bytes) -> bool:
        # The record of a v2 event also has the previous value, which may be just as large.
        return self.database_limit.admits(2 * len(data) if is_v2_entry(data) else len(data))

    def change_members(self, change: ConfChange) -> Deferred[None]:
        """Add a membership change. The Deferred fires when this member has applied it.

        Changes are proposed one at a time, because Raft ignores a second one before the first is applied. The Deferred
        fails with a KVError if the change is refused or times out.
        """
        waiter = DeferredWaiter[bytes]()
        change.id = self.new_id()
        self.waiters.add(change.id, waiter, self.clock.seconds())
        self._changes.append(change)

        def ended(result: Any) -> Any:
            if self._changes[0] is change:
                self._change_proposed = False
            self._changes.remove(change)
            if self._changes:
                self.wake()
            return None if isinstance(result, bytes) else result

        return waiter.deferred.addBoth(ended)

    def propose_pending(self) -> None:
        """Propose everything that Raft accepts now."""
        self._time = None
        self._note_term()
        if self._leader_only:
            self._fail_leader_only()
        if self._lost.undecided and self._lost.may_repeat_any:
            return
        while self._has_v2 and self.node.leader and (refusal := self.v2_refusal()):
            self._refuse_v2(refusal)  # Refusing lets further writes leave their queues.
        try:
            while self.pending_bytes > MAX_BATCH_BYTES:
                self._propose_oldest()
            if self._pending:
                self._propose_all()
        except ProposalDropped:
            # There is no leader, a leadership transfer is running, or too many entries are not applied. Try again
            # later.
            return
        if self._changes and not self._change_proposed and not self.node.change_is_pending:
            # While another change is pending, the leader would ignore this one, and its client would time out.
            try:
                self.node.propose_conf_change(self._changes[0])
            except ProposalDropped:
                return
            self._change_proposed = True

    def _propose(self, batch: dict[int, bytes]) -> None:
        bound = self.can_bind()
        self.node.propose(list(batch.values()), bound=bound)
        if not bound:
            self._lost.never_repeat_up_to(next(reversed(batch)))

    def _propose_all(self) -> None:
        self._propose(self._pending)
        self._pending, self.pending_bytes = {}, 0
        self._leader_only.clear()
        self._has_v2 = False

    def _propose_oldest(self) -> None:
        """Propose as many requests as fit into ``MAX_BATCH_BYTES``; at least one."""
        batch: dict[int, bytes] = {}
        size_bytes = 0
        for request_id, data in self._pending.items():
            if batch and size_bytes + len(data) > MAX_BATCH_BYTES:
                break
            batch[request_id] = data
            size_bytes += len(data)
        self._propose(batch)
        self.pending_bytes -= size_bytes
        for request_id in batch:
            del self._pending[request_id]
            self._leader_only.pop(request_id, None)

    def _fail_leader_only(self) -> None:
        """Fail the leader-only requests of terms in which this member no longer leads."""
        node = self.node
        now = node.term if node.role is Role.LEADER else None
        for request_id in [request_id for request_id, term in self._leader_only.items() if term != now]:
            self._drop(request_id, LeaderChangedError())

    def _refuse_v2(self, refusal: KVError) -> None:
        """Fail the v2 requests that are not proposed yet."""
        self._has_v2 = False
        for request_id in [request_id for request_id, data in self._pending.items() if is_v2_entry(data)]:
            self._drop(request_id, refusal)

    def _drop(self, request_id: int, error: KVError) -> None:
        """Fail a request that is not proposed yet. Does nothing if it has expired."""
        self.pending_bytes -= len(self._pending.pop(request_id, b""))
        self._leader_only.pop(request_id, None)
        waiter = self.waiters.take(request_id)
        if waiter is not None:
            waiter.fail(error)

    def leader_began(self) -> None:
        """Report that a new leader is known."""
        self._leader_since_s = self.clock.seconds()

    def _note_term(self) -> None:
        if self._lost.term != self.node.term:
            self._lost.term_changed(self.node.term, self._proposed())

    def _proposed(self) -> list[int]:
        """The ids of the requests and membership changes that are proposed and have no answer, ascending."""
        waiting = {change.id for change in islice(self._changes, int(self._change_proposed), None)}
        waiting.update(self._pending)
        return [request_id for request_id in self.waiters if request_id not in waiting]

    def term_began(self, term: int) -> None:
        """Repeat or fail the requests that were lost with earlier leaders.

        Called when a leader's first entry is applied. By then, all requests that its log has from earlier terms are
        answered.
        """
        self._note_term()
        repeated = self._lost.term_began(term, is_planned=self.node.term_is_planned)
        if repeated:
            _log.info("repeating the proposals that a former leader did not commit: {count}", count=len(repeated))
            self._pending = repeated | self._pending
            self.pending_bytes += sum(map(len, repeated.values()))
            self._has_v2 = any(map(is_v2_entry, self._pending.values()))
        self._lost.expire()
        if self.has_pending:
            self.wake()

    def restored(self, term: int) -> None:
        """Report that a snapshot has replaced the state. ``term`` is that of its last entry."""
        self._lost.never_repeat_up_to(max(self._proposed(), default=0))
        self.term_began(term)

    def fail_all(self, error: KVError) -> None:
        """Fail all requests, because this member stops."""
        for waiter in self.waiters.empty():
            waiter.fail(error)

    def expire(self) -> None:
        """Fail the requests that have timed out, with the most likely reason."""
        now_s, self._time = self.clock.seconds(), None
        self._lost.expire()
        expired = self.waiters.expired(now_s)
        if not expired:
            return
        for request_id, _ in expired:
            self.pending_bytes -= len(self._pending.pop(request_id, b""))  # The request may not be proposed yet.
            self._leader_only.pop(request_id, None)
        for _, waiter in expired:
            self.metrics.proposals_failed += 1
            waiter.fail(self._timeout_error(now_s))

    def _timeout_error(self, now_s: float) -> KVError:
        """The most likely reason why a request timed out just now; etcd ``v3_server.go``, parseProposeCtxErr."""
        began_s = now_s - self.timeout_s
        elected_s, leader, me = self._leader_since_s, self.node.leader, self.node.config.id

        def is_connected(member: int) -> bool:
            since_s = self.peers.active_since(member)
            return member == me or (since_s is not None and since_s <= began_s)

        if elected_s - 2 * self.election_s < began_s < elected_s:
            return LeaderFailureTimeoutError()
        if not leader:
            return RequestTimeoutError()
        voters = [voter.id for voter in self.membership.voters()]
        good = sum(map(is_connected, voters)) > len(voters) // 2 if leader == me else is_connected(leader)
        return RequestTimeoutError() if good else ConnectionLostTimeoutError()


def is_far_behind(raft_log: RaftLog, applier: Applier) -> bool:
    """Whether so many entries are not applied that the member takes no more writes."""
    return min(raft_log.committed, raft_log.durable_commit) - applier.applied_index > _MAX_UNAPPLIED


@dataclass(kw_only=True, eq=False)
class Proposer:
    """Accepts requests, unless the member is stopped, overloaded or out of disk space."""

    proposals: ProposalQueue
    write_queues: WriteQueues
    raft_log: RaftLog
    applier: Applier
    sweeper: CompactionSweeper
    writer: WALWriter
    lifecycle: Lifecycle
    reads: ReadIndexQueue
    may_be_ahead: Callable[[], bool]  # Whether this member may apply an entry before its leader has committed it.

    def propose(
        self,
        body: bytes,
        waiter: Waiter[bytes],
        *,
        leading: bool = False,
        decoded: PutRequest | Transaction | None = None,
    ) -> None:
        """Propose a request, in its client's turn; see :meth:`ProposalQueue.add`."""
        if len(body) > _LARGE_BYTES and self.write_queues.memory.limit.is_limited:
            decoded = None  # Under a memory limit, decoding it again is better than keeping its decoded form.
        # The first parts of both conditions save several calls for most requests.
        queues, is_behind = self.write_queues, self.raft_log.committed - self.applier.applied_index > _MAX_UNAPPLIED
        is_busy = is_behind or queues.held_bytes or queues.waiters.size_bytes > _FEW_WRITES_BYTES
        if (is_busy or queues.contention.was_shared) and queues.takes(waiter):
            queues.add(waiter, len(body), partial(self.propose, body, leading=leading, decoded=decoded))
        elif not (is_behind or self.lifecycle.stopped or self.writer.failure) or self._takes_more(waiter):
            self.proposals.add(body, waiter, leading=leading, decoded=decoded)
            self.lifecycle.wake()

    def propose_request(self, request: InternalRaftRequest, *, leading: bool = False) -> Deferred[bytes]:
        """Like :meth:`propose`, for administrative requests: returns a Deferred of the encoded response.

        Raises:
            google.protobuf.message.DecodeError: the request has unknown fields that are nested too deeply for an entry.
        """
        waiter = DeferredWaiter[bytes]()
        body = request.SerializeToString()
        InternalRaftRequest.FromString(body)
        self.propose(body, waiter, leading=leading)
        # A member that has not applied a login holds the calls with its token, and a listing changes nothing.
        if request.HasField("authenticate") or (request.HasField("alarm") and request.alarm.action == AlarmRequest.GET):
            return waiter.deferred
        return waiter.deferred.addCallback(self.after_leader)

    def after_leader[T](self, result: T) -> Deferred[T]:
        """Return the result of an applied request once the leader has committed it, too.

        Members check permissions, quotas and alarms without a read index, so the leader must know a change of these
        before its client does. A read request follows this member's acknowledgement of the entry on the same stream.
        """
        return self.reads.catch_up().addCallback(lambda _: result) if self.may_be_ahead() else succeed(result)

    def propose_v2(
        self, fields: bytes, waiter: Waiter[Any], *, leading: bool = False, decoded: ValueSet | None = None
    ) -> None:
        """Propose a request of the v2 API; see :meth:`ProposalQueue.add_v2`."""
        if self.write_queues.takes(waiter):
            self.write_queues.add(
                waiter, len(fields), partial(self.propose_v2, fields, leading=leading, decoded=decoded)
            )
        elif self._takes_more(waiter):
            self.proposals.add_v2(fields, waiter, leading=leading, decoded=decoded)
            self.lifecycle.wake()

    def propose_compaction(self, body: bytes, waiter: Waiter[bytes]) -> None:
        """Propose a compaction. A physical one is answered after its rows are deleted."""
        request = InternalRaftRequest.FromString(body).compaction
        self.propose(body, PhysicalCompaction(self.sweeper, request.revision, waiter) if request.physical else waiter)

    def change_members(self, change: ConfChange) -> Deferred[None]:
        """Propose a membership change; see :meth:`ProposalQueue.change_members`."""
        if self.lifecycle.stopped:
            return fail(StoppedError())
        done = self.proposals.change_members(change)
        self.lifecycle.wake()
        return done

    def _takes_more(self, waiter: Waiter[Any]) -> bool:
        """Whether another request is accepted now. If not, ``waiter`` gets the error."""
        if self.lifecycle.stopped:
            waiter.fail(StoppedError())
        elif is_far_behind(self.raft_log, self.applier):
            waiter.fail(caused_by("unapplied_entries", TooManyRequestsError()))
        elif self.writer.failure and self.writer.full:
            waiter.fail(NoSpaceError())
        else:
            return True
        return False
