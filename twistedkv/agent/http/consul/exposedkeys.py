"""The agent's mirror of the keys that ``--consul-kv`` exposes, and the indexes of blocking queries on them.

The index of an existing key is its revision. That of a prefix or a missing key must also rise with a deletion, but not
with a write elsewhere, because Spring refreshes its settings whenever the index changes. A deleted key leaves nothing
behind, so these indexes are remembered for the queries that clients have made.

As in Consul, the index of a prefix that has had no keys does rise with writes elsewhere. Spring polls its folders one
after another, and most are empty. It keeps its first index for them, so they then no longer delay the others.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import takewhile
from typing import Final, NamedTuple

from sortedcontainers import SortedDict
from twisted.internet import defer
from twisted.internet.defer import Deferred

from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.client.concurrency.basemirror import BaseMirror
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.scheduling.deferreds import DeferredGroup

MAX_INDEXES: Final = 20_000  # This is more than the number of connections, each of which can wait for one index.


class KeyOrPrefix(NamedTuple):
    """One key, or all keys with a prefix."""

    key: bytes
    is_prefix: bool


class KeyEntry(NamedTuple):
    """The state of a key. Unlike a :class:`KeyValue`, it does not keep the whole response in memory."""

    value: bytes
    create_revision: int
    mod_revision: int

    @classmethod
    def of(cls, pair: KeyValue) -> KeyEntry:
        return cls(pair.value, pair.create_revision, pair.mod_revision)


class ExposedMirror(BaseMirror):
    """The keys with one exposed prefix.

    Args:
        on_change: called with the keys that have changed, and the revision.

    Attributes:
        last_deletion: no key has been deleted after this revision.
    """

    def __init__(self, channel: Channel, prefix: bytes, on_change: Callable[[Iterable[bytes], int], None]) -> None:
        super().__init__(channel, prefix)
        self._on_change = on_change
        self._entries: SortedDict[bytes, KeyEntry] = SortedDict()
        self.last_deletion = 0

    @property
    def prefix(self) -> bytes:
        return self._prefix

    def entries(self, selection: KeyOrPrefix) -> Iterator[tuple[bytes, KeyEntry]]:
        """The selected keys in order."""
        keys = self._entries.irange(selection.key, None if selection.is_prefix else selection.key)
        return ((key, self._entries[key]) for key in takewhile(lambda key: key.startswith(selection.key), keys))

    async def until_readable(self) -> None:
        """Wait for the first read, as applications may start with the agent. Raises KVError if access is revoked."""
        await self._within_timeout(lambda: self.has_begun)
        if self._last_error is not None and self._last_error.code in LASTING:
            raise self._last_error.with_traceback(None)

    async def catch_up(self, selection: KeyOrPrefix) -> int:
        """Wait until the selected keys are as new as the cluster's, and return the cluster's revision."""
        reader = RangeReader(self._channel, selection.key, keys_only=True, is_prefix=selection.is_prefix)
        newest = [(pair.key, pair.mod_revision) async for pair in reader.pairs()]
        await self._within_timeout(
            lambda: (
                (self.is_current and self.revision >= reader.revision)
                or newest == [(key, entry.mod_revision) for key, entry in self.entries(selection)]
            )
        )
        return reader.revision

    async def _within_timeout(self, holds: Callable[[], bool]) -> None:
        if holds():
            return
        try:
            await Deferred.fromCoroutine(self._until(holds)).addTimeout(self._channel.timeout_s, self._channel.reactor)
        except defer.TimeoutError:
            reason = "the agent has not read the current keys yet"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.SERVICE_UNAVAILABLE) from None

    async def _attempt(self) -> None:
        reader = RangeReader(self._channel, self._prefix)
        entries = SortedDict({pair.key: KeyEntry.of(pair) async for pair in reader.pairs()})
        before, self._entries = self._entries, entries
        self.revision = self.last_deletion = reader.revision
        if self._begun:
            self._on_change([key for key in {*before, *entries} if before.get(key) != entries.get(key)], self.revision)
            if not self._was_beyond_quota:
                self._succeeded()
        await self._follow()

    def _apply(self, events: list[Event]) -> None:
        self.revision = events[0].kv.mod_revision
        for event in events:
            if event.type == Event.DELETE:
                self._entries.pop(event.kv.key, None)
                self.last_deletion = self.revision
            else:
                self._entries[event.kv.key] = KeyEntry.of(event.kv)
        self._on_change([event.kv.key for event in events], self.revision)
        self._notify()

    async def _clean_up(self) -> None:
        """Do nothing, because the mirror leaves nothing in the cluster."""


@dataclass(slots=True)
class _TrackedIndex:
    value: int
    has_had_keys: bool
    clients: DeferredGroup[None] = field(default_factory=DeferredGroup)


class ExposedKeys:
    """The keys with any of some prefixes. Its methods raise ConsulRequestError for a selection outside of them.

    Attributes:
        mirrors: one mirror for each prefix. The owner of this object runs each in an ``async with`` block.
    """

    def __init__(self, channel: Channel, prefixes: Sequence[bytes]) -> None:
        self.channel = channel
        nested = {each for each in prefixes for other in prefixes if each != other and each.startswith(other)}
        self.mirrors = [ExposedMirror(channel, prefix, self._changed) for prefix in sorted({*prefixes} - nested)]
        self._indexes: OrderedDict[KeyOrPrefix, _TrackedIndex] = OrderedDict()  # The least recently used one is first.
        self._prefix_lengths: set[int] = set()

    def parts(self, selection: KeyOrPrefix) -> list[tuple[ExposedMirror, KeyOrPrefix]]:
        """The exposed parts of a selection, in the order of their keys."""
        key, is_prefix = selection
        parts = [
            (mirror, KeyOrPrefix(max(key, mirror.prefix), is_prefix))
            for mirror in self.mirrors
            if key.startswith(mirror.prefix) or (is_prefix and mirror.prefix.startswith(key))
        ]
        if not parts:
            reason = "the key is outside the prefixes that the agent's --consul-kv exposes"
            raise ConsulRequestError(f"Permission denied: {reason}", HTTPStatus.FORBIDDEN)
        return parts

    def entries(self, selection: KeyOrPrefix) -> list[tuple[bytes, KeyEntry]]:
        """The selected keys in order."""
        return [each for mirror, part in self.parts(selection) for each in mirror.entries(part)]

    def index(self, selection: KeyOrPrefix) -> int:
        """A number that changes when a selected key does."""
        if selection.is_prefix:
            prefix = self._tracked(selection)
            if not prefix.has_had_keys:
                prefix.value = max(prefix.value, *(mirror.revision for mirror, _ in self.parts(selection)))
            return prefix.value
        for _, entry in self.entries(selection):
            return entry.mod_revision
        tracked = self._indexes.get(selection)  # Reads of many missing keys must not displace the prefixes.
        return self._first_index(selection) if tracked is None else tracked.value

    async def until_changed(self, selection: KeyOrPrefix, wait_s: float) -> bool:
        """Wait until a selected key changes, and return False if the time is over before. May be cancelled."""
        with suppress(defer.TimeoutError):
            await self._tracked(selection).clients.add().addTimeout(wait_s, self.channel.reactor)
            return True
        return False

    def _first_index(self, selection: KeyOrPrefix) -> int:
        deletions = [mirror.last_deletion for mirror, _ in self.parts(selection)]
        return max(deletions + [entry.mod_revision for _, entry in self.entries(selection)])

    def _tracked(self, selection: KeyOrPrefix) -> _TrackedIndex:
        if selection not in self._indexes:
            self._indexes[selection] = _TrackedIndex(self._first_index(selection), bool(self.entries(selection)))
            if selection.is_prefix:
                self._prefix_lengths.add(len(selection.key))
        self._indexes.move_to_end(selection)
        if len(self._indexes) > MAX_INDEXES:
            del self._indexes[next(each for each, tracked in self._indexes.items() if not tracked.clients)]
        return self._indexes[selection]

    def _changed(self, keys: Iterable[bytes], revision: int) -> None:
        selections: set[KeyOrPrefix] = set()
        for key in keys:
            prefixes = (KeyOrPrefix(key[:length], True) for length in self._prefix_lengths)
            selections.update(filter(self._indexes.__contains__, (KeyOrPrefix(key, False), *prefixes)))
        changed = [self._indexes[selection] for selection in selections]
        for tracked in changed:
            # The revision may be lower after a restore, or if the prefix spans mirrors that get changes out of order.
            tracked.value, tracked.has_had_keys = max(revision, tracked.value + 1), True
        for tracked in changed:
            tracked.clients.fire(None)
