"""Periodic tasks on a simulated clock."""

from collections.abc import Callable

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.periodic import PeriodicCall, PeriodicTask

INTERVAL_S = 10.0


def raising(error: Exception) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise error

    return fail


class Task(PeriodicTask):
    """Records what is called, and does in each check what the test says."""

    expected_errors = (OSError,)

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock, INTERVAL_S)
        self.action: Callable[[], object] = lambda: None
        self.calls: list[str] = []
        self.failures: list[BaseException] = []
        self.reports: list[str] = []

    @property
    def checks(self) -> int:
        return self.calls.count("check")

    def tick(self) -> None:
        self.calls.append("tick")

    def check(self) -> object:
        self.calls.append("check")
        return self.action()

    def failed(self, error: BaseException) -> None:
        self.failures.append(error)

    def report(self, error: BaseException) -> None:
        self.reports.append(str(error))


class TaskCase(SynchronousTestCase):
    """A running task. It must leave no timer."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.task = Task(self.clock)
        self.task.startService()
        self.cancelled = 0

    def tearDown(self) -> None:
        self.task.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def pass_intervals(self, count: int = 1) -> None:
        self.clock.pump([INTERVAL_S] * count)

    def hang(self) -> Deferred[None]:
        """As an action, makes a check wait for ``self.waiting``."""

        def count(_: object) -> None:
            self.cancelled += 1

        self.waiting: Deferred[None] = Deferred(count)
        return self.waiting


class ScheduleTests(TaskCase):
    def test_intervals(self) -> None:
        """The first calls are after one interval, and the tick comes before the check."""
        self.clock.advance(INTERVAL_S - 1)
        self.assertEqual(self.task.calls, [])
        self.clock.pump([1, INTERVAL_S])
        self.assertEqual(self.task.calls, ["tick", "check"] * 2)

    def test_a_slow_call(self) -> None:
        """No other check begins meanwhile, the ticks continue, and the task tells for how long it is busy."""
        self.task.action = self.hang
        self.pass_intervals(3)
        self.successResultOf(self.task.check_now())
        self.assertEqual(self.task.calls, ["tick", "check", "tick", "tick"])
        self.assertEqual(self.task.busy_s, 2 * INTERVAL_S)
        self.waiting.callback(None)
        self.assertEqual(self.task.busy_s, 0)
        self.pass_intervals()
        self.assertEqual(self.task.checks, 2)

    def test_a_coroutine(self) -> None:
        """A check out of turn has no tick, and its Deferred fires when its coroutine has ended."""

        async def wait() -> None:
            await self.hang()

        self.task.action = wait
        done = self.task.check_now()
        self.assertNoResult(done)
        self.waiting.callback(None)
        self.successResultOf(done)
        self.assertEqual(self.task.calls, ["check"])

    def test_checks_do_not_nest(self) -> None:
        """A check that asks for a check causes no second call within the first."""
        self.task.action = self.task.check_now
        self.pass_intervals()
        self.assertEqual(self.task.checks, 1)

    def test_a_delay_holds_back_checks_but_not_ticks(self) -> None:
        """A delay holds back all checks but no tick, and does not count as a success."""
        self.task.action = raising(OSError("full"))
        self.pass_intervals()
        self.task.delay_checks(3 * INTERVAL_S)
        self.pass_intervals(2)
        self.task.check_now()
        self.assertEqual((self.task.calls[2:], self.task.is_failing), (["tick", "tick"], True))
        self.pass_intervals()
        self.assertEqual((self.task.checks, self.task.reports), (2, ["full"]))

    def test_a_delay_is_ended(self) -> None:
        """A delay of 0 allows the next check at once."""
        self.task.delay_checks(1000)
        self.task.delay_checks(0)
        self.task.check_now()
        self.assertEqual(self.task.checks, 1)


class ErrorTests(TaskCase):
    def test_expected_errors(self) -> None:
        """Each failure is counted. An error is reported again only after another one, or after a success."""
        for text in ("full", "full", "gone", "full", "", "full"):
            self.task.action = raising(OSError(text)) if text else lambda: None
            self.successResultOf(self.task.check_now())
            self.assertEqual(self.task.is_failing, bool(text))
        self.assertEqual((len(self.task.failures), self.task.reports), (5, ["full", "gone", "full", "full"]))

    def test_the_default_report_logs_an_error(self) -> None:
        """The default report logs an error with the task and the cause, without a traceback."""
        error = OSError("full")
        with capturedLogs() as events:
            PeriodicTask.report(self.task, error)
        (event,) = events
        self.assertEqual((event["log_level"], event["task"], event["error"]), (LogLevel.error, "Task", error))
        self.assertNotIn("log_failure", event)

    def test_unexpected_errors(self) -> None:
        """A bug does not end the task, and is logged with its traceback once while it repeats."""
        self.task.action = raising(ZeroDivisionError("a mistake"))
        self.pass_intervals(3)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual((len(self.task.failures), self.task.reports), (3, []))

    def test_a_late_failure(self) -> None:
        """The failure of a Deferred counts like an exception."""
        self.task.action = self.hang
        done = self.task.check_now()
        self.waiting.errback(OSError("full"))
        self.successResultOf(done)
        self.assertEqual((self.task.reports, self.task.busy_s), (["full"], 0))

    def test_a_cancellation_by_others(self) -> None:
        """While the task runs, that is a failure like any other."""
        self.task.action = self.hang
        self.pass_intervals()
        self.waiting.cancel()
        self.assertEqual((len(self.flushLoggedErrors(CancelledError)), self.task.is_failing), (1, True))

    def test_an_error_in_the_tick_prevents_no_check(self) -> None:
        """An error in the tick prevents no check, and is logged again only after a tick without an error."""
        broken = raising(ZeroDivisionError("a mistake"))
        for tick in (broken, broken, lambda: None, broken):
            self.patch(self.task, "tick", tick)
            self.pass_intervals()
        self.assertEqual((self.task.checks, len(self.flushLoggedErrors(ZeroDivisionError))), (4, 2))
        self.assertFalse(self.task.is_failing)

    def test_an_error_in_the_report_is_only_logged(self) -> None:
        """An error in the report is logged as a bug, and reaches neither the caller nor the loop."""
        self.patch(self.task, "report", raising(ZeroDivisionError("a mistake")))
        self.task.action = raising(OSError("full"))
        self.successResultOf(self.task.check_now())
        self.pass_intervals()
        self.assertEqual((self.task.checks, len(self.flushLoggedErrors(ZeroDivisionError))), (2, 1))


class StopTests(TaskCase):
    def test_stop_cancels_the_call(self) -> None:
        """A stop cancels the running call, which is not a failure.

        Nothing is called afterwards, and the stop may be repeated.
        """
        self.task.action = self.hang
        done = self.task.check_now()
        self.task.stopService()
        self.task.stopService()
        self.successResultOf(done)
        self.successResultOf(self.task.check_now())
        self.pass_intervals(2)
        self.assertEqual((self.cancelled, self.task.calls, self.task.failures), (1, ["check"], []))

    def test_cancelling_several_results_is_no_failure(self) -> None:
        """Cancelling a call that waits for several results is not a failure, although it raises another error."""
        self.task.action = lambda: gatherResults([self.hang(), self.hang()], consumeErrors=True)
        self.pass_intervals()
        self.task.stopService()
        self.assertEqual((self.cancelled, self.task.failures), (2, []))

    def test_a_call_that_stops_the_task(self) -> None:
        """What it waits for afterwards is cancelled."""
        self.task.action = lambda: self.task.stopService() or self.hang()
        self.pass_intervals()
        self.assertEqual((self.cancelled, self.task.failures), (1, []))

    def test_a_restart(self) -> None:
        """A task that was stopped during a call can be started again."""
        self.task.action = self.hang
        self.pass_intervals()
        self.task.stopService()
        self.task.startService()
        self.pass_intervals()
        self.assertEqual(self.task.checks, 2)

    def test_a_last_check_replaces_the_running_call(self) -> None:
        """A last check replaces the running call, ignores a delay, is waited for, and is made only once."""
        self.task.action = self.hang
        self.pass_intervals()
        self.task.delay_checks(1000)
        stopped = self.task.stop_with_last_check(2.0)
        self.assertEqual((self.cancelled, self.task.checks, self.task.running), (1, 2, False))
        self.assertNoResult(stopped)
        self.waiting.callback(None)
        self.successResultOf(stopped)
        self.successResultOf(self.task.stop_with_last_check(2.0))
        self.assertEqual(self.task.checks, 2)

    def test_a_second_stop_does_not_cancel_the_last_check(self) -> None:
        """A second stop does not cancel the last check that the first stop has started."""
        self.task.action = self.hang
        stopped = self.task.stop_with_last_check(2.0)
        self.successResultOf(self.task.stop_with_last_check(2.0))
        self.assertNoResult(stopped)

    def test_a_last_check_that_hangs_is_cancelled(self) -> None:
        """A last check that hangs is cancelled at the time limit, and the stop succeeds."""
        self.task.action = self.hang
        stopped = self.task.stop_with_last_check(2.0)
        self.clock.advance(2.0)
        self.successResultOf(stopped)
        self.assertEqual((self.cancelled, self.task.failures), (1, []))

    def test_a_last_check_that_fails_is_reported(self) -> None:
        """A last check that fails is reported, and the stop succeeds."""
        self.task.action = raising(OSError("full"))
        self.successResultOf(self.task.stop_with_last_check(2.0))
        self.assertEqual(self.task.reports, ["full"])

    def test_a_call_that_outlives_its_cancellation(self) -> None:
        """No last check runs beside it."""
        self.task.action = lambda: self.hang().addErrback(lambda _: Deferred())
        self.pass_intervals()
        self.successResultOf(self.task.stop_with_last_check(2.0))
        self.assertEqual(self.task.checks, 1)


class PeriodicCallTests(SynchronousTestCase):
    def test_block(self) -> None:
        """The function is called until the end of the block, even if it fails."""
        clock, divisors = Clock(), [1, 0, 1, 1]
        with PeriodicCall(clock, 10.0, lambda: 1 / divisors.pop(0)):
            clock.pump([10.0] * 3)
        self.assertEqual((divisors, clock.getDelayedCalls()), ([1], []))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
