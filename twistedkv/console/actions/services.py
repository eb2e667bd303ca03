"""The instances of services, and which have come and gone."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing, suppress
from datetime import datetime
from typing import Any, Final

from twistedkv.client.kv.instances import SERVICES, Instance
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.console.actions.latest import latest_revisions
from twistedkv.console.encoding import base64_of, number_of
from twistedkv.console.permissions import readable_ranges, split_into_prefixes
from twistedkv.console.sessions import Session
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.pb.kv_pb2 import Event, KeyValue

MAX_KEYS: Final = 2000  # that are read
_CHANGES: Final = 20


async def read_services(session: Session, parameters: Mapping[str, Any]) -> object:
    """The ``instances`` that the user may read, the keys that are ``malformed``, and whether there are ``more``."""
    ranges = await _readable(session)
    found: dict[tuple[str, str], tuple[Instance, bytes, int]] = {}  # an address counts once
    malformed = []
    count = 0
    async with aclosing(_pairs_in(session.channel, ranges)) as pairs:
        async for pair in pairs:
            if (count := count + 1) > MAX_KEYS:
                break
            try:
                each = Instance.parse(pair.key, pair.value)
                found[each.service, each.address] = each, pair.key, pair.create_revision
            except ValueError as error:
                malformed.append({"name": base64_of(pair.key), "reason": str(error)})
    times = await known_times(session.channel, {revision for each, _, revision in found.values() if not each.since})
    instances = [
        _describe(each, key, revision, each.since or times.get(revision))
        for _, (each, key, revision) in sorted(found.items())
    ]
    return {"instances": instances, "malformed": malformed, "more": count > MAX_KEYS, "mayRead": bool(ranges)}


async def read_service_changes(session: Session, parameters: Mapping[str, Any]) -> object:
    """The instances that came, changed and went ``after`` a revision, newest first, and the current ``revision``."""
    ranges = await _readable(session)
    if not ranges:
        return {"revision": "0", "changes": []}
    after = number_of(parameters, "after", 0)
    now, found = await latest_revisions(session.channel, ranges, after, _CHANGES, prev_kv=True)
    events = [event for each in found for event in each.events][:_CHANGES]
    times = await known_times(session.channel, {each.kv.mod_revision for each in events})
    changes = []
    for event in events:
        is_gone, revision = event.type == Event.DELETE, event.kv.mod_revision
        with suppress(ValueError):  # it was no instance
            each = Instance.parse(event.kv.key, event.prev_kv.value if is_gone else event.kv.value)
            change = "went" if is_gone else "came" if event.kv.version == 1 else "changed"
            changes.append(_describe(each, event.kv.key, revision, times.get(revision)) | {"change": change})
    return {"revision": str(now), "changes": changes}


async def _readable(session: Session) -> list[tuple[bytes, bytes]]:
    """The ranges below ``services/`` that the user may read. A trial would appear in the audit log."""
    last = prefix_end(SERVICES)
    found = []
    with suppress(PermissionDeniedError):
        for key, range_end in await readable_ranges(session):
            start, end = max(key, SERVICES), last if range_end == FROM_KEY else min(range_end or key + b"\0", last)
            if start < end:
                found.append((start, end if range_end else b""))
    return found


async def _pairs_in(channel: Channel, ranges: Iterable[tuple[bytes, bytes]]) -> AsyncGenerator[KeyValue, None]:
    for start, end in (part for each in ranges for part in split_into_prefixes(*each)):
        async with aclosing(RangeReader(channel, start, is_prefix=bool(end)).pages()) as pages:
            async for page in pages:
                for pair in page:
                    yield pair


def _describe(instance: Instance, key: bytes, revision: int, time: datetime | None) -> dict[str, object]:
    return {
        "name": base64_of(key),
        "service": instance.service,
        "address": instance.address,
        "tags": instance.tags,
        "revision": str(revision),
        "time": time.timestamp() if time else 0,
    }
