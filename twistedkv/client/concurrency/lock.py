"""Locks that etcd's own clients understand: ``etcdctl lock`` and a :class:`Lock` of one name exclude each other."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from math import inf
from typing import cast
from weakref import WeakKeyDictionary

from twisted.internet import defer
from twisted.python.failure import Failure

from twistedkv.client.awaitable import AwaitableDeferred, coroutine_function, returns_deferred
from twistedkv.client.concurrency.contender import Contender
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.kv.txn import GrantedLease
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import keeping_error_of_block
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.keys import created_at
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import Compare, RangeRequest
from twistedkv.scheduling.callers import CallerIdentity, current_caller
from twistedkv.scheduling.durations import in_seconds


class LockLostError(KVError):
    """The lease of a lock has expired while the client waited for the lock."""

    text = "mutex: session is expired"  # The text is that of etcd's client.


@dataclass
class _Holder:
    """The thread or task that has acquired a lock."""

    caller: CallerIdentity
    release_local: Callable[[], None]
    blocks: int = 0  # The depth of its `with` blocks.
    has_loser: bool = False  # Whether another caller's `acquire` has failed meanwhile.


class _ReleaseGuard:
    """Keeps a caller whose ``acquire`` has failed from releasing the lock, but allows a handover to other callers."""

    def __init__(self) -> None:
        # For each context whose last `acquire` has failed: its job, and the holder at that time.
        self._failures = WeakKeyDictionary[object, tuple[object, _Holder | None]]()

    def failed(self, caller: CallerIdentity, holder: _Holder | None) -> None:
        if holder is not None:
            if holder.caller == caller:
                return
            holder.has_loser = True
        self._failures[caller.context] = caller.job, holder

    def forget(self, caller: CallerIdentity) -> None:
        self._failures.pop(caller.context, None)

    def refuses(self, caller: CallerIdentity, holder: _Holder | None) -> bool:
        if holder is None or holder.caller == caller:
            return False
        # With asyncio.to_thread, a loser releases in another context. A block needs no handover to be released.
        if holder.blocks and holder.has_loser:
            return True
        if caller.context not in self._failures:
            return False
        job, holder_then = self._failures[caller.context]
        # A holder that has acquired with run_in_executor releases in any thread of the pool, even that of a loser.
        return job == caller.job or (holder_then is holder and holder.caller.job is None)


class Lock(Contender):
    """A lock that only one client holds at a time. ``async with`` acquires it, and releases it at the end.

    Clients get the lock in the order in which they requested it. Threads and tasks that share the object or its lease
    exclude each other, too. It is compatible with ``tkv lock``, ``etcdctl lock`` and the locks of etcd's clients.

    The lock is not reentrant, unless you have passed a lease. Then a blocking :meth:`acquire` of the same object by its
    holder succeeds, and the lock is held until the first :meth:`release`, or the end of the outermost block.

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
        # Locks of one name on one lease have the same key, so the server cannot order them. A local lock does.
        self._local_group: object = lease_id
        self._holder: _Holder | None = None
        self._guard = _ReleaseGuard()
        self._was_used = False

    def __repr__(self) -> str:
        return f"<lock {self._prefix[:-1].decode(errors='replace')!r}: {'held' if self.is_held else 'not held'}>"

    @property
    def is_held(self) -> bool:
        """Whether this client has acquired the lock, and its lease is alive. To guard writes, use :attr:`held`."""
        return self._holder is not None and getattr(self._lease, "is_alive", True)

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the lock is lost, even if this client has not noticed."""
        # A comparison with revision 0 would be true for a key that does not exist.
        return created_at(self.key, self.revision if self._holder else -1)

    @coroutine_function
    def acquire(self, timeout_s: float | timedelta | None = None, *, blocking: bool = True) -> AwaitableDeferred[bool]:
        """Wait until this client holds the lock, and return True. A cancelled or failed call leaves the queue.

        Args:
            timeout_s: replaces that of :meth:`Client.lock`. With 0, only a free lock is acquired.
            blocking: if false, return False unless the lock is free. ``acquire(False)`` means the same.

        Raises:
            TimeoutError: the lock was not acquired within ``timeout_s``.
            LockLostError: the lease has expired.
        """
        return self._acquire_for(current_caller(), timeout_s, blocking)

    @coroutine_function
    def release(self) -> AwaitableDeferred[None]:
        """Release the lock, which another thread or task may have acquired. This does nothing if it is not held.

        Raises:
            RuntimeError: another thread or task holds the lock, and the caller's last :meth:`acquire` has failed.
                During the holder's ``with`` block, any caller's failed :meth:`acquire` counts.
        """
        return self._release_for(current_caller())

    @coroutine_function
    def __aenter__(self) -> AwaitableDeferred[Lock]:
        entering = self._acquire_for(current_caller(), is_block=True)
        return cast(AwaitableDeferred[Lock], entering.addCallback(lambda _: self))

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        if self._holder is not None and self._holder.blocks > 1:
            self._holder.blocks -= 1
            return
        with keeping_error_of_block(exception):
            await self._release()

    def _acquire_for(
        self,
        caller: CallerIdentity,
        timeout_s: float | timedelta | None = None,
        blocking: bool = True,
        is_block: bool = False,
    ) -> AwaitableDeferred[bool]:
        """Acquire the lock. The caller is an argument, because a coroutine that starts here has another context."""
        if isinstance(timeout_s, bool):  # The first argument of threading.Lock.acquire is `blocking`.
            timeout_s, blocking = None, timeout_s and blocking
        if timeout_s is not None and not blocking:
            raise ValueError("a call with blocking=False cannot have a timeout")
        limit_s = self._timeout_s if timeout_s is None else in_seconds(timeout_s)
        earlier, self._was_used = self._holder, True

        def record(result: bool | Failure) -> bool | Failure:
            if result is True and self._holder is not None:
                self._holder.blocks += is_block
                self._guard.forget(caller)
            else:
                self._guard.failed(caller, self._holder)
            return result

        def take_back(is_acquired: bool) -> None:
            if is_acquired and self._holder is not None:
                self._holder.blocks -= is_block
                if self._holder is not earlier:
                    self._release().addErrback(lambda _: None)
            self._guard.failed(caller, self._holder)

        reply = self._take_within(caller, inf if limit_s is None else limit_s, blocking)
        reply.take_back, reply.is_condition = take_back, True
        reply.addBoth(record)
        return reply

    @returns_deferred
    async def _take_within(self, caller: CallerIdentity, timeout_s: float, blocking: bool) -> bool:
        wait = blocking and timeout_s > 0
        taking = defer.Deferred.fromCoroutine(self._take(caller, wait))
        if wait and timeout_s < inf:
            taking.addTimeout(timeout_s, self._channel.reactor)
        with suppress(defer.TimeoutError):
            if await taking:
                return True
        if blocking:
            raise TimeoutError(f"the lock was not acquired within {timeout_s:g} s")
        return False

    async def _take(self, caller: CallerIdentity, wait: bool) -> bool:
        """Acquire the local lock, and then the one in the cluster."""
        if self._holder is not None and self._holder.caller == caller and await self._reenter():
            return wait  # A try takes only a free lock, because the holder may have handed it to a worker.
        if not wait and self._is_locked_locally:
            return False
        try:
            release_local = await self._channel.local_locks.acquire(self._local_group, self._prefix)
        except LeaseNotFoundError:
            raise LockLostError from None
        try:
            if await self._take_key(wait):
                self._holder = _Holder(caller, release_local)
                return True
        except Exception:
            release_local()
            raise
        release_local()
        return False

    async def _reenter(self) -> bool:
        """Return whether the holder may acquire the lock again. A lost lock is released, to be acquired anew."""
        holder = self._holder
        found = await self._channel.unary(RANGE, RangeRequest(key=self.key))
        if self._holder is holder and not any(pair.create_revision == self.revision for pair in found.kvs):
            await self._release()
        return self._holder is holder

    @returns_deferred
    async def _release_for(self, caller: CallerIdentity) -> None:
        is_refused = self._guard.refuses(caller, self._holder)
        self._guard.forget(caller)
        if is_refused:
            raise RuntimeError("cannot release the lock after a failed acquire(): another thread or task holds it")
        if not self._was_used and self._is_locked_locally:
            raise RuntimeError("cannot release the lock: use the object that has acquired it")
        await self._release()

    @returns_deferred
    async def _release(self) -> None:
        holder, self._holder = self._holder, None
        if holder is not None:
            try:
                await self._delete_key()
            finally:
                holder.release_local()
        elif not self._is_locked_locally:  # An earlier release may have failed.
            await self._delete_key()

    @property
    def _is_locked_locally(self) -> bool:
        return self._channel.local_locks.is_locked(self._local_group, self._prefix)

    async def _take_key(self, wait: bool) -> bool:
        return await self._acquire(b"", LockLostError, wait)

    async def _delete_key(self) -> None:
        await self._leave()


class LeasedLock(Lock):
    """A lock that has a new lease each time it is acquired."""

    _lease: Lease

    def __init__(self, channel: Channel, name: bytes, ttl_s: int, timeout_s: float | None) -> None:
        super().__init__(channel, name, 0, Lease(channel, ttl_s), timeout_s)
        self._local_group = object()  # Only the callers that share this object would share a lease.

    async def _reenter(self) -> bool:
        if not self.is_held:
            await self._release()
        return False

    async def _take_key(self, wait: bool) -> bool:
        lease = self._lease = Lease(self._channel, self._lease.ttl_s)
        try:
            await lease.grant()
            self._lease_id, self.key = lease.id, self._prefix + b"%x" % lease.id
            if await super()._take_key(wait):
                return True
        except Exception:
            # A cancelled caller cannot wait for the revocation. If it fails, the lease expires.
            lease.revoke().addErrback(lambda _: None)
            raise
        await lease.revoke()
        return False

    async def _delete_key(self) -> None:
        self.revision = 0
        await self._lease.revoke()
