"""Runs simulations of clusters with random faults, and checks their guarantees.

A failure shows the seed and the last events; ``python -m tests.simulation SEED`` repeats it.
:mod:`tests.long.cluster.test_simulation` runs more seeds, and tests that the simulation detects faulty members.
"""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

from tests import ROOT
from tests.simulation.__main__ import digest
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.network import PERFECT
from tests.simulation.plan import ALL_FEATURES
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from tests.support.selection import slow


class SimulationTests(SeedsCase):
    def test_guarantees_hold_under_faults(self) -> None:
        """No acknowledged write is lost, no read is outdated, no watch misses an event, and the cluster recovers."""
        self.simulate(range(1), quotas=False)

    @slow
    def test_guarantees_hold_for_more_seeds(self) -> None:
        self.simulate(range(1, 5), quotas=False)

    @slow
    def test_all_features_at_once(self) -> None:
        """The same is true where the features meet. Nobody reads after a revocation, and restores and the counts
        of quotas are exact."""
        worlds = self.simulate(range(1, 3), size=3, **ALL_FEATURES)
        happened = sum((world.counts for world in worlds), Counter())
        happened["guest reads"] += happened["guest reads by HTTP"]
        expected = ("invite", "guest reads", "shut out", "restore", "audit", "write refused")
        self.assertEqual([what for what in expected if not happened[what]], [])

    @slow
    def test_guarantees_hold_for_the_http_api(self) -> None:
        """Over HTTP, locks hold, long polls and streams miss nothing, and guests are shut out like others."""
        mild = {"faults": ("isolate",), "fault_pause_s": 4.0, "quality": PERFECT, "ordeal": "", "reconfigures": False}
        busy = {"keys": 5, "clients": 4, "client_pause_s": 0.1}
        worlds = self.simulate(
            range(12, 14), size=3, quotas=False, http=True, users=True, certificates=False, **mild, **busy
        )
        happened = sum((world.counts for world in worlds), Counter())
        expected = ("next page", "heartbeat", "poll has waited", "stream resumes", "guest reads by HTTP")
        self.assertEqual([what for what in expected if not happened[what]], [])

    @slow
    def test_a_leader_whose_disk_hangs(self) -> None:
        """The other members go on, and expire leases."""
        # This seed strikes the leader.
        (world,) = self.simulate(range(2, 3), size=3, ordeal="log hangs", chaos_s=5.0, quotas=False)
        self.assertGreater(world.promises.expired, 5)

    @slow
    def test_single_member(self) -> None:
        """The guarantees also hold for a single member, which commits without an answer from others until some join."""
        self.simulate(range(7, 10), size=1, quotas=False)

    @slow
    def test_guarantees_hold_with_replicas(self) -> None:
        """The guarantees also hold if clients use replicas."""
        worlds = self.simulate(range(10, 12), replicas=2, reconfigures=False, strict=False, quotas=False)
        names = [each.name for world in worlds for each in world.truth.membership.listed()]
        self.assertTrue(any(name.endswith("@replica") for name in names), names)


class RemovalCheckTests(SeedsCase):
    @slow
    def test_false_removal(self) -> None:
        """A run fails if a member stops as removed although no entry removes it."""
        with scratch() as directory:
            world = World(0, Path(directory), size=3, ordeal="", chaos_s=1.0, reconfigures=False, quotas=False)

            def stop_as_removed() -> None:
                machine = next(iter(world.machines.values()))
                machine.removed = True
                machine.kill(power_cut=False)

            world.clock.callLater(0.9, stop_as_removed)
            self.assertIn("removed", str(self.assertRaises(Violation, world.run)))


class DeterminismTests(SeedsCase):
    """A failure can be reproduced with its seed."""

    @slow
    def test_a_seed_gives_the_same_run_elsewhere(self) -> None:
        """Two runs of a seed are equal, even in processes with different hash seeds, which change the order of sets."""
        with scratch() as directory:
            here = digest(4, Path(directory))
        self.flushLoggedErrors()  # already checked by the simulation
        there = subprocess.run(
            [sys.executable, "-m", "tests.simulation", "--digest", "4"],
            env={**os.environ, "PYTHONHASHSEED": "12345"},
            cwd=ROOT,
            capture_output=True,
            check=True,
            timeout=120,
        )
        self.assertEqual(there.stdout.decode().strip(), here)
