"""The agent's copy of the keys with one exposed prefix, with their attributes and locks."""

from __future__ import annotations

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
from twistedkv.pb.kv_pb2 import Event
from twistedkv.scheduling.deferreds import all_of, first_of

# Each agent waits for a random part of this time before it releases keys, so that most find the work done.
_RELEASE_JITTER_S: Final = 1.0
_RELEASE_RETRY_S: Final = 5.0


class ExposedMirror(PersistentTask):
    """Follows the keys with a prefix, and releases those whose session has ended.

    Args:
        on_change: called with the keys that have changed, and the revision.

    Attributes:
        last_deletion: no key has been deleted after this revision.
    """

    def __init__(self, channel: Channel, prefix: bytes, on_change: Callable[[Iterable[bytes], int], None]) -> None:
        super().__init__(channel, f"mirror {prefix.decode(errors='replace')!r}")
        self.prefix = prefix
        self.table = KeyTable()
        self.revision = self.last_deletion = 0
        self._on_change = on_change
        self._has_attributes = True  # Whether the user may read them.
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

    async def catch_up(self, selection: KeyOrPrefix) -> int:
        """Wait until the selected keys are as new as the cluster's, and return the cluster's revision."""
        # An agent gives a key attributes or a lock only together with a new revision.
        selections = self.stored(selection)
        if not any(any(self.table.names(other)) for other in selections[1:]):
            selections = [selection]
        found = await all_of([Deferred.fromCoroutine(self._revisions(each)) for each in selections])
        # If the keys have changed between these reads, that change takes the mirror past the earliest one.
        revision = min(revision for revision, _ in found)

        def has_caught_up() -> bool:
            reached = self.revision if self._watch is None or len(selections) == 1 else self._watch.complete_revision
            if self.is_current and reached >= revision:
                return True
            return list(map(self._own_revisions, selections)) == [newest for _, newest in found]

        await self._within_timeout(has_caught_up)
        return revision

    def _own_revisions(self, selection: KeyOrPrefix) -> list[tuple[bytes, int]]:
        return [(name, self.table.stored[name].mod_revision) for name in self.table.names(selection)]

    async def _revisions(self, selection: KeyOrPrefix) -> tuple[int, list[tuple[bytes, int]]]:
        """The cluster's revision, and that of each selected key."""
        reader = RangeReader(self._channel, selection.key, keys_only=True, is_prefix=selection.is_prefix)
        newest = [(pair.key, pair.mod_revision) async for pair in reader.pairs()]
        return reader.revision, newest

    async def _within_timeout(self, holds: Callable[[], bool]) -> None:
        if holds():
            return
        try:
            await Deferred.fromCoroutine(self._until(holds)).addTimeout(self._channel.timeout_s, self._channel.reactor)
        except defer.TimeoutError:
            reason = "the agent has not read the current keys yet"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.SERVICE_UNAVAILABLE) from None

    async def _attempt(self) -> None:
        with suppress(CompactedError):  # The next attempt reads the keys again.
            await self._read()
            prefixes = [selection.key for selection in self.stored(KeyOrPrefix(self.prefix, True))]
            with MergedWatch(self._channel, prefixes, self.revision, self._apply) as watch:
                await watch.create()
                self._watch = watch
                self._succeeded()
                await first_of(Deferred.fromCoroutine(watch.follow()), Deferred.fromCoroutine(self._release_keys()))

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
        self.revision = self.last_deletion = reader.revision
        self._due = set(self.table.due_releases())
        if self._begun:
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
        return (
            f"for flags and locks, grant the agent's user readwrite for the prefixes {prefixes}, and restart the agent"
        )

    async def _clean_up(self) -> None:
        """Do nothing, because the mirror leaves nothing in the cluster."""
