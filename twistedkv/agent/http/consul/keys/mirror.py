"""The agent's copy of the keys with one exposed prefix, with their attributes and locks."""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from http import HTTPStatus
from itertools import groupby
from typing import Final

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.http.consul.keys.table import KeyOrPrefix, KeyTable, StoredKey, key_of
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.sessions.releases import release_due
from twistedkv.agent.messages import say
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.mergedwatch import MergedWatch
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.errors import CompactedError, KVError, PermissionDeniedError
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, SESSIONS
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.deferreds import all_of, first_of

# Each agent waits for a random part of this time before it releases keys, so that most find the work done.
_RELEASE_JITTER_S: Final = 1.0
_RELEASE_RETRY_S: Final = 5.0
_PERMISSION_RETRY_S: Final = 30.0
# How long a read waits after each of its progress requests. etcd ignores them while a watch catches up.
_PROGRESS_WAITS_S: Final = (0.05, 0.1, 0.2, 0.4)


class ExposedMirror(PersistentTask):
    """Follows the keys with a prefix, and releases those whose session has ended.

    Args:
        on_change: called with the keys that have changed, and the revision.
        on_rewind: called with the prefix instead, if a restore has lowered the revision.

    Attributes:
        last_deletion: no key has been deleted after this revision.
        history_start: a lower revision may be from before a restore.
    """

    def __init__(
        self,
        channel: Channel,
        prefix: bytes,
        on_change: Callable[[Iterable[bytes], int], None],
        on_rewind: Callable[[bytes], None],
    ) -> None:
        super().__init__(channel, f"mirror {prefix.decode(errors='replace')!r}")
        self.prefix = prefix
        self.table = KeyTable()
        self.revision = self.last_deletion = self.history_start = 0
        self._on_change = on_change
        self._on_rewind = on_rewind
        self._has_resumed = False  # Whether a watch has resumed since the last check for a restore.
        self._has_attributes = True  # Whether the user may read them.
        self._expects_progress = True  # False from a read that has waited in vain until the next progress notice.
        self._due: set[bytes] = set()
        self._watch: MergedWatch | None = None

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster. If not, it holds the last known values."""
        return self._watch is not None and self._watch.is_connected

    def stored(self, selection: KeyOrPrefix) -> list[KeyOrPrefix]:
        """A selection, followed by those of its attributes and locks if the user may read them."""
        return [selection, selection.below(ATTRIBUTES), selection.below(LOCKS)] if self._has_attributes else [selection]

    def require_attributes(self) -> None:
        """Raise ConsulRequestError unless the user may read attributes and locks."""
        if not self._has_attributes:
            raise ConsulRequestError(f"Permission denied: {self._advice()}", HTTPStatus.FORBIDDEN)

    async def until_readable(self) -> None:
        """Wait for the first read, as applications may start with the agent. Raises KVError if access is revoked."""
        await self._within_timeout(lambda: self.has_begun)
        if self._last_error is not None and self._last_error.code in LASTING:
            raise self._last_error.with_traceback(None)

    def unchanged_since(self, selection: KeyOrPrefix) -> int:
        """A revision after which no selected key was written or deleted. It need not be the earliest one."""
        if self.table.is_large(selection):
            return self.revision
        return max([self.last_deletion, *(revision for _, revision in self._own_revisions(selection))])

    async def catch_up(self, selection: KeyOrPrefix) -> int:
        """Wait until the selected keys include all writes from before this call, and return the cluster's revision.

        Suppose that the last event had revision 7, and the cluster is at 9. Either 8 and 9 were writes elsewhere, or
        their events are still on the way. There are two ways to know that none is missing:

        - The watches report that they have reached 9. The cost does not depend on the number of keys, but this can take
          a second round trip, and etcd's gRPC proxy never reports it. Large selections try this first.
        - The selected keys have the same names and revisions in the cluster as here.
        """
        if self.table.is_large(selection) and (revision := await self._catch_up_by_progress(selection)):
            return revision
        return await self._catch_up_by_comparison(selection)

    async def _catch_up_by_progress(self, selection: KeyOrPrefix) -> int | None:
        """Returns None if the watches do not report the cluster's revision in time."""
        self._request_progress()  # Unless a write comes between this and the read, one round trip is enough.
        if not self._expects_progress:
            return None
        revision, _ = await self._revisions(KeyOrPrefix(selection.key, False))
        for wait_s in _PROGRESS_WAITS_S:
            if not self._has_reached(revision):
                self._request_progress()
            if await self._holds_within(wait_s, lambda: self._has_reached(revision)):
                return revision
        self._expects_progress = False
        return None

    async def _catch_up_by_comparison(self, selection: KeyOrPrefix) -> int:
        # An agent gives a key attributes or a lock only together with a new revision of the key. So if the keys have
        # none here, one read is enough.
        only_values = not any(any(self.table.names(other)) for other in self.stored(selection)[1:])
        selections = [selection] if only_values else self.stored(selection)
        found = await all_of([Deferred.fromCoroutine(self._revisions(each)) for each in selections])
        revision = min(revision for revision, _ in found)

        def is_equal() -> bool:
            return list(map(self._own_revisions, selections)) == [newest for _, newest in found]

        # If a key changes during or after the reads, the two may never be equal. But the event of that change takes
        # the mirror past the earliest read.
        await self._within_timeout(lambda: self._has_reached(revision, only_values) or is_equal())
        return revision

    def _has_reached(self, revision: int, only_values: bool = False) -> bool:
        """Whether all events up to a revision have been applied. ``only_values`` ignores attributes and locks."""
        if self._watch is None or not self.is_current:
            return False
        if only_values:
            return min(self.revision, self._watch.passed_revision(self.prefix)) >= revision
        return self._watch.complete_revision >= revision

    def _request_progress(self) -> None:
        if self._watch is not None and self.is_current:
            self._watch.request_progress()

    def _progressed(self) -> None:
        self._expects_progress = True
        self._notify()

    def _own_revisions(self, selection: KeyOrPrefix) -> list[tuple[bytes, int]]:
        return [(name, self.table.stored[name].mod_revision) for name in self.table.names(selection)]

    async def _revisions(self, selection: KeyOrPrefix) -> tuple[int, list[tuple[bytes, int]]]:
        """The cluster's revision, and that of each selected key."""
        reader = RangeReader(self._channel, selection.key, keys_only=True, is_prefix=selection.is_prefix)
        newest = [(pair.key, pair.mod_revision) async for pair in reader.pairs()]
        return reader.revision, newest

    async def _holds_within(self, wait_s: float, holds: Callable[[], bool]) -> bool:
        with suppress(defer.TimeoutError):
            if not holds():
                await Deferred.fromCoroutine(self._until(holds)).addTimeout(wait_s, self._channel.reactor)
            return True
        return False

    async def _within_timeout(self, holds: Callable[[], bool]) -> None:
        if not await self._holds_within(self._channel.timeout_s, holds):
            reason = "the agent has not read the current keys yet"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.SERVICE_UNAVAILABLE)

    async def _attempt(self) -> None:
        with suppress(CompactedError):  # The next attempt reads the keys again.
            await self._read()
            prefixes = [selection.key for selection in self.stored(KeyOrPrefix(self.prefix, True))]
            with MergedWatch(
                self._channel,
                prefixes,
                self.revision,
                self._apply,
                on_progress=self._progressed,
                on_resumed=self._resumed,
            ) as watch:
                await watch.create()
                self._watch = watch
                self._succeeded()
                upkeep = self._release_keys() if self._has_attributes else self._until_permitted()
                work = watch.follow(), upkeep, self._until_restored(watch)
                await first_of(*map(Deferred.fromCoroutine, work))

    async def _until_permitted(self) -> None:
        """Wait until the user may read attributes and locks."""
        while True:
            await deferLater(self._channel.reactor, _PERMISSION_RETRY_S)
            with suppress(KVError):
                for each in (ATTRIBUTES, LOCKS):
                    start, end = prefix_range(each + self.prefix)
                    await self._channel.unary(RANGE, RangeRequest(key=start, range_end=end, count_only=True))
                return

    def _resumed(self) -> None:
        self._has_resumed = True
        self._notify()

    async def _until_restored(self, watch: MergedWatch) -> None:
        """Notice a restore that a watch cannot: the cluster has the same ID, and has reached the old revision again."""
        while True:
            self._has_resumed = False
            await self._until(lambda: self._has_resumed)
            prefixes = self.stored(KeyOrPrefix(self.prefix, True))
            checks = [self._has_same_history(prefix, watch.passed_revision(prefix.key)) for prefix in prefixes]
            if not all(await all_of(list(map(Deferred.fromCoroutine, checks)))):
                return
            await self._until(lambda: self.is_current)  # One check is enough for all three watches.

    async def _has_same_history(self, prefix: KeyOrPrefix, revision: int) -> bool:
        """Whether the cluster had as many keys at a revision, and the same newest ones. Only those are transferred."""
        own = {name: self.table.stored[name] for name in self.table.names(prefix)}
        newest = max((stored.mod_revision for stored in own.values()), default=0)
        request = RangeRequest(key=prefix.key, range_end=prefix.range_end, revision=revision, min_mod_revision=newest)
        response = await self._channel.unary(RANGE, request)
        expected = {name: stored for name, stored in own.items() if stored.mod_revision == newest}
        return response.count == len(own) and {pair.key: StoredKey.of(pair) for pair in response.kvs} == expected

    async def _read(self) -> None:
        reader = RangeReader(self._channel, self.prefix)
        stored = [(pair.key, StoredKey.of(pair)) async for pair in reader.pairs()]
        try:
            others = [RangeReader(self._channel, each + self.prefix, reader.revision) for each in (ATTRIBUTES, LOCKS)]
            stored += [(pair.key, StoredKey.of(pair)) for other in others async for pair in other.pairs()]
        except PermissionDeniedError:
            if self._has_attributes:
                say(self._advice())
            self._has_attributes = False
        else:
            self._has_attributes = True
        before, self.table = self.table, KeyTable(stored)
        is_rewound = reader.revision < self.revision
        self.history_start = max(self.history_start, self.revision + 1, reader.revision)
        self.revision = self.last_deletion = reader.revision
        self._due = set(self.table.due_releases())
        if is_rewound:
            self._on_rewind(self.prefix)
        elif self._begun:
            keys = set(map(key_of, {*before.stored, *self.table.stored}))
            self._on_change([key for key in keys if before.entry(key) != self.table.entry(key)], self.revision)

    def _apply(self, events: list[Event]) -> None:
        for revision, changes in groupby(events, lambda event: event.kv.mod_revision):
            self._apply_revision(revision, list(changes))
        self._notify()

    def _apply_revision(self, revision: int, events: list[Event]) -> None:
        self.revision = max(self.revision, revision)
        before = {key: self.table.entry(key) for key in (key_of(event.kv.key) for event in events)}
        for event in events:
            if event.type == Event.DELETE:
                self.table.stored.pop(event.kv.key, None)
                self.last_deletion = self.revision
            else:
                self.table.stored[event.kv.key] = StoredKey.of(event.kv)
        self._due.difference_update(before)
        self._due.update(filter(self.table.is_release_due, before))
        self._on_change([key for key, entry in before.items() if entry != self.table.entry(key)], self.revision)

    async def _release_keys(self) -> None:
        clock = self._channel.reactor
        while True:
            await self._until(lambda: bool(self._due))
            await deferLater(clock, _RELEASE_JITTER_S * self._channel.random.random())
            try:
                await release_due(self._channel, sorted(self._due))
            except KVError:  # There is an outage, or this user may only read. A write of the key reports the error.
                await deferLater(clock, _RELEASE_RETRY_S)

    def _advice(self) -> str:
        prefixes = ", ".join(map(os.fsdecode, (ATTRIBUTES + self.prefix, LOCKS + self.prefix, SESSIONS)))
        return f"for flags and locks, grant the agent's user readwrite for the prefixes {prefixes}"

    async def _clean_up(self) -> None:
        """Do nothing, because the mirror leaves nothing in the cluster."""
