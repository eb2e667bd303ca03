"""Blocking wrappers of the long-lived objects of a :class:`BlockingClient`: leases, locks, watches and others.

Each wrapper delegates to the class of the same name without "Blocking", which lives in the client's thread. After a
fork, the object stays with the parent process; only a :class:`BlockingMirror` starts again in the child.
"""

import asyncio
import atexit
import threading
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from datetime import timedelta
from functools import partial
from inspect import iscoroutine
from typing import Any

from twisted.internet.defer import Deferred, succeed

from twistedkv.client.blocking.context import BlockingContext
from twistedkv.client.client import Client
from twistedkv.client.concurrency.callers import LockCaller
from twistedkv.client.concurrency.decoded import DecodingView
from twistedkv.client.concurrency.election import Election, NotElectedError
from twistedkv.client.concurrency.leading import RESTART_S, Leading, log_restart
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import Lock
from twistedkv.client.concurrency.mirror import Mirror, log_failed_callback
from twistedkv.client.discovery.registration import Registration
from twistedkv.client.greenlets import SerialExecutor
from twistedkv.client.kv.changes import Change, Changes
from twistedkv.client.loopthread import LoopThread
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import KVError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import Compare
from twistedkv.scheduling.durations import in_seconds


class _Block[Wrapped: (Changes, Lease, Lock, Leading, Registration)](BlockingContext):
    """An object that is used in a ``with`` statement, and stays with the process that has made it."""

    def __init__(self, thread: LoopThread, wrapped: Wrapped) -> None:
        self._thread = thread
        self._wrapped: Wrapped = wrapped

    def __repr__(self) -> str:
        return repr(self._wrapped)

    def _acquire(self) -> None:
        self._thread.run(self._wrapped.__aenter__)

    def _release(self) -> Deferred[None]:
        return self._wrapped.__aexit__()

    @property
    def _is_inherited(self) -> bool:
        return self._thread.is_inherited


class BlockingChanges(_Block[Changes]):
    """A watch, which yields each :class:`Change` in order: ``for change in changes``.

    After a lost connection, no change is missing or repeated. ``with`` waits until the server has created the watch, so
    that no later change is missed. Without it, the watch begins and ends with the iteration. Another thread can end the
    iteration with :meth:`close`.

    Raises:
        CompactedError: the changes since ``revision`` were compacted. Read the keys, and watch from their revision.
    """

    def __init__(self, thread: LoopThread, wrapped: Changes) -> None:
        super().__init__(thread, wrapped)
        self._steps = thread.iterate(aiter(wrapped))

    def __iter__(self) -> Iterator[Change]:
        return self

    def __next__(self) -> Change:
        try:
            return next(self._steps)
        except BaseException:  # After an interruption, the next call must not find a finished iterator.
            self._steps = self._thread.iterate(aiter(self._wrapped))
            raise

    def close(self) -> None:
        """End the watch, and the iteration with it."""
        self.__exit__()


class BlockingLease(_Block[Lease]):
    """An auto-renewing lease. ``with`` grants it, and revokes it at the end of the block."""

    @property
    def id(self) -> int:
        """The ID of the lease, or 0 until it is granted."""
        return self._wrapped.id

    @property
    def ttl_s(self) -> int:
        """How long the lease remains if this program ends. The server may choose more than requested."""
        return self._wrapped.ttl_s

    @property
    def is_alive(self) -> bool:
        """Whether it is granted, and neither revoked nor expired. False in a process that was forked later."""
        return not self._thread.is_inherited and self._wrapped.is_alive

    def grant(self) -> None:
        """Create the lease, and start renewing it."""
        self._thread.run(self._wrapped.grant)

    def revoke(self) -> None:
        """Revoke the lease, and delete its keys. Does nothing if it is already expired or revoked."""
        self._thread.run(self._wrapped.revoke)

    def when_lost(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until the lease has ended, or may have, because no server could be reached for its TTL. Returns True.

        Raises:
            TimeoutError: it is still alive after ``timeout_s``.
        """
        return self._thread.run(self._wrapped.when_lost, timeout_s)


class BlockingLock(_Block[Lock]):
    """A lock that only one client holds at a time. ``with`` acquires it, and releases it at the end of the block."""

    @property
    def is_held(self) -> bool:
        """Whether this client has acquired the lock, and its lease is alive. To guard writes, use :attr:`held`."""
        return not self._thread.is_inherited and self._wrapped.is_held

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the lock is lost, even if this client has not noticed."""
        return self._wrapped.held

    @property
    def revision(self) -> int:
        """A fencing token: greater than that of every earlier owner; 0 while we do not have the lock."""
        return self._wrapped.revision

    def acquire(self, timeout_s: float | timedelta | None = None, *, blocking: bool = True) -> bool:
        """Wait until this client holds the lock, and return True.

        Args:
            timeout_s: replaces that of :meth:`Client.lock`. With 0, only a free lock is acquired.
            blocking: if false, return False unless the lock is free. ``acquire(False)`` means the same.

        Raises:
            TimeoutError: the lock was not acquired within ``timeout_s``.
            LockLostError: the lease has expired.
        """
        return self._thread.run(partial(self._wrapped._acquire_for, LockCaller(), timeout_s, blocking))

    def release(self) -> None:
        """Release the lock, which another thread may have acquired. This does nothing if the lock is not held.

        Raises:
            RuntimeError: the caller's last :meth:`acquire` has failed since the holder's began, or the holder is the
                ``with`` block of another thread or task.
        """
        self._thread.run(partial(self._wrapped._release_for, LockCaller()))

    def _acquire(self) -> None:
        self._thread.run(partial(self._wrapped._acquire_for, LockCaller(is_block=True)))


class BlockingElection:
    """An election among clients. Long-running programs should use :class:`BlockingLeading` instead."""

    def __init__(self, thread: LoopThread, election: Election) -> None:
        self._thread = thread
        self._election = election

    def __repr__(self) -> str:
        return repr(self._election)

    @property
    def revision(self) -> int:
        """A fencing token: greater than that of every earlier leader; 0 while we are no candidate."""
        return self._election.revision

    def campaign(self, value: str | bytes, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until this client is the leader, and return True. Other clients then see ``value``, such as its address.

        Raises:
            TimeoutError: another program is still the leader after ``timeout_s``.
            NotElectedError: the lease has expired.
        """
        return self._thread.run(lambda: self._election.campaign(value), timeout_s)

    def proclaim(self, value: str | bytes) -> None:
        """Change the leader's value without another election.

        Raises:
            NotElectedError: this client is not the leader.
        """
        self._thread.run(lambda: self._election.proclaim(value))

    def resign(self) -> None:
        """Give up the leadership. This does nothing if this client has already lost the leadership."""
        self._thread.run(self._election.resign)

    def leader(self) -> KeyValue:
        """Return the leader's key, with the value that the leader has proclaimed.

        Raises:
            NobodyElectedError: there is no leader.
        """
        return self._thread.run(self._election.leader)

    def observe(self) -> Iterator[KeyValue]:
        """Yield the leader's key now, and again for each new leader and each new value."""
        return self._thread.iterate(self._election.observe())


class BlockingLeading(_Block[Leading]):
    """A candidate in an election, which campaigns again after each loss of leadership until the end of its block.

    ``with`` waits until this program is a candidate, and raises the same errors as :class:`Leading`.
    """

    def __init__(self, thread: LoopThread, wrapped: Leading) -> None:
        super().__init__(thread, wrapped)
        self._running = threading.local()  # Its `revision` is that of the term in which run() has called the function.

    @property
    def is_leader(self) -> bool:
        """Whether this program is the leader. Inside :meth:`run`, whether it has been ever since ``work`` began."""
        if self._thread.is_inherited:
            return False
        try:
            revision = self._wrapped.revision
        except NotElectedError:
            return False
        return revision == getattr(self._running, "revision", revision)

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the leadership is lost, even if that is not yet noticed.

        Raises:
            NotElectedError: this program is not the leader.
        """
        return self._confirmed().held

    @property
    def revision(self) -> int:
        """A fencing token, which is greater than that of every earlier leader.

        Raises:
            NotElectedError: this program is not the leader.
        """
        return self._confirmed().revision

    def run[T](self, work: Callable[[], T]) -> T:
        """Call ``work`` while this program is the leader, and return its result.

        A thread cannot be cancelled, so ``work`` has to notice when the leadership is lost: it can check
        :attr:`is_leader`, or wait with :meth:`sleep`, which then raises an exception. ``work`` is called again if the
        leadership is lost before it has returned, or if it fails because no server responds. Any other exception is
        propagated.
        """
        while True:
            self.when_leader()
            try:
                self._running.revision = self._wrapped.revision
            except NotElectedError:  # The leadership was lost again.
                continue
            try:
                result = work()
                if iscoroutine(result):
                    result.close()
                    raise TypeError("BlockingClient cannot run a coroutine; use Client")
                if self.is_leader:
                    return result
            except NotElectedError:
                if self.is_leader:  # The error is about another election.
                    raise
            except KVError as error:
                if not is_outage(error):
                    raise
                log_restart(error)
                with suppress(TimeoutError):
                    self.when_lost(RESTART_S)
            finally:
                del self._running.revision

    def sleep(self, seconds: float | timedelta = 0) -> None:
        """Wait like ``time.sleep``, but only as long as this program is the leader.

        Raises:
            NotElectedError: this program is not the leader, or has lost the leadership during the wait.
        """
        if in_seconds(seconds) > 0 and self.is_leader:
            with suppress(TimeoutError):
                self.when_lost(seconds)
                raise NotElectedError
        self._confirmed()

    def when_leader(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until this program is the leader, and return True.

        Raises:
            TimeoutError: it is not the leader after ``timeout_s``.
        """
        return self._thread.run(self._wrapped.when_leader, timeout_s)

    def when_lost(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until this program is not the leader, and return True.

        Raises:
            TimeoutError: it is still the leader after ``timeout_s``.
        """
        return self._thread.run(self._wrapped.when_lost, timeout_s)

    def proclaim(self, value: str | bytes) -> None:
        """Change the value that other clients see, now and in later terms."""
        self._thread.run(lambda: self._wrapped.proclaim(value))

    def _confirmed(self) -> Leading:
        if not self.is_leader:
            raise NotElectedError
        return self._wrapped


class BlockingRegistration(_Block[Registration]):
    """Keeps a key in the cluster until the end of the ``with`` block, or of the program."""

    def _acquire(self) -> None:
        try:
            atexit.register(self._end)
            super()._acquire()
        except BaseException:
            atexit.unregister(self._end)
            raise

    def _release(self) -> Deferred[None]:
        atexit.unregister(self._end)
        return super()._release()

    @property
    def is_registered(self) -> bool:
        """Whether the key exists, as far as this client knows."""
        return self._wrapped.is_registered

    def _end(self) -> None:
        """Delete the key if the program ends while a daemon thread is in the ``with`` block, which then never exits."""
        if not self._thread.is_inherited:
            self._thread.start(self._wrapped.__aexit__)  # The thread's own exit function waits for it.

    def update(self, value: str | bytes) -> None:
        """Change the value. During an outage this fails, but the key is created again with the new value."""
        self._thread.run(lambda: self._wrapped.update(value))


class BlockingMirror(BlockingContext, Mapping[Any, bytes]):  # See Mirror for why the key type is Any.
    """A read-only mapping of the keys with a prefix, which stays up to date.

    It needs no ``with`` block. Without one, it starts when it is first read, and lasts as long as the process. A
    process that is forked later gets its own copy, which has the parent's values if no server can be reached.
    ``on_change`` is called in a separate thread. For a copy that does not change, use ``dict(mirror.items())``.

    Args:
        connect: returns the thread and the client of this process.
        timeout_s: for the first read, if there was no ``with`` block.
    """

    def __init__(
        self,
        connect: Callable[[], tuple[LoopThread, Client]],
        prefix: str | bytes,
        on_change: Callable[[Change], object] | None,
        timeout_s: float,
        allow_stale: bool = False,
    ) -> None:
        self._connect = connect
        self._prefix = prefix
        self._allow_stale = allow_stale
        self._on_change = on_change
        self._timeout_s = timeout_s
        self._mirrors: dict[LoopThread, Mirror] = {}  # Only the mirror of this process is in use.

    def _acquire(self) -> None:
        try:
            self._current(None)
        except BaseException:
            self.__exit__()
            raise

    def _release(self) -> Deferred[None]:
        mirror = self._mirrors.get(LoopThread.current())
        self._mirrors = {}
        return succeed(None) if mirror is None else mirror.__aexit__()

    def __repr__(self) -> str:
        mirrors = list(self._mirrors.values())
        return repr(mirrors[-1]) if mirrors else f"<mirror of {self._prefix!r}: not read yet>"

    def __getitem__(self, key: str | bytes) -> bytes:
        return self._current(self._timeout_s)[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._current(self._timeout_s))

    def __len__(self) -> int:
        return len(self._current(self._timeout_s))

    def keys(self) -> KeysView[bytes]:
        """The keys, which are bytes."""
        return KeysView(self)

    def items(self) -> ItemsView[bytes, bytes]:
        """A snapshot of the keys and values."""
        return self._current(self._timeout_s).items()

    def values(self) -> ValuesView[bytes]:
        """A snapshot of the values."""
        return self._current(self._timeout_s).values()

    @property
    def revision(self) -> int:
        """The revision of the last change that the mirror includes."""
        return self._current(self._timeout_s).revision

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster. If not, it has the last known values, or none.

        Like any read, this starts the mirror.
        """
        try:
            return self._current(self._timeout_s).is_current
        except KVError, TimeoutError:
            return False

    def _new_mirror(self, client: Client, on_change: Callable[[Change], object] | None) -> Mirror:
        return client.mirror(self._prefix, on_change, allow_stale=self._allow_stale)

    def _current(self, timeout_s: float | None) -> Mirror:
        """Return the mirror that belongs to this process. Starts it on first use, and again after a fork."""
        thread, client = self._connect()
        mirror = self._mirrors.get(thread)
        if mirror is None:
            on_change = None if self._on_change is None else _in_own_thread(self._on_change)
            mirror = self._new_mirror(client, on_change)
            for parent in list(self._mirrors.values()):  # The last one is the newest.
                mirror.inherit(parent)
            mirror = self._mirrors.setdefault(thread, mirror)
        if not mirror.has_begun:
            try:
                # A mirror with inherited values waits for one attempt only, so it needs no timeout.
                thread.run(mirror.begin, None if mirror.revision else timeout_s)
            except TimeoutError:
                if mirror.last_error is None:
                    raise
                raise mirror.last_error from None
            except KVError:  # The next read tries again.
                self._mirrors.pop(thread, None)
                raise
        return mirror


class BlockingDecodedMirror[T](BlockingContext, DecodingView[BlockingMirror, T]):
    """A :class:`BlockingMirror` of text or JSON, whose keys are strings without the prefix."""

    def _acquire(self) -> None:
        self._raw._acquire()

    def _release(self) -> Deferred[None]:
        return self._raw._release()


def _in_own_thread(on_change: Callable[[Change], object]) -> Callable[[Change], object]:
    """Wrap ``on_change`` to run in its own thread. If it used the client in the client's thread, it would block."""
    executor = SerialExecutor("twistedkv changes")

    def report(change: Change) -> None:
        try:
            if iscoroutine(result := on_change(change)):
                asyncio.run(result)
        except Exception:
            log_failed_callback(change)

    def schedule(change: Change) -> None:
        with suppress(RuntimeError):  # The program is ending, and starts no more work in threads.
            executor.submit(report, change)

    return schedule
