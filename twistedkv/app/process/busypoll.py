"""Lets the reactor poll for events briefly before it sleeps, as long as they follow each other closely.

Waking a sleeping process takes longer than a small request does, especially in a virtual machine. A linearizable read
in a cluster needs four such wake-ups in a row. Go's runtime and Linux's driver for idle virtual CPUs also poll first.

Polling ends by itself when events become rarer, so an idle member never does it. Any other process that wants the core
gets it first. But Linux then lets that process use up its time slice, while it would interrupt it for one that wakes
up. So polling pauses after it has lost the core for long.

A sequential client gets between a few percent and 50% more reads from one member, depending on how long the machine
takes to wake a process. In exchange, a member can use a whole core at a few thousand requests per second.
"""

import os
import select
from collections.abc import Callable
from math import inf
from time import perf_counter
from typing import Any, Final

from twisted.logger import Logger

MAX_LIMIT_S: Final = 0.001  # The highest limit that is allowed, because polling can delay timers by the limit.
# Each wait that polling has saved, or would have saved, earns one point. Each other wait costs PENALTY.
MIN_POINTS: Final = 4  # Polling needs at least this many points.
MAX_POINTS: Final = 16
PENALTY: Final = 2
LOST_S: Final = 0.001  # Polling that ends more than this much too late has lost the core.
PAUSE_FACTOR: Final = 50  # After losing the core, polling pauses for this multiple of the time by which it was late.
MAX_PAUSE_S: Final = 1.0

Events = list[tuple[int, int]]

_log = Logger()


class BusyPoller:
    """Takes the place of the epoll instance in which the reactor waits.

    Args:
        limit_s: for how long it polls before it sleeps.
        now_s: a monotonic clock.
    """

    def __init__(self, reactor: Any, limit_s: float, now_s: Callable[[], float] = perf_counter) -> None:
        self._reactor = reactor
        self._limit_s = min(limit_s, MAX_LIMIT_S)
        self._is_lowered = limit_s > MAX_LIMIT_S
        self._now_s = now_s
        self._inner: Any = None  # The reactor's own poller.
        self._points = 0
        self._paused_until_s = -inf

    def start(self) -> None:
        """Start polling, on the reactor's thread. Does nothing if the limit is 0, or the reactor does not use epoll."""
        if self._is_lowered:
            _log.warn("--busy-poll is lowered to {limit:g}ms, because it delays timers", limit=MAX_LIMIT_S * 1000)
        if self._limit_s > 0 and isinstance(getattr(self._reactor, "_poller", None), getattr(select, "epoll", ())):
            self._inner, self._reactor._poller = self._reactor._poller, self

    def stop(self) -> None:
        """Let the reactor sleep at once again."""
        if self._inner is not None:
            self._reactor._poller = self._inner

    # --- called by the reactor, as its poller ------------------------------------------------------------------------

    def poll(self, timeout_s: float, max_events: int) -> Events:
        """Like :meth:`select.epoll.poll`."""
        events: Events
        began_s = self._now_s()
        if not timeout_s or began_s < self._paused_until_s:
            events = self._inner.poll(timeout_s, max_events)
        elif self._points >= MIN_POINTS:
            end_s = began_s + self._limit_s
            events = self._poll_until(end_s, max_events)
            self._score(is_short=bool(events))
            late_s = self._now_s() - end_s
            if late_s > LOST_S:  # Timers may be due now, so do not sleep.
                self._paused_until_s = end_s + min(PAUSE_FACTOR * late_s, MAX_PAUSE_S)
            elif not events:
                events = self._inner.poll(timeout_s, max_events)
        else:
            events = self._inner.poll(timeout_s, max_events)
            # This wait also includes the time to wake up, which polling would have saved.
            self._score(is_short=bool(events) and self._now_s() - began_s < 2 * self._limit_s)
        return events

    def _poll_until(self, end_s: float, max_events: int) -> Events:
        while True:
            events: Events = self._inner.poll(0, max_events)
            if events or self._now_s() >= end_s:
                return events
            os.sched_yield()

    def _score(self, *, is_short: bool) -> None:
        self._points = min(self._points + 1, MAX_POINTS) if is_short else max(self._points - PENALTY, 0)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)
