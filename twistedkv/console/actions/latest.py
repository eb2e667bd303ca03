"""What has changed lately, at a cost that does not grow with the number of keys or revisions in the cluster."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, TimeoutError

from twistedkv.client import methods
from twistedkv.client.kv.history import KeyRevision
from twistedkv.client.kv.replay import replay
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.console.encoding import base64_of, bytes_of, number_of, preview_of
from twistedkv.console.permissions import readable_ranges
from twistedkv.console.sessions import Session
from twistedkv.errors import Code, CompactedError, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event

SHOWN: Final = 10  # revisions
_WINDOWS: Final = (SHOWN, 100, 1000, 10_000)  # how many revisions are read, until enough of them matter
_FARTHER: Final = (30_000, 100_000, 300_000, 1_000_000)  # if the server filters the events
_WIDENING_S: Final = 1.0  # after this time, no larger window is begun
_TIMEOUT_S: Final = 5.0
_LISTED: Final = 3  # keys; if a revision changes more of them in the same way, they get one line together
SAMPLED: Final = 500  # events at each end of a revision; to look at a million would stall a member


class Revision(NamedTuple):
    """The events of a revision. Of a large one, only those at both ends are kept; ``omitted`` counts the others."""

    number: int
    events: Sequence[Event]
    omitted: int


@dataclass(slots=True)
class _Group:
    """The keys that one revision has changed in the same way."""

    revision: int
    change: str  # see KeyRevision.change
    omitted: int  # keys that are not in ``events``
    events: list[Event] = field(default_factory=list)


class _TooSlowError(KVError):
    code, text = Code.DEADLINE_EXCEEDED, "the latest changes could not be read in time"


async def read_latest(session: Session, parameters: Mapping[str, Any]) -> object:
    """The latest changes ``after`` a revision that the user may read, newest first, and the current ``revision``.

    A change with a ``count`` above 1 stands for that many keys, and is named after the level that contains them.

    Args:
        parameters: with ``deletedIn``, a prefix, only the deletions there of keys without a lease are returned.
    """
    after, only_lost = number_of(parameters, "after", 0), "deletedIn" in parameters
    ranges = [prefix_range(bytes_of(parameters, "deletedIn"))] if only_lost else await readable_ranges(session)
    now, found = await latest_revisions(session.channel, ranges, after, SHOWN, prev_kv=only_lost, only_lost=only_lost)
    times = await known_times(session.channel, {each.number for each in found})
    changes = []
    for group in _groups(found):
        time = times[group.revision].timestamp() if group.revision in times else 0
        if len(group.events) > _LISTED:
            level = _common_level([each.kv.key for each in group.events])
            changes.append(_line(group, time, name=level, count=len(group.events) + group.omitted, value=b""))
        else:
            changes += [_line(group, time, name=each.kv.key, count=1, value=each.kv.value) for each in group.events]
    return {"revision": str(now), "changes": changes[:SHOWN]}


def _groups(revisions: Sequence[Revision]) -> list[_Group]:
    """Group the events by revision and kind of change. A revision is listed once for each range that it has changed."""
    omitted = Counter[int]()
    for revision in revisions:
        omitted[revision.number] += revision.omitted
    groups: dict[tuple[int, str], _Group] = {}
    for revision in revisions:
        number = revision.number
        for event in revision.events:
            change = KeyRevision(event, None, b"").change
            if (number, change) not in groups:
                # A transaction has few puts, but one deletion can cover any number of keys. So omitted events count as
                # deletions.
                groups[number, change] = _Group(number, change, omitted[number] if change == "deleted" else 0)
            groups[number, change].events.append(event)
    return list(groups.values())


def _line(group: _Group, time: float, *, name: bytes, count: int, value: bytes) -> dict[str, object]:
    return {
        "revision": str(group.revision),
        "change": group.change,
        "time": time,
        "name": base64_of(name),
        "count": count,
        "bytes": len(value),
        "preview": preview_of(value),
    }


def _common_level(keys: Sequence[bytes]) -> bytes:
    """The deepest level that contains all keys; empty if there is none."""
    pairs = zip(min(keys).split(b"/")[:-1], max(keys).split(b"/")[:-1], strict=False)
    return b"".join(name + b"/" for name, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


async def latest_revisions(
    channel: Channel,
    ranges: Sequence[tuple[bytes, bytes]],
    after: int,
    wanted: int,
    *,
    prev_kv: bool,
    only_lost: bool = False,
) -> tuple[int, list[Revision]]:
    """The current revision, and the last ``wanted`` revisions that have events in ``ranges``, newest first.

    Args:
        after: only later revisions are read.
        only_lost: skip all but deletions of keys without a lease, and look further back. Needs ``prev_kv``.
    """
    request = pb.RangeRequest(key=ranges[0][0], keys_only=True)  # of one key, because etcd visits all keys of a range
    now = (await channel.unary(methods.RANGE, request)).header.revision
    oldest = after + 1 if 0 < after <= now else 2  # ``after`` is in the future after a restore
    until_s = channel.reactor.seconds() + _WIDENING_S
    found: list[Revision] = []
    end = now
    for window in (*_WINDOWS, *(_FARTHER if only_lost else ())):
        start = max(now - window + 1, oldest)
        if start > end or len(found) >= wanted or channel.reactor.seconds() > until_s:
            break
        for key, range_end in ranges:
            watch = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=start, prev_kv=prev_kv)
            if only_lost:
                watch.filters.append(pb.WatchCreateRequest.NOPUT)
            reading = Deferred.fromCoroutine(_last_revisions(channel, watch, end, wanted))
            try:
                found += await reading.addTimeout(_TIMEOUT_S, channel.reactor)  # a watch waits during an outage
            except TimeoutError:
                if end == now:
                    raise _TooSlowError from None
                break  # the newer changes are known
        end = start - 1
    numbers = sorted({each.number for each in found})[-wanted:]
    return now, sorted((each for each in found if each.number in numbers), key=lambda each: -each.number)


async def _last_revisions(
    channel: Channel, request: pb.WatchCreateRequest, end: int, wanted: int
) -> Sequence[Revision]:
    """The last ``wanted`` revisions of a watch up to the revision ``end``. Compacted revisions are skipped."""
    found: deque[Revision] = deque(maxlen=wanted)
    try:
        async with aclosing(replay(channel, request, end)) as pages:
            async for events in pages:
                found += (each for each in _revisions_in(events) if not (request.filters and _had_leases(each)))
    except CompactedError as error:
        request.start_revision = max(request.start_revision, error.compact_revision) + 1
        return await _last_revisions(channel, request, end, wanted)
    return found


def _had_leases(revision: Revision) -> bool:
    """Whether all keys that a revision has deleted were attached to a lease."""
    return all(event.prev_kv.lease for event in revision.events)


def _revisions_in(events: Sequence[Event]) -> Iterator[Revision]:
    first = 0
    while first < len(events):
        number = events[first].kv.mod_revision
        end = bisect_right(events, number, first, key=lambda each: each.kv.mod_revision)
        omitted = max(end - first - 2 * SAMPLED, 0)
        middle = min(first + SAMPLED, end)
        yield Revision(number, [*events[first:middle], *events[middle + omitted : end]], omitted)
        first = end
