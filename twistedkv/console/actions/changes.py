"""Streams the changes of keys to the console's page as they happen, and reads those that the page has missed."""

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from heapq import nlargest
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.times import known_times
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.console.encoding import base64_of, bytes_of, number_of, preview_of
from twistedkv.console.history.search import SEARCH, HistorySearch, SearchTopic, StopReason
from twistedkv.console.outages import describe_failure
from twistedkv.console.permissions import readable_below
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import CompactedError, FutureRevisionError, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event

_BATCH_S: Final = 0.2  # The changes within this time are sent together.
_IDLE_S: Final = 3.0  # After this time without changes, the stream checks whether the cluster can be reached.
_PERMISSIONS_S: Final = 5.0  # The interval at which the stream checks whether a restricted user may read other keys.
_DEFAULT_LIMIT: Final = 100  # The number of changes in an answer, unless the page asks for another one.
_MAX_LIMIT: Final = 500
_MAX_MISSED: Final = 1000  # A stream is resumed only if it has missed at most this many revisions.
_PROGRESS_PAUSE_S: Final = 0.05  # The pause between progress requests, which etcd ignores while a watch catches up.
_PROGRESS_REQUESTS: Final = 20  # After this many progress requests for one batch, the batch is sent anyway.

Position = tuple[int, bytes]  # The revision and the key of a change.
Change = dict[str, object]


async def watch_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the changes of the keys that the user may read, in batches, ordered by revision and name.

    A batch has its ``revision``, the latest ``changes``, the number of earlier changes that were ``skipped``, and the
    ``skippedLeases`` of the keys that those created. All changes after the revision of an empty batch will follow. The
    first batch is empty, and has the watched ``ranges``; the stream ends if the user's permissions change them. While
    the cluster cannot be reached, a line with ``problem`` says why.

    Args:
        parameters: the ``prefix`` of the keys; the ``limit`` for the changes in a batch; ``after`` to continue after a
            revision, unless too many have followed. Otherwise, the changes begin now.
    """
    after, batch = number_of(parameters, "after", 0), _Batch(_limit_of(parameters))
    prefix, clock = bytes_of(parameters, "prefix", ""), session.channel.reactor
    ranges = await readable_below(session, prefix)
    after = await _starting_point(session.channel, ranges[0][0], after)
    yield {"revision": str(after), "skipped": 0, "changes": [], "ranges": repr(ranges)}
    # Progress notices let a watch of keys that rarely change continue after a compaction.
    requests = [
        pb.WatchCreateRequest(key=key, range_end=end, start_revision=after + 1, progress_notify=True)
        for key, end in ranges
    ]
    watchers = [Watcher(session.channel, request) for request in requests]
    for watcher in watchers:
        Deferred.fromCoroutine(_collect(watcher, batch)).addErrback(lambda failure: batch.fail(failure.value))
    problem, checked_s = "", clock.seconds()
    try:
        while True:
            if await batch.is_ready(clock):
                if len(watchers) > 1:
                    await _wait_for_all(watchers, batch.close(), clock)
                yield batch.take()
                await deferLater(clock, _BATCH_S)
            elif (found := await _problem(session.channel)) != problem:
                problem = found
                yield {"problem": problem}
            if not problem and ranges != [prefix_range(prefix)] and clock.seconds() - checked_s >= _PERMISSIONS_S:
                if await readable_below(session, prefix) != ranges:
                    return
                checked_s = clock.seconds()
    finally:
        for watcher in watchers:
            watcher.cancel()


async def read_past_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The latest ``changes`` in a part of the history, newest first, in the order of :func:`watch_changes`.

    If the part may have older changes, ``rest`` has the ``revision`` and ``name`` with which to ask for them, and
    ``isCompacted`` says whether they are lost.

    Args:
        parameters: ``prefix`` and ``limit``. The part begins ``after`` a revision, and ends before the change of the
            key ``name`` in ``revision``; with an empty name, before that revision.
    """
    after, limit = number_of(parameters, "after"), _limit_of(parameters)
    revision, name = number_of(parameters, "revision"), bytes_of(parameters, "name")
    newest = _NewestChanges(limit + 1)  # One more shows whether there is a rest.
    topic = SearchTopic(
        summary=lambda *_: newest, kept=limit + 1, selects=lambda event: _position_of(event) < (revision, name)
    )
    ranges = await readable_below(session, bytes_of(parameters, "prefix", ""))
    search = HistorySearch(session.channel, ranges, topic, SEARCH)
    await search.begin(after=after, before=revision + 1 if name else revision)
    found: list[tuple[Position, Change]] = []
    async with aclosing(search.windows()) as windows:
        async for _ in windows:
            found = newest.since(search.oldest)
            if len(found) > limit:
                break
    rest: Position | None = None
    if len(found) > limit:
        found.pop()
        rest, _ = found[-1]
    elif search.end is not StopReason.COMPLETE:
        rest = min((search.oldest, b""), (revision, name))
    times = await known_times(session.channel, {changed for (changed, _), _ in found})
    for (changed, _), change in found:
        change["time"] = times[changed].timestamp() if changed in times else 0
    return {
        "changes": [change for _, change in found],
        "rest": rest and {"revision": str(rest[0]), "name": base64_of(rest[1])},
        "isCompacted": search.end is StopReason.COMPACTED and rest == (search.oldest, b""),
    }


class _NewestChanges:
    """The newest of the changes that it gets, in any order."""

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._changes: dict[Position, Change] = {}

    def add(self, event: Event) -> None:
        self._changes[_position_of(event)] = _change_of(event)
        if len(self._changes) > 2 * self._kept:
            self._changes = dict(self.since(0))

    def since(self, revision: int) -> list[tuple[Position, Change]]:
        """Those from a revision on, newest first."""
        return [item for item in nlargest(self._kept, self._changes.items()) if item[0] >= (revision, b"")]


def _limit_of(parameters: Mapping[str, Any]) -> int:
    return max(min(number_of(parameters, "limit", _DEFAULT_LIMIT), _MAX_LIMIT), 1)


async def _starting_point(channel: Channel, key: bytes, after: int) -> int:
    """``after`` if the server still has the changes after it, and they are few; otherwise, the current revision."""
    # Read only one key, because etcd visits all keys of a range.
    request = pb.RangeRequest(key=key, keys_only=True, revision=after)
    try:
        now = (await channel.unary(methods.RANGE, request)).header.revision
    except CompactedError, FutureRevisionError:  # After a restore, the revision can be in the future.
        return await _starting_point(channel, key, 0)
    return after if after > 0 and now - after <= _MAX_MISSED else now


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

    def __init__(self, limit: int) -> None:
        self._limit = limit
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
        self._events.sort(key=_position_of)
        excess = len(self._events) - self._limit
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
        if not response.created:
            batch.add(response.header.revision, response.events)


def _position_of(event: Event) -> Position:
    return event.kv.mod_revision, event.kv.key


def _change_of(event: Event) -> Change:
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
