"""Carries out a plan.

Each transaction requires that its keys are unchanged since the preview, so it can safely be sent again after a lost
response. Transactions are sent one at a time, so a plan that stops has changed exactly its first keys.
"""

import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import Code, KVError, LeaseNotFoundError, NoSpaceError, RPCError
from twistedkv.keyspace.plans.access import PermissionProbe
from twistedkv.keyspace.plans.outcome import TransactionProbe
from twistedkv.keyspace.plans.plan import ENTRY_BYTES, Plan
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.deferreds import all_of
from twistedkv.text.printable import printable

TIMEOUT_S: Final = 30.0  # How long to retry while the cluster does not answer, such as during an election.
_PAUSE_S: Final = 0.5  # The pause between two attempts.


class PlanStoppedError(RPCError):
    """Something has changed since the plan was made. The earlier transactions remain."""

    def __init__(self, done: int, count: int, reason: str) -> None:
        changed = f"only {done:,} of {count:,} keys were changed" if done else "nothing was changed"
        super().__init__(Code.ABORTED, f"{changed}: {reason} in the meantime")


class UncertainError(RPCError):
    """It is not known whether the last transaction was applied. The receipt has its keys, so an undo covers them."""

    def __init__(self, done: int, count: int, doubtful: int, cause: KVError) -> None:
        changed = f"{done:,} of {count:,} keys were changed, and perhaps {doubtful:,} more"
        super().__init__(Code.UNAVAILABLE, f"{changed}: {cause}; repeat the change to see what is left")


@dataclass(eq=False, slots=True)
class PlanReceipt:
    """The record of what a plan has changed so far. It has no values, because the history has them.

    Attributes:
        revision: the revision at which the written keys had their former values. It says nothing about the keys in
            ``created``.
        last_revision: the revision of the last transaction.
        written: the :func:`digest` of each key's new value and lease; None if the key was deleted.
        created: the written keys that did not exist before.
        partners: see :class:`Plan`.
    """

    revision: int
    partners: dict[bytes, tuple[bytes, ...]]
    last_revision: int = 0
    written: dict[bytes, bytes | None] = field(default_factory=dict)
    created: set[bytes] = field(default_factory=set)

    @property
    def size_bytes(self) -> int:
        """About how much memory the receipt takes."""
        entries = len(self.written) + len(self.created) + len(self.partners)
        return sum(map(len, self.written)) + sum(map(len, self.partners)) + entries * ENTRY_BYTES


def digest(value: bytes, lease: int = 0) -> bytes:
    """The hash that stands for a value and its lease in a receipt."""
    return blake2b(value, digest_size=12, salt=lease.to_bytes(8, signed=True)).digest()


@dataclass(frozen=True, slots=True)
class _Commit:
    """A transaction that was applied.

    Attributes:
        deleted: the number of keys that each range had, by its start; empty if the response was lost.
    """

    revision: int
    deleted: Mapping[bytes, int]


class PlanExecutor:
    """Applies a plan once.

    Args:
        keeps_receipt: False leaves the keys out of the receipt, so that the memory does not grow with them.
        message: the reason for the change, for the history.

    Attributes:
        done: the number of keys that were changed. It lacks keys that somebody else has deleted first.
    """

    def __init__(self, channel: Channel, plan: Plan, *, keeps_receipt: bool = True, message: bytes = b"") -> None:
        self._channel = channel
        self._plan = plan
        self._keeps_receipt = keeps_receipt
        self._message = message
        self._granted: dict[int, int] = {}  # The IDs of the granted leases, by the time at which they end.
        self.done = 0
        self.receipt = PlanReceipt(plan.revision, plan.partners)

    async def transactions(self) -> AsyncGenerator[None]:
        """Change the keys, and yield after each transaction. The caller may stop there.

        Raises:
            PlanStoppedError: a key or a lease has changed.
            UncertainError: the cluster has stopped answering.
            KVError: the server has refused a transaction, for example because the quota is full.
        """
        plan, receipt = self._plan, self.receipt
        if not plan.parts:
            return
        # If no server can be reached, this fails at once, and it is certain that nothing was changed.
        count_request = pb.RangeRequest(key=plan.units.request(range(1)).compare[0].key, count_only=True)
        earlier = (await self._channel.unary(methods.RANGE, count_request)).header.revision
        await self._check_room(count_request.key)
        first_revision = 0
        for part in plan.parts:
            request, runs = plan.units.request(part), plan.units.runs(part)
            request.message, request.continues = self._message, first_revision
            await self._grant_leases(request)
            commit = await self._commit(request, runs, earlier)
            # Use a later revision than that of the preview, so that a compaction since then does no harm.
            if not first_revision:
                first_revision = commit.revision
                receipt.revision = max(commit.revision - 1, plan.revision)
            earlier = receipt.last_revision = commit.revision
            self.done += self._count(request) - len(runs)
            self._record(request)
            await self._record_runs(runs, commit)
            yield

    def _count(self, request: pb.TxnRequest) -> int:
        """The number of operations, of which a key that moves has one; see :attr:`Plan.count`."""
        return (
            sum(op.HasField("request_put") for op in request.success) if self._plan.partners else len(request.success)
        )

    async def _check_room(self, writable: bytes) -> None:
        """Refuse a message that would stop the plan half way. The planner leaves no room beside a single unit."""
        sizes = [self._plan.units.request_bytes(part) for part in self._plan.parts[1:] if len(part) == 1]
        extra_bytes = pb.TxnRequest(message=self._message).ByteSize()
        if (
            sizes
            and extra_bytes
            and not await PermissionProbe(self._channel, 0).fits(max(sizes) + extra_bytes, writable)
        ):
            raise RPCError(Code.INVALID_ARGUMENT, "nothing was changed: the largest value needs a shorter message")

    async def _grant_leases(self, request: pb.TxnRequest) -> None:
        """Give the keys that expire their leases. Keys that expire at the same time share one."""
        ends_s = self._plan.ends_s
        puts = [op.request_put for op in request.success if ends_s and op.request_put.key in ends_s]
        earliest_s = math.ceil(time.monotonic()) + 1  # The time may have passed since the key was read.
        put_ends_s = [max(ends_s[put.key], earliest_s) for put in puts]
        missing_s = sorted(set(put_ends_s) - self._granted.keys())
        await all_of([Deferred.fromCoroutine(self._grant(end_s)) for end_s in missing_s])
        for put, end_s in zip(puts, put_ends_s, strict=True):
            put.lease = self._granted[end_s]

    async def _grant(self, end_s: int) -> None:
        grant = pb.LeaseGrantRequest(TTL=math.ceil(end_s - time.monotonic()))
        self._granted[end_s] = (await self._retrying(partial(self._channel.unary, methods.LEASE_GRANT, grant))).ID

    async def _commit(self, request: pb.TxnRequest, runs: Mapping[bytes, Sequence[bytes]], earlier: int) -> _Commit:
        """Apply a transaction exactly once."""
        probe = TransactionProbe(self._channel, request, self._plan.revision)
        try:
            commit = await self._send(request)
        except KVError as error:
            # etcd may apply the transaction that exceeds the quota, and still answer with this error.
            # Source: etcdserver/apply/quota.go, quotaApplierV3.Txn
            is_full = isinstance(error, NoSpaceError)
            if not (is_full or _may_have_happened(error)):
                raise
            settle = partial(_find_commit, probe) if is_full else partial(self._send_again, request, probe)
            try:
                commit = await self._retrying(partial(settle, earlier))
            except KVError as cause:
                self._record(request)
                for run in runs.values():
                    self._record_deleted(run)
                doubtful = self._count(request) - len(runs) + sum(map(len, runs.values()))
                raise UncertainError(self.done, self._plan.count, doubtful, cause) from None
            if is_full and commit is None:
                raise
        if commit is None:
            raise PlanStoppedError(self.done, self._plan.count, await self._obstacle(request, probe))
        return commit

    async def _send(self, request: pb.TxnRequest) -> _Commit | None:
        """Send a transaction. Returns None if a key or a lease has changed."""
        try:
            response = await self._channel.unary(methods.TXN, request)
        except LeaseNotFoundError:
            return None
        if not response.succeeded:
            return None
        results = zip(request.compare, response.responses, strict=True)
        deleted = {run.key: result.response_delete_range.deleted for run, result in results if run.range_end}
        return _Commit(response.header.revision, deleted)

    async def _send_again(self, request: pb.TxnRequest, probe: TransactionProbe, earlier: int) -> _Commit | None:
        """Resend after a lost response. The first request may still arrive, but the conditions let only one apply."""
        commit = None
        revision = await probe.applied_at(earlier)
        if not revision:
            commit = await self._send(request)
            if commit is None or commit.deleted:  # The condition of a range is also true if the range is empty.
                revision = await probe.applied_at(earlier)
        return _Commit(revision, {}) if revision else commit

    async def _obstacle(self, request: pb.TxnRequest, probe: TransactionProbe) -> str:
        """Why a transaction was not applied."""
        try:
            key = await probe.changed_key()
            if key is not None:
                return f"{printable(key)} has changed"
            leased = {operation.request_put.lease: operation.request_put.key for operation in request.success}
            for lease in filter(None, leased):
                response = await self._channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
                if response.TTL < 0:
                    return f"the lease of {printable(leased[lease])} has ended"
        except KVError:
            pass  # It is more important to report how far the plan has got.
        return "one of the keys or leases has changed"

    def _record(self, request: pb.TxnRequest) -> None:
        """Add the keys to the receipt, except those of ranges."""
        if not self._keeps_receipt:
            return
        for condition, operation in zip(request.compare, request.success, strict=True):
            key = condition.key
            if operation.HasField("request_put"):
                put = operation.request_put
                lease = self._plan.kept_leases[key] if put.ignore_lease else put.lease
                self.receipt.written[key] = digest(put.value, lease)
                if not condition.mod_revision:
                    self.receipt.created.add(key)
            elif not condition.range_end:
                self.receipt.written[key] = None

    def _record_deleted(self, keys: Sequence[bytes]) -> None:
        if self._keeps_receipt:
            self.receipt.written.update(dict.fromkeys(keys))

    async def _record_runs(self, runs: Mapping[bytes, Sequence[bytes]], commit: _Commit) -> None:
        """Add the keys of deleted ranges to the receipt.

        Keys that others deleted first are left out, or an undo would bring back a released lock.
        """
        for start, run in runs.items():
            keys, count = run, commit.deleted.get(start)
            if count == 0:
                continue
            if count != len(run):
                with suppress(KVError):  # The transaction has been applied, and must get into the receipt.
                    keys = await self._retrying(partial(self._keys_of, run, commit.revision - 1))
            self.done += count or len(keys)
            self._record_deleted(keys)

    async def _keys_of(self, run: Sequence[bytes], revision: int) -> list[bytes]:
        reader = RangeReader.between(self._channel, run[0], run[-1] + b"\0", revision, keys_only=True)
        return [pair.key async for pair in reader.pairs()]

    async def _retrying[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an attempt while the cluster does not answer, for :data:`TIMEOUT_S`."""
        reactor = self._channel.reactor
        until_s = reactor.seconds() + TIMEOUT_S
        while True:
            try:
                return await attempt()
            except KVError as error:
                if not is_outage(error) or reactor.seconds() >= until_s:
                    raise
            await deferLater(reactor, _PAUSE_S)


async def _find_commit(probe: TransactionProbe, earlier: int) -> _Commit | None:
    revision = await probe.applied_at(earlier)
    return _Commit(revision, {}) if revision else None


def _may_have_happened(error: KVError) -> bool:
    """Whether the transaction may have been applied despite the error, which is then not a refusal by the server."""
    return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.UNKNOWN)
