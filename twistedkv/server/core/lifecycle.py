"""Stops a member, either on request or after a fatal error, and schedules its drive loop."""

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twistedkv.errors import MustStopError
from twistedkv.storage.backend import DamagedError

_log = Logger()


class Lifecycle:
    """The running or stopped state that all parts of a member share; see :meth:`end` and :meth:`halt`.

    Args:
        on_failure: called once by :meth:`halt`, after the member has stopped.
        drive: called once in each reactor iteration that follows a :meth:`wake`, and by :meth:`drive_now`.
    """

    def __init__(
        self, clock: IReactorTime, on_failure: Callable[[BaseException], None], drive: Callable[[], None]
    ) -> None:
        self.stopped = False
        self.at_end: list[Callable[[], None]] = []  # These are called in order, and none of them blocks.
        self.at_halt: list[Callable[[], None]] = []  # These are called after at_end, but only by halt().
        self._clock = clock
        self._on_failure = on_failure
        self._drive = drive
        self._wakeup: IDelayedCall | None = None
        self._delayed: set[IDelayedCall] = set()

    def end(self) -> None:
        """Stop all parts. The caller still has to write the applied changes to the database."""
        self.stopped = True
        _call_all(self.at_end)
        for call in self._delayed:
            call.cancel()
        self._delayed.clear()
        if self._wakeup is not None:
            self._wakeup.cancel()
            self._wakeup = None

    def halt(self, failure: Any) -> None:
        """Stop the member because of a fatal error: log it, stop all parts, and call ``on_failure``."""
        if self.stopped:
            return
        if failure.check(DamagedError):
            _log.error("stopping this member: {reason}", reason=failure.value.without_advice)
        elif failure.check(MustStopError):
            _log.error("stopping this member: {reason}", reason=failure.getErrorMessage())
        else:
            _log.failure("stopping this member", failure=failure)
        self.end()
        _call_all(self.at_halt)
        self._on_failure(failure.value)

    def later(self, delay_s: float, function: Callable[..., None], *arguments: Any) -> None:
        """Call ``function`` after a delay, unless the member stops first."""

        def due() -> None:
            self._delayed.discard(call)
            function(*arguments)

        call = self._clock.callLater(delay_s, due)
        self._delayed.add(call)

    def wake(self) -> None:
        """Run the drive loop in the next reactor iteration. Several calls before that run it once."""
        if self._wakeup is None and not self.stopped:
            self._wakeup = self._clock.callLater(0, self._on_turn)

    def drive_now(self) -> None:
        """Run the drive loop at once, unless it is about to run anyway. Never call this from within the loop."""
        if self._wakeup is None and not self.stopped:
            self._drive()

    def _on_turn(self) -> None:
        self._wakeup = None
        self._drive()


def _call_all(stops: Iterable[Callable[[], None]]) -> None:
    """Call all functions. If one fails, the others must still run, or the process would stay without a member."""
    for stop in stops:
        try:
            stop()
        except Exception:
            _log.failure("unexpected error while stopping this member")
