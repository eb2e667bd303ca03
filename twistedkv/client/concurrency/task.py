"""Background work of a client that goes on through outages of the cluster, until the program ends it."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, NoReturn, Self

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import enters_block, is_cancellation, returns_deferred, runs_in_task
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import exceeds_limit, is_lasting
from twistedkv.errors import Code, KVError, QuotaExceededError
from twistedkv.scheduling.backoff import Backoff
from twistedkv.scheduling.deferreds import DeferredGroup

_FIRST_PAUSE_S: Final = 0.1  # The pause after the first failed attempt. It doubles with each further failure.
_LONGEST_PAUSE_S: Final = 2.0

_log = Logger()


class PersistentTask(ABC):
    """Background work that is retried through outages, from the start of an ``async with`` block to its end.

    ``async with`` waits until the work has succeeded for the first time, for example while the servers are starting. It
    fails if waiting would not help, because the program has no permission, its certificate is refused, a request is
    invalid, or a quota is full. Later, the work tries again after such errors, too, because they may last only for a
    moment. A full database counts as an outage, so that it does not stop every service that restarts meanwhile.

    Args:
        what: completes the sentence "cannot …" in the log.
    """

    def __init__(self, channel: Channel, what: str) -> None:
        self._channel = channel
        self._what = what
        self._identity = object()  # It names the cleanup, because a mirror is not hashable.
        self._work: Deferred[None] | None = None
        self._in_task = False  # Whether the program's `async` functions are written for asyncio.
        self._begun = False
        self._has_tried = False  # Whether any attempt has succeeded or failed.
        self._failure: Failure | None = None  # Why the work has ended, if it has.
        self._waiting = DeferredGroup[None]()  # The callers that wait for the next change of state.
        self._backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, channel.random)
        self._last_error: KVError | None = None

    def __repr__(self) -> str:
        state = "ended" if self._failure else self._last_error or ("running" if self._begun else "not begun")
        return f"<{type(self).__name__} to {self._what}: {state}>"

    @abstractmethod
    async def _attempt(self) -> None:
        """Do the work, and call :meth:`_succeeded` once it is under way.

        The attempt is repeated if it returns or raises a KVError.

        It is cancelled at the end of the block.
        """

    @abstractmethod
    async def _clean_up(self) -> None:
        """Remove from the cluster what the work has left there. May fail with a KVError."""

    @enters_block
    async def __aenter__(self) -> Self:
        in_task = runs_in_task()  # This is only known before the first wait.
        await self._channel.cleanup.wait_for(self._identity)  # An earlier block may still be ending.
        if self._failure is not None:  # Each test of a web application runs its startup code again.
            self._work = self._failure = self._last_error = None
            self._begun = self._has_tried = False
        if self._work is not None:
            raise RuntimeError("this object is in use by another `with` block; make another one")
        try:
            self._start(in_task)
            await self.begin()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        await self._channel.cleanup.run(self._identity, self._stop)

    @property
    def has_begun(self) -> bool:
        """Whether the work has succeeded at least once."""
        return self._begun and self._has_tried

    @property
    def last_error(self) -> KVError | None:
        """Why the last attempt has failed; None if the work has succeeded since then."""
        return self._last_error

    @returns_deferred
    async def begin(self) -> None:
        """Start the work, unless it was started, and wait until it has succeeded for the first time."""
        if self._work is None:
            self._start(runs_in_task())
        await self._until(lambda: self.has_begun)

    def _start(self, in_task: bool) -> None:
        self._in_task = in_task
        self._work = Deferred.fromCoroutine(self._persist())
        self._work.addErrback(self._ended)

    async def _stop(self) -> None:
        if self._work is not None:
            self._work.cancel()
            if self._failure is None:
                # The work itself has resumed the program, which Twisted does at once. Only work that waits can be
                # cancelled, so it would go on for ever.
                await deferLater(self._channel.reactor, 0)
                self._work.cancel()
        try:
            await self._clean_up()
        except KVError as error:
            _log.info("cannot clean up after trying to {what}: {error}", what=self._what, error=error)

    async def _persist(self) -> None:
        while True:
            try:
                await self._attempt()
            except KVError as error:
                if self._ends_with(error):
                    raise
                if self._last_error is None or error.text != self._last_error.text:
                    _log.warn("cannot {what}, trying again: {error}", what=self._what, error=error)
                self._last_error, self._has_tried = error, True
                # This error may follow a success in each attempt, which resets the backoff.
                if isinstance(error, QuotaExceededError):
                    self._backoff.delay_s = _LONGEST_PAUSE_S
                self._notify()
            await deferLater(self._channel.reactor, self._backoff.failed())

    def _ends_with(self, error: KVError) -> bool:
        if self._begun:
            return error.code == Code.CANCELLED
        return is_lasting(error) or exceeds_limit(error)

    @property
    def _was_beyond_quota(self) -> bool:
        """Whether the last error was an exceeded quota.

        If so, an attempt must not report success after its first step, or the same messages would be logged repeatedly.
        """
        return isinstance(self._last_error, QuotaExceededError)

    def _succeeded(self) -> None:
        if self._last_error is not None:
            _log.info("can {what} again", what=self._what)
        self._begun = self._has_tried = True
        self._last_error = None
        self._backoff.reset()
        self._notify()

    def _begin_despite(self, error: KVError) -> NoReturn:
        """End this attempt with an error, but let the block begin, for example with stale data."""
        self._begun = True
        raise error

    def _ended(self, failure: Failure) -> None:
        self._failure = failure
        if not (is_cancellation(failure) or self._waiting):  # A waiting caller gets the error instead.
            _log.error("cannot {what}: {error}", what=self._what, error=failure.value)
        self._notify()

    async def _until(self, holds: Callable[[], bool]) -> None:
        """Wait until a condition holds, which is checked after each :meth:`_notify`.

        Raises:
            KVError: the work has ended for good.
        """
        while not holds():
            if self._failure is not None:
                self._failure.raiseException()
            await self._waiting.add()

    def _notify(self) -> None:
        self._waiting.fire(None)
