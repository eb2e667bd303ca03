"""Elections that etcd's own clients understand, such as ``etcdctl elect``."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import cached_property

from twisted.internet.defer import DeferredLock

from twistedkv.client.awaitable import Iteration, acquires, returns_deferred
from twistedkv.client.concurrency.contender import Contender, puts
from twistedkv.errors import KVError
from twistedkv.pb.keys import as_bytes, prefix_end
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import WatchCreateRequest


class NotElectedError(KVError):
    """This program is not the leader, or is no longer the leader."""

    text = "election: not leader"  # The text is that of etcd's client.


class NobodyElectedError(KVError):
    """The election currently has no leader."""

    text = "election: no leader"  # The text is that of etcd's client.


class Election(Contender):
    """An election among clients, which is compatible with ``tkv elect`` and ``etcdctl elect``.

    Each object is one candidate. If its lease expires, it does not campaign again. Long-running programs should use
    :class:`Leading` instead.
    """

    _elected_revision = 0  # The revision of the last campaign that has succeeded.

    @cached_property
    def _campaigns(self) -> DeferredLock:
        """Orders the calls of :meth:`campaign`, which share one key."""
        return DeferredLock()

    @acquires(lambda election: election.resign())
    async def campaign(self, value: str | bytes) -> bool:
        """Wait until this client is the leader, and return True. A cancelled or failed call ends the candidacy.

        Args:
            value: what other clients see while this client is the leader, for example its address.

        Raises:
            NotElectedError: the lease has expired.
        """
        async with self._campaigns:
            await self._acquire(as_bytes(value), NotElectedError)
            self._elected_revision = self.revision
        return True

    @returns_deferred
    async def proclaim(self, value: str | bytes) -> None:
        """Change the leader's value without another election.

        Raises:
            NotElectedError: this client is not the leader.
        """
        if not (self.revision and self.revision == self._elected_revision and await self._update(as_bytes(value))):
            raise NotElectedError

    @returns_deferred
    async def resign(self) -> None:
        """Give up the leadership. This does nothing if this client has already lost the leadership."""
        if self.revision or not self._elected_revision:  # After a resignation, the key may be another candidate's.
            await self._leave()

    @returns_deferred
    async def leader(self) -> KeyValue:
        """Return the leader's key, with the value that the leader has proclaimed.

        Raises:
            NobodyElectedError: there is no leader.
        """
        found = await self._oldest()
        if not found.kvs:
            raise NobodyElectedError
        return found.kvs[0]

    def observe(self) -> Iteration[KeyValue]:
        """Yield the leader's key now, and again for each new leader and each new value."""
        return Iteration(self._observe(), channel=self._channel)

    async def _observe(self) -> AsyncGenerator[KeyValue]:
        prefix = self._prefix
        last = None
        while True:
            found = await self._oldest()
            revision = found.header.revision
            leader = found.kvs[0] if found.kvs else None
            if leader is None:
                request = WatchCreateRequest(key=prefix, range_end=prefix_end(prefix), start_revision=revision + 1)
                async with aclosing(puts(self._channel, request)) as candidates:
                    leader = await anext(candidates, None)
                if leader is None:
                    continue
                revision = leader.mod_revision
            if leader != last:  # After a compaction, the same leader can be read again.
                yield (last := leader)
            request = WatchCreateRequest(key=leader.key, start_revision=revision + 1)
            async with aclosing(puts(self._channel, request)) as values:
                async for value in values:
                    yield (last := value)
