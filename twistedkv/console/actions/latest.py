"""What has changed lately, at a cost that does not grow with the number of keys or revisions."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from itertools import groupby, takewhile
from typing import Any, Final

from twisted.internet.task import LoopingCall

from twistedkv.client import methods
from twistedkv.client.kv.history import KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.console.encoding import base64_of, number_of, preview_of
from twistedkv.console.permissions import readable_ranges
from twistedkv.console.sessions import Session
from twistedkv.errors import Code, CompactedError, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event

SHOWN: Final = 10  # revisions
_WINDOWS: Final = (SHOWN, 100, 1000, 10_000)  # how many revisions are read, until enough of them matter
_WIDENING_S: Final = 1.0  # after this time, no larger window is begun
_TIMEOUT_S: Final = 5.0
_PROGRESS_INTERVAL_S: Final = 0.05  # the server ignores requests while the watch is catching up
_LISTED: Final = 3  # keys; if a revision changes more of them in the same way, they get one line together


class _TooSlowError(KVError):
    code, text = Code.DEADLINE_EXCEEDED, "the latest changes could not be read in time"


async def read_latest(session: Session, parameters: Mapping[str, Any]) -> object:
    """The latest changes ``after`` a revision that the user may read, newest first, and the current ``revision``.

    A change with a ``count`` above 1 stands for that many keys, and is named after the level that contains them.
    """
    ranges = await readable_ranges(session)
    now, events = await latest_events(session.channel, ranges, number_of(parameters, "after", 0), SHOWN)
    times = await known_times(session.channel, {each.kv.mod_revision for each in events})
    alike: dict[tuple[int, str], list[Event]] = {}
    for each in events:
        alike.setdefault((each.kv.mod_revision, KeyRevision(each, None, b"").change), []).append(each)
    changes = []
    for (revision, change), some in alike.items():
        known = {"revision": str(revision), "change": change}
        time = times[revision].timestamp() if revision in times else 0
        if len(some) > _LISTED:
            lines = [(_common_level([each.kv.key for each in some]), len(some), b"")]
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


async def latest_events(
    channel: Channel, ranges: Sequence[tuple[bytes, bytes]], after: int, wanted: int, prev_kv: bool = False
) -> tuple[int, list[Event]]:
    """The current revision, and the events of the last ``wanted`` revisions that have any in ``ranges``, newest first.

    Args:
        after: only later revisions are read.
    """
    request = pb.RangeRequest(key=ranges[0][0], keys_only=True)  # of one key, because etcd visits all keys of a range
    now = (await channel.unary(methods.RANGE, request)).header.revision
    oldest = after + 1 if 0 < after <= now else 2  # ``after`` is in the future after a restore
    until_s = channel.reactor.seconds() + _WIDENING_S
    found: list[list[Event]] = []  # by revision
    end = now
    for window in _WINDOWS:
        start = max(now - window + 1, oldest)
        if start > end or len(found) >= wanted or channel.reactor.seconds() > until_s:
            break
        for key, range_end in ranges:
            watch = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=start, prev_kv=prev_kv)
            try:
                found += await _replay(channel, watch, end, wanted)
            except _TooSlowError:
                if end == now:
                    raise
                break  # the newer changes are known
        end = start - 1
    revisions = sorted({each[0].kv.mod_revision for each in found}, reverse=True)[:wanted]
    found.sort(key=lambda each: -each[0].kv.mod_revision)
    return now, [event for each in found if each[0].kv.mod_revision in revisions for event in each]


async def _replay(channel: Channel, request: pb.WatchCreateRequest, end: int, wanted: int) -> Sequence[list[Event]]:
    """The events of a watch up to the revision ``end``: a list for each of the last ``wanted`` revisions."""
    found: deque[list[Event]] = deque(maxlen=wanted)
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
            revisions = groupby(response.events, lambda each: each.kv.mod_revision)
            found.extend(list(events) for revision, events in revisions if revision <= end)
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
