"""What has changed lately, at a cost that does not grow with the number of keys or revisions in the cluster."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final, NamedTuple

from twisted.internet.task import LoopingCall

from twistedkv.client import methods
from twistedkv.client.kv.history import KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.client.kv.watcher import Watcher, cancel_error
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
_PROGRESS_INTERVAL_S: Final = 0.05  # the server ignores requests while the watch is catching up
_LISTED: Final = 3  # keys; if a revision changes more of them in the same way, they get one line together
SAMPLED: Final = 500  # events at each end of a revision; to look at a million would stall a member


class Revision(NamedTuple):
    """The events of a revision, but for the number of ``omitted`` ones in the middle."""

    number: int
    events: Sequence[Event]
    omitted: int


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
    alike: dict[tuple[int, str], list[Event]] = {}
    omitted = Counter[tuple[int, str]]()  # so many keys are only deleted at once
    for each in found:
        omitted[each.number, "deleted"] += each.omitted
        for event in each.events:
            alike.setdefault((each.number, KeyRevision(event, None, b"").change), []).append(event)
    changes = []
    for (revision, change), some in alike.items():
        known = {"revision": str(revision), "change": change}
        time = times[revision].timestamp() if revision in times else 0
        if len(some) > _LISTED:
            lines = [(_common_level([each.kv.key for each in some]), len(some) + omitted[revision, change], b"")]
        else:
            lines = [(each.kv.key, 1, each.kv.value) for each in some]
        changes += [
            {**known, "time": time, "name": base64_of(name), "count": count}
            | {"bytes": len(value), "preview": preview_of(value)}
            for name, count, value in lines
        ]
    return {"revision": str(now), "changes": changes[:SHOWN]}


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
            try:
                found += await _replay(channel, watch, end, wanted)
            except _TooSlowError:
                if end == now:
                    raise
                break  # the newer changes are known
        end = start - 1
    numbers = sorted({each.number for each in found})[-wanted:]
    return now, sorted((each for each in found if each.number in numbers), key=lambda each: -each.number)


async def _replay(channel: Channel, request: pb.WatchCreateRequest, end: int, wanted: int) -> Sequence[Revision]:
    """The last ``wanted`` revisions of a watch up to the revision ``end``."""
    found: deque[Revision] = deque(maxlen=wanted)
    if request.start_revision > end:
        return found
    watcher = Watcher(channel, request)
    requesting = LoopingCall(watcher.request_progress)
    requesting.clock = channel.reactor
    timeout = channel.reactor.callLater(_TIMEOUT_S, watcher.cancel)  # a watch waits during an outage
    try:
        async for response in watcher:
            if response.canceled:
                raise cancel_error(response)
            for each in _revisions_in(response.events):
                if each.number <= end and not (request.filters and all(one.prev_kv.lease for one in each.events)):
                    found.append(each)
            if watcher.next_revision > end:
                return found
            if response.created:
                requesting.start(_PROGRESS_INTERVAL_S)
        raise _TooSlowError
    except CompactedError as error:
        request.start_revision = max(request.start_revision, error.compact_revision) + 1
    finally:
        if requesting.running:
            requesting.stop()
        if timeout.active():
            timeout.cancel()
        watcher.cancel()
    return await _replay(channel, request, end, wanted)


def _revisions_in(events: Sequence[Event]) -> Iterator[Revision]:
    first = 0
    while first < len(events):
        number = events[first].kv.mod_revision
        end = bisect_right(events, number, first, key=lambda each: each.kv.mod_revision)
        omitted = max(end - first - 2 * SAMPLED, 0)
        middle = min(first + SAMPLED, end)
        yield Revision(number, [*events[first:middle], *events[middle + omitted : end]], omitted)
        first = end
