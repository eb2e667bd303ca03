"""A base class for tests that run the simulation."""

import gc
import sys
from pathlib import Path
from typing import Any

from twisted.python.monkey import MonkeyPatcher
from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.world import World, run_seed, scratch


class SeedsCase(SynchronousTestCase):
    """Simulates clusters, one for each seed."""

    def tearDown(self) -> None:
        """Collect the worlds that the test has kept. Otherwise their dead members log errors in a later test."""
        with MonkeyPatcher((sys, "unraisablehook", lambda _: None)):  # coroutines that wait in a `finally`
            while gc.collect():
                pass
        self.flushLoggedErrors()

    def simulate(self, seeds: range, **changes: Any) -> list[World]:
        """Run all seeds, and check that enough has happened in these runs. For the changes, see World."""
        worlds = []
        for seed in seeds:
            with scratch() as directory:
                worlds.append(run_seed(seed, Path(directory), **changes))
            self.flushLoggedErrors()  # already checked by the simulation
        self.assertGreater(sum(world.history.answers for world in worlds), 10 * len(worlds))
        self.assertGreater(sum(world.checks.elections for world in worlds), len(worlds))
        return worlds
