"""Keeps the pauses of Python's garbage collector short, however many objects a member has.

A collection takes as long as there are objects to scan. So when one has taken long, all objects are frozen, and later
collections scan only newer ones. Frozen objects are still freed when the last reference to them goes, but not if they
are in a cycle. Connections and calls therefore break their cycles when they end. In case others remain, all objects are
scanned once more, at most once an hour, if the memory in use has doubled.
"""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import thread_time
from typing import Final

from twisted.internet.interfaces import IReactorTime

from twistedkv.scheduling.periodic import PeriodicCall

MAX_PAUSE_S: Final = 0.01  # After a longer collection, its survivors are frozen.
CHECK_INTERVAL_S: Final = 3600.0  # Scanning all objects can take longer than a reactor turn should, so it must be rare.
# All unfrozen objects are scanned after 70,000 new ones. With Python's default of 200,000, the pauses are longer.
THRESHOLDS: Final = (700, 10, 10)


class GarbagePolicy:
    """Controls the garbage collector of the whole process.

    Args:
        cpu_s: the CPU time of the calling thread.
    """

    def __init__(self, clock: IReactorTime, cpu_s: Callable[[], float] = thread_time) -> None:
        self._cpu_s = cpu_s
        self._began_s = 0.0  # When the current collection began.
        # The number of memory blocks when no frozen object was garbage. Counting those objects would take too long.
        self._blocks = 0
        self._has_frozen = False  # Whether objects have been frozen since the blocks were counted.
        self._checks = PeriodicCall(clock, CHECK_INTERVAL_S, self._check)

    @contextmanager
    def while_loading(self) -> Iterator[None]:
        """Keep the collector from scanning what is loaded in this block, both now and later; then start."""
        gc.disable()
        try:
            yield
            self.start()
        finally:
            gc.enable()

    def start(self) -> None:
        """Freeze all objects, and enable the collector. May be called again."""
        gc.freeze()
        # This collection scans nothing. Without it, Python lets new objects pile up to a quarter of those that it has
        # last scanned.
        gc.collect()
        self._blocks, self._has_frozen = sys.getallocatedblocks(), False
        gc.enable()
        if not self._checks.running:
            gc.set_threshold(*THRESHOLDS)
            gc.callbacks.append(self._on_collection)
            self._checks.startService()

    def stop(self) -> None:
        """Freeze no more objects."""
        if self._checks.running:
            self._checks.stopService()
            gc.callbacks.remove(self._on_collection)

    def _on_collection(self, phase: str, _: object) -> None:
        """Called on whichever thread collects. Python runs only one collection at a time, callbacks included."""
        if phase == "start":
            self._began_s = self._cpu_s()
        elif self._cpu_s() - self._began_s > MAX_PAUSE_S:
            gc.freeze()
            self._has_frozen = True

    def _check(self) -> None:
        if self._has_frozen and sys.getallocatedblocks() > 2 * self._blocks:
            gc.unfreeze()
            gc.collect()
            self.start()
