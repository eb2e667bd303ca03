"""Reads past events. etcd has no call for that, so a watch begins in the past and is ended at a revision."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.waiting.periodic import PeriodicCall

_PROGRESS_INTERVAL_S: Final = 0.05  # the server ignores requests while the watch is catching up


async def replay(
    channel: Channel, request: WatchCreateRequest, last: int, *, has_event_at_last: bool = False
) -> AsyncGenerator[Sequence[Event], None]:
    """The events of a watch up to the revision ``last``, inclusive, in pages of whole revisions.

    During an outage, it waits without a time limit.

    Args:
        has_event_at_last: wait for that event instead of a progress notice, which some versions of etcd send too early.

    Raises:
        CompactedError: the first events no longer exist.
        KVError: the server refuses the watch.
    """
    if request.start_revision > last:
        return  # the watch would wait for the next change
    with Watcher(channel, request) as watcher:
        asking = PeriodicCall(channel.reactor, _PROGRESS_INTERVAL_S, watcher.request_progress)
        try:
            async for response in watcher:
                if response.canceled:
                    raise cancel_error(response)
                events = _up_to(last, response.events)
                if events:
                    yield events
                if watcher.next_revision > last:
                    return
                if response.created and not has_event_at_last:
                    asking.startService()
                    asking.check_now()
        finally:
            asking.stopService()


def _up_to(last: int, events: Sequence[Event]) -> Sequence[Event]:
    count = bisect_right(events, last, key=lambda event: event.kv.mod_revision)
    return events if count == len(events) else events[:count]  # a copy of a million events would take long
