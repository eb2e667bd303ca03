"""Locks that etcd's own clients understand: ``etcdctl lock`` and a :class:`Lock` of one name exclude each other."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from math import inf
from typing import Final, cast
from weakref import WeakKeyDictionary, WeakSet, ref

from twisted.internet import defer
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import AwaitableDeferred, coroutine_function, returns_deferred
from twistedkv.client.concurrency.callers import SEQUENCE, LockCaller
from twistedkv.client.concurrency.contender import Contender
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.kv.txn import GrantedLease
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import keeping_error_of_block
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.keys import created_at
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import Compare, RangeRequest
from twistedkv.scheduling.durations import in_seconds

_LONG_WAIT_S: Final = 5.0

_log = Logger()


class LockLostError(KVError):
    """The lease of a lock has expired while the client waited for the lock."""

    text = "mutex: session is expired"  # The text is that of etcd's client.


@dataclass
class _Acquisition:
    """One acquisition of a lock. It refers to lock objects weakly, to see whether the program still has them."""

    caller: LockCaller
    lock: ref[Lock]  # The object that has acquired the lock first.
    has_waited: bool  # Whether another thread or task came first.
    revision: int = 0  # It is 0 unless the lock is held.
    blocks: set[LockCaller] = field(default_factory=set)
    is_contested: bool = False  # Whether a task that a block has started has failed to acquire the lock.
    objects: WeakSet[Lock] = field(default_factory=WeakSet)  # All objects that share this acquisition.
    has_warned: bool = False  # Whether a possible second holder was logged. A loop would otherwise fill the log.
    release_local: Callable[[], None] = field(init=False)

    def encloses(self, caller: LockCaller) -> bool:
        """Whether the call comes from an open ``with`` block of the holder."""
        return any(caller.is_within(block) for lock in self.objects for block in lock._blocks)

    def admits(self, lock: Lock, caller: LockCaller) -> bool:
        """Whether the holder's thread or task may share this acquisition through ``lock``."""
        return lock in self.objects or not self.objects or self.encloses(caller)

    def belongs_to(self, block: LockCaller, lock: Lock) -> bool:
        if block in self.blocks:
            return self.caller.is_block or self.lock() is lock
        # The block has released the lock early. It may have acquired it again, also through wait_for or to_thread.
        is_helper = not self.has_waited and (self.caller.task is None or self.caller.has_ended)
        return self.caller.is_within(block) and (self.caller.context is block.context or is_helper)


class Lock(Contender):
    """A lock that only one client holds at a time. ``async with`` acquires it, and releases it at the end.

    Clients get the lock in the order in which they requested it. Threads and tasks that share the object or its lease
    exclude each other, too. It is compatible with ``tkv lock``, ``etcdctl lock`` and the locks of etcd's clients.

    The lock is not reentrant, unless you have passed a lease. Then a blocking :meth:`acquire` by its holder succeeds.
    Another object waits for the holder, except inside the holder's ``with`` block, or if the holder's object no longer
    exists. The lock is held until the first :meth:`release`, or the end of the outermost block.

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
        self._last: _Acquisition | None = None
        self._blocks: list[LockCaller] = []  # The open `with` blocks, oldest first.
        self._failures = WeakKeyDictionary[object, int]()  # When each context's last `acquire` has failed, if it has.
        self._was_used = False

    def __repr__(self) -> str:
        return f"<lock {self._prefix[:-1].decode(errors='replace')!r}: {'held' if self.is_held else 'not held'}>"

    @property
    def is_held(self) -> bool:
        """Whether this client has acquired the lock, and its lease is alive. To guard writes, use :attr:`held`."""
        return self._acquisition is not None and getattr(self._lease, "is_alive", True)

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the lock is lost, even if this client has not noticed."""
        # A comparison with revision 0 would be true for a key that does not exist.
        return created_at(self.key, self.revision if self._acquisition else -1)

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
        return self._acquire_for(LockCaller(), timeout_s, blocking)

    @coroutine_function
    def release(self) -> AwaitableDeferred[None]:
        """Release the lock, which another thread or task may have acquired. This does nothing if it is not held.

        Raises:
            RuntimeError: the caller's own :meth:`acquire` has failed, and another thread or task is the holder.
        """
        return self._release_for(LockCaller())

    @coroutine_function
    def __aenter__(self) -> AwaitableDeferred[Lock]:
        return cast(AwaitableDeferred[Lock], self._acquire_for(LockCaller(is_block=True)).addCallback(lambda _: self))

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        # A generator's block can end in another context. It counts as the oldest, so that no lock ends too early.
        blocks = list(filter(LockCaller().is_within, self._blocks))[-1:] or self._blocks[:1]
        held = self._acquisition
        is_own = held and all(held.belongs_to(block, self) for block in blocks)
        self._close(*blocks)
        if held and (held.blocks or not is_own):
            return
        with keeping_error_of_block(exception):
            await self._release(held)

    @property
    def _acquisition(self) -> _Acquisition | None:
        return self._last if self._last and self._last.revision else None

    @property
    def _local_owner(self) -> _Acquisition | None:
        """The acquisition that uses our key, through any object. It may be waiting, or deleting the key."""
        return cast("_Acquisition | None", self._channel.local_locks.owner(self._local_group, self._prefix))

    def _close(self, *blocks: LockCaller) -> None:
        self._blocks = [block for block in self._blocks if block not in blocks]
        if self._last:
            self._last.blocks.difference_update(blocks)

    def _acquire_for(
        self, caller: LockCaller, timeout_s: float | timedelta | None = None, blocking: bool = True
    ) -> AwaitableDeferred[bool]:
        """Acquire the lock. The caller is an argument, because a coroutine that starts here has another context."""
        if isinstance(timeout_s, bool):  # The first argument of threading.Lock.acquire is `blocking`.
            timeout_s, blocking = None, timeout_s and blocking
        if timeout_s is not None and not blocking:
            raise ValueError("a call with blocking=False cannot have a timeout")
        limit_s = self._timeout_s if timeout_s is None else in_seconds(timeout_s)
        self._was_used = True

        def record(result: bool | Failure) -> bool | Failure:
            if result is True:
                self._failures.pop(caller.context, None)
                return result
            self._failures[caller.context] = next(SEQUENCE)
            if (held := self._acquisition) and held.caller.context is not caller.context:
                held.is_contested |= any(map(caller.is_within, held.blocks))
            return result

        def take_back(_: object) -> None:
            self._close(caller)
            if (held := self._acquisition) and held.caller is caller:
                self._release(held).addErrback(lambda _: None)
            record(False)

        reply = self._take_within(caller, inf if limit_s is None else limit_s, blocking)
        reply.take_back, reply.is_condition = take_back, True
        reply.addBoth(record)
        return reply

    @returns_deferred
    async def _take_within(self, caller: LockCaller, timeout_s: float, blocking: bool) -> bool:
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

    async def _take(self, caller: LockCaller, wait: bool) -> bool:
        held = self._acquisition or self._local_owner
        is_holder = held and held.revision and held.caller.context is caller.context
        # `admits` comes after the request, because until then the stack of the previous call may keep its object alive.
        if held and is_holder and await self._can_reenter(held) and held.admits(self, caller):
            if not wait:  # A try takes only a free lock, because the holder may have handed it to a worker.
                return False
            if (caller.is_pooled or not held.objects) and not (held.blocks or held.has_warned):
                held.has_warned = True
                self._warn("is acquired again by its thread, so two jobs or callbacks may now hold it")
        elif not await self._take_anew(held := _Acquisition(caller, ref(self), bool(self._local_owner)), wait):
            return False
        held.objects.add(self)
        self._last, self.revision = held, held.revision
        if caller.is_block:
            self._blocks.append(caller)
            held.blocks.add(caller)
        return True

    async def _take_anew(self, new: _Acquisition, wait: bool) -> bool:
        """Acquire the local lock, and then the one in the cluster."""
        if new.has_waited and not wait:
            return False
        # On a given lease, the holder may be waiting for this caller, as in a nested wait_for.
        text = "is still waiting for another thread or task with the same lease, or for another lock object"
        is_shared = new.has_waited and self._local_group == self._lease_id
        timer = self._channel.reactor.callLater(_LONG_WAIT_S, self._warn, text) if is_shared else None
        try:
            locks = self._channel.local_locks
            new.release_local = await locks.acquire(self._local_group, self._prefix, new, new.caller.sequence)
        except LeaseNotFoundError:
            raise LockLostError from None
        finally:
            if timer and timer.active():
                timer.cancel()
        try:
            new.revision = self.revision if await self._take_key(wait) else 0
        except Exception:
            new.release_local()
            raise
        if not new.revision:
            new.release_local()
        return bool(new.revision)

    async def _can_reenter(self, held: _Acquisition) -> bool:
        """Return whether the holder may acquire the lock again. A lost lock is released, to be acquired anew."""
        found = await self._channel.unary(RANGE, RangeRequest(key=self.key))
        self.header = found.header
        if held.revision and not any(pair.create_revision == held.revision for pair in found.kvs):
            await self._release(held)
        return bool(held.revision)

    @returns_deferred
    async def _release_for(self, caller: LockCaller) -> None:
        """Release the lock, also if another thread or task has acquired it, with these exceptions.

        A caller has *lost* if its last ``acquire`` failed after the holder's began. It is refused if the holder is in a
        ``with`` block, if it is handling a ``TimeoutError``, or if the holder still runs and neither is in a pool.
        Otherwise the lock may have been handed over, so it is released with a warning. A block is also protected if a
        task that it has started has lost. A running holder's block is not ended by a caller from outside of it.
        """
        held = self._acquisition if self._was_used else self._local_owner
        failure = self._failures.pop(caller.context, None)
        if held and held.caller.context is not caller.context:
            holder = held.caller
            may_be_handover = holder.has_ended or holder.is_pooled or caller.is_pooled
            has_lost = failure is not None and holder.sequence < failure
            if held.is_contested or (has_lost and (held.blocks or caller.handles_timeout or not may_be_handover)):
                raise RuntimeError("cannot release the lock after a failed acquire(): another thread or task holds it")
            if held.blocks and not holder.has_ended and not any(map(caller.is_within, held.blocks)):
                self._warn("stays held until the `with` block of another thread or task ends")
                return
            if has_lost or (failure is not None and not holder.has_ended):
                self._warn("is released by a thread or task whose last acquire() has failed")
        await self._release(held)

    @returns_deferred
    async def _release(self, held: _Acquisition | None) -> None:
        if held and held.revision:
            (held.lock() or self).revision = 0
            self.revision, held.revision = held.revision, 0
            try:
                await self._delete_key()
            finally:
                held.release_local()
        elif not self._local_owner:  # An earlier release may have failed.
            await self._delete_key()

    def _warn(self, text: str) -> None:
        _log.warn("the lock {name!r} {text}", name=self._prefix[:-1].decode(errors="replace"), text=text)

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

    async def _can_reenter(self, held: _Acquisition) -> bool:
        if not self.is_held:
            await self._release(held)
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
