"""Decides what to write for one registered key, given its checks and what the cluster is known to hold.

Each write is a transaction that compares the key, its report and its maintenance with what is known, and reads them if
they differ. So a write that is late or repeated does no harm, and none is based on an outdated state.
"""

from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum, auto

from twisted.logger import Logger

from twistedkv.client.discovery.checks import Check, Monitor
from twistedkv.client.discovery.instances import SERVICES, Instance, InstanceIdentity
from twistedkv.client.discovery.registration.health import HealthAggregator
from twistedkv.client.discovery.statuses import STATUSES, HealthReport, maintenance_keys, parse_entry
from twistedkv.client.kv.txn import Key
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest, TxnResponse
from twistedkv.scheduling.reactor import Reactor

_log = Logger()


@dataclass(frozen=True, slots=True)
class RegistrationSpec:
    """A key that is to exist while all its checks pass.

    Attributes:
        instance: None for a plain key, which has neither a report nor a maintenance.
        retained_key: where to keep a copy of the report, or of a plain key's value, with the long lease.
        must_share: leave the key and the report to another instance with the same address, if it has them.
    """

    key: bytes
    value: bytes
    checks: tuple[Check | Monitor, ...] = ()
    instance: Instance | None = None
    retained_key: bytes = b""
    must_share: bool = False

    @classmethod
    def of(cls, instance: Instance, checks: Sequence[Check | Monitor] = ()) -> RegistrationSpec:
        """Return the spec for an instance. Raises ValueError if the name of its service is not valid in DNS."""
        instance = replace(instance, since=instance.since or datetime.now(UTC))
        return cls(instance.key, instance.encoded(), tuple(checks), instance)

    @property
    def service(self) -> str:
        """The name of the service; empty for a plain key."""
        return self.instance.service if self.instance else ""

    @property
    def report_key(self) -> bytes:
        """The key of an instance's report."""
        return STATUSES + self.key.removeprefix(SERVICES)

    @property
    def status_keys(self) -> tuple[bytes, ...]:
        """The keys of the reports and of the maintenance."""
        keys = (self.report_key, *maintenance_keys(self.instance)) if self.instance else ()
        return (*keys, self.retained_key) if self.retained_key else keys


class RegistrationPhase(Enum):
    """The phases of a registration, in order. A key that is registered again returns to the first phase."""

    ACTIVE = auto()
    LEAVING = auto()  # Only the report is left.
    GONE = auto()


class RegistrationState:
    """One :class:`RegistrationSpec`, and the last known state of its keys in the cluster.

    Args:
        changed: called when there may be something to write.

    Attributes:
        must_overwrite: the key is to be put once, even over that of another program. Afterwards the other program's key
            is left alone, so that two programs do not take it from each other for ever.
        revision: the revision as of which the keys are known; 0 if they have to be compared again.
    """

    def __init__(
        self, spec: RegistrationSpec, reactor: Reactor, in_task: bool, changed: Callable[[RegistrationState], None]
    ) -> None:
        self.spec = spec
        self.phase = RegistrationPhase.ACTIVE
        self.must_overwrite = True
        self.revision = 0
        self._what = repr(spec.key.decode(errors="replace"))
        self.health = HealthAggregator(reactor, self._what, in_task, lambda: changed(self))
        self._known: dict[bytes, KeyValue] = {}  # The keys that are known to exist.
        self._was_taken = False
        self._put: KeyValue | None = None  # Our last put of the key; None if its outcome is not known.

    @property
    def is_wanted(self) -> bool:
        """Whether the key should exist."""
        return self.phase is RegistrationPhase.ACTIVE and self.health.is_passing and not self._is_disabled

    @property
    def lease_of_key(self) -> int | None:
        """The ID of the key's lease; None if the key does not exist."""
        found = self._known.get(self.spec.key)
        return None if found is None else found.lease

    @property
    def leases(self) -> set[int]:
        """The IDs of the leases of the key and its status keys."""
        return {pair.lease for pair in self._known.values()}

    @property
    def _is_disabled(self) -> bool:
        instance = self.spec.instance
        if instance is None:
            return False
        named = {self._identity_in(key) for key in maintenance_keys(instance) if key in self._known}
        return instance.identity in named or instance.identity.without_node in named

    def is_displaced(self, own_leases: Container[int]) -> bool:
        """Whether another instance with the same address has the key or the report, and is to keep them."""
        if not self.spec.must_share or self.spec.instance is None:
            return False
        own, keys = self.spec.instance.identity, (self.spec.key, self.spec.report_key)
        named = (
            self._identity_in(key) for key in keys if key in self._known and self._known[key].lease not in own_leases
        )
        return any(other is not None and other != own and other.address == own.address for other in named)

    def _identity_in(self, key: bytes) -> InstanceIdentity | None:
        with suppress(ValueError):
            return parse_entry(key, self._known[key].value).identity
        return None

    def start(self) -> None:
        """Start the checks."""
        self.health.run(self.spec.checks, is_trusted=False)

    def change(self, spec: RegistrationSpec) -> None:
        """Switch to another spec for the same key. An instance keeps its ``since``."""
        before = self.spec
        if spec.instance and spec.instance == before.instance:
            spec = replace(before, checks=spec.checks)
        elif spec.instance and before.instance and spec.instance.identity == before.instance.identity:
            instance = replace(spec.instance, since=before.instance.since)
            spec = replace(spec, instance=instance, value=instance.encoded())
        is_active = self.phase is RegistrationPhase.ACTIVE
        if spec != before or not is_active:
            self.spec, self.phase = spec, RegistrationPhase.ACTIVE
            self.health.run(spec.checks, is_trusted=is_active and self.health.is_passing)

    def take_over_from(self, earlier: RegistrationState) -> None:
        """Learn the maintenance keys from the state of the same instance under its earlier key.

        Otherwise the write of the new keys would fail its comparison, in the transaction that deletes the old ones.
        """
        self._known |= {key: pair for key, pair in earlier._known.items() if key in self.spec.status_keys}

    def leave(self) -> None:
        """Stop the checks, and give up the key."""
        self.phase = RegistrationPhase.LEAVING
        self.health.stop()

    def forget_status(self) -> None:
        """Forget the status and maintenance keys, because they can no longer be read."""
        for key in self.spec.status_keys:
            self._known.pop(key, None)

    def log_if_taken(self, own_leases: Container[int]) -> None:
        """Log once that another program has registered the key."""
        is_taken = self.lease_of_key is not None and self.lease_of_key not in own_leases
        is_news = not self._was_taken and self.phase is RegistrationPhase.ACTIVE
        if is_taken and is_news and not self.is_displaced(own_leases):
            _log.info("another program has registered {what}; its key is left as it is", what=self._what)
        self._was_taken = is_taken

    def operations(
        self, lease_id: int, long_lease_id: int, own_leases: Container[int], has_status: bool
    ) -> list[RequestOp]:
        """The operations that bring the instance's keys from their last known state to the wanted one."""
        key, instance, report_key = self.spec.key, self.spec.instance, self.spec.report_key
        found = self._known.get(key)
        is_taken = found is not None and found.lease not in own_leases and not (self.must_overwrite and self.is_wanted)
        is_taken = is_taken or self.is_displaced(own_leases)
        operations = []
        if found is not None and not is_taken and not self.is_wanted:
            operations.append(Key(key).delete())
        elif self.is_wanted and not is_taken and not self._has_put(lease_id):
            operations.append(_put(key, self.spec.value, lease_id))
        if not has_status:
            return operations
        if instance is None:
            return operations if is_taken else operations + self._retain(lambda: self.spec.value, long_lease_id)

        report = self._known.get(report_key)
        is_own = report is not None and report.lease in own_leases
        is_active = self.phase is RegistrationPhase.ACTIVE
        current = HealthReport(instance, self.health.results, not is_active)
        # The program that has the key also owns the report.
        may_report = not is_taken and (report is None or is_own or self.is_wanted)
        retaining = []
        if may_report or not is_active:
            retaining = self._retain(replace(current, is_retained=True).encoded, long_lease_id)
        operations += retaining
        # The key is deleted together with a report that says so. Otherwise, readers would keep it after an outage.
        if is_taken or (self.phase is RegistrationPhase.GONE and found is None):
            if is_own:
                operations.append(Key(report_key).delete())
        elif may_report and (retaining or not self._holds(report_key, current.encoded(), lease_id)):
            operations.append(_put(report_key, current.encoded(), lease_id))
        return operations

    def _retain(self, value_of: Callable[[], bytes], lease_id: int) -> list[RequestOp]:
        """The operations for the retained key, which exists while the registration is active."""
        key = self.spec.retained_key
        if not key or self.phase is not RegistrationPhase.ACTIVE:
            return [Key(key).delete()] if key in self._known else []
        value = value_of()
        return [] if self._holds(key, value, lease_id) else [_put(key, value, lease_id)]

    def _holds(self, key: bytes, value: bytes, lease_id: int) -> bool:
        pair = self._known.get(key)
        return pair is not None and (pair.value, pair.lease) == (value, lease_id)

    def request(self, operations: Sequence[RequestOp], has_status: bool) -> TxnRequest:
        """The transaction for these operations. Pass its response to :meth:`answered`."""
        if any(operation.request_put.key == self.spec.key for operation in operations):
            self._put = None
        self.revision = 0  # The response may get lost.
        keys = [Key(name) for name in (self.spec.key, *(self.spec.status_keys if has_status else ()))]
        return TxnRequest(
            compare=[key.mod_revision == self._known.get(key.name, KeyValue()).mod_revision for key in keys],
            success=operations,
            failure=[key.get() for key in keys],
        )

    def answered(self, request: TxnRequest, response: TxnResponse, revision: int) -> None:
        """Learn the state of the keys from a response."""
        self.revision = revision
        if response.succeeded:
            for operation in request.success:
                self._carried_out(operation, revision)
            return
        was_disabled = self._is_disabled
        # The pairs are copied, because a part of a message keeps the whole message in memory.
        found = (pair for result in response.responses for pair in result.response_range.kvs)
        self._known = {pair.key: KeyValue.FromString(pair.SerializeToString()) for pair in found}
        if self._is_disabled and not was_disabled:
            _log.info("{what} is in maintenance; `tkv service enable` ends that", what=self._what)
        elif was_disabled and not self._is_disabled:
            _log.info("the maintenance of {what} has ended", what=self._what)

    def _carried_out(self, operation: RequestOp, revision: int) -> None:
        if not operation.HasField("request_put"):
            self._known.pop(operation.request_delete_range.key, None)
            return
        put = operation.request_put
        self._known[put.key] = KeyValue(key=put.key, value=put.value, lease=put.lease, mod_revision=revision)
        if put.key == self.spec.key:
            self._put, self.must_overwrite = self._known[put.key], False

    def _has_put(self, lease_id: int) -> bool:
        """Whether the key has our value, or one that somebody has put later without changing the lease."""
        found, put = self._known.get(self.spec.key), self._put
        if found is None or put is None or self.must_overwrite:
            return False
        return found.lease == lease_id and put.value == self.spec.value and found.mod_revision >= put.mod_revision


def _put(key: bytes, value: bytes, lease_id: int) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, lease=lease_id))
