"""The keys that ``--consul-kv`` exposes, and the indexes of blocking queries on them.

The index of an existing key is its revision. That of a prefix or a missing key must also rise with a deletion, but not
with a write elsewhere, because Spring refreshes its settings whenever the index changes. A deleted key leaves nothing
behind, so these indexes are remembered for the queries that clients have made.

As in Consul, the index of a prefix that has had no keys does rise with writes elsewhere. Spring polls its folders one
after another, and most are empty. It keeps its first index for them, so they then no longer delay the others.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from twisted.internet import defer

from twistedkv.agent.http.consul.keys.mirror import ExposedMirror
from twistedkv.agent.http.consul.keys.table import KeyEntry, KeyOrPrefix
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.consulkeys import LOCKS
from twistedkv.scheduling.deferreds import DeferredGroup

MAX_INDEXES: Final = 20_000  # This is more than the number of connections, each of which can wait for one index.


@dataclass(slots=True)
class _TrackedIndex:
    value: int
    has_had_keys: bool
    clients: DeferredGroup[None] = field(default_factory=DeferredGroup)


class ExposedKeys:
    """The keys with any of some prefixes. Its methods raise ConsulRequestError for a selection outside of them.

    Attributes:
        mirrors: one mirror for each prefix. The owner of this object runs each in an ``async with`` block.
        rewinds: how often a restore has lowered indexes, after which an index can recur with other keys.
    """

    def __init__(self, channel: Channel, prefixes: Sequence[bytes]) -> None:
        self.channel = channel
        self.rewinds = 0
        nested = {each for each in prefixes for other in prefixes if each != other and each.startswith(other)}
        self.mirrors = [
            ExposedMirror(channel, prefix, self._changed, self._rewound) for prefix in sorted({*prefixes} - nested)
        ]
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
        return [each for mirror, part in self.parts(selection) for each in mirror.table.entries(part)]

    def has_locks(self, selection: KeyOrPrefix) -> bool:
        """Whether a selected key is held by a session, or is in a lock delay."""
        return any(any(mirror.table.names(part.below(LOCKS))) for mirror, part in self.parts(selection))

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

    def may_be_undone(self, selection: KeyOrPrefix, index: int) -> bool:
        """Whether an index may be that of a write which a restore has undone.

        This shows only for an existing key, because no agent gives it a higher index than its revision.
        """
        mirror, _ = self.parts(selection)[0]
        entry = None if selection.is_prefix else mirror.table.entry(selection.key)
        return entry is not None and entry.mod_revision < index < mirror.history_start

    async def until_changed(self, selection: KeyOrPrefix, wait_s: float) -> bool:
        """Wait until a selected key changes, and return False if the time is over before. May be cancelled."""
        with suppress(defer.TimeoutError):
            await self._tracked(selection).clients.add().addTimeout(wait_s, self.channel.reactor)
            return True
        return False

    def _first_index(self, selection: KeyOrPrefix) -> int:
        return max(mirror.unchanged_since(part) for mirror, part in self.parts(selection))

    def _tracked(self, selection: KeyOrPrefix) -> _TrackedIndex:
        if selection not in self._indexes:
            has_keys = any(any(mirror.table.names(part)) for mirror, part in self.parts(selection))
            self._indexes[selection] = _TrackedIndex(self._first_index(selection), has_keys)
            if selection.is_prefix:
                self._prefix_lengths.add(len(selection.key))
        self._indexes.move_to_end(selection)
        if len(self._indexes) > MAX_INDEXES:
            del self._indexes[next(each for each, tracked in self._indexes.items() if not tracked.clients)]
        return self._indexes[selection]

    def _rewound(self, prefix: bytes) -> None:
        """Lower the indexes, because other agents do not wait for one that the cluster has not reached."""
        self.rewinds += 1
        selections = [each for each in self._indexes if each.key.startswith(prefix) or prefix.startswith(each.key)]
        for tracked in list(map(self._indexes.pop, selections)):
            tracked.clients.fire(None)

    def _changed(self, keys: Iterable[bytes], revision: int) -> None:
        selections: set[KeyOrPrefix] = set()
        for key in keys:
            prefixes = (KeyOrPrefix(key[:length], True) for length in self._prefix_lengths)
            selections.update(filter(self._indexes.__contains__, (KeyOrPrefix(key, False), *prefixes)))
        changed = [self._indexes[selection] for selection in selections]
        for tracked in changed:
            # The revision may be lower if the prefix spans mirrors that get changes out of order.
            tracked.value, tracked.has_had_keys = max(revision, tracked.value + 1), True
        for tracked in changed:
            tracked.clients.fire(None)
