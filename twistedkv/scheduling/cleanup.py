"""Work that must be completed even if its caller is cancelled, such as the release of a lock."""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, ClassVar, Final

from twisted.internet.defer import Deferred, DeferredLock, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedkv.scheduling.deferreds import DeferredGroup, first_of, shielded

# During an outage, unfinished work delays the closing of a client or the end of a program by at most this time.
FINISH_TIMEOUT_S: Final = 1.0
_RETRY_S: Final = 1.0


class CleanupQueue:
    """Runs the cleanup work of one client. Work with the same name runs in order, one piece at a time.

    The order keeps a late release from undoing the next acquisition of the same thing.
    """

    busy: ClassVar[set[CleanupQueue]] = set()  # All queues of this process that have unfinished work.

    def __init__(self, clock: IReactorTime) -> None:
        self.clock = clock
        self._turns: dict[object, DeferredLock] = {}
        self._idle = DeferredGroup[None]()
        self._pauses = DeferredGroup[None]()
        self._is_finishing = False

    def run[T](self, name: object, work: Callable[[], Coroutine[Any, Any, T]]) -> Deferred[T]:
        """Run ``work`` after the earlier work with this name. Cancelling the result ends only the wait for it."""
        turn = self._turns.setdefault(name, DeferredLock())
        self.busy.add(self)

        def forget(result: T) -> T:
            if not turn.locked and self._turns.get(name) is turn:
                del self._turns[name]
            return result

        running: Deferred[T] = turn.run(work)
        result = shielded(running.addBoth(forget))
        running.addBoth(self._notify_if_idle)  # This comes last, because the caller may add more work.
        return result

    def start(self, name: object, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Like :meth:`run`, but nobody waits for the work, and its error is ignored."""
        self.run(name, work).addErrback(lambda _: None)

    def run_until_done(
        self, name: object, work: Callable[[], Coroutine[Any, Any, object]], is_temporary: Callable[[Exception], bool]
    ) -> Deferred[None]:
        """Like :meth:`run`, but after a temporary error, the work is repeated in the background.

        The result is that of the first attempt. The attempts end when newer work has this name, or the queue finishes.
        """

        async def attempt() -> None:
            try:
                await work()
            except Exception as error:
                if is_temporary(error) and not (self._is_finishing or self._turns[name].waiting):
                    self.start(name, after_pause)
                raise

        async def after_pause() -> None:
            await first_of(deferLater(self.clock, _RETRY_S), self._pauses.add())
            await attempt()

        return self.run(name, attempt)

    async def wait_for(self, name: object) -> None:
        """Wait until the present work with this name has ended."""
        if name in self._turns:
            await self.run(name, _nothing)

    async def finish(self) -> None:
        """Make the last attempts now, and wait for at most :data:`FINISH_TIMEOUT_S` until all work has ended."""
        self._is_finishing = True
        self._pauses.fire(None)
        if self._turns:
            with suppress(TimeoutError):
                await self._idle.add().addTimeout(FINISH_TIMEOUT_S, self.clock)

    def _notify_if_idle(self, _: object) -> None:
        if not self._turns:
            self.busy.discard(self)
            self._idle.fire(None)


async def _nothing() -> None:
    pass
