"""Decides what a plan does with each key.

Leases have one rule. A key with a live lease belongs to a running program, and is left alone. A key that was meant to
expire does not become a permanent one. The user can ask for either. Even then an existing key keeps its lease, and no
key gets the lease of another one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, TooManyOpsError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.plans.plan import Change, Plan, Reason
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

USUAL_TXN_OPS: Final = 128  # the default of --max-txn-ops
_USUAL_REQUEST_BYTES: Final = 1_570_000  # the default of --max-request-bytes, less a header
_REPORT_KEYS: Final = 2000  # between two reports of progress


class PlanTooLargeError(KVError):
    """The plan needs more memory than its planner allows."""

    code, text = Code.RESOURCE_EXHAUSTED, "that is too much data for one change"


@dataclass(frozen=True, slots=True)
class Leases:
    """Which keys the user has asked to include.

    Attributes:
        live: those of live leases.
        ended: those that cannot get their lease, as permanent keys.
    """

    live: bool = False
    ended: bool = False


@dataclass(kw_only=True, eq=False)
class Planner:
    """Makes one plan. Pass it to a function of :mod:`~twistedkv.keyspace.plans.kinds`.

    Attributes:
        request_bytes: the server's limit for a request; 0 for the default.
        limit_bytes: of the plan; None for no limit.
        pause_s: after each report, so that a member that serves the console has time for other clients.
        on_change: gets every change, not only those that the plan keeps for its preview.
        report: gets the number of keys that were read, and about how many there are; 0 if that is not known.
    """

    channel: Channel
    leases: Leases
    limit_bytes: int | None
    request_bytes: int = 0
    pause_s: float = 0
    on_change: Callable[[Change], None] = lambda change: None
    report: Callable[[int, int], None] = lambda done, total: None
    plan: Plan = field(default_factory=Plan, init=False)

    def __post_init__(self) -> None:
        self._is_alive: dict[int, bool] = {}  # by lease
        self._run: list[bytes] = []  # keys to delete, with no other key between them
        self._read = 0

    async def begin(self, readable: bytes) -> int:
        """Choose the plan's revision, unless that has been done. The user must be allowed to read ``readable``."""
        if not self.plan.revision:
            request = pb.RangeRequest(key=readable or b"\0", count_only=True)
            self.plan.revision = (await self.channel.unary(methods.RANGE, request)).header.revision
        return self.plan.revision

    async def advance(self, total: int) -> None:
        """One more key was read."""
        self._read += 1
        if self._read % _REPORT_KEYS == 0:
            self.report(self._read, total and max(total, self._read))
            if self.pause_s:
                await deferLater(self.channel.reactor, self.pause_s)

    async def set(self, key: bytes, now: KeyValue | None, wanted: KeyValue | None, *, is_own_lease: bool) -> None:
        """Give a key the value of ``wanted``, or delete it.

        Args:
            now: the key at the plan's revision.
            is_own_lease: the lease of ``wanted`` is one that this key had, or is meant for it.
        """
        decision = await self.decide(key, now, wanted, is_own_lease=is_own_lease)
        if isinstance(decision, Change):
            self.add(decision)
        elif decision is not None:
            self.plan.omit(key, decision)
        elif now is not None:
            self.plan.same += 1

    async def decide(
        self, key: bytes, now: KeyValue | None, wanted: KeyValue | None, *, is_own_lease: bool
    ) -> Change | Reason | None:
        """Like :meth:`set`, but only return the change, or the reason against it. None means that none is needed."""
        if _value(now) == _value(wanted):
            return None
        if now is not None and now.lease and not self.leases.live:
            return Reason.LIVE_LEASE
        if wanted is None:
            return Change(key, now, None)
        lease = now.lease if now is not None else 0
        if not wanted.lease or lease or (now is not None and is_own_lease):
            return Change(key, now, KeyValue(value=wanted.value, lease=lease))
        if is_own_lease and await self._lease_is_alive(wanted.lease):
            after = KeyValue(value=wanted.value, lease=wanted.lease)
            return Change(key, None, after) if self.leases.live else Reason.LIVE_LEASE
        return (
            Change(key, now, KeyValue(value=wanted.value), loses_lease=True) if self.leases.ended else Reason.HAD_LEASE
        )

    def add(self, *changes: Change) -> None:
        """Add a change, or the two changes of a move, which happen together or not at all."""
        request = pb.TxnRequest()
        for change in changes:
            seen = 0 if change.before is None else change.before.mod_revision
            request.compare.add(key=change.key, target=pb.Compare.MOD, mod_revision=seen)
            _write(change, request.success.add())
            self._note(change)
        if len(changes) > 1:
            one, other = changes
            self.plan.partners |= {one.key: other.key, other.key: one.key}
        self.plan.units.add(request)
        if self.limit_bytes is not None and self.plan.units.size_bytes > self.limit_bytes:
            raise PlanTooLargeError

    def delete_next(self, pair: KeyValue) -> None:
        """Delete a key of a range, all of whose keys are passed in order. Neighbours are deleted by one operation."""
        if pair.lease and not self.leases.live:
            self.plan.omit(pair.key, Reason.LIVE_LEASE)
            self._end_run()
        else:
            self._note(Change(pair.key, pair, None))
            self._run.append(pair.key)

    async def finish(self) -> Plan:
        """Let the server show how many operations it allows in a transaction. Changes nothing."""
        self._end_run()
        plan = self.plan
        operations = 2 if plan.partners else 1  # of a unit
        max_units = len(plan.units)
        while max_units:
            plan.parts = plan.units.parts(max_units, self.request_bytes or _USUAL_REQUEST_BYTES)
            longest = max(plan.parts, key=len)
            trial = pb.TxnRequest(compare=[pb.Compare(key=each.key) for each in plan.units.request(longest).compare])
            try:
                await self.channel.unary(REPEATABLE_TXN, trial)
                break
            except TooManyOpsError:
                if len(longest) == 1:
                    raise
                usual = USUAL_TXN_OPS // operations
                max_units = usual if len(longest) > usual else len(longest) // 2
        return plan

    def _note(self, change: Change) -> None:
        self.plan.note(change)
        self.on_change(change)

    def _end_run(self) -> None:
        """The condition fails if a key in the range was changed or created since the plan's revision."""
        run, self._run = self._run, []
        if run:
            start, end = run[0], run[-1] + b"\0"
            unchanged = pb.Compare(
                key=start,
                range_end=end,
                target=pb.Compare.MOD,
                result=pb.Compare.LESS,
                mod_revision=self.plan.revision + 1,
            )
            delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=start, range_end=end))
            self.plan.units.add(pb.TxnRequest(compare=[unchanged], success=[delete]), run)

    async def _lease_is_alive(self, lease: int) -> bool:
        if lease not in self._is_alive:  # to list all leases, the user would have to be allowed to read all their keys
            response = await self.channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
            self._is_alive[lease] = response.TTL >= 0
        return self._is_alive[lease]


def _value(pair: KeyValue | None) -> bytes | None:
    return None if pair is None else pair.value


def _write(change: Change, operation: pb.RequestOp) -> None:
    if change.after is None:
        operation.request_delete_range.key = change.key
        return
    put = operation.request_put
    put.key, put.value = change.key, change.after.value
    if change.before is not None and change.before.lease:
        put.ignore_lease = True  # naming the lease would need the permission for all of its keys
    else:
        put.lease = change.after.lease
