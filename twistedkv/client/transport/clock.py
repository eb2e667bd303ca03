"""The time of the client, which does not change when the system clock is set, and goes on during a suspend.

Twisted's reactors use the system clock. If that is set back, a lease would not be renewed, and still count as alive.
"""

import sys
import time
from collections.abc import Callable
from functools import cache
from heapq import heapify, heappop, heappush
from queue import SimpleQueue
from threading import Event, Thread
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.internet.base import DelayedCall, ReactorBase
from twisted.logger import Logger

if TYPE_CHECKING:
    from twistedkv.scheduling.reactor import Reactor


_CHECK_S: Final = 0.25  # Setting the system clock can delay a timer by at most this much.

_log = Logger()


def _elapsed_s() -> float:
    # On Linux and macOS, time.monotonic() stands still while the machine is suspended, but the servers' time does not.
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


_OFFSET_S: Final = time.time() - _elapsed_s()  # noqa: TID251 - this is the clock that is passed in


def steady_seconds() -> float:
    """Seconds since 1970, according to the system clock when the program started."""
    return _elapsed_s() + _OFFSET_S


def steady(reactor: Reactor) -> Reactor:
    """``reactor`` with timers that use :func:`steady_seconds`. A simulated reactor is returned as it is."""
    if isinstance(reactor, ReactorBase) and reactor.seconds is not steady_seconds:
        return cast("Reactor", _shared(reactor))
    return reactor


class SteadyReactor:
    """Wraps a program's reactor with timers on :func:`steady_seconds`. The program's own timers do not change.

    One timer of the reactor runs the calls that are due. A thread does so too, in case that timer is late.
    """

    seconds = staticmethod(steady_seconds)

    def __init__(self, reactor: ReactorBase) -> None:
        self._reactor: Any = reactor  # The methods of the reactor's class are called with this wrapper as `self`.
        self._calls: list[DelayedCall] = []  # The pending calls, as a heap.
        self._cancelled = 0  # The number of cancelled calls in the heap.
        self._alarm: DelayedCall | None = None  # The one timer in the wrapped reactor.
        self._is_checking = False  # Whether the thread is going to call _check.
        self._thread: Thread | None = None
        self._wanted: SimpleQueue[None] = SimpleQueue()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def connectTCP(self, *args: Any, **kwargs: Any) -> Any:
        # With this object as the reactor, the connection timeout is one of our timers.
        return type(self._reactor).connectTCP(self, *args, **kwargs)

    def connectUNIX(self, *args: Any, **kwargs: Any) -> Any:
        return type(self._reactor).connectUNIX(self, *args, **kwargs)

    def callLater(self, delay: float, function: Callable[..., Any], *args: Any, **kwargs: Any) -> DelayedCall:
        call = DelayedCall(self.seconds() + delay, function, args, kwargs, self._cancel, self._reorder, self.seconds)
        heappush(self._calls, call)
        if self._calls[0] is call:
            self._set_alarm()
        return call

    def _cancel(self, _: DelayedCall) -> None:
        self._cancelled += 1
        # Stop the alarm, because trial fails a test that leaves a timer in the reactor.
        if self._cancelled == len(self._calls):
            self._calls, self._cancelled = [], 0
            self._set_alarm()

    def _reorder(self, _: DelayedCall) -> None:
        heapify(self._calls)
        self._set_alarm()

    def _set_alarm(self) -> None:
        if self._alarm is not None and self._alarm.active():
            self._alarm.cancel()
        if not self._calls:
            return
        self._alarm = self._reactor.callLater(max(0.0, self._calls[0].time - self.seconds()), self._run_due)
        if not self._is_checking:
            self._is_checking = True
            # Wait until the reactor runs, because twistd forks before that, which ends threads.
            self._reactor.callWhenRunning(self._check_later)

    def _check_later(self) -> None:
        """Schedule the next check. The thread stays: starting one each time was half of an idle client's CPU time."""
        if self._thread is None or not self._thread.is_alive():
            self._wanted = SimpleQueue()
            self._thread = Thread(target=self._keep_checking, name="twistedkv-clock", daemon=True)
            self._thread.start()
        self._wanted.put(None)

    def _keep_checking(self) -> None:
        never = Event()  # An Event is used for sleeping, because time.sleep() fails under libfaketime.
        while True:
            self._wanted.get()
            never.wait(_CHECK_S)
            self._reactor.callFromThread(self._check)

    def _check(self) -> None:
        self._is_checking = False
        # Drop the cancelled timers, which are mostly the timeouts of calls that were answered.
        if 2 * self._cancelled > len(self._calls):
            self._calls, self._cancelled = sorted(call for call in self._calls if not call.cancelled), 0
        self._run_due()

    def _run_due(self) -> None:
        now_s = self.seconds()
        while self._calls and self._calls[0].time <= now_s:
            call = heappop(self._calls)
            if call.cancelled:
                self._cancelled -= 1
            elif call.delayed_time:  # The call was postponed.
                call.activate_delay()
                heappush(self._calls, call)
            else:
                call.called = 1
                try:
                    call.func(*call.args, **call.kw)
                except Exception:
                    _log.failure("a timer has failed")
        if self._cancelled == len(self._calls):
            self._calls, self._cancelled = [], 0
        self._set_alarm()


_shared: Final = cache(SteadyReactor)
