"""The base class of periodic tasks. A task keeps running after any error."""

from collections.abc import Callable
from typing import Any, ClassVar

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, FirstError, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.scheduling.repeatederror import RepeatedError

_log = Logger()


class PeriodicTask(Service):
    """Calls :meth:`check` at regular intervals, the first time after one interval.

    Only one call runs at a time: if it returns a Deferred or a coroutine, the intervals are skipped until that is done.
    An error is logged once for as long as it repeats, and the task continues. Stopping the task cancels the call.

    Twisted's ``TimerService`` differs in three ways: it makes the first call at the start, it ends at the first error,
    and its stop waits for the current call, which may be waiting for a quorum.
    """

    # These errors are passed to report(). Any other error is a bug.
    expected_errors: ClassVar[tuple[type[BaseException], ...]] = ()

    def __init__(self, clock: IReactorTime, interval_s: float) -> None:
        self._clock = clock
        self._interval_s = interval_s
        self._loop = LoopingCall(self._on_interval)
        self._loop.clock = clock
        self._call: Deferred[None] = succeed(None)  # The current or last call of check().
        self._busy_since_s: float | None = None
        self._delayed_until_s: float | None = None
        self._check_error = RepeatedError()
        self._tick_error = RepeatedError()

    def startService(self) -> None:
        """Start the task."""
        super().startService()
        self._loop.start(self._interval_s, now=False)

    def stopService(self) -> Deferred[None] | None:
        """Stop the task, and cancel the current call without waiting for it. May be called more than once."""
        super().stopService()
        if self._loop.running:
            self._loop.stop()
        self._call.cancel()
        return None

    def stop_with_last_check(self, limit_s: float) -> Deferred[None]:
        """Stop the task, and call :meth:`check` a last time, in which ``running`` is false.

        A task that has to save something at its end calls this from its own ``stopService``.

        Returns:
            Fires when that call is done, or was cancelled after ``limit_s``. It never fails.
        """
        if not self.running:
            return succeed(None)
        PeriodicTask.stopService(self)
        if self._is_busy:  # The call has outlived its cancellation.
            return succeed(None)
        return self._begin_call().addTimeout(limit_s, self._clock)

    @property
    def busy_s(self) -> float:
        """For how long the current call has been running; 0 if there is none."""
        return 0.0 if self._busy_since_s is None else self._clock.seconds() - self._busy_since_s

    @property
    def is_failing(self) -> bool:
        """Whether the last call has failed."""
        return self._check_error.text is not None

    def check_now(self) -> Deferred[None]:
        """Call :meth:`check` out of turn, unless a call is running, calls are delayed, or the task is stopped.

        Returns:
            A Deferred that fires when the new call is done, or at once if no call was begun. It never fails.
        """
        if not self.running or self._is_busy or self._is_delayed:
            return succeed(None)
        call = self._begin_call()
        if not self.running:  # The call itself has stopped the task, before stopService() could know the call.
            call.cancel()
        return call

    def delay_checks(self, delay_s: float) -> None:
        """Begin no call of :meth:`check` for this long; 0 ends an earlier delay. :meth:`tick` is still called.

        Use this to wait after a failure. A call that returned early instead would count as a success, and so the same
        error would be logged again.
        """
        self._delayed_until_s = self._clock.seconds() + delay_s if delay_s else None

    # --- for subclasses ------------------------------------------------------------------------------

    def check(self) -> Any:
        """Do what is due."""
        raise NotImplementedError

    def tick(self) -> None:
        """Do what must not wait for a slow :meth:`check`. Called in every interval, before that method."""

    def failed(self, error: BaseException) -> None:
        """Called after each call that has failed, for example to count it or to delay the next attempt."""

    def report(self, error: BaseException) -> None:
        """Log one of the :attr:`expected_errors`. It is not called again while the same error repeats."""
        _log.error("{task} has failed, will retry: {error}", task=type(self).__name__, error=error)

    # --- the loop ------------------------------------------------------------------------------------

    @property
    def _is_busy(self) -> bool:
        return self._busy_since_s is not None

    @property
    def _is_delayed(self) -> bool:
        return self._delayed_until_s is not None and self._clock.seconds() < self._delayed_until_s

    def _on_interval(self) -> None:
        try:
            self.tick()
            self._tick_error.clear()
        except Exception as error:  # An uncaught error would end the loop.
            if self._tick_error.is_new(error):
                self._log_bug(Failure(error))
        self.check_now()

    def _begin_call(self) -> Deferred[None]:
        self._busy_since_s = self._clock.seconds()
        self._call = Deferred.fromCoroutine(self._check_safely())
        self._call.addErrback(self._log_bug)  # This logs an error in failed() or report().
        return self._call

    async def _check_safely(self) -> None:
        try:
            await maybeDeferred(self.check)
            self._check_error.clear()
        except Exception as error:
            if self.running or not _is_cancellation(error):
                self._check_failed(error)
        finally:
            self._busy_since_s = None

    def _check_failed(self, error: Exception) -> None:
        self.failed(error)
        if not self._check_error.is_new(error):
            return
        if isinstance(error, self.expected_errors):
            self.report(error)
        else:
            self._log_bug(Failure(error))

    def _log_bug(self, failure: Failure) -> None:
        _log.failure("unexpected error in {task}, will retry", failure, task=type(self).__name__)


class PeriodicCall(PeriodicTask):
    """A periodic task that only calls a function. In a ``with`` statement, it runs until the end of the block."""

    def __init__(self, clock: IReactorTime, interval_s: float, function: Callable[[], object]) -> None:
        super().__init__(clock, interval_s)
        self._function = function

    def __enter__(self) -> None:
        self.startService()

    def __exit__(self, *exception: object) -> None:
        self.stopService()

    def check(self) -> object:
        """Call the function."""
        return self._function()


def _is_cancellation(error: BaseException | None) -> bool:
    while isinstance(error, FirstError):  # gatherResults() wraps the error of one of its Deferreds.
        error = error.subFailure.value
    return isinstance(error, CancelledError)
