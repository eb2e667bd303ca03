"""Reads past events. etcd has no call for that, so a watch begins in the past and is ended at a revision."""

from bisect import bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from itertools import pairwise
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.deferreds import all_of
from twistedkv.scheduling.periodic import PeriodicCall

# The request is repeated at this interval, because the server ignores it while the watch is catching up.
_PROGRESS_INTERVAL_S: Final = 0.05
_RATION: Final = 1000  # etcd sends at most this many revisions in a round (mvcc/watcher_group.go, watchBatchMaxRevs).
_MAX_WATCHES: Final = 32


async def replay(
    channel: Channel, request: WatchCreateRequest, last: int, *, has_event_at_last: bool = False
) -> AsyncGenerator[Sequence[Event]]:
    """The events of a watch up to the revision ``last``, inclusive, in pages of whole revisions.

    During an outage, it waits without a time limit. If the request asks for fragments, each one is a page, so that a
    large revision is never in memory as a whole.

    Args:
        has_event_at_last: wait for that event instead of a progress notice, which some versions of etcd send too early.

    Raises:
        CompactedError: the first events no longer exist.
        KVError: the server refuses the watch.
    """
    if request.start_revision > last:
        return  # The watch would wait for the next change.
    with Watcher(channel, request, joins_fragments=False) as watcher:
        asking = PeriodicCall(channel.reactor, _PROGRESS_INTERVAL_S, watcher.request_progress)
        try:
            async for response in watcher:
                if response.canceled:
                    raise cancel_error(response)
                events = _up_to(last, response.events)
                if events:
                    yield events
                if watcher.next_revision > last or len(events) < len(response.events):
                    return
                if response.created and not has_event_at_last:
                    asking.startService()
                    asking.check_now()
        finally:
            asking.stopService()


async def replay_in_parallel(
    channel: Channel,
    request: WatchCreateRequest,
    last: int,
    take: Callable[[Sequence[Event]], Awaitable[None]],
    watches: int = _MAX_WATCHES,
) -> None:
    """Pass the pages of :func:`replay` to ``take``, in any order. The request must not ask for fragments.

    etcd gives a watch that is behind 1,000 revisions in a round, ten times a second at best, and reads up to its newest
    revision in each round (``mvcc/watchable_store.go``, syncWatchers). But one round serves many watches. So when a
    page is cut off like that, the remaining revisions are divided among up to ``watches`` new ones.
    """
    start, shares = request.start_revision, 0
    async with aclosing(replay(channel, request, last)) as pages:
        async for events in pages:
            await take(events)
            following = events[-1].kv.mod_revision + 1
            if _count_revisions(events) >= _RATION:
                shares = min((last + 1 - following) // (following - start), watches)
            start = following
            if shares > 1:
                break
        else:
            return
    reading = []
    for first, end in pairwise(start + (last + 1 - start) * share // shares for share in range(shares + 1)):
        part = WatchCreateRequest()
        part.CopyFrom(request)
        part.start_revision = first
        reading.append(Deferred.fromCoroutine(replay_in_parallel(channel, part, end - 1, take, watches // shares)))
    try:
        await all_of(reading)
    finally:
        for reader in reading:
            reader.cancel()


def _count_revisions(events: Sequence[Event]) -> int:
    count = position = 0
    while position < len(events):
        position = bisect_right(
            events, events[position].kv.mod_revision, position, key=lambda event: event.kv.mod_revision
        )
        count += 1
    return count


def _up_to(last: int, events: Sequence[Event]) -> Sequence[Event]:
    count = bisect_right(events, last, key=lambda event: event.kv.mod_revision)
    # Avoid a copy if possible, because copying a million events would take long.
    return events if count == len(events) else events[:count]
