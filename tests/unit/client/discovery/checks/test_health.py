"""The verdict and the output of a check over time."""

from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from twistedkv.client.discovery.checks import Check, HealthMonitor
from twistedkv.client.discovery.statuses import CheckResult


class HealthTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.answer: object = True
        self.runs = 0
        self.changes: list[CheckResult] = []
        self.warnings = logged_warnings(self)
        self.health = HealthMonitor(Check(self.database), cast(Any, self.clock), "web", False)

    async def database(self) -> object:
        self.runs += 1
        if isinstance(self.answer, BaseException):
            raise self.answer
        if isinstance(self.answer, Deferred):
            try:
                return await self.answer
            except Exception:  # as programs do, although it also catches the cancellation
                self.answer = Deferred()
                return False
        return self.answer

    def follow(self) -> Deferred[None]:
        following = Deferred.fromCoroutine(self.health.follow(lambda: self.changes.append(self.health.result)))
        self.addCleanup(self.stop, following)
        return following

    def stop(self, following: Deferred[None]) -> None:
        following.cancel()
        self.failureResultOf(following, CancelledError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def after(self, seconds: float, answer: object) -> list[tuple[bool, str]]:
        self.answer = answer
        self.changes.clear()
        self.clock.pump([1 / 64] * round(seconds * 64))
        return [(each.is_passing, each.output) for each in self.changes]

    def test_changes(self) -> None:
        """A new verdict and a new reason are reported; passing runs and a single failure are not."""
        self.follow()
        self.assertEqual(self.changes, [CheckResult("database", True)])
        self.assertEqual((self.after(10.2, True), self.runs), ([], 11))
        self.assertEqual(self.after(1, OSError("once")) + self.after(5, True), [])
        self.assertEqual(self.after(5, OSError("full")), [(False, "full")])
        since = self.health.result.since
        self.assertEqual(self.after(5, OSError("gone")), [(False, "gone")])
        self.assertIs(self.health.result.since, since)
        self.assertEqual(self.after(1, None), [(True, "")])
        self.assertIsNot(self.health.result.since, since)
        self.assertEqual(len(self.warnings), 1)

    def test_first_failure_is_shown_without_a_warning(self) -> None:
        """The reason for a first failure is shown at once, but without a warning: the program may still be starting."""
        self.answer = OSError("starting")
        self.follow()
        self.assertEqual((self.changes, self.warnings), ([CheckResult("database", False, "starting")], []))

    def test_any_error(self) -> None:
        """Whatever a function raises is a failure with a short and valid output."""
        self.follow()
        for error in (CancelledError(), SystemExit(1), ValueError("\ud800\x1b" + "é" * 5000)):
            ((is_passing, output),) = self.after(3, error)
            self.assertEqual((is_passing, output.isprintable()), (False, True))
            self.assertLessEqual(len(output.encode()), 1024)

    def test_function_that_ignores_cancellation_times_out(self) -> None:
        """A function that ignores cancellation fails at its time limit, and does not keep the checks from ending."""
        self.follow()
        self.assertEqual(self.after(5.5, Deferred()), [(False, "no answer within 1 s")])

    def test_function_that_goes_on(self) -> None:
        """A function that is still running after its cancellation is not started again, but it is once it has ended."""
        cleanups: list[Deferred[None]] = []

        async def function() -> None:
            try:
                await (Deferred() if self.answer is None else succeed(None))
            except CancelledError:
                cleanups.append(Deferred())
                await cleanups[-1]

        self.health = HealthMonitor(Check(function), cast(Any, self.clock), "web", False)
        self.follow()
        self.assertEqual((self.after(20, None), len(cleanups)), ([(False, "no answer within 1 s")], 1))
        cleanups[0].callback(None)
        self.assertEqual(self.after(1, True), [(True, "")])

    def test_cancelled_by_the_callback(self) -> None:
        """The callback may end the checks."""
        self.answer = False
        following: list[Deferred[None]] = []
        following.append(
            Deferred.fromCoroutine(self.health.follow(lambda: following[0].cancel() if following else None))
        )
        self.after(3, True)
        self.assertEqual(self.runs, 2)
        self.stop(following[0])

    def test_error_of_the_callback_reaches_the_caller(self) -> None:
        """An error in the callback ends the checks, and reaches the caller."""
        self.failureResultOf(Deferred.fromCoroutine(self.health.follow(partial(int, "x"))), ValueError)  # type: ignore[arg-type]

    def test_own_pause(self) -> None:
        """An answer that could not be taken in time, because this process stood still, counts."""
        self.health = HealthMonitor(Check(self.database, failures=1), cast(Any, self.clock), "web", False)
        self.follow()
        answer: Deferred[bool] = Deferred()
        self.after(1.9, answer)
        self.clock.advance(60)
        answer.callback(True)
        self.assertEqual(self.changes, [])


class CheckTests(SynchronousTestCase):
    def test_names(self) -> None:
        """The result is named after the kind of check, unless the check has a name."""
        targets = ["http://a", "https://a", "tcp://a:1", "grpc://a:1/b", "grpcs://a:1", "true", print, lambda: None]
        checks = [*(Check(cast(Any, each), verify=False) for each in targets), Check("true", name="disk")]
        self.assertEqual(
            [HealthMonitor(each, cast(Any, Clock()), "", False).result.name for each in checks],
            ["http", "http", "tcp", "grpc", "grpc", "command", "print", "function", "disk"],
        )

    def test_value(self) -> None:
        """Durations may be timedeltas. Checks can be compared and copied, and do not print their headers."""
        check = Check("http://a", interval_s=timedelta(minutes=1), timeout_s=timedelta(seconds=2), headers={"A": "zz"})
        self.assertEqual({replace(check)}, {Check("http://a", interval_s=60, timeout_s=2, headers={"A": "zz"})})
        self.assertEqual((check.interval_s, check.timeout_s), (60, 2))
        self.assertNotEqual(check, replace(check, headers={"A": "new"}))
        self.assertNotIn("zz", repr(check))
        self.assertRaises(ValueError, Check, "true", timeout_s=timedelta(0))

    def test_invalid(self) -> None:
        """Headers that would change the request's meaning are refused, and no error repeats a secret."""
        cases: list[tuple[str, Any]] = [
            *(("http://a", {"A": value}) for value in ("hush\r\nB: c", "hush\n", "hush\0", "hushé", 5)),
            *(("http://a", {name: "hush"}) for name in ("", "A: hush", "A\n", "Content-Length", ":path", 5)),
            *(("http://a", {"Host": host}) for host in ("", "a/hush", "a b", ".a")),
            *(("grpc://a:1", {name: "hush"}) for name in ("grpc-timeout", "Content-Type", "te", "a!")),
            *((target, {"A": "hush"}) for target in ("tcp://a:1", "echo hush")),
            *((url, {}) for url in ("grpc://a", "grpc://a:1?hush", "ftp://a?hush", "http://u:hush/@a", "http://a b")),
            ("http://a", {"A": "hush", "a": "hush"}),
        ]
        for target, headers in cases:
            self.assertNotIn("hush", str(self.assertRaises(ValueError, Check, target, headers=headers)))
