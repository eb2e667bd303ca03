"""The console's actions for service instances: their health, their maintenance, and their recent changes."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from twistedkv.client.discovery.instances import SERVICES, Instance, counted_keys, is_service_name
from twistedkv.client.discovery.statuses import (
    MAX_REASON_LENGTH,
    STATUSES,
    HealthReport,
    Status,
    begin_maintenance,
    end_maintenance,
    entries_in,
    read_statuses,
    statuses_of,
)
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.console.actions.latest import Answer, last_of, search_limits_for
from twistedkv.console.encoding import base64_of, number_of, parameter_of
from twistedkv.console.history.search import SEARCH, HistorySearch, KeyRange, SearchLimits, SearchTopic
from twistedkv.console.permissions import readable_ranges, split_into_prefixes, within
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, PermissionDeniedError, RPCError
from twistedkv.pb.kv_pb2 import Event, KeyValue

MAX_KEYS: Final = 2000  # At most this many keys are read below `services/`, and twice as many with statuses.
_CHANGES: Final = 20


@dataclass(slots=True)
class _Read:
    """The keys in some ranges, as of one revision."""

    ranges: Sequence[tuple[bytes, bytes]]
    revision: int
    pairs: dict[bytes, KeyValue] = field(default_factory=dict)
    first_unread: bytes | None = None

    @property
    def is_cut(self) -> bool:
        return self.first_unread is not None

    def covers(self, key: bytes) -> bool:
        """Whether this key would have been read if it existed."""
        is_readable = any(start <= key < (end or start + b"\0") for start, end in self.ranges)
        return is_readable and (self.first_unread is None or key < self.first_unread)


@dataclass(slots=True)
class _InstanceChanges:
    """The first instances that came, changed or went in one revision."""

    revision: int
    keys: KeyRange
    changes: list[dict[str, object]] = field(default_factory=list)

    def add(self, event: Event) -> None:
        instance = _instance_in(event) if len(self.changes) < _CHANGES else None
        if instance is not None:
            change = "went" if event.type == Event.DELETE else "came" if event.kv.version == 1 else "changed"
            self.changes.append(_describe(instance, event.kv.key, self.revision, None) | {"change": change})


async def read_services(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The ``instances`` that the user may read, the keys that are ``malformed``, and whether there are ``more``."""
    channel = session.channel
    ranges = await _readable(session, SERVICES)
    listed = await _read(channel, ranges, MAX_KEYS)
    reported = await _read(channel, await _readable(session, STATUSES), 2 * MAX_KEYS, listed.revision)
    pairs = listed.pairs | reported.pairs
    malformed: list[dict[str, str]] = []
    entries = entries_in(
        ((key, pair.value) for key, pair in pairs.items()),
        lambda key, error: malformed.append({"name": base64_of(key), "reason": str(error)}),
    )
    by_key = {key: entry for key, entry in entries.items() if isinstance(entry, Instance)}
    # Each instance is shown with its key, or else with its report, its retained report, or its maintenance.
    ranked = sorted(entries, key=lambda key: (isinstance(entries[key], HealthReport), key))
    keys = {entries[key].identity: key for key in (*ranked, *counted_keys(by_key))}
    shown: dict[bytes, Status] = {}
    for status in statuses_of(entries):
        key = keys[status.instance.identity]
        # If its key was not read, the instance only seems to be unhealthy.
        # Nor is it known that a node is down unless the report was read.
        path = status.instance.identity.path
        if key in by_key or (listed.covers(SERVICES + path) and reported.covers(STATUSES + path)):
            shown[key] = status
    times = await known_times(
        channel, {pairs[key].create_revision for key, status in shown.items() if not status.instance.since}
    )
    instances = []
    for key, status in shown.items():
        revision = pairs[key].create_revision
        described = _describe(status.instance, key, revision, status.instance.since or times.get(revision))
        instances.append(described | _describe_status(status))
    is_cut = listed.is_cut or reported.is_cut
    return {"instances": instances, "malformed": malformed, "more": is_cut, "mayRead": bool(ranges)}


async def disable_instance(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Begin the maintenance of the instances of a ``service`` at an ``address``, with an optional ``reason``."""
    session.check_may_change()
    reason = parameter_of(parameters, "reason", str, "")
    if len(reason) > MAX_REASON_LENGTH:
        raise RPCError(Code.INVALID_ARGUMENT, f"the reason can have at most {MAX_REASON_LENGTH} characters")
    await begin_maintenance(session.channel, (await _find_statuses(session, parameters))[0], reason)


async def enable_instance(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """End the maintenance of the instances of a ``service`` at an ``address``."""
    session.check_may_change()
    for status in await _find_statuses(session, parameters):
        await end_maintenance(session.channel, status.instance)


async def _find_statuses(session: ConsoleSession, parameters: Mapping[str, Any]) -> list[Status]:
    service, address = (parameter_of(parameters, name, str) for name in ("service", "address"))
    statuses = await read_statuses(session.channel, service) if is_service_name(service) else []
    found = [status for status in statuses if status.instance.address == address]
    if not found:
        raise RPCError(Code.NOT_FOUND, "this instance is no longer registered")
    return found


async def read_service_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The instances that came, changed and went ``after`` a revision, as an answer of :mod:`.latest`."""
    return await last_of(_changes(session, parameters, search_limits_for(parameters)))


def find_earlier_service_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[Answer]:
    """Like :func:`read_service_changes`, but looks much further."""
    return _changes(session, parameters, SEARCH)


async def _changes(
    session: ConsoleSession, parameters: Mapping[str, Any], limits: SearchLimits
) -> AsyncGenerator[Answer]:
    ranges = await _readable(session, SERVICES)
    topic = SearchTopic(
        summary=_InstanceChanges, kept=_CHANGES, selects=lambda event: _instance_in(event) is not None, prev_kv=True
    )
    search = HistorySearch(session.channel, ranges, topic, limits)
    if ranges:
        await search.begin(after=number_of(parameters, "after", 0), before=number_of(parameters, "before", 0))
    async for _ in search.windows():
        times = await known_times(session.channel, {summary.revision for summary in search.found})
        changes = []
        for summary in search.found:
            time = times[summary.revision].timestamp() if summary.revision in times else 0
            changes += [change | {"time": time} for change in summary.changes]
        yield search.answer(changes[:_CHANGES])


def _instance_in(event: Event) -> Instance | None:
    try:
        return Instance.parse(event.kv.key, event.prev_kv.value if event.type == Event.DELETE else event.kv.value)
    except ValueError:
        return None


async def _readable(session: ConsoleSession, prefix: bytes) -> list[KeyRange]:
    """The ranges below a prefix that the user may read. A probing request would appear in the audit log."""
    try:
        return within(await readable_ranges(session), prefix)
    except PermissionDeniedError:
        return []


async def _read(channel: Channel, ranges: Sequence[tuple[bytes, bytes]], limit: int, revision: int = 0) -> _Read:
    found = _Read(ranges, revision)
    for start, end in sorted(part for bounds in ranges for part in split_into_prefixes(*bounds)):
        reader = RangeReader(channel, start, found.revision, is_prefix=bool(end))
        async with aclosing(reader.pages()) as pages:
            async for page in pages:
                found.revision = reader.revision
                for pair in page:
                    if len(found.pairs) == limit:
                        found.first_unread = pair.key
                        return found
                    found.pairs[pair.key] = pair
        found.revision = reader.revision
    return found


def _describe_status(status: Status) -> dict[str, object]:
    return {
        "state": status.state,
        "stateTime": status.since.timestamp() if status.since else 0,
        "output": status.output,
        "isRegistered": status.is_registered,
        "node": status.instance.node,
        "id": status.instance.id,
        "isNodeDown": status.is_node_down,
        "meta": status.instance.meta,
        "weight": status.instance.weight,
    }


def _describe(instance: Instance, key: bytes, revision: int, time: datetime | None) -> dict[str, object]:
    return {
        "name": base64_of(key),
        "service": instance.service,
        "address": instance.address,
        "tags": instance.tags,
        "revision": str(revision),
        "time": time.timestamp() if time else 0,
    }
