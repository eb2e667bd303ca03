"""Measures the turns of the reactor, and logs what ran in a turn that took too long.

A turn is the time between two waits for events. Twisted has no hook for that, so the monitor wraps the object in which
the reactors for epoll and poll wait. A timer that measures its own delay would work with every reactor, but it is not
exact, and would wake an idle member a hundred times a second.

The reactor's thread samples its own stack when a turn is getting long, so other code need not report what it does.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from math import inf
from time import perf_counter, thread_time
from typing import Any, Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.logger import Logger, LogLevel

from twistedkv.app.process.sampling import StackSampler
from twistedkv.server.metrics.metrics import CALL_SECONDS
from twistedkv.server.metrics.primitives import Histogram, histogram, single

SLOW_S: Final = 0.05
LOG_INTERVAL_S: Final = 10.0  # At most one line is logged for each cause in this interval.
SAMPLE_INTERVAL_S: Final = 0.04  # With this interval, every slow turn is sampled after it has run for SAMPLED_AFTER_S.
SAMPLED_AFTER_S: Final = SLOW_S - SAMPLE_INTERVAL_S

CPU: Final = "cpu"  # The reactor's thread has computed for more than SLOW_S.
WAITING: Final = "waiting"  # The reactor's thread has waited for the disk, a free core or another thread.

_QUICK_S: Final = 0.001  # Reading the CPU time is a system call, so it is not read more often.
# Arming and disarming the sampler are system calls, too. So it stays armed after this many short waits in a row.
BUSY_TURNS: Final = 32
_SHORT_WAIT_S: Final = 0.005

_log = Logger()


class TurnMonitor(Collector):
    """The durations of turns, as Prometheus metrics.

    Args:
        now_s: a monotonic clock.
        cpu_s: the CPU time of the calling thread.
    """

    def __init__(
        self, reactor: Any, now_s: Callable[[], float] = perf_counter, cpu_s: Callable[[], float] = thread_time
    ) -> None:
        self._reactor = reactor
        self._now_s = now_s
        self._cpu_s = cpu_s
        self._poller: Any = None  # The reactor's own poller.
        self._began_s = inf  # When the current turn began; inf while the reactor waits.
        self._cpu_read_s = -inf  # When ``_used_s`` was read.
        self._used_s = 0.0  # The CPU time that the thread had used by then.
        self._sampler = StackSampler(self._note)
        self._samples: list[str] = []  # The stacks that were seen in the current turn.
        self._busy_turns = 0  # The number of turns in a row that began after a short wait.
        self._durations = Histogram((0.001, 0.0025, *CALL_SECONDS))
        self._longest_cpu_s = 0.0
        self._slow = {CPU: 0, WAITING: 0}
        self._logged_s = {CPU: -inf, WAITING: -inf}

    def start(self) -> None:
        """Start measuring; call it on the reactor's thread. Does nothing if the reactor waits in another way."""
        if self._poller is None and hasattr(getattr(self._reactor, "_poller", None), "poll"):
            self._poller, self._reactor._poller = self._reactor._poller, self
            self._used_s = self._cpu_s()
            self._sampler.start()
            self._begin_turn(waited_since_s=-inf)

    def stop(self) -> None:
        """Stop measuring."""
        self._sampler.stop()
        if self._poller is not None:
            self._reactor._poller = self._poller

    def collect(self) -> Iterator[Metric]:
        """The metrics; none if nothing is measured."""
        if self._poller is None:
            return
        yield histogram("twistedkv_reactor_turn_duration_seconds", "Duration of the reactor's turns.", self._durations)
        text = "Longest CPU time of one reactor turn since the member became ready."
        yield single("twistedkv_reactor_longest_turn_cpu_seconds", "gauge", text, self._longest_cpu_s)
        text = "Turns of the reactor over 50 ms. The cause is cpu if the turn was CPU-bound, and otherwise waiting."
        slow = Metric("twistedkv_reactor_slow_turns_total", text, "counter")
        for cause, count in self._slow.items():
            slow.add_sample(slow.name, {"cause": cause}, count)
        yield slow

    # --- called by the reactor, as its poller ------------------------------------------------------------------------

    def poll(self, *arguments: object) -> Any:
        """End a turn, wait for events, and begin the next turn."""
        now_s = self._now_s()
        took_s = now_s - self._began_s
        self._durations.observe(took_s)
        if now_s - self._cpu_read_s > _QUICK_S:
            self._account(now_s, took_s)
        self._began_s = inf
        if self._busy_turns < BUSY_TURNS:
            self._sampler.disarm()
        try:
            return self._poller.poll(*arguments)
        finally:
            self._begin_turn(waited_since_s=now_s)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def _begin_turn(self, waited_since_s: float) -> None:
        self._began_s = self._now_s()
        self._busy_turns = self._busy_turns + 1 if self._began_s - waited_since_s < _SHORT_WAIT_S else 0
        if self._busy_turns <= BUSY_TURNS:
            self._sampler.arm(SAMPLED_AFTER_S, SAMPLE_INTERVAL_S)

    def _note(self, stack: str) -> None:
        # An armed sampler also takes samples during short turns and during waits.
        if self._now_s() - self._began_s >= SAMPLED_AFTER_S:
            self._samples.append(stack)

    def _account(self, now_s: float, took_s: float) -> None:
        used_s = self._cpu_s()
        cpu_s = min(used_s - self._used_s, took_s)
        self._used_s, self._cpu_read_s = used_s, now_s
        if cpu_s > self._longest_cpu_s:
            self._longest_cpu_s = cpu_s
        if took_s > SLOW_S:
            self._report(CPU if cpu_s > SLOW_S else WAITING, now_s, took_s, cpu_s)
        self._samples.clear()

    def _report(self, cause: str, now_s: float, took_s: float, cpu_s: float) -> None:
        self._slow[cause] += 1
        if now_s - self._logged_s[cause] < LOG_INTERVAL_S:
            return
        self._logged_s[cause] = now_s
        seen = Counter(self._samples)
        _log.emit(
            LogLevel.warn if cause == CPU else LogLevel.info,
            "a turn of the reactor took too long: {took_ms:.0f} ms, with {cpu_ms:.0f} ms of CPU time, in {running}",
            took_ms=took_s * 1000,
            cpu_ms=cpu_s * 1000,
            running=max(seen, key=seen.__getitem__, default="unknown code"),
        )
