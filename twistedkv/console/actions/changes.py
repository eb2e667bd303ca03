"""Streams the changes of keys to the console's page as they happen."""

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.history import oldest_revision
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.console.encoding import base64_of, number_of, preview_of
from twistedkv.console.outages import describe_failure
from twistedkv.console.permissions import readable_ranges
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import CompactedError, FutureRevisionError, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event

_BATCH_S: Final = 0.2  # The changes within this time are sent together.
_IDLE_S: Final = 3.0  # After this time without changes, the stream checks whether the cluster can be reached.
_MAX_BATCH: Final = 100  # A batch has at most this many changes, because nobody could read more.
_MAX_MISSED: Final = 1000  # A stream is resumed only if it has missed at most this many revisions.
_PROGRESS_PAUSE_S: Final = 0.05  # The pause between progress requests, which etcd ignores while a watch catches up.
_PROGRESS_REQUESTS: Final = 20  # After this many progress requests for one batch, the batch is sent anyway.


async def watch_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the changes of all keys that the user may read, in order and in batches.

    A batch has its ``revision``, the latest ``changes``, the number of earlier changes that were ``skipped``, and the
    ``skippedLeases`` of the keys that those created. The first batch may be empty: changes after its revision will
    follow. While the cluster cannot be reached, a line with ``problem`` says why.

    Args:
        parameters: ``earlier`` to begin that many revisions ago; ``after`` to continue after a revision, unless too
            many have followed. Without either, the changes begin now.
    """
    after, earlier = number_of(parameters, "after", 0), number_of(parameters, "earlier", 0)
    batch = _Batch()
    ranges = await readable_ranges(session)
    if after and await _can_resume(session.channel, ranges[0][0], after):
        yield {"revision": str(after), "skipped": 0, "changes": []}
        start = after + 1
    else:
        start = await _start(session.channel, ranges[0], earlier)
    requests = [pb.WatchCreateRequest(key=key, range_end=end, start_revision=start) for key, end in ranges]
    watchers = [Watcher(session.channel, request) for request in requests]
    for watcher in watchers:
        Deferred.fromCoroutine(_collect(watcher, batch)).addErrback(lambda failure: batch.fail(failure.value))
    problem = ""
    try:
        while True:
            if await batch.is_ready(session.channel.reactor):
                if len(watchers) > 1:
                    await _wait_for_all(watchers, batch.close(), session.channel.reactor)
                yield batch.take()
                await deferLater(session.channel.reactor, _BATCH_S)
            elif (found := await _problem(session.channel)) != problem:
                problem = found
                yield {"problem": problem}
    finally:
        for watcher in watchers:
            watcher.cancel()


async def _start(channel: Channel, keys: tuple[bytes, bytes], earlier: int) -> int:
    """The start revision of a watch that includes up to ``earlier`` past revisions; 0 to start now."""
    if not earlier:
        return 0
    key, end = keys
    request = pb.RangeRequest(key=key, keys_only=True)  # Read only one key, because etcd visits all keys of a range.
    now = (await channel.unary(methods.RANGE, request)).header.revision
    request.revision = max(now - earlier, 1)
    try:
        await channel.unary(methods.RANGE, request)
    except CompactedError:
        return min(await oldest_revision(channel, key, end), now) + 1
    return request.revision + 1


async def _can_resume(channel: Channel, key: bytes, after: int) -> bool:
    """Whether the server still has the changes after a revision, and they are few enough to read them all."""
    try:
        response = await channel.unary(methods.RANGE, pb.RangeRequest(key=key, keys_only=True, revision=after))
    except CompactedError, FutureRevisionError:  # After a restore, the revision can be in the future.
        return False
    return response.header.revision - after <= _MAX_MISSED


async def _wait_for_all(watchers: Sequence[Watcher], revision: int, clock: IReactorTime) -> None:
    """Wait until each watch has reported its changes up to a revision. Changes are only ordered within one watch."""
    for _ in range(_PROGRESS_REQUESTS):
        behind = [watcher for watcher in watchers if watcher.next_revision <= revision]
        if not behind:
            return
        for watcher in behind:
            watcher.request_progress()
        await deferLater(clock, _PROGRESS_PAUSE_S)


async def _problem(channel: Channel) -> str:
    """Why the cluster cannot be reached; empty if it can. A watch does not report outages, but waits."""
    try:
        # This call needs a quorum, but no permission. Reading a key without permission would appear in the audit log.
        await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True), _IDLE_S)
    except KVError as error:
        return await describe_failure(channel, error) if error.code in SERVER_FAILED else ""
    return ""


class _Batch:
    """The changes that were not yet sent to the page."""

    def __init__(self) -> None:
        self._events: list[Event] = []
        self._skipped = 0
        self._skipped_leases: set[int] = set()
        self._revision = 0
        self._later: list[Event] | None = None  # The changes for the next batch; None until close() is called.
        self._error: BaseException | None = None
        self._waiting: Deferred[None] | None = None

    def add(self, revision: int, events: Iterable[Event]) -> None:
        """Add changes that a server has reported when it was at ``revision``."""
        if self._later is None:
            self._revision = max(self._revision, revision)
            self._events += events
        else:
            for event in events:
                (self._events if event.kv.mod_revision <= self._revision else self._later).append(event)
        self._events.sort(key=lambda event: event.kv.mod_revision)
        excess = len(self._events) - _MAX_BATCH
        if excess > 0:
            self._skipped_leases |= {event.kv.lease for event in self._events[:excess] if event.kv.version == 1}
            del self._events[:excess]
            self._skipped += excess
        self._wake()

    def fail(self, error: BaseException | None) -> None:
        self._error = error
        self._wake()

    async def is_ready(self, clock: IReactorTime) -> bool:
        """Wait up to :data:`_IDLE_S` for changes, and return whether there is a batch to take.

        Raises:
            KVError: the watch has ended.
        """
        if not self._revision and self._error is None:
            self._waiting = Deferred()
            with suppress(TimeoutError):
                await self._waiting.addTimeout(_IDLE_S, clock)
        if not self._revision and self._error is not None:
            raise self._error
        return self._revision > 0

    def close(self) -> int:
        """Return the revision of the batch. Until :meth:`take`, changes after it are kept for the next batch."""
        self._later = []
        return self._revision

    def take(self) -> object:
        """Return the changes since the last call."""
        taken = {
            "revision": str(self._revision),
            "skipped": self._skipped,
            "skippedLeases": [str(lease) for lease in self._skipped_leases - {0}],
            "changes": [_change_of(event) for event in self._events],
        }
        self._events, self._skipped, self._skipped_leases, self._revision = [], 0, set(), 0
        later, self._later = self._later, None
        if later:
            self.add(max(event.kv.mod_revision for event in later), later)
        return taken

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.callback(None)


async def _collect(watcher: Watcher, batch: _Batch) -> None:
    async for response in watcher:
        if response.canceled:
            raise cancel_error(response)
        if response.events or response.created:
            batch.add(response.header.revision, response.events)


def _change_of(event: Event) -> object:
    pair = event.kv
    return {
        "name": base64_of(pair.key),
        "revision": str(pair.mod_revision),
        "isDeleted": event.type == Event.DELETE,
        "isNew": pair.version == 1,
        "lease": str(pair.lease) if pair.lease else "",
        "bytes": len(pair.value),
        "preview": preview_of(pair.value),
    }
