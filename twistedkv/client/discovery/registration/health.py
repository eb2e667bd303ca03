"""Combines the results of a registration's health checks."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import is_cancellation
from twistedkv.client.discovery.checks import Check, HealthMonitor, Monitor
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.scheduling.reactor import Reactor

# A change of output alone is published at most this often, because an output may differ each time, for example if it
# contains the time of day.
OUTPUT_INTERVAL_S: Final = 5.0
_TRIAL_MARGIN_S: Final = 1.0  # This is added to a trial period, because a check may have to wait for a free slot.

_log = Logger()


@dataclass(eq=False, slots=True)
class _Running:
    """A health check that is running, with its monitor.

    Attributes:
        trial: while this is active, the check counts as passing although it has not passed yet.
    """

    check: Check | Monitor
    monitor: Monitor
    following: Deferred[None] | None = None
    trial: IDelayedCall | None = None

    @property
    def result(self) -> CheckResult:
        if _is_active(self.trial):
            return replace(self.monitor.result, is_passing=True, is_warning=False, output="")
        return self.monitor.result

    def stop(self) -> None:
        _cancel(self.trial)
        if self.following is not None:
            self.following.cancel()


class HealthAggregator:
    """Runs the health checks of one registration, and calls ``changed`` after each change of ``results``.

    Args:
        what: names the key in the log.
        in_task: whether the program's ``async`` functions are written for asyncio.

    Attributes:
        results: the results of the checks, with unique names. Whether each one passes is always current; its output may
            be a few seconds old.
    """

    def __init__(self, reactor: Reactor, what: str, in_task: bool, changed: Callable[[], None]) -> None:
        self._reactor = reactor
        self._what = what
        self._in_task = in_task
        self._changed = changed
        self._running: list[_Running] = []
        self._resting: IDelayedCall | None = None  # This timer is active while a change of output alone has to wait.
        self.results: tuple[CheckResult, ...] = ()

    @property
    def is_passing(self) -> bool:
        """Whether all checks pass."""
        return all(result.is_passing for result in self.results)

    @property
    def has_results(self) -> bool:
        """Whether each check has run at least once."""
        return all(running.monitor.has_result for running in self._running)

    def run(self, checks: Sequence[Check | Monitor], is_trusted: bool) -> None:
        """Run these checks from now on. Those that are already running go on undisturbed.

        Args:
            is_trusted: a new check counts as passing until it has had the time to fail, so that an instance that is in
                use does not leave because its check was edited.
        """
        before, self._running = self._running, []
        for check in checks:
            running = next((running for running in before if running.check == check), None)
            if running is None:
                running = self._prepare(check, is_trusted)
            else:
                before.remove(running)
            self._running.append(running)
        for running in before:
            running.stop()
        self._publish(self._current())
        for running in self._running:
            if running.following is None:
                running.following = Deferred.fromCoroutine(running.monitor.follow(self._update))
                running.following.addErrback(self._failed)

    def stop(self) -> None:
        """End the checks, and keep their last results."""
        stopping, self._running = self._running, []
        for running in stopping:
            running.stop()
        _cancel(self._resting)

    def _prepare(self, check: Check | Monitor, is_trusted: bool) -> _Running:
        if not isinstance(check, Check):
            return _Running(check, check)
        running = _Running(check, HealthMonitor(check, self._reactor, self._what, self._in_task))
        if is_trusted:
            trial_s = check.failures * (check.interval_s / 2 + check.timeout_s) + _TRIAL_MARGIN_S
            running.trial = self._reactor.callLater(trial_s, self._update)
        return running

    def _update(self) -> None:
        if not self._running:  # A check that was cancelled may still finish.
            return
        for running in self._running:
            if running.monitor.result.is_passing:
                _cancel(running.trial)
        results = self._current()
        if _verdicts(results) != _verdicts(self.results):
            self._publish(results)
        elif _faults(results) != _faults(self.results) and not _is_active(self._resting):
            self._resting = self._reactor.callLater(OUTPUT_INTERVAL_S, self._update)
            self._publish(results)

    def _publish(self, results: tuple[CheckResult, ...]) -> None:
        self.results = results
        self._changed()

    def _current(self) -> tuple[CheckResult, ...]:
        """The results, in which a name that is taken gets a number: ``http``, ``http-2``."""
        own_names = {running.result.name for running in self._running}
        by_name: dict[str, CheckResult] = {}
        for running in self._running:
            name = running.result.name
            if name in by_name:
                numbered = (f"{running.result.name}-{number}" for number in count(2))
                name = next(name for name in numbered if name not in by_name and name not in own_names)
            by_name[name] = replace(running.result, name=name)
        return tuple(by_name.values())

    def _failed(self, failure: Failure) -> None:
        if not is_cancellation(failure):
            _log.failure("a check of {what} has ended", failure, what=self._what)


def _verdicts(results: Sequence[CheckResult]) -> list[tuple[bool, bool]]:
    return [(result.is_passing, result.is_warning) for result in results]


def _faults(results: Sequence[CheckResult]) -> list[str]:
    return [result.output for result in results if not result.is_passing]


def _is_active(call: IDelayedCall | None) -> bool:
    return call is not None and call.active()


def _cancel(call: IDelayedCall | None) -> None:
    if call is not None and call.active():
        call.cancel()
