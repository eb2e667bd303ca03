"""Locks that etcd's own clients understand: ``etcdctl lock`` and a :class:`Lock` of one name exclude each other.

A caller takes two locks: a local one, which orders the threads and tasks that share a key, and then the one in the
cluster, which is the queue of a :class:`Contender`. A :class:`Hold` records the calls that have got both.
"""

from contextlib import suppress
from datetime import timedelta
from math import inf
from typing import Final, cast
from weakref import WeakKeyDictionary

from twisted.internet import defer
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import AwaitableDeferred, coroutine_function, returns_deferred
from twistedkv.client.concurrency.callers import SEQUENCE, LockCaller
from twistedkv.client.concurrency.contender import Contender
from twistedkv.client.concurrency.hold import Hold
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


class Lock(Contender):
    """A lock that only one client holds at a time. ``async with`` acquires it, and releases it at the end.

    Clients get the lock in the order in which they requested it. Threads and tasks that share the object or its lease
    exclude each other, too. It is compatible with ``tkv lock``, ``etcdctl lock`` and the locks of etcd's clients.

    A second :meth:`acquire` waits, as with ``threading.Lock``. But if you have passed a lease, the code in the holder's
    own ``with`` block can enter the lock again.

    Args:
        timeout_s: how long :meth:`acquire` waits; None: for ever.
    """

    def __init__(
        self,
        channel: Channel,
        name: bytes,
        lease: GrantedLease | None = None,
        ttl_s: int = 10,
        timeout_s: float | None = None,
    ) -> None:
        super().__init__(channel, name, lease, ttl_s)
        self._timeout_s = timeout_s
        # Callers that share this object or its lease have one key, so the server cannot order them. A local lock does.
        self._local_group = self._lease_id or object()
        self._last: Hold | None = None  # The last hold that was entered through this object. It may have ended.
        self._blocks: list[LockCaller] = []  # The open `with` blocks, oldest first.
        self._failures = WeakKeyDictionary[object, int]()  # When each context's last `acquire` has failed, if it has.
        self._was_used = False  # Whether `acquire` was called. If not, `release` acts on the hold of another object.

    def __repr__(self) -> str:
        return f"<lock {self._prefix[:-1].decode(errors='replace')!r}: {'held' if self.is_held else 'not held'}>"

    @property
    def is_held(self) -> bool:
        """Whether this client has acquired the lock, and its lease is alive. To guard writes, use :attr:`held`."""
        return self._hold is not None and self._has_lease

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the lock is lost, even if this client has not noticed."""
        # A comparison with revision 0 would be true for a key that does not exist.
        return created_at(self.key, self.revision if self._hold else -1)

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
            RuntimeError: the caller's last :meth:`acquire` has failed since the holder's began, or the holder is the
                ``with`` block of another thread or task.
        """
        return self._release_for(LockCaller())

    @coroutine_function
    def __aenter__(self) -> AwaitableDeferred[Lock]:
        return cast(AwaitableDeferred[Lock], self._acquire_for(LockCaller(is_block=True)).addCallback(lambda _: self))

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        with keeping_error_of_block(exception):
            if not self._blocks:  # ExitStack.push ends a block that has not begun.
                await self._release(self._hold)
                return
            # A generator's block can end in another context. It counts as the oldest, so that no lock ends too early.
            await self._undo(next(filter(LockCaller().is_within, reversed(self._blocks)), self._blocks[0]))

    @property
    def _hold(self) -> Hold | None:
        return self._last if self._last and self._last.revision else None

    @property
    def _local_owner(self) -> Hold | None:
        """The hold that uses our key, through any object. It may be waiting, or deleting the key."""
        return cast("Hold | None", self._channel.local_locks.owner(self._local_group, self._prefix))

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
            if hold := self._local_owner:
                hold.note_failure(caller)
            return result

        def take_back(_: object) -> None:
            self._undo(caller).addErrback(lambda _: None)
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
        hold = self._hold or self._local_owner
        if hold and await self._may_enter_again(hold, caller):
            if not wait:  # A try takes only a free lock.
                return False
        else:
            hold = Hold(caller, self)
            if not await self._take_anew(hold, wait):
                return False
        if caller.is_block:
            self._blocks.append(caller)
        hold.enter(caller, self, self._blocks)
        self._last, self.key, self.revision = hold, hold.lock.key, hold.revision
        return True

    async def _may_enter_again(self, hold: Hold, caller: LockCaller) -> bool:
        """Whether the caller is the holder, is in its own block, and has passed a lease."""
        if not (hold.revision and hold.belongs_to(caller) and await self._confirm(hold)):
            return False
        return bool(hold.blocks) and self._lease is not None

    async def _take_anew(self, hold: Hold, wait: bool) -> bool:
        """Acquire the local lock, and then the one in the cluster."""
        if self._local_owner and not wait:
            return False
        timer = None
        if self._local_owner and self._lease is not None:  # The holder may be waiting for this caller.
            text = "the lock {name!r} is still waiting for an earlier acquire() with the same lease to be released"
            name = self._prefix[:-1].decode(errors="replace")
            timer = self._channel.reactor.callLater(_LONG_WAIT_S, _log.warn, text, name=name)
        try:
            locks = self._channel.local_locks
            hold.release_local = await locks.acquire(self._local_group, self._prefix, hold, hold.caller.sequence)
        except LeaseNotFoundError:
            raise LockLostError from None
        finally:
            if timer and timer.active():
                timer.cancel()
        try:
            hold.revision = self.revision if await self._acquire(b"", LockLostError, wait) else 0
        except Exception:
            hold.release_local()
            raise
        if not hold.revision:
            hold.release_local()
        return bool(hold.revision)

    async def _confirm(self, hold: Hold) -> bool:
        """Return whether the lock is still held. A lost one is released, so that its holder can acquire it anew."""
        if self._has_lease:
            found = await self._channel.unary(RANGE, RangeRequest(key=hold.lock.key))
            self.header = found.header
            if any(pair.create_revision == hold.revision for pair in found.kvs):
                return True
        if hold.revision:
            await self._release(hold)
        return False

    @returns_deferred
    async def _release_for(self, caller: LockCaller) -> None:
        """Undo the latest entry, unless the caller evidently has no right to the lock."""
        hold = self._hold if self._was_used else self._local_owner
        if hold and hold.revision:
            hold.check_release(caller, self._has_failed_during(hold, caller))
            if len(hold.entries) > 1:
                hold.entries.pop()
                return
        await self._release(hold)

    def _has_failed_during(self, hold: Hold, caller: LockCaller) -> bool:
        """Whether the caller's last :meth:`acquire` has failed since the hold began."""
        if self._was_used:
            return self._failures.get(caller.context, -1) > hold.caller.sequence
        return caller.context in hold.losers

    @returns_deferred
    async def _undo(self, entry: LockCaller) -> None:
        """End a block, or take back a call. The lock is released with the holder's last block, or its last entry."""
        self._blocks = [block for block in self._blocks if block is not entry]
        hold = self._hold
        if hold and hold.leave(entry):
            await self._release(hold)

    async def _release(self, hold: Hold | None) -> None:
        if hold and hold.revision:
            hold.revision = 0
            for other in hold.objects - {hold.lock}:
                other.revision = 0
            try:
                await hold.lock._leave()
            finally:
                hold.release_local()
        elif not self._local_owner:  # An earlier release may have failed.
            await self._leave()
