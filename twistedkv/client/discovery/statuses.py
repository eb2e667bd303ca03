"""The health and maintenance status of service instances, as keys below ``service-status/NAME/``.

Readers such as Go's resolver take every key below ``services/NAME/`` for an instance that can be used. So all else is
under a prefix of its own, and is optional: a program may lack the permission for it, or not know it.

- ``service-status/NAME/ADDRESS`` is a :class:`HealthReport`. It has the lease of its instance, whether that is well or
  not.
- ``service-status/NAME/ADDRESS/maintenance`` is a :class:`Maintenance`. It has no lease, so it outlasts a
  restart.

The instances of an agent have more keys:

- If another instance has the keys of the address, ``ADDRESS+NODE+ID`` takes the place of ``ADDRESS``, also below
  ``services/``. Readers identify an instance by its values, and not by the names of its keys.
- ``service-status/NAME/+NODE+ADDRESS`` is the *retained report*, a copy with a lease of days. If only this copy is
  left, the node is down. Release 1.1 reads it as a second report of the instance. So it sorts and is written before the
  report, which then takes precedence, and it has no ``Checks``, which could end the grace period after an outage.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, Final

from twistedkv.client.discovery.instances import (
    SERVICES,
    WRONG_SHAPE,
    Instance,
    InstanceIdentity,
    OnMalformed,
    counted_keys,
    is_service_name,
    json_fields,
    log_malformed,
    node_and_id,
    time_of,
)
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.methods import PUT, TXN
from twistedkv.pb.rpc_pb2 import PutRequest, TxnRequest

STATUSES: Final = b"service-status/"
MAX_REASON_LENGTH: Final = 1000  # The longest reason for a maintenance, in characters.

_MAINTENANCE: Final = "maintenance"


class State(StrEnum):
    """The state of an instance. Only instances that are passing get requests.

    Attributes:
        PASSING: all its checks pass.
        WARNING: a check of Consul's API has a warning, and none fails. Only DNS still lists the instance.
        FAILING: a check fails or has not passed yet, or its node is down.
        MAINTENANCE: it was disabled with ``tkv service disable``.
        LEAVING: it is shutting down gracefully, and is draining its requests.
    """

    PASSING = "passing"
    WARNING = "warning"
    FAILING = "failing"  # This is also the state until the checks have passed for the first time.
    MAINTENANCE = "maintenance"
    LEAVING = "leaving"  # The instance was stopped on purpose, and is finishing its requests.


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check of an instance.

    Attributes:
        name: the name of the check, which is unique among the checks of the instance.
        is_passing: whether the check passes.
        output: what the check has reported, such as the reason for its failure.
        since: when the check began to pass or to fail, by the clock of the instance's machine.
        is_warning: whether a check that does not pass has only a warning.
    """

    name: str
    is_passing: bool
    output: str = ""
    since: datetime | None = field(default=None, compare=False)
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class HealthReport:
    """The check results of an instance, as written by the program that has registered it."""

    instance: Instance
    checks: tuple[CheckResult, ...] = ()
    is_leaving: bool = False
    is_retained: bool = False

    @property
    def identity(self) -> InstanceIdentity:
        """The identity of the instance."""
        return self.instance.identity

    def encoded(self) -> bytes:
        """The value of the report's key."""
        checks = [
            {"Name": check.name, "Passing": check.is_passing, "Output": check.output, "Since": time_text(check.since)}
            | ({"Warning": True} if check.is_warning else {})
            for check in self.checks
        ]
        own = {"LastChecks": checks} if self.is_retained else {"Checks": checks, "Leaving": self.is_leaving}
        return json.dumps(self.instance.fields() | own).encode()

    @classmethod
    def parse(cls, service: str, value: bytes) -> HealthReport:
        """Read the result of :meth:`encoded`. Raises ValueError, or one of ``WRONG_SHAPE``."""
        fields = json_fields(value.decode("utf-8-sig"))
        checks = tuple(map(_check_result, fields.get("checks") or fields.get("lastchecks") or ()))
        return cls(Instance.from_fields(service, fields), checks, fields.get("leaving") is True, "lastchecks" in fields)


@dataclass(frozen=True, slots=True)
class Maintenance:
    """The record that an operator has disabled an instance.

    Attributes:
        service, address: the service and the address of the instance.
        reason: the reason that the operator has given.
        since: when the instance was disabled.
        node, id: those of the instance; empty if all instances at the address are disabled.
    """

    service: str
    address: str
    reason: str = ""
    since: datetime | None = field(default=None, compare=False)
    node: str = ""
    id: str = ""

    @property
    def identity(self) -> InstanceIdentity:
        """The identity of the instance, or of the whole address."""
        return InstanceIdentity(self.service, self.address, self.node, self.id)

    def encoded(self) -> bytes:
        """The value of the maintenance key."""
        owner = {"Consul": {"Node": self.node, "ID": self.id}} if self.node else {}
        return json.dumps({**owner, "Reason": self.reason, "Since": time_text(self.since)}).encode()

    @property
    def owner_prefix(self) -> bytes:
        """The start of the value, which names the node and the ID. A transaction can compare a value with it."""
        return self.encoded().rpartition(b'"Reason": ')[0]


Entry = Instance | HealthReport | Maintenance  # What a key below one of the two prefixes holds.


@dataclass(frozen=True, slots=True)
class Status:
    """An instance in any state, with the results of its checks.

    Attributes:
        instance: the instance.
        state: its state.
        checks: the latest :class:`CheckResult` of each check.
        maintenance: None unless the instance was disabled; otherwise its :class:`Maintenance`.
        is_registered: False if only the maintenance record is left, for example after its program has ended.
        is_node_down: whether the agent that has registered the instance is unreachable. ``checks`` then has their
            last results.
    """

    instance: Instance
    state: State
    checks: tuple[CheckResult, ...] = ()
    maintenance: Maintenance | None = None
    is_registered: bool = True
    is_node_down: bool = False

    @property
    def since(self) -> datetime | None:
        """When the instance entered its state; None if that is not known."""
        if self.maintenance is not None:
            return self.maintenance.since
        if self.state is State.PASSING:
            return max(filter(None, [self.instance.since, *(check.since for check in self.checks)]), default=None)
        if self.state is not State.LEAVING and not self.is_node_down:
            return min((check.since for check in self.checks if check.since and not check.is_passing), default=None)
        return None

    @property
    def output(self) -> str:
        """Why the instance gets no requests: its node is down, its maintenance's reason, or its checks' output."""
        if self.is_node_down:
            return f"the node {self.instance.node} is down"
        if self.maintenance is not None:
            return self.maintenance.reason
        return "\n".join(f"{check.name}: {check.output}" for check in self.checks if not check.is_passing)


def report_key(instance: Instance) -> bytes:
    """The key of an instance's :class:`HealthReport`."""
    return STATUSES + f"{instance.service}/{instance.address}".encode()


def maintenance_key(instance: Instance) -> bytes:
    """The key of the :class:`Maintenance` at an instance's address."""
    return report_key(instance) + f"/{_MAINTENANCE}".encode()


def maintenance_keys(instance: Instance) -> tuple[bytes, ...]:
    """The keys that can disable an instance: that of its address, and if it has a node, one of its own."""
    own = STATUSES + instance.identity.path + f"/{_MAINTENANCE}".encode()
    return (maintenance_key(instance), own) if instance.node else (own,)


def time_text(time: datetime | None) -> str | None:
    """Format a time for JSON."""
    return None if time is None else time.isoformat(timespec="seconds")


def parse_entry(key: bytes, value: bytes) -> Entry:
    """What a key below ``services/`` or ``service-status/`` holds. Raises ValueError if it is malformed."""
    if not key.startswith(STATUSES):
        return Instance.parse(key, value)
    try:
        match key.removeprefix(STATUSES).decode().split("/"):
            case [service, _] if is_service_name(service):
                return HealthReport.parse(service, value)
            case [service, address, last] if is_service_name(service) and last == _MAINTENANCE:
                return _maintenance(Instance(service, address.partition("+")[0]), value)
    except (ValueError, *WRONG_SHAPE):
        raise ValueError("it is not the status of an instance") from None
    raise ValueError("its name is not service-status/NAME/ADDRESS, with a NAME in lower case")


def _check_result(fields: Mapping[str, Any]) -> CheckResult:
    name, output = _text(fields["Name"]), _text(fields.get("Output"))
    is_passing, is_warning = fields["Passing"] is True, fields.get("Warning") is True
    return CheckResult(name, is_passing, output, time_of(fields.get("Since")), is_warning and not is_passing)


def _text(value: object) -> str:
    """Replace unpaired surrogates, which JSON can hold, but which could not be written anywhere."""
    return str(value or "").encode(errors="replace").decode()


def _maintenance(instance: Instance, value: bytes) -> Maintenance:
    """Parse a maintenance key. An operator may put it by hand, so a value that is not our JSON is the reason."""
    reason, since = value.decode("utf-8-sig", errors="replace").strip(), None
    node = service_id = ""
    with suppress(ValueError, *WRONG_SHAPE):
        fields = json_fields(reason)
        reason, since = _text(fields.get("reason")), time_of(fields.get("since"))
        node, service_id = node_and_id(fields.get("consul") or {})
    return Maintenance(instance.service, instance.address, reason, since, node, service_id)


def entries_in(pairs: Iterable[tuple[bytes, bytes]], on_malformed: OnMalformed = log_malformed) -> dict[bytes, Entry]:
    """Parse pairs of keys and values, and return the entries by key."""
    entries = {}
    for key, value in pairs:
        try:
            entries[key] = parse_entry(key, value)
        except ValueError as error:
            on_malformed(key, error)
    return entries


def statuses_of(entries: Mapping[bytes, Entry]) -> list[Status]:
    """One status for each instance that the entries name, sorted by service and address.

    An instance is passing if it has a key below ``services/`` and no maintenance, whatever its report says. So a reader
    whose two watches are not at the same revision still agrees with readers that know only ``services/``.
    """
    instances = {key: entry for key, entry in entries.items() if isinstance(entry, Instance)}
    listed = {instances[key].identity: instances[key] for key in counted_keys(instances)}
    # An instance can have several reports, such as the one that it is leaving for another key. The last one counts.
    found = [entry for entry in entries.values() if isinstance(entry, HealthReport)]
    found.sort(key=lambda report: (not report.is_retained, not report.is_leaving))
    reports = {report.identity: report for report in found}
    disabled = {entry.identity: entry for entry in entries.values() if isinstance(entry, Maintenance)}
    registered = listed.keys() | reports.keys()
    unregistered = disabled.keys() - {identity.without_node for identity in registered}
    return [
        _status(each, listed.get(each), reports.get(each), disabled.get(each.without_node) or disabled.get(each))
        for each in sorted(registered | unregistered)
    ]


def _status(
    identity: InstanceIdentity,
    listed: Instance | None,
    report: HealthReport | None,
    maintenance: Maintenance | None,
) -> Status:
    registered = listed or (report.instance if report else None)
    checks = report.checks if report else ()
    is_node_down = listed is None and report is not None and report.is_retained
    if maintenance is not None:
        state = State.MAINTENANCE
    elif listed is not None:
        state = State.PASSING
    elif report is not None and report.is_leaving:
        state = State.LEAVING
    else:
        has_only_warnings = {check.is_warning for check in checks if not check.is_passing} == {True}
        state = State.WARNING if has_only_warnings and not is_node_down else State.FAILING
    owner = {"Node": identity.node, "ID": identity.id} if identity.node else None
    instance = registered or Instance(identity.service, identity.address, consul=owner)
    return Status(instance, state, checks, maintenance, registered is not None, is_node_down)


def passing(statuses: Iterable[Status]) -> list[Instance]:
    """The instances that may get requests."""
    return [status.instance for status in statuses if status.state is State.PASSING]


async def read_entries(
    channel: Channel, service: str = "", on_denied: Callable[[], None] = lambda: None
) -> dict[bytes, Entry]:
    """The entries of a service, or of all services, as of one revision.

    Args:
        on_denied: called if the user may not read ``service-status/``. The result then has only passing instances.
    """
    folder = service.encode() + b"/" if service else b""
    listed = RangeReader(channel, SERVICES + folder)
    pairs = await _pairs_of(listed)
    reported = STATUSES + folder
    if reported not in channel.refusals:
        try:
            return entries_in(pairs + await _pairs_of(RangeReader(channel, reported, listed.revision)))
        except PermissionDeniedError:
            channel.refusals.add(reported)
    on_denied()
    return entries_in(pairs)


async def read_statuses(channel: Channel, service: str = "", tag: str = "") -> list[Status]:
    """All instances of a service, or of all services, that have a tag if one is given. See :func:`read_entries`."""
    found = statuses_of(await read_entries(channel, service))
    return [status for status in found if not tag or tag in status.instance.tags]


async def begin_maintenance(channel: Channel, status: Status, reason: str) -> None:
    """Disable all instances at an address. Keep an earlier start time, and its reason unless one is given."""
    instance = status.instance
    before = status.maintenance or Maintenance(instance.service, instance.address, since=datetime.now(UTC))
    maintenance = replace(before, reason=reason or before.reason, node="", id="")
    await channel.unary(PUT, PutRequest(key=maintenance_key(instance), value=maintenance.encoded()))


async def end_maintenance(channel: Channel, instance: Instance) -> None:
    """Enable an instance and its address, if they are disabled."""
    await channel.unary(TXN, TxnRequest(success=[Key(key).delete() for key in maintenance_keys(instance)]))


async def _pairs_of(reader: RangeReader) -> list[tuple[bytes, bytes]]:
    return [(pair.key, pair.value) async for page in reader.pages() for pair in page]
