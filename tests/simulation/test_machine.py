"""A simulated machine treats a process that has ended as the kernel does."""

from pathlib import Path

from twisted.internet.defer import Deferred

from tests.simulation.faults import repair_all
from tests.simulation.machines.network import PERFECT
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch


class KilledWhileStarting(World):
    """In place of random faults, one process is killed, and its code then goes on to start its services."""

    def _cause_chaos(self) -> None:
        (machine,) = self.machines.values()
        while not machine.serves:
            self._run_for(0.5)
        service = machine.process.service
        machine.kill(power_cut=False)
        Deferred.fromCoroutine(service.start_children())
        machine.start()
        self._run_for(2.0)
        self.over = True
        repair_all(self)


class DataDirectoryLockTests(SeedsCase):
    def test_dead_process_holds_no_lock(self) -> None:
        """The next process starts at its first attempt."""
        calm = {"size": 1, "ordeal": "", "quality": PERFECT, "certificates": False, "backups": False, "sqlite": False}
        with scratch() as directory:
            world = KilledWhileStarting(0, Path(directory), **calm)
            world.run()
        self.assertEqual(world.counts["failed"], 0)
