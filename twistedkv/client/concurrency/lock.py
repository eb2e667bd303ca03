"""Locks that etcd's own clients understand: ``etcdctl lock`` and a :class:`Lock` of one name exclude each other."""

from __future__ import annotations

from twisted.internet import defer

from twistedkv.client.awaitable import acquires, enters_block, returns_deferred
from twistedkv.client.concurrency.contender import Contender
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.kv.txn import GrantedLease
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import keeping_error_of_block
from twistedkv.errors import KVError
from twistedkv.pb.keys import created_at
from twistedkv.pb.rpc_pb2 import Compare


class LockLostError(KVError):
    """The lease of a lock has expired while the client waited for the lock."""

    text = "mutex: session is expired"  # The text is that of etcd's client.


class Lock(Contender):
    """A lock that only one client holds at a time. ``async with`` acquires it, and releases it at the end.

    Clients get the lock in the order in which they requested it. The lock is not reentrant. It is compatible with ``tkv
    lock``, ``etcdctl lock`` and the locks of etcd's client libraries.

    Args:
        lease: the one with ``lease_id``, if it can tell whether it is alive.
        timeout_s: how long :meth:`acquire` waits; None: for ever.
    """

    def __init__(
        self,
        channel: Channel,
        name: bytes,
        lease_id: int = 0,
        lease: GrantedLease | None = None,
        timeout_s: float | None = None,
    ) -> None:
        super().__init__(channel, name, lease_id)
        self._lease = lease
        self._timeout_s = timeout_s
        self._is_acquired = False

    def __repr__(self) -> str:
        return f"<lock {self._prefix[:-1].decode(errors='replace')!r}: {'held' if self.is_held else 'not held'}>"

    @property
    def is_held(self) -> bool:
        """Whether this client has acquired the lock, and its lease is alive. To guard writes, use :attr:`held`."""
        return self._is_acquired and getattr(self._lease, "is_alive", True)

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the lock is lost, even if this client has not noticed."""
        # A comparison with revision 0 would be true for a key that does not exist.
        return created_at(self.key, self.revision or -1)

    @acquires(lambda lock: lock.release())
    async def acquire(self) -> None:
        """Wait until this client holds the lock. If the call is cancelled or fails, the client leaves the queue.

        Raises:
            LockLostError: the lease has expired.
            TimeoutError: the ``timeout_s`` of :meth:`Client.lock` has passed.
        """
        taking = defer.Deferred.fromCoroutine(self._take())
        if self._timeout_s is not None:
            taking.addTimeout(self._timeout_s, self._channel.reactor)
        try:
            await taking
        except defer.TimeoutError:
            raise TimeoutError(f"the lock was not acquired within {self._timeout_s:g} s") from None

    @returns_deferred
    async def release(self) -> None:
        """Release the lock. This does nothing if the lock was lost."""
        await self._give_up()

    @enters_block
    async def __aenter__(self) -> Lock:
        await self.acquire()
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        with keeping_error_of_block(exception):
            await self.release()

    async def _take(self) -> None:
        await self._acquire(b"", LockLostError)
        self._is_acquired = True

    async def _give_up(self) -> None:
        self._is_acquired = False
        await self._leave()


class LeasedLock(Lock):
    """A lock that has a new lease each time it is acquired. Tasks and threads that share it take turns."""

    _lease: Lease

    def __init__(self, channel: Channel, name: bytes, ttl_s: int, timeout_s: float | None) -> None:
        super().__init__(channel, name, 0, Lease(channel, ttl_s), timeout_s)
        self._turn = defer.DeferredLock()

    async def _take(self) -> None:
        await self._turn.acquire()
        lease = self._lease = Lease(self._channel, self._lease.ttl_s)
        try:
            await lease.grant()
            self._lease_id, self.key = lease.id, self._prefix + b"%x" % lease.id
            await super()._take()
        except Exception:
            # A cancelled caller cannot wait for the revocation. If it fails, the lease expires.
            lease.revoke().addErrback(lambda _: None)
            self._turn.release()
            raise

    async def _give_up(self) -> None:
        if self._is_acquired:
            self._is_acquired, self.revision = False, 0
            try:
                await self._lease.revoke()  # This also deletes our key.
            finally:
                self._turn.release()
