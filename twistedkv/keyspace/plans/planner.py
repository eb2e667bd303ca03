"""Decides what a plan does with each key.

Leases have one rule. A key with a live lease belongs to a running program, and is left alone. A key that was meant to
expire does not become permanent. The user can override either. Even then an existing key keeps its lease, and no key
gets the lease of another key.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.consulkeys import ATTRIBUTES, with_current_lock
from twistedkv.keyspace.plans.access import PermissionProbe, is_too_much
from twistedkv.keyspace.plans.plan import ExpiringKey, OmissionReason, Plan, PlannedChange
from twistedkv.keyspace.plans.units import AtomicUnits
from twistedkv.keyspace.validity import broken_format
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

USUAL_TXN_OPS: Final = 128  # The default of --max-txn-ops.
_USUAL_REQUEST_BYTES: Final = 1_570_000  # The default of --max-request-bytes, less a header.
_MESSAGE_BYTES: Final = 1020  # The room for a message in each of several transactions, so that it stops none half way.
_REPORT_KEYS: Final = 2000  # Progress is reported after this many keys.
_WAITING_UNITS: Final = 2000  # The permissions of this many units are checked together.
_WAITING_BYTES: Final = 4 << 20
_CHECKED_BYTES: Final = 64 << 10  # The planner pauses after it has checked the format of this many bytes of values.
_SOME_LEASE: Final = (1 << 63) - 1  # A placeholder that takes the room of a lease that has not been granted yet.


class PlanTooLargeError(KVError):
    """The plan needs more memory than its planner allows."""

    code, text = Code.RESOURCE_EXHAUSTED, "that is too much data for one change"


@dataclass(frozen=True, slots=True)
class LeasePolicy:
    """Which keys with a lease the user has asked to include in a plan.

    Attributes:
        live: include the keys whose lease is alive.
        ended: include the keys that cannot get their lease back, as permanent keys.
    """

    live: bool = False
    ended: bool = False


@dataclass(frozen=True, slots=True)
class _Unit:
    """A change, or the changes of a move, that the server has not been asked about yet.

    Attributes:
        is_next: whether the unit deletes the key that directly follows the key of the previous unit.
    """

    changes: Sequence[PlannedChange]
    is_next: bool = False

    @property
    def name(self) -> bytes:
        """The key of the unit. For a move, that is the existing key."""
        return next((change for change in self.changes if change.before is not None), self.changes[0]).key


@dataclass(kw_only=True, eq=False)
class Planner:
    """Makes one plan. Pass it to a function of :mod:`~twistedkv.keyspace.plans.kinds`.

    Attributes:
        request_bytes: the server's limit for a request; 0 for the default.
        limit_bytes: the memory limit of the plan. With None there is no limit, and a large plan is kept in a temporary
            file.
        pause_s: the pause after each report, so that a member that serves the console has time for other clients.
        is_dry_run: the plan is only shown, so it includes the keys that the user may read but not write.
        on_change: gets every change, not only those that the plan keeps for its preview.
        report: gets the number of keys that were read, and about how many there are; 0 if that is not known.
    """

    channel: Channel
    leases: LeasePolicy
    limit_bytes: int | None
    request_bytes: int = 0
    pause_s: float = 0
    is_dry_run: bool = False
    on_change: Callable[[PlannedChange], None] = lambda change: None
    report: Callable[[int, int], None] = lambda done, total: None
    plan: Plan = field(init=False)
    probe: PermissionProbe = field(init=False)

    def __post_init__(self) -> None:
        self.plan = Plan(units=AtomicUnits(spills=self.limit_bytes is None))
        self.probe = PermissionProbe(self.channel, self.request_bytes)
        self._is_alive: dict[int, bool] = {}  # Whether a lease is alive, by its ID.
        self._waiting: list[_Unit] = []
        self._waiting_bytes = 0
        self._is_in_run = False  # Whether the last key was passed to delete_next and is deleted.
        self._read = 0
        self._checked_bytes = 0  # The bytes of values that were checked since the last pause.

    async def begin(self, readable: bytes) -> int:
        """Choose the plan's revision, unless that has been done. The user must be allowed to read ``readable``."""
        if not self.plan.revision:
            request = pb.RangeRequest(key=readable or b"\0", count_only=True)
            self.plan.revision = (await self.channel.unary(methods.RANGE, request)).header.revision
        return self.plan.revision

    async def advance(self, total: int) -> None:
        """Count one more key as read."""
        self._read += 1
        if len(self._waiting) >= _WAITING_UNITS or self._waiting_bytes >= _WAITING_BYTES:
            await self._admit()
        if self._read % _REPORT_KEYS == 0:
            self.report(self._read, total and max(total, self._read))
            await self.pause()

    async def pause(self) -> None:
        """Pause for ``pause_s``, if that is set, to leave time for other clients."""
        if self.pause_s:
            await deferLater(self.channel.reactor, self.pause_s)

    async def set(self, key: bytes, now: KeyValue | None, wanted: KeyValue | None, *, is_own_lease: bool) -> None:
        """Give a key the value of ``wanted``, or delete it.

        Args:
            now: the key at the plan's revision.
            is_own_lease: the lease of ``wanted`` is one that this key had, or is meant for it.
        """
        decision = await self.decide(key, now, wanted, is_own_lease=is_own_lease)
        if isinstance(decision, PlannedChange):
            self.add(decision)
        elif decision is not None:
            self.plan.omit(key, decision)
        elif now is not None:
            self.plan.same += 1

    def set_expiring(self, now: KeyValue | None, wanted: ExpiringKey) -> None:
        """Give a key a value, and a new lease or none."""
        if now is not None and now.value == wanted.value and bool(now.lease) == bool(wanted.end_s):
            self.plan.same += 1
        elif now is not None and now.lease and not self.leases.live:
            self.plan.omit(wanted.key, OmissionReason.LIVE_LEASE)
        else:
            loses_lease = now is not None and bool(now.lease) and not wanted.end_s
            self.add(PlannedChange(wanted.key, now, KeyValue(value=wanted.value), loses_lease, wanted.end_s))

    async def decide(
        self, key: bytes, now: KeyValue | None, wanted: KeyValue | None, *, is_own_lease: bool
    ) -> PlannedChange | OmissionReason | None:
        """Like :meth:`set`, but only return the change, or the reason against it. None means that none is needed."""
        if key.startswith(ATTRIBUTES):
            wanted = with_current_lock(wanted, now)
        if _value(now) == _value(wanted):
            return None
        if now is not None and now.lease and not self.leases.live:
            return OmissionReason.LIVE_LEASE
        if wanted is None:
            return PlannedChange(key, now, None)
        lease = now.lease if now is not None else 0
        if not wanted.lease or lease or (now is not None and is_own_lease):
            return PlannedChange(key, now, KeyValue(value=wanted.value, lease=lease))
        if is_own_lease and await self._lease_is_alive(wanted.lease):
            after = KeyValue(value=wanted.value, lease=wanted.lease)
            return PlannedChange(key, None, after) if self.leases.live else OmissionReason.LIVE_LEASE
        return (
            PlannedChange(key, now, KeyValue(value=wanted.value), loses_lease=True)
            if self.leases.ended
            else OmissionReason.HAD_LEASE
        )

    def add(self, *changes: PlannedChange) -> None:
        """Add a change, or the changes of a move, which happen together or not at all.

        They reach the plan and ``on_change`` in :meth:`advance` or :meth:`finish`, if the server would accept them.
        """
        copies = [replace(change, before=_detached(change.before)) if change.before else change for change in changes]
        self._wait(_Unit(copies))

    def delete_next(self, pair: KeyValue) -> None:
        """Delete a key of a range, all of whose keys are passed in order. Adjacent keys share one operation."""
        if pair.lease and not self.leases.live:
            self.plan.omit(pair.key, OmissionReason.LIVE_LEASE)
            self._is_in_run = False
        else:
            self._wait(_Unit([PlannedChange(pair.key, _detached(pair), None)], is_next=self._is_in_run))
            self._is_in_run = True

    async def finish(self) -> Plan:
        """Divide the plan into transactions that the server accepts. Changes nothing."""
        await self._admit()
        plan, units = self.plan, self.plan.units
        max_operations, max_bytes = units.operations(range(len(units))), self.request_bytes or _USUAL_REQUEST_BYTES
        while True:
            plan.parts = units.parts(max_operations, max_bytes)
            joined = [part for part in plan.parts if len(part) > 1]  # A single unit has already been tried.
            if not joined:
                return plan
            longest, largest = max(joined, key=units.operations), max(joined, key=units.request_bytes)
            keys = [compare.key for compare in units.request(longest).compare]
            room_bytes = _MESSAGE_BYTES if len(plan.parts) > 1 else 0
            if not await self._allows_operations(keys):
                max_operations = USUAL_TXN_OPS if len(keys) > USUAL_TXN_OPS else len(keys) // 2
            elif not await self.probe.fits(units.request_bytes(largest) + room_bytes, keys[0]):
                max_bytes = units.request_bytes(largest) // 2
            else:
                return plan

    async def _allows_operations(self, keys: Sequence[bytes]) -> bool:
        """Whether a transaction may have a condition for each of these keys."""
        try:
            await self.channel.unary(REPEATABLE_TXN, pb.TxnRequest(compare=[pb.Compare(key=key) for key in keys]))
        except KVError as error:
            if not is_too_much(error):
                raise
            return False
        return True

    def _wait(self, unit: _Unit) -> None:
        self._waiting.append(unit)
        for change in unit.changes:
            self._waiting_bytes += change.size_bytes

    async def _admit(self) -> None:
        """Move the waiting units into the plan, except those that the server would refuse."""
        units, self._waiting, self._waiting_bytes = self._waiting, [], 0
        has_runs = any(unit.is_next for unit in units) and all(map(_is_deletion, units))
        if has_runs and await self.probe.may_write_range([unit.name for unit in units]):
            self._add_runs(units)
        elif units:
            await self._add_each(units if self.is_dry_run else await self._permitted(units))
        if self.limit_bytes is not None and self.plan.size_bytes > self.limit_bytes:
            raise PlanTooLargeError

    async def _permitted(self, units: Sequence[_Unit]) -> list[_Unit]:
        """The units for which the user has the permissions. The others are noted as left out."""
        # The two names of a move are tried separately, because the user may lack the keys between their folders.
        refused = await self.probe.unwritable([unit.changes[0].key for unit in units])
        refused |= await self.probe.unwritable([other.key for unit in units for other in unit.changes[1:]])
        attached = {
            change.key: change.new_lease
            for unit in units
            for change in unit.changes
            if change.new_lease and change.key not in refused
        }
        unusable = await self.probe.unusable({lease: key for key, lease in attached.items()})
        refused |= {key for key, lease in attached.items() if lease in unusable}
        permitted = []
        for unit in units:
            if refused and any(change.key in refused for change in unit.changes):
                self._omit(unit, OmissionReason.FORBIDDEN)
            else:
                permitted.append(unit)
        return permitted

    async def _add_each(self, units: Sequence[_Unit]) -> None:
        """Add the units that fit into a request."""
        requests = [_request(unit.changes) for unit in units]
        max_bytes = await self.probe.largest_fitting(set(map(len, requests)), units[0].name) if units else 0
        for unit, request in zip(units, requests, strict=True):
            if len(request) > max_bytes:
                self._omit(unit, OmissionReason.TOO_LARGE)
                continue
            self.plan.units.add(request, operations=len(unit.changes))
            for change in unit.changes:
                self._note(change)
                await self._pause_after_check(change)
            if len(unit.changes) > 1:
                self.plan.link(*(change.key for change in unit.changes))

    def _omit(self, unit: _Unit, reason: OmissionReason) -> None:
        for key in [change.key for change in unit.changes if change.before is not None] or [unit.name]:
            self.plan.omit(key, reason)

    def _add_runs(self, units: Sequence[_Unit]) -> None:
        """Add deletions. A condition fails if a key in its range was changed or created since the plan's revision."""
        runs: list[list[bytes]] = []
        for unit in units:
            if not runs or not unit.is_next:
                runs.append([])
            (change,) = unit.changes
            runs[-1].append(change.key)
            self._note(change)
        for run in runs:
            start, end = run[0], run[-1] + b"\0"
            unchanged = pb.Compare(
                key=start,
                range_end=end,
                target=pb.Compare.MOD,
                result=pb.Compare.LESS,
                mod_revision=self.plan.revision + 1,
            )
            delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=start, range_end=end))
            self.plan.units.add(pb.TxnRequest(compare=[unchanged], success=[delete]).SerializeToString(), run)

    def _note(self, change: PlannedChange) -> None:
        self.plan.note(change)
        if change.after is not None:
            warning = broken_format(change.key, _value(change.before), change.after.value)
            if warning:
                self.plan.warn(change.key, warning)
        self.on_change(change)

    async def _pause_after_check(self, change: PlannedChange) -> None:
        """Pause after checking values. To parse some megabytes of YAML in one turn would stall a member for seconds."""
        if self.pause_s and change.before is not None and change.after is not None:
            self._checked_bytes += change.size_bytes
            if self._checked_bytes >= _CHECKED_BYTES:
                self._checked_bytes = 0
                await self.pause()

    async def _lease_is_alive(self, lease: int) -> bool:
        # Ask for each lease, because listing all leases would need the permission to read all their keys.
        if lease not in self._is_alive:
            response = await self.channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
            self._is_alive[lease] = response.TTL >= 0
        return self._is_alive[lease]


def _value(pair: KeyValue | None) -> bytes | None:
    return None if pair is None else pair.value


def _detached(pair: KeyValue) -> KeyValue:
    """Copy a pair. The original keeps the whole response in memory of which it is a part."""
    copy = KeyValue()
    copy.CopyFrom(pair)
    return copy


def _is_deletion(unit: _Unit) -> bool:
    return all(change.after is None for change in unit.changes)


def _request(changes: Sequence[PlannedChange]) -> bytes:
    """A transaction that makes the changes, unless one of the keys has changed."""
    request = pb.TxnRequest()
    for change in changes:
        seen = 0 if change.before is None else change.before.mod_revision
        request.compare.add(key=change.key, target=pb.Compare.MOD, mod_revision=seen)
        _write(change, request.success.add())
    return request.SerializeToString()


def _write(change: PlannedChange, operation: pb.RequestOp) -> None:
    if change.after is None:
        operation.request_delete_range.key = change.key
        return
    put = operation.request_put
    put.key, put.value = change.key, change.after.value
    if change.end_s:
        put.lease = _SOME_LEASE
    elif change.after.lease and not change.new_lease:
        put.ignore_lease = True  # Naming the lease would need the permission for all of its keys.
    else:
        put.lease = change.after.lease
