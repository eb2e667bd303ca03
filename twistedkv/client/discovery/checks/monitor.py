"""Runs a health check periodically, and keeps its latest status."""

import re
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from twistedkv.client.discovery.checks.healthcheck import Check
from twistedkv.client.discovery.checks.outcomes import CannotCheckError, OverloadedError
from twistedkv.client.discovery.checks.runners import SharedCheckState
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.scheduling.reactor import Reactor

_LOGGED_LENGTH: Final = 200  # At most this many characters of a check's output are logged.
_SOURCE_LOCATION: Final = re.compile(r" \(_ssl\.c:\d+\)")

_log = Logger()


class Monitor(Protocol):
    """Keeps the result of one check.

    A caller that runs a check itself passes a monitor to the registration instead of a :class:`Check`.
    """

    result: CheckResult
    has_result: bool

    async def follow(self, changed: Callable[[], None]) -> None:
        """Keep ``result`` current, and call ``changed`` after it has changed, until this is cancelled."""


class HealthMonitor:
    """Runs one health check periodically, and keeps its result.

    Args:
        what: names the subject of the check in the log.
        in_task: whether the program's ``async`` functions are written for asyncio.
        has_warnings: HTTP status 429 is a warning, as in Consul, and not a failure.

    Attributes:
        result: what :meth:`follow` has found. It is failing until the check has passed. It stays as it is during
            failures that do not count yet, and while this process cannot run the check.
    """

    def __init__(self, check: Check, reactor: Reactor, what: str, in_task: bool, has_warnings: bool = False) -> None:
        self._check = check
        self._has_warnings = has_warnings
        self._what = what
        self._shared = SharedCheckState.of(reactor)
        self._runner = self._shared.runner(check, in_task)
        self._failures = 0  # The number of consecutive failures.
        self._has_logged_failure = False
        self._has_logged_obstacle = False
        self.result = CheckResult(check.name or check.kind, False, "it has not passed yet", datetime.now(UTC))
        self.has_result = False

    async def follow(self, changed: Callable[[], None]) -> None:
        """Keep ``result`` current until this is cancelled.

        Args:
            changed: called when the status has changed, or the output of a failing check.
        """
        # `changed` may cancel this method, but Twisted ignores the cancellation of a running coroutine. So a second
        # coroutine calls `changed`.
        ended: Deferred[None] = Deferred()

        async def repeat() -> None:
            while not ended.called:
                before = self.result
                await self._run_once()
                if self.result != before and not (before.is_passing and self.result.is_passing):
                    changed()
                if not ended.called:
                    await self._pause()

        repeating = Deferred.fromCoroutine(repeat())
        repeating.addErrback(lambda failure: None if ended.called else ended.errback(failure))
        try:
            await ended
        finally:
            repeating.cancel()

    async def _pause(self) -> None:
        await self._shared.scheduler.sleep(self._check.interval_s / (2 if self._failures else 1))

    async def _run_once(self) -> None:
        try:
            output = await self._runner.run()
        except CancelledError:
            raise
        except CannotCheckError as error:
            self._could_not_run(str(error))
        except Exception as error:  # Catch more than OSError, because nothing that a target sends may end the checks.
            if self._has_warnings and isinstance(error, OverloadedError):
                self._failures = 0
                self._set(False, _described(error), is_warning=True)
            else:
                self._failed(_described(error))
        else:
            self._passed(output)

    def _passed(self, output: str) -> None:
        self._failures = 0
        self._has_logged_obstacle = False
        self._set(True, output)
        if self._has_logged_failure:
            self._has_logged_failure = False
            _log.info("the check {name} of {what} passes", name=self.result.name, what=self._what)

    def _failed(self, output: str) -> None:
        self._failures += 1
        counts = self._failures >= self._check.failures
        if counts or self._is_failing:
            self._set(False, output)
        if counts and not self._has_logged_failure:
            self._has_logged_failure = True
            _log.warn(
                "the check {name} of {what} fails, so it is not registered: {output}",
                name=self.result.name,
                what=self._what,
                output=" ".join(output.split())[:_LOGGED_LENGTH],
            )

    def _could_not_run(self, reason: str) -> None:
        if self._is_failing:
            self._set(False, f"the check cannot be run: {reason}")
        if not self._has_logged_obstacle:
            self._has_logged_obstacle = True
            _log.warn(
                "the check {name} of {what} cannot be run, so its verdict stays: {reason}; raise the limits (ulimit)",
                name=self.result.name,
                what=self._what,
                reason=reason,
            )

    @property
    def _is_failing(self) -> bool:
        return not (self.result.is_passing or self.result.is_warning)

    def _set(self, is_passing: bool, output: str, is_warning: bool = False) -> None:
        self.has_result = True
        if (is_passing, is_warning) != (self.result.is_passing, self.result.is_warning):
            self.result = CheckResult(self.result.name, is_passing, output, datetime.now(UTC), is_warning)
        elif output != self.result.output:
            self.result = replace(self.result, output=output)


def _described(error: Exception) -> str:
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return _SOURCE_LOCATION.sub("", text)
