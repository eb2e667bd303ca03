"""The KV service. It checks a request, passes it to the member, and encodes the response.

Source: etcd ``server/etcdserver/api/v3rpc/key.go`` and ``quota.go``, for the order of the checks.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any

from twisted.internet.defer import Deferred

from twistedkv.api.access import when_permitted
from twistedkv.api.services.reader import ReadRunner
from twistedkv.errors import Code, RPCError, TooManyOpsError
from twistedkv.pb.encode import HeaderEncoder, prefixed
from twistedkv.pb.methods import COMPACT, DELETE_RANGE, PUT, RANGE, TXN
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from twistedkv.protocols.http2.limits import SMALL_BYTES
from twistedkv.protocols.limitlog import caused_by
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.quotas.inflight import WriteWaiter
from twistedkv.quotas.prefixes import PrefixLimits
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.slices import Steps, at_once
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.readmemory import ResponseTooLargeError
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.replies import answer_when
from twistedkv.state import responses
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import header_of
from twistedkv.state.oldreads import nest, reads_old_revision, unnest
from twistedkv.state.operations import (
    MAX_RANGES,
    Operation,
    Transaction,
    check_delete,
    check_lengths,
    check_message,
    check_put,
    check_range,
    check_txn,
    is_read_only,
    is_serializable,
    put_cost,
    txn_cost,
)
from twistedkv.state.responses import ApplyResult
from twistedkv.state.txn import ranges_read
from twistedkv.storage.mvcc.index import KeyIndex

# Tags of InternalRaftRequest's fields. The request's message is written to the log as received, without encoding it
# again. It is decoded as part of the log entry, where it is one level deeper: protobuf decodes only a limited number of
# levels, and an entry that has more would stop all members.
_PUT, _DELETE, _TXN, _COMPACTION = b"\x22", b"\x2a", b"\x32", b"\x3a"
_LARGE_TXN_BYTES = 32 << 10  # A larger transaction may have so many operations that decoding them would take too long.
_LARGE_RESPONSE_BYTES = 8 << 20  # No response reserves more room than this, so an estimate stops there.
_OLD_RANGE_BYTES = (
    128 << 10
)  # The lowest estimate for a range at an old revision, whose values the index does not know.
_TOO_LARGE = (
    "twistedkv: the response would be too large for the member's memory limit, so nothing was changed; use smaller "
    "ranges, or delete without the previous values"
)


@dataclass(kw_only=True, eq=False)
class KVService:
    """Implements the KV service: Range, Put, DeleteRange, Txn and Compact."""

    applier: Applier
    header: HeaderEncoder
    node: RaftNode
    prefixes: PrefixLimits
    proposer: Proposer
    quota: DatabaseQuota
    reader: ReadRunner
    reads: ReadIndexQueue
    max_txn_ops: int  # See twistedkv.state.operations.check_txn.

    def __post_init__(self) -> None:
        # Permissions for writes are checked again when the writes are applied. A plain put is checked only then.
        self._checks = self.applier.checks

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [
            ServerMethod(RANGE, self.range),
            ServerMethod(PUT, self.put),
            ServerMethod(DELETE_RANGE, self.delete_range),
            ServerMethod(TXN, self.txn),
            ServerMethod(COMPACT, self.compact),
        ]

    def range(self, call: Call) -> None:
        """KV.Range. A linearizable read waits until the local state is up to date."""
        request = RangeRequest.FromString(call.message)
        check_range(request)
        if self.reads.at_once or request.serializable:
            self._answer_range(call, request)
        else:
            self._when_readable(call, self._answer_range, request)

    def put(self, call: Call) -> None:
        """KV.Put."""
        body = prefixed(_PUT, call.message)
        request = InternalRaftRequest.FromString(body).put
        if self.quota.admits(put_cost(request), call):
            check_put(request)
            decoded: PutRequest | None = request
            if request.message:
                check_message(request.message)
                decoded = None  # The message is read from the entry.
            # A workload's put is checked now, because authentication may be disabled by the time it is applied.
            if self.prefixes.has_quotas or call.peer.workload:
                self._when_room(call, request, partial(self._checked_put, call, body, request, decoded))
            elif request.prev_kv:
                body += header_of(call.caller)
                self._when_room(call, request, partial(self.proposer.propose, body, call, decoded=decoded))
            else:
                self.proposer.propose(body + header_of(call.caller), call, decoded=decoded)

    def _checked_put(self, call: Call, body: bytes, request: PutRequest, decoded: PutRequest | None) -> None:
        propose = partial(self.proposer.propose, body + header_of(call.caller), decoded=decoded)
        if self.applier.auth.enabled:
            admit = partial(self.prefixes.admit, call, request, call, propose)
            when_permitted(self.reads, call, partial(self._checks.put, call.caller, request), admit)
        else:
            self.prefixes.admit(call, request, call, propose)

    def delete_range(self, call: Call) -> None:
        """KV.DeleteRange."""
        body = prefixed(_DELETE, call.message)
        request = InternalRaftRequest.FromString(body).delete_range
        check_delete(request)
        check_message(request.message)
        check = partial(self._checks.delete, call.caller, request)
        propose = partial(self._propose_delete, call, body, request)
        when_permitted(self.reads, call, check, partial(self._when_room, call, request, propose))

    def _when_room(self, call: Call, request: Operation, propose: Callable[[], None]) -> None:
        """Propose a write when its connection has room for the response, which cannot wait once it is applied."""
        size_bytes = _response_bytes(self.applier.store.index, request)
        if size_bytes > SMALL_BYTES:
            call.when_room(size_bytes, propose, is_write=True)
        else:
            propose()

    def _propose_delete(self, call: Call, body: bytes, request: DeleteRangeRequest) -> None:
        if self._may_not_fit(request):
            self._when_fitting(call, request, partial(self.proposer.propose, body + header_of(call.caller), call))
        else:
            self.proposer.propose(body + header_of(call.caller), call)

    def _may_not_fit(self, request: Operation) -> bool:
        limit = self.reader.memory.limit
        return limit.is_limited and _estimated_bytes(self.applier.store.index, request) > limit.max_read_bytes

    def _when_fitting(self, call: Call, request: Operation, propose: Callable[[], None]) -> None:
        """Count the response to a write, and propose the write if that fits in the memory limit."""

        memory = self.reader.memory
        check_size = memory.check if self._may_not_fit(request) else memory.check_possible

        def check() -> Steps[None]:
            check_size((yield from self.applier.executor.response_bytes(request, call.is_json)))

        async def check_and_propose() -> None:
            await self.reads.until_readable()  # An outdated state could select the wrong branch of a transaction.
            try:
                await self.reader.read(call, ranges_read(request) if isinstance(request, Transaction) else (), check)
            except ResponseTooLargeError:
                raise caused_by("memory", RPCError(Code.RESOURCE_EXHAUSTED, _TOO_LARGE)) from None
            if not call.done:
                propose()

        answer_when(Deferred.fromCoroutine(check_and_propose()), call, lambda _: None)

    def txn(self, call: Call) -> None:
        """KV.Txn. A transaction without writes is handled like a range."""
        body = prefixed(_TXN, call.message)
        message = InternalRaftRequest.FromString(body).txn
        max_ops = self.max_txn_ops
        if len(body) > _LARGE_TXN_BYTES and check_lengths(message, max_ops) > max(MAX_RANGES, max_ops):
            raise TooManyOpsError
        request = Transaction.of(message)
        cost = txn_cost(request)
        if cost and not self.quota.admits(cost, call):
            return
        check_txn(request, max_ops)
        if cost or not is_read_only(request):
            decoded: Transaction | None = request
            if message.message or message.continues:
                check_message(message.message)
                decoded = None  # The message is read from the entry.
            if reads_old_revision(request):
                origin = TxnRequest(message=message.message, continues=message.continues).SerializeToString()
                body = prefixed(_TXN, nest(call.message) + origin)
                InternalRaftRequest.FromString(body)  # Check that the entry can still be decoded with two more levels.
            propose = partial(self._when_room, call, request, partial(self._propose_txn, call, body, request, decoded))
            if self.applier.auth.enabled:
                when_permitted(self.reads, call, partial(self._checks.txn, call.caller, request), propose)
            else:
                propose()
            return
        call.readonly_txn = True
        if self.reads.at_once or is_serializable(request):
            self._answer_txn(call, request)
        else:
            self._when_readable(call, self._answer_txn, request)

    def _propose_txn(
        self, call: Call, body: bytes, request: Transaction, decoded: Transaction | None, fits: bool = False
    ) -> None:
        # The estimate does not know the values of old revisions.
        if not fits and self.reader.memory.limit.is_limited and (request.has_revision or self._may_not_fit(request)):
            self._when_fitting(call, request, partial(self._propose_txn, call, body, request, decoded, fits=True))
            return
        waiter: WriteWaiter = call
        if reads_old_revision(request):
            waiter, decoded = _Unnesting(call), None
        body += header_of(call.caller)
        if self.prefixes.has_quotas:
            self.prefixes.admit(call, request, waiter, partial(self.proposer.propose, body, decoded=decoded))
        else:
            self.proposer.propose(body, waiter, decoded=decoded)

    def compact(self, call: Call) -> None:
        """KV.Compact."""
        self.proposer.propose_compaction(prefixed(_COMPACTION, call.message) + header_of(call.caller), call)

    def _when_readable(self, call: Call, answer: Callable[[Call, Any], None], request: Any) -> None:
        def ready() -> None:
            if call.done:
                return
            call.readable_s = monotonic()
            try:
                answer(call, request)
            except Exception as error:  # An error such as MemoryError could stop the member if it reached the caller.
                call.fail(error)

        self.reads.when_readable(ready, call.fail)

    def _answer_range(self, call: Call, request: RangeRequest, max_bytes: int = SMALL_BYTES) -> None:
        """Respond at once if the request is for one small pair in memory, and otherwise in slices."""
        applier = self.applier
        if applier.auth.enabled:
            self.reader.check(call, (request,))
        body = applier.executor.get(request, max_bytes)
        if body is not None:
            call.reply(self.header.field(applier.store.revision, self.node.term) + body)
        elif max_bytes == SMALL_BYTES and (size_bytes := applier.executor.quick_bytes((request,))):
            call.when_room(size_bytes, partial(self._answer_range, call, request, responses.SMALL_BYTES))
        else:
            self._answer_in_slices(call, request, (request,), partial(self._respond_to_range, call, request))

    def _answer_txn(self, call: Call, request: Transaction, has_room: bool = False) -> None:
        """Respond at once if the request reads a few small pairs in memory, and otherwise in slices."""
        ranges = ranges_read(request)
        size_bytes = self.applier.executor.quick_bytes(ranges)
        if size_bytes is None:
            self._answer_in_slices(call, request, ranges, partial(self._respond_to_txn, call, request))
        elif size_bytes > SMALL_BYTES and not has_room:
            call.when_room(size_bytes, partial(self._answer_txn, call, request, has_room=True))
        else:
            self.reader.check(call, ranges)
            at_once(self._respond_to_txn(call, request))

    def _answer_in_slices(
        self, call: Call, request: Operation, ranges: Sequence[RangeRequest], begin: Callable[[], Steps[None]]
    ) -> None:
        outcome = self.reader.read(call, ranges, begin, request)
        if not call.done:
            call.on_cancel = outcome.cancel
        answer_when(outcome, call, lambda _: None)

    def _respond_to_range(self, call: Call, request: RangeRequest) -> Steps[None]:
        yield from self._respond(call, self.applier.executor.range(request))

    def _respond_to_txn(self, call: Call, request: Transaction) -> Steps[None]:
        result = yield from self.applier.executor.read_txn(request)
        yield from self._respond(call, result)

    def _respond(self, call: Call, result: ApplyResult) -> Steps[None]:
        if isinstance(result.body, bytes):
            call.reply(self.header.field(result.revision, self.node.term) + result.body)
        else:
            parts = yield from result.body
            call.reply_parts([self.header.field(result.revision, self.node.term), *parts])


def _estimated_bytes(index: KeyIndex, request: Operation) -> int:
    """The approximate size of the values that an operation returns from ranges of keys."""
    if isinstance(request, Transaction):
        return max(sum(_estimated_bytes(index, op) for op in branch) for branch in (request.success, request.failure))
    if isinstance(request, DeleteRangeRequest) and request.prev_kv:
        return index.estimate_size(request.key, request.range_end).value_bytes
    if isinstance(request, RangeRequest) and not (request.count_only or request.keys_only):
        return index.estimate_size(request.key, request.range_end, max(request.limit, 0)).value_bytes
    return 0


def _response_bytes(index: KeyIndex, request: Operation) -> int:
    """The approximate size of the pairs that a write may return. It is not exact above ``_LARGE_RESPONSE_BYTES``."""
    if type(request) is PutRequest and not request.prev_kv:
        return 0
    if type(request) is Transaction:
        return max(_branch_bytes(index, request.success), _branch_bytes(index, request.failure))
    if type(request) is RangeRequest and not request.count_only:
        size = index.estimate_size(request.key, request.range_end, max(request.limit, 0))
        size_bytes = size.key_bytes + (0 if request.keys_only else size.value_bytes)
        return max(size_bytes, _OLD_RANGE_BYTES) if request.revision > 0 else size_bytes
    if isinstance(request, PutRequest | DeleteRangeRequest) and request.prev_kv:
        size = index.estimate_size(request.key, getattr(request, "range_end", b""))
        return size.key_bytes + size.value_bytes
    return 0


def _branch_bytes(index: KeyIndex, operations: Sequence[Operation]) -> int:
    size_bytes = 0
    for operation in operations:
        size_bytes += _response_bytes(index, operation)
        if size_bytes >= _LARGE_RESPONSE_BYTES:
            break
    return size_bytes


class _Unnesting:
    """Receives the response to a transaction that was proposed inside another one, and unwraps it for the client."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self.client = call.client

    @property
    def is_cancelled(self) -> bool:
        return self._call.is_cancelled

    def fail(self, error: BaseException) -> None:
        self._call.fail(error)

    def reply(self, message: bytes) -> None:
        self._call.reply(unnest(message))

    def reply_parts(self, parts: list[bytes]) -> None:
        """Unwrap a large response without decoding it. See :func:`twistedkv.state.responses.txn_body` for its parts."""
        header, _succeeded, _inner_head, *inner = parts
        self._call.reply_parts([header, *inner])
