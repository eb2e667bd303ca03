"""A follower that catches up while the usual clients write needs only one snapshot, even if that takes long."""

from pathlib import Path

from tests.simulation.faults import repair_all
from tests.simulation.machines.network import PERFECT
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from tests.support.selection import slow
from twistedkv.server.snapshot import catchup

ABSENT_S = 5.0
INSTALLATION_S = 40.0


class SlowCatchUp(World):
    """In place of random faults, one follower is absent for a while, and then takes long to install its snapshot."""

    def installing(self, member_id: int) -> None:
        machine = self.machines[member_id]
        if self.counts["install"] == 1:
            machine.condition.database.hangs = True
            self.clock.callLater(INSTALLATION_S, machine.repair)

    def _cause_chaos(self) -> None:
        while not all(machine.serves for machine in self.machines.values()):
            self._run_for(0.5)
        follower = next(machine for machine in self.machines.values() if not machine.leads)
        follower.kill(power_cut=True)
        self._run_for(ABSENT_S)
        follower.start()
        self._run_for(INSTALLATION_S + 5)
        self.snapshots = self.counts["install"]
        self.over = True
        repair_all(self)


class CatchUpTests(SeedsCase):
    def snapshots(self) -> int:
        """Run the simulation with all its checks, and return how many snapshots the follower has installed."""
        calm = {"size": 3, "ordeal": "", "quality": PERFECT, "certificates": False, "backups": False, "sqlite": False}
        with scratch() as directory:
            world = SlowCatchUp(0, Path(directory), catch_up_entries=20, **calm)
            world.run()
        self.flushLoggedErrors()  # already checked by the simulation
        return world.snapshots

    @slow
    def test_one_snapshot(self) -> None:
        self.assertEqual(self.snapshots(), 1)

    @slow
    def test_leader_that_gives_up(self) -> None:
        """If the leader does not wait for so long, the follower gets another snapshot, and still catches up."""
        self.patch(catchup, "STALLED_S", INSTALLATION_S / 2)
        self.assertEqual(self.snapshots(), 2)
