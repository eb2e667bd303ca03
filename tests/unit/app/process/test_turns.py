"""The monitor of the reactor's turns, on a real reactor with a clock that the test sets."""

import ctypes  # noqa: TID251 - unlike Python's own calls, these do not hide an interruption
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from time import monotonic

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from twistedkv.app.process import turns
from twistedkv.app.process.turns import BUSY_TURNS, LOG_INTERVAL_S, TurnMonitor


def is_a_timer_set() -> bool:
    """Whether the kernel has a repeating timerfd of this process; see proc_pid_fdinfo(5)."""
    timers = [each for each in Path("/proc/self/fd").iterdir() if "[timerfd]" in each.resolve().name]
    return any("it_interval: (0, 0)" not in Path("/proc/self/fdinfo", each.name).read_text() for each in timers)


class TurnMonitorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(turns, "SAMPLE_INTERVAL_S", 0.001)
        self.reactor = EPollReactor()
        self.addCleanup(self.reactor._poller.close)
        self.addCleanup(self.reactor.waker.connectionLost, None)
        self.now_s = self.cpu_s = 0.0
        self.clock_reads = 0
        self.monitor = TurnMonitor(self.reactor, self.read_clock, lambda: self.cpu_s)
        self.monitor.start()
        self.addCleanup(self.monitor.stop)
        self.warnings = logged_warnings(self)

    def read_clock(self) -> float:
        self.clock_reads += 1
        return self.now_s

    def turn(self, took_s: float, cpu_s: float, work: Callable[[], None] = lambda: None) -> None:
        self.now_s += took_s
        self.cpu_s += cpu_s
        work()
        self.reactor.doIteration(0)

    def value(self, name: str, **labels: str) -> float:
        samples = [sample for metric in self.monitor.collect() for sample in metric.samples]
        (found,) = [each for each in samples if (each.name, each.labels) == (f"twistedkv_reactor_{name}", labels)]
        return found.value

    def test_metrics(self) -> None:
        """Turns over 50 ms are counted by their cause, and only those that compute are warnings."""
        for took_s, cpu_s in ((0.0001, 0.0001), (0.04, 0.04), (0.04, 0.04), (0.3, 0.01), (0.3, 0.04), (0.2, 0.125)):
            self.turn(took_s, cpu_s)
        self.assertEqual([self.value("slow_turns_total", cause=cause) for cause in ("cpu", "waiting")], [1, 2])
        self.assertEqual([self.value("turn_duration_seconds_bucket", le=le) for le in ("0.05", "+Inf")], [3, 6])
        self.assertAlmostEqual(self.value("longest_turn_cpu_seconds"), 0.125)
        self.assertEqual(len(self.warnings), 1)

    def test_waiting_for_events_is_no_turn(self) -> None:
        """An idle reactor has short turns, however long it waits."""

        class Idle:
            def poll(_, *arguments: object) -> list[object]:  # noqa: N805
                self.now_s += 60
                return []

        self.monitor.stop()
        self.patch(self.reactor, "_poller", Idle())
        self.monitor = TurnMonitor(self.reactor, self.read_clock, lambda: self.cpu_s)
        self.monitor.start()
        self.addCleanup(self.monitor.stop)
        self.turn(0.01, 0.01)
        self.turn(0.01, 0.01)
        self.assertAlmostEqual(self.value("turn_duration_seconds_sum"), 0.02)

    def heavy_work(self) -> None:
        """Compute until the stack was sampled a few times. The monitor reads the clock for each sample."""
        enough, give_up_s = self.clock_reads + 5, monotonic() + 30
        while self.clock_reads < enough and monotonic() < give_up_s:
            pass

    def test_log_names_the_code(self) -> None:
        """The warning names the function that was running."""
        self.turn(0.1, 0.1, self.heavy_work)
        self.assertIn("heavy_work", self.warnings[0])

    def test_log_names_the_code_of_a_busy_member(self) -> None:
        """The function is also named after many turns without a pause, for which the timer is not set again."""
        for _ in range(2 * BUSY_TURNS):
            self.turn(0.0001, 0.0001)
        self.turn(0.1, 0.1, self.heavy_work)
        self.assertIn("heavy_work", self.warnings[0])

    def test_system_calls_are_not_interrupted(self) -> None:
        """A system call that lasts for many samples ends normally, and the log names its caller."""
        results = []

        def wait_in_library() -> None:
            results.append(ctypes.CDLL(None).poll(None, 0, 100))  # any signal with a handler makes this return -1

        self.turn(0.1, 0.1, wait_in_library)
        self.assertEqual(results, [0])
        self.assertIn("wait_in_library", self.warnings[0])

    def test_no_timer_while_idle(self) -> None:
        """While an idle reactor waits, the timer of the helper thread is not set, even if the reactor was busy."""
        is_set, case = [], self

        class Waiting:
            wait_s = 0.0

            def poll(self, *arguments: object) -> list[object]:
                is_set.append(is_a_timer_set())
                case.now_s += self.wait_s
                return []

        self.monitor.stop()
        self.patch(self.reactor, "_poller", Waiting())
        self.monitor = TurnMonitor(self.reactor, self.read_clock, lambda: self.cpu_s)
        self.monitor.start()
        self.addCleanup(self.monitor.stop)
        for wait_s, count in ((0.1, 3), (0.0, BUSY_TURNS + 1), (0.1, 3)):
            Waiting.wait_s = wait_s
            for _ in range(count):
                self.turn(0.0001, 0.0001)
        self.assertEqual(is_set, [False] * (3 + BUSY_TURNS) + [True, True, False, False])

    def test_handler_of_other_code(self) -> None:
        """If other code handles the signal, its handler stays, and slow turns are counted without their code."""
        self.monitor.stop()
        self.addCleanup(signal.signal, signal.SIGURG, signal.signal(signal.SIGURG, print))
        self.monitor = TurnMonitor(self.reactor, self.read_clock, lambda: self.cpu_s)
        self.monitor.start()
        self.turn(0.1, 0.1)
        self.monitor.stop()
        self.assertIs(signal.getsignal(signal.SIGURG), print)
        self.assertEqual(self.value("slow_turns_total", cause="cpu"), 1)

    def test_log_is_limited(self) -> None:
        """Many slow turns in a row are all counted, but logged once."""
        for _ in range(5):
            self.turn(0.1, 0.1)
        self.assertEqual((len(self.warnings), self.value("slow_turns_total", cause="cpu")), (1, 5))
        self.turn(LOG_INTERVAL_S, 0.1)
        self.assertEqual(len(self.warnings), 2)

    def test_stop(self) -> None:
        """After the stop, the reactor works without the monitor, which leaves no thread and no handler."""
        self.monitor.stop()
        self.turn(1, 1)
        self.assertEqual(self.value("turn_duration_seconds_count"), 0)
        self.assertNotIn("twistedkv-turns", [each.name for each in threading.enumerate()])
        self.assertIs(signal.getsignal(signal.SIGURG), signal.SIG_DFL)

    def test_other_reactor(self) -> None:
        """A reactor that cannot be measured has no metrics, instead of wrong ones."""
        monitor = TurnMonitor(MemoryReactorClock())
        monitor.start()
        self.assertEqual(list(monitor.collect()), [])
        monitor.stop()
