"""Undoes what a restore of the cluster does to the keys in which an agent stores the state of its node.

The agent reads these keys only when it starts, so its next process would get the services of the backup. It cannot just
overwrite each difference: operators change maintenances, and two processes share the keys if a restart overlaps.
A watch does not reveal each restore either, because the cluster may have passed the old revision when it resumes.

So the cluster's history decides. Suppose that the agent has seen ``services/green`` at revision 90, and now misses it:

- If a read at revision 90 returns the key, somebody has deleted it since then. The agent accepts that.
- If that read returns anything else, or there is no such revision, the agent writes the key again.
- If that revision is compacted, it does so only if it has lost its connection since the last check.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.agent.messages import say
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.statuses import parse_entry
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import CompactedError, FutureRevisionError, KVError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import RANGE, TXN
from twistedkv.pb.rpc_pb2 import RangeRequest, TxnRequest
from twistedkv.scheduling.deferreds import all_of
from twistedkv.text.printable import printable

_CHECK_INTERVAL_S: Final = 5.0
_CATALOG_LAG_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class _KeyState:
    """The content of a key as of a revision."""

    revision: int  # 0 if the key has not been read yet, so that any content is accepted.
    value: bytes | None = None  # None if the key does not exist.
    lease: int = 0

    @classmethod
    def of(cls, pair: KeyValue | None, revision: int) -> _KeyState:
        return cls(revision) if pair is None else cls(revision, pair.value, pair.lease)

    def matches(self, pair: KeyValue | None) -> bool:
        return self == self.of(pair, self.revision)


class RestoreGuard:
    """Guards the keys with an agent's prefix, and the maintenance keys of its instances.

    Args:
        on_restored: gets each key that a restore has changed. One with a lease is only deleted, because the backup may
            lack the lease.
    """

    def __init__(
        self, channel: Channel, catalog: Catalog, node: str, prefix: bytes, on_restored: Callable[[bytes], None]
    ) -> None:
        self._channel = channel
        self._catalog = catalog
        self._connections = catalog.connections  # The count at the last check that had no error.
        self._changed: set[bytes] = set()  # The maintenance keys that the next check reads.
        self._node = node
        self._prefix = prefix
        self._on_restored = on_restored
        self._known: dict[bytes, _KeyState] = {}
        self._revision = 0  # The revision of the last check. The keys that are not in `_known` did not exist then.
        self._earlier_revision = 0  # That of the check before it.
        self._checked_s = self._due_s = 0.0
        self._last_rejection = ""

    def record(self, key: bytes, pair: KeyValue | None, revision: int) -> None:
        """Remember the result of a write by this agent."""
        self._known[key] = _KeyState.of(pair, revision)

    def include(self, keys: Iterable[bytes], *, may_exist: bool) -> None:
        """Check these maintenance keys soon, if they may exist now or did so before."""
        # The caller's catalog lags, so a key that is new there may already have existed at a recent check.
        is_recent = self._channel.reactor.seconds() < self._checked_s + _CATALOG_LAG_S
        for key in keys:
            if may_exist or key in self._known:
                self._known.setdefault(key, _KeyState(self._earlier_revision if is_recent else self._revision))
                self._changed.add(key)
                self._due_s = 0.0

    async def check_if_due(self) -> None:
        """Call :meth:`check` if it is time. This never fails."""
        if self._due_s <= self._channel.reactor.seconds():
            try:
                await self.check()
            except KVError as error:
                self._failed(self._prefix, error)

    async def check(self) -> dict[bytes, KeyValue]:
        """Undo the changes of a restore, and return the keys that were found with the prefix. Raises KVError."""
        self._checked_s = self._channel.reactor.seconds()
        self._due_s = self._checked_s + _CHECK_INTERVAL_S
        reader, known = RangeReader(self._channel, self._prefix), self._known.copy()
        connections, changed = self._catalog.connections, self._changed.copy()
        pairs = {pair.key: pair async for page in reader.pages() for pair in page}
        for key in pairs.keys() - self._known.keys():
            known[key] = self._known[key] = _KeyState(self._revision)
        self._earlier_revision, self._revision = self._revision, reader.revision
        self._changed -= changed
        checks = [
            self._check_key(key, state, pairs.get(key), reader.revision)
            for key, state in known.items()
            if key.startswith(self._prefix) or key in changed or state.value is None or self._was_interrupted
        ]
        if all(await all_of([Deferred.fromCoroutine(check) for check in checks])):
            self._connections = connections
        return pairs

    @property
    def _was_interrupted(self) -> bool:
        return not self._catalog.is_current or self._catalog.connections != self._connections

    async def _check_key(self, key: bytes, known: _KeyState, found: KeyValue | None, revision: int) -> bool:
        """Returns False after an error."""
        try:
            if not key.startswith(self._prefix):
                found = await self._read(key, revision)
            is_own = self._is_own(key, known.value if found is None else found.value)
            is_newer = found is not None and found.mod_revision > known.revision
            is_accepted = not is_own or is_newer or known.matches(found) or await self._is_in_history(key, known)
            if self._known.get(key) is not known:  # This agent has written the key meanwhile.
                return True
            if not is_accepted:
                await self._write_back(key, known, found)
            elif found is None:
                del self._known[key]
            else:
                self._known[key] = _KeyState.of(found, revision)
        except KVError as error:
            self._changed.add(key)
            self._failed(key, error)
            return False
        return True

    def _is_own(self, key: bytes, value: bytes | None) -> bool:
        """False for a maintenance that an operator or the agent of another node has begun."""
        with suppress(ValueError):
            return key.startswith(self._prefix) or parse_entry(key, value or b"").identity.node == self._node
        return False

    async def _is_in_history(self, key: bytes, known: _KeyState) -> bool:
        try:
            return not known.revision or known.matches(await self._read(key, known.revision))
        except CompactedError:
            return not self._was_interrupted
        except FutureRevisionError:
            return False

    async def _read(self, key: bytes, revision: int) -> KeyValue | None:
        response = await self._channel.unary(RANGE, RangeRequest(key=key, revision=revision))
        return next(iter(response.kvs), None)

    async def _write_back(self, name: bytes, known: _KeyState, found: KeyValue | None) -> None:
        key = Key(name)
        is_unchanged = key.mod_revision == (0 if found is None else found.mod_revision)
        operation = key.delete() if known.value is None or known.lease else key.put(known.value)
        response = await self._channel.unary(TXN, TxnRequest(compare=[is_unchanged], success=[operation]))
        # If this has undone a concurrent write of the agent, the next check finds that at this revision.
        latest = _KeyState(0) if known.lease and self._known[name] is known else self._known[name]
        self._known[name] = replace(latest, revision=response.header.revision)
        self._changed.add(name)
        self._on_restored(name)
        if response.succeeded and not known.lease:
            say(f"the cluster seems to have been restored; corrected {printable(name)}")

    def _failed(self, key: bytes, error: KVError) -> None:
        if not is_temporary(error) and not isinstance(error, CompactedError) and error.text != self._last_rejection:
            self._last_rejection = error.text
            say(f"cannot keep {printable(key)} up to date, so a restart may load an old state: {error}")
