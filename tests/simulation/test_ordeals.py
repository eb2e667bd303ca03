"""An ordeal excuses only what lost packets explain."""

from pathlib import Path

from tests.simulation.checks.truth import Violation
from tests.simulation.distance import PLAN
from tests.simulation.machines.chance import seeded_chance
from tests.simulation.ordeals import GAP_S, Ordeal
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from tests.support.selection import slow
from twistedkv.api.services.lease import LeaseService
from twistedkv.raft.leading.leader import Leader


class LostPacketsTests(SeedsCase):
    def setUp(self):
        directory = self.enterContext(scratch())
        # This seed strikes the leader.
        self.world = World(0, Path(directory), **PLAN, ordeal="member loses packets")

    def endure(self):
        """Run only the ordeal, with the prober as the only client."""
        world = self.world
        with seeded_chance(world.seed), world._watching_the_log():
            world.cluster.found()
            world.wait_for(Ordeal(world, world.plan.ordeal).endure())

    def fail_transfers(self, count):
        """Make the first transfers fail. Returns the list of the attempts, which grows during the run."""
        attempts, transfer, send = [], Leader.transfer, Leader._send_timeout_now

        def record(leader, target):
            attempts.append(target)
            transfer(leader, target)

        self.patch(Leader, "transfer", record)
        self.patch(Leader, "_send_timeout_now", lambda *arguments: len(attempts) > count and send(*arguments))
        return attempts

    @slow
    def test_one_transfer_may_fail(self):
        attempts = self.fail_transfers(1)
        self.endure()
        self.assertEqual(len(attempts), 2)

    @slow
    def test_a_second_failed_transfer_is_detected(self):
        self.fail_transfers(2)
        self.assertIn("no healthy member leads", str(self.assertRaises(Violation, self.endure)))

    @slow
    def test_a_stall_after_the_leader_was_replaced_is_detected(self):
        world, grant, stalled_s = self.world, LeaseService.grant, []

        def grant_unless_stalled(service, call):
            if any(machine.member.metrics.slow_leader_transfers for machine in world.machines.values()):
                stalled_s.append(world.clock.seconds())
            if not stalled_s or stalled_s[-1] > stalled_s[0] + 2 * GAP_S:
                grant(service, call)

        self.patch(LeaseService, "grant", grant_unless_stalled)
        self.assertIn("no progress", str(self.assertRaises(Violation, self.endure)))
