"""Leader election for long-running programs, which campaign again after each loss of leadership."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from twistedkv.client.awaitable import call_async, is_cancellation, returns_deferred, runs_in_task, waits_when_cancelled
from twistedkv.client.concurrency.contender import until_deleted
from twistedkv.client.concurrency.election import Election, NotElectedError
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING, is_outage
from twistedkv.errors import KVError, NoSpaceError
from twistedkv.pb.keys import as_bytes, created_at
from twistedkv.pb.rpc_pb2 import Compare
from twistedkv.scheduling.backoff import jittered
from twistedkv.scheduling.deferreds import first_of

RESTART_S: Final = 1.0  # The delay before work that failed in an outage is called again.

_log = Logger()


class _Candidate(Election):
    """A candidate that calls ``on_queued`` if its key has been created, but another candidate is ahead of it."""

    def __init__(self, channel: Channel, name: bytes, lease: Lease, on_queued: Callable[[], None]) -> None:
        super().__init__(channel, name, lease)
        self._on_queued = on_queued

    async def _until_first(self) -> bool:
        # The callback may end the block. It runs later, because a campaign can only be cancelled while it waits.
        calling = self._channel.reactor.callLater(0, self._on_queued)
        try:
            return await super()._until_first()
        finally:
            if calling.active():
                calling.cancel()


class Leading(PersistentTask):
    """A candidate in an election, which campaigns again after each loss of leadership until the end of its block.

    ``async with`` waits until this program is a candidate, also during an outage, but not until it is the leader. Other
    programs see an ordinary :class:`Election`.

    Args:
        name: of the election.
        value: shown to other clients, for example our address.
        ttl_s: how long nobody leads if this program crashes.

    Raises:
        KVError: the block cannot begin, because the login fails, a permission is missing, an argument is invalid, or a
            quota or the database is full.
    """

    def __init__(self, channel: Channel, name: bytes, value: bytes, ttl_s: int) -> None:
        super().__init__(channel, f"lead {name.decode(errors='replace')!r}")
        self._name = name
        self._value = value
        self._lease = Lease(channel, ttl_s)
        self._election: Election | None = None  # This is set only while this program is the leader.
        # The calls of the work that run() has started and that have not ended yet.
        self._working: set[Deferred[Any]] = set()

    @property
    def is_leader(self) -> bool:
        """Whether this program is the leader. False as soon as another could be, even if this one was suspended."""
        return self._election is not None and self._lease.is_alive

    @property
    def held(self) -> Compare:
        """A condition for :meth:`Client.txn` that fails once the leadership is lost, even if that is not yet noticed.

        Raises:
            NotElectedError: this program is not the leader.
        """
        election = self._current()
        return created_at(election.key, election.revision)

    @property
    def revision(self) -> int:
        """A fencing token, which is greater than that of every earlier leader.

        Raises:
            NotElectedError: this program is not the leader.
        """
        return self._current().revision

    @waits_when_cancelled
    async def run[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Call ``work`` while this program is the leader, and return its result.

        If the leadership is lost, ``work`` is cancelled, and is called again when this program is the leader again. It
        is also called again if it fails because no server responds. Any other exception is propagated. If this method
        is cancelled or the block ends, ``work`` is cancelled, and the program stays the leader until ``work`` has
        ended.
        """
        in_task = runs_in_task()
        while True:
            await self._until_leader()
            working: Deferred[Any] = Deferred.fromCoroutine(call_async(work, in_task))
            self._working.add(working)
            working.addBoth(self._work_ended, working)
            lost = Deferred.fromCoroutine(self._until(lambda: not self.is_leader))
            lost.addCallback(_cancel, working)
            ended: Deferred[T] = Deferred()  # Only the caller of this method cancels it.
            working.addErrback(_explain_cancellation, lost).addErrback(_log_if_late, ended).chainDeferred(ended)
            try:
                return await ended
            # The work was cancelled, or noticed the loss of leadership before it could be cancelled.
            except NotElectedError:
                if self.is_leader and not lost.called:  # The error is about another election.
                    raise
            except KVError as error:
                if not is_outage(error):
                    raise
                log_restart(error)
                await deferLater(self._channel.reactor, jittered(RESTART_S, self._channel.random))
            finally:
                if not lost.called:  # A second cancellation would interrupt the work while it cleans up.
                    lost.addErrback(lambda _: None).cancel()
                    working.cancel()
                if working in self._working:
                    await working

    @returns_deferred
    async def when_leader(self) -> bool:
        """Wait until this program is the leader, and return True."""
        await self._until_leader()
        return True

    @returns_deferred
    async def when_lost(self) -> bool:
        """Wait until this program is not the leader, and return True."""
        await self._until(lambda: not self.is_leader)
        return True

    @returns_deferred
    async def proclaim(self, value: str | bytes) -> None:
        """Change the value that other clients see, now and whenever this program is elected again.

        Raises:
            NotElectedError: this program is not the leader.
        """
        await self._current().proclaim(value)
        self._value = as_bytes(value)

    async def _until_leader(self) -> None:
        if self._work is None:  # This is no error, because another task or thread may be about to enter the block.
            _log.warn("waiting to {what}, but the campaign only begins with a `with` block", what=self._what)
        await self._until(lambda: self.is_leader)

    async def _attempt(self) -> None:
        self._lease.revoke().addErrback(lambda _: None)  # The previous lease expires if it cannot be revoked now.
        lease = self._lease = Lease(self._channel, self._lease.ttl_s)
        await lease.grant()
        # A lease needs no permission, so only the candidate's key shows that the campaign can succeed.
        election = _Candidate(self._channel, self._name, lease, on_queued=self._succeeded)
        if await first_of(lease.when_lost(), election.campaign(self._value)) == 0:
            return
        self._election = election
        self._succeeded()
        try:
            deleted = until_deleted(self._channel, election.key, election.header.revision)
            await first_of(lease.when_lost(), Deferred.fromCoroutine(deleted))
        finally:
            self._election = None
            self._notify()

    def _work_ended[T](self, result: T, working: Deferred[Any]) -> T:
        self._working.remove(working)
        return result

    def _ends_with(self, error: KVError) -> bool:
        """A lost permission ends the campaign even inside the block, so that run() and when_leader() can raise it."""
        is_full_at_start = isinstance(error, NoSpaceError) and not self._begun
        return error.code in LASTING or is_full_at_start or super()._ends_with(error)

    async def _clean_up(self) -> None:
        while self._working:
            # Otherwise the next leader would begin while the work is still cleaning up.
            await next(iter(self._working))
        await self._lease.revoke()

    def _current(self) -> Election:
        # Read the attribute once, because the blocking client calls this method from other threads.
        election = self._election
        if election is None or not self._lease.is_alive:
            raise NotElectedError
        return election


def log_restart(error: KVError) -> None:
    """Log that work which has failed with ``error`` will be called again."""
    _log.warn("an outage has ended the leader's work, which will start again: {error}", error=error)


def _cancel(_: None, working: Deferred[Any]) -> None:
    working.cancel()


def _explain_cancellation(failure: Failure, lost: Deferred[None]) -> Failure:
    """Turn the error of work that was cancelled because the leadership was lost into a NotElectedError."""
    if lost.called and is_cancellation(failure):
        return Failure(NotElectedError())
    return failure


def _log_if_late(failure: Failure, ended: Deferred[Any]) -> Failure:
    """Log an error of the work that nobody receives, because the caller has cancelled run()."""
    if ended.called and not (is_cancellation(failure) or failure.check(NotElectedError)):
        _log.failure("the leader's work has failed after it was cancelled", failure, LogLevel.error)
    return failure
