"""The queue behind locks and elections: each client has one key below ``name/``, in the order of creation.

The client with the oldest key is first: it holds the lock, or leads. Programs that use etcd's own recipes can use
the same queue. Source: etcd ``client/v3/concurrency/{key,mutex,election}.go``.
"""

from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import replace
from secrets import randbits
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.kv.txn import GrantedLease, granted_id
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING, is_temporary
from twistedkv.errors import CompactedError, KVError, PermissionDeniedError, QuotaExceededError
from twistedkv.pb.keys import created_at, prefix_end
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.pb.methods import RANGE, TXN
from twistedkv.pb.rpc_pb2 import (
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    WatchCreateRequest,
)
from twistedkv.scheduling.backoff import jittered

# These transactions check the key's create revision, so it is harmless to carry them out twice.
_SAFE_TXN: Final = replace(TXN, repeatable=True)
_RETRY_S: Final = 1.0

_log = Logger()


class Contender:
    """A client in the queue of a lock or an election.

    Args:
        name: the name of the lock or election.
        lease: the lock or leadership is lost when this lease ends. None: a new lease, for as long as the key exists.
        ttl_s: the TTL of such a new lease.

    Attributes:
        key: our key in the queue. It exists while we have the lock or leadership, or wait for it.
        revision: a fencing token, which is greater than that of every earlier owner; 0 while this client is neither the
            owner nor waiting. It is the revision at which this client's key was created.
        header: the header of the last response that confirmed our key.
    """

    def __init__(self, channel: Channel, name: bytes, lease: GrantedLease | None = None, ttl_s: int = 10) -> None:
        self._channel = channel
        self._lease, self._lease_id = lease, granted_id(lease)
        self._own_lease = Lease(channel, ttl_s) if lease is None else None
        self._prefix = name + b"/"
        self.key = self._prefix + b"%x" % self._lease_id
        self.revision = 0
        self.header = ResponseHeader()

    def __repr__(self) -> str:
        state = f"entered at revision {self.revision}" if self.revision else "not entered"
        return f"<{type(self).__name__} {self._prefix[:-1].decode(errors='replace')!r}: {state}>"

    @property
    def _has_lease(self) -> bool:
        """Whether the lease is alive, as far as it can tell."""
        return getattr(self._own_lease or self._lease, "is_alive", True)

    async def _acquire(self, value: bytes, lost: type[KVError], wait: bool = True) -> bool:
        """Enter the queue, and wait until our key is the oldest one. If this is cancelled or fails, leave the queue.

        Args:
            lost: raised if our key was deleted in the meantime, or is about to expire.
            wait: if false, return False instead of waiting.
        """
        try:
            if self.revision and not (self._has_lease and await self._update(value)):  # The earlier place is lost.
                await self._leave()
            if not self.revision:
                await self._choose_key()
            is_first = await self._enter(value, only_if_empty=not wait) or (wait and await self._until_first())
            if is_first and self._has_lease:
                return True
            if is_first or wait:
                raise lost
        except (KVError, CancelledError) as error:
            if self.revision or self._own_lease or not isinstance(error, PermissionDeniedError):  # Else nothing exists.
                self._leave().addErrback(lambda _: None)  # A cancelled caller cannot wait for it.
            raise
        finally:
            if not self.revision:
                self._free_key()
        if self.revision or self._own_lease:  # An outage may have kept an earlier attempt from deleting its key.
            await self._leave()
        return False

    async def _choose_key(self) -> None:
        """Name our key after the lease, as etcd's clients do. Grants the lease if it is our own."""
        if self._own_lease:
            lease = self._own_lease = Lease(self._channel, self._own_lease.ttl_s)
            await lease.grant()
            self._lease_id = lease.id
        self.key = self._prefix + b"%x" % self._lease_id
        in_use = self._channel.lease_keys.get(self._lease_id)
        if in_use is None or self.key in in_use:  # Two clients or candidates with one key would both be first.
            self.key += b"-%x" % randbits(64)
        else:
            in_use.add(self.key)

    def _free_key(self) -> None:
        self._channel.lease_keys.get(self._lease_id, set()).discard(self.key)

    async def _enter(self, value: bytes, only_if_empty: bool) -> bool:
        """Create our key. If it exists, keep our place and change its value. Returns whether it is the oldest one."""
        first = RequestOp(request_range=self._range(limit=1, sort_order=RangeRequest.ASCEND))
        is_missing = created_at(self.key, 0)
        if only_if_empty:
            is_missing.key, is_missing.range_end = self._prefix, prefix_end(self._prefix)
        request = TxnRequest(
            compare=[is_missing],
            success=[self._put(value), first],
            failure=[RequestOp(request_range=RangeRequest(key=self.key)), first],
        )
        # A server may apply concurrent requests in any order, so this one must not overlap with a deletion of the key.
        entered = await self._channel.cleanup.run(self.key, lambda: self._channel.unary(_SAFE_TXN, request))
        self.header = entered.header
        self.revision = entered.header.revision if entered.succeeded else 0
        for ours in entered.responses[0].response_range.kvs:
            self.revision = ours.create_revision
            if ours.value != value:
                await self._update(value)
        return entered.responses[1].response_range.kvs[0].create_revision == self.revision

    async def _update(self, value: bytes) -> bool:
        """Change the value of our key. Returns False if it does not exist any more."""
        request = TxnRequest(compare=[created_at(self.key, self.revision)], success=[self._put(value)])
        response = await self._channel.unary(_SAFE_TXN, request)
        return response.succeeded

    async def _until_first(self) -> bool:
        """Wait until our key is the oldest one. Returns False if it was deleted in the meantime."""
        before = self._range(limit=1, sort_order=RangeRequest.DESCEND, max_create_revision=self.revision - 1)
        # Each client waits only for the one directly before it, so that a deletion wakes only one of them.
        while (found := await self._channel.unary(RANGE, before)).kvs:
            await until_deleted(self._channel, found.kvs[0].key, found.header.revision)
        ours = await self._channel.unary(RANGE, RangeRequest(key=self.key))
        self.header = ours.header
        return bool(ours.kvs) and ours.kvs[0].create_revision == self.revision

    def _leave(self) -> Deferred[None]:
        """Delete our key, or revoke our own lease, and return the outcome of the first attempt.

        During an outage, the attempts go on in the background, because the lease may outlast the outage. They end if
        this client uses the key again.
        """
        channel, key = self._channel, self.key
        revision, self.revision = self.revision, 0  # It is 0 if the caller was cancelled before it was known.
        self._free_key()
        if self._own_lease:
            return self._own_lease.revoke()
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=key))
        request = TxnRequest(compare=[created_at(key, revision)] if revision else [], success=[delete])

        async def attempt() -> None:
            try:
                header = (await channel.unary(_SAFE_TXN, request)).header
            except KVError as error:
                if not is_temporary(error):
                    name = key.decode(errors="replace")
                    _log.warn("cannot delete {key!r}, it remains until its lease ends: {error}", key=name, error=error)
                raise
            if key == self.key:
                self.header = header

        return channel.cleanup.run_until_done(key, attempt, is_temporary)

    async def _oldest(self) -> RangeResponse:
        return await self._channel.unary(RANGE, self._range(limit=1, sort_order=RangeRequest.ASCEND))

    def _range(self, **options: Any) -> RangeRequest:
        end = prefix_end(self._prefix)
        return RangeRequest(key=self._prefix, range_end=end, sort_target=RangeRequest.CREATE, **options)

    def _put(self, value: bytes) -> RequestOp:
        return RequestOp(request_put=PutRequest(key=self.key, value=value, lease=self._lease_id))


async def until_deleted(channel: Channel, key: bytes, revision: int) -> None:
    """Wait until a key that existed at ``revision`` is deleted. Outages and compactions do not end the wait.

    Raises:
        KVError: we may not read the key, or the channel was closed.
    """
    while True:
        try:
            try:
                if await _sees_deletion(channel, key, revision):
                    return
            except QuotaExceededError:  # The user's quota allows no more watches, so the key must be polled.
                await deferLater(channel.reactor, _RETRY_S)
            found = await channel.unary(RANGE, RangeRequest(key=key, keys_only=True))
        except KVError as error:
            if error.code in LASTING:
                raise
            await deferLater(channel.reactor, jittered(_RETRY_S, channel.random))
            continue
        # If the cluster was restored from a backup, a key of this name may be an earlier one.
        is_restored = found.header.revision < revision
        if is_restored or not found.kvs or found.kvs[0].create_revision > revision:
            return
        revision = found.header.revision


async def _sees_deletion(channel: Channel, key: bytes, revision: int) -> bool:
    """Watch a key until it is deleted after ``revision``. Returns False if the events were compacted."""
    request = WatchCreateRequest(key=key, start_revision=revision + 1, filters=[WatchCreateRequest.NOPUT])
    with suppress(CompactedError), Watcher(channel, request) as watcher:
        while not (response := await anext(watcher)).events:
            if response.canceled:
                raise cancel_error(response)
        return True
    return False


async def puts(channel: Channel, request: WatchCreateRequest) -> AsyncGenerator[KeyValue]:
    """Watch keys, and yield each put, until a key is deleted or the events are compacted."""
    with suppress(CompactedError), Watcher(channel, request) as watcher:
        async for response in watcher:
            if response.canceled:
                raise cancel_error(response)
            for event in response.events:
                if event.type == Event.DELETE:
                    return
                yield event.kv
