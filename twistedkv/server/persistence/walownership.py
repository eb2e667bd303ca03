"""Confirms that this process still owns a WAL that is stored on a server, such as PostgreSQL.

Another process may take over such a WAL. So the member must send no message and answer no client unless
:attr:`WALOwnership.is_certain` is true at that moment. The server is asked often enough that it usually is.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.wal.base import NO_ANSWER, NO_ANSWER_S, DurableWAL, WALUnavailableError

CONFIRM_S = 0.5  # The WAL's server is asked at this interval.


class _State(Enum):
    IDLE = auto()  # This state lasts until the next check.
    ASKING = auto()
    STOPPED = auto()


@dataclass(kw_only=True, eq=False)
class WALOwnership:
    """Whether this process owns the WAL. Its methods must be called on the reactor's thread.

    Args:
        worker: the WAL's own thread, which may block.
        on_confirmed: called each time the server confirms that this process owns the WAL.
        on_unavailable: called with the reason each time the server refuses, or has not answered for some seconds.
        halt: called when another process has taken over the WAL, or the WAL has become unusable.
    """

    wal: DurableWAL
    worker: StorageWorker
    clock: IReactorTime
    on_confirmed: Callable[[], None]
    on_unavailable: Callable[[WALUnavailableError], None]
    halt: Callable[[Failure], None]

    def __post_init__(self) -> None:
        self._state = _State.IDLE
        self._next: IDelayedCall | None = None  # The next check, or the time limit for the answer.
        self._waiting = DeferredGroup[None]()  # See until_certain().

    @property
    def is_certain(self) -> bool:
        """Whether it is certain now that no other process has taken over the WAL."""
        return self.wal.is_owned

    def until_certain(self) -> Deferred[None]:
        """Fires as soon as :attr:`is_certain` is true; never if the member stops first."""
        if self.is_certain:
            return succeed(None)
        certain = self._waiting.add()
        self.confirm()
        return certain

    def confirm(self) -> None:
        """Ask the server now, unless the last check is still unanswered. From then on, ask it regularly."""
        if self._state is not _State.IDLE:
            return
        self._state = _State.ASKING
        self._cancel_next()
        # The check waits for the current append, so this also detects a commit that hangs.
        self._next = self.clock.callLater(NO_ANSWER_S, self._not_answered)
        asking = self.worker.run(self.wal.confirm_owner)
        asking.addCallbacks(self._confirmed, self._not_confirmed).addErrback(self.halt)

    def stop(self) -> None:
        """Stop asking the server."""
        self._state = _State.STOPPED
        self._cancel_next()

    def _confirmed(self, _: None) -> None:
        if self._state is _State.STOPPED:
            return
        self._ask_later()
        if self.is_certain:
            self._waiting.fire(None)
        self.on_confirmed()

    def _not_confirmed(self, failure: Failure) -> None:
        if not isinstance(failure.value, WALUnavailableError):
            self._cancel_next()
            self.halt(failure)
        elif self._state is not _State.STOPPED:
            self._ask_later()
            self.on_unavailable(failure.value)

    def _not_answered(self) -> None:
        self.on_unavailable(WALUnavailableError(f"the log's database is unavailable: {NO_ANSWER}"))

    def _ask_later(self) -> None:
        self._cancel_next()
        self._state = _State.IDLE
        self._next = self.clock.callLater(CONFIRM_S, self.confirm)

    def _cancel_next(self) -> None:
        if self._next is not None and self._next.active():
            self._next.cancel()
        self._next = None
