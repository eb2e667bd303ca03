"""The policy for the garbage collector. Its clock counts the objects that a collection scans."""

import gc
import sys
import weakref
from typing import Any, NamedTuple

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.process import garbage
from twistedkv.app.process.garbage import CHECK_INTERVAL_S, MAX_PAUSE_S, GarbagePolicy

SCANNED = 2_000  # The number of objects that are scanned in MAX_PAUSE_S.


class Row(NamedTuple):
    number: int


class Cycle:
    def __init__(self) -> None:
        self.me = self


class GarbagePolicyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(garbage, "THRESHOLDS", (200, 2, 2))
        self.addCleanup(gc.set_threshold, *gc.get_threshold())
        self.addCleanup(gc.unfreeze)
        self.clock = Clock()
        self.scans: list[int] = []
        self.policy = GarbagePolicy(self.clock, lambda: sum(self.scans) * MAX_PAUSE_S / SCANNED)
        with self.policy.while_loading():
            self.loaded = [Row(number) for number in range(2 * SCANNED)]
        self.addCleanup(self.policy.stop)

    def count_scans(self) -> None:
        def count(phase: str, info: dict[str, Any]) -> None:
            if phase == "start":
                self.scans.append(sum(len(gc.get_objects(each)) for each in range(info["generation"] + 1)))  # noqa: TID251

        gc.callbacks.append(count)
        self.addCleanup(gc.callbacks.remove, count)

    def test_collections_stay_short(self) -> None:
        """No collection scans what was loaded, or all that was created later."""
        self.count_scans()
        self.loaded += [Row(number) for number in range(20 * SCANNED)]
        gc.collect()
        self.assertLess(max(self.scans), 4 * SCANNED)

    def test_small_member_freezes_nothing(self) -> None:
        """While collections are short, cycles are freed as usual, also old ones."""
        self.count_scans()
        cycle = Cycle()
        freed = weakref.ref(cycle)
        gc.collect()
        del cycle
        gc.collect()
        self.assertIsNone(freed())

    def test_frozen_cycles_are_freed(self) -> None:
        """Frozen objects are scanned again only when the memory in use has doubled."""
        self.count_scans()
        cycles = [Cycle() for _ in range(2 * SCANNED)]
        freed = weakref.ref(cycles[0])
        gc.collect()
        cycles.clear()
        gc.collect()
        self.clock.advance(CHECK_INTERVAL_S)
        self.assertIsNotNone(freed())
        doubled = 3 * sys.getallocatedblocks()
        self.patch(sys, "getallocatedblocks", lambda: doubled)
        self.clock.advance(CHECK_INTERVAL_S)
        self.assertIsNone(freed())

    def test_stop(self) -> None:
        """No timer and no callback is left."""
        before = len(gc.callbacks)
        self.policy.stop()
        self.assertEqual((self.clock.getDelayedCalls(), len(gc.callbacks)), ([], before - 1))
