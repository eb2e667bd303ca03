"""Runs simulations of clusters with certificates, in which clocks are wrong most of the time."""

from collections import Counter

from tests.simulation.plan import WRONG_CLOCKS
from tests.simulation.seedscase import SeedsCase
from tests.support.selection import slow


class WrongClockTests(SeedsCase):
    @slow
    def test_nobody_is_shut_out(self) -> None:
        """When the clocks are right again, all members, administrators and clients are accepted, and have records."""
        worlds = self.simulate(range(2), **WRONG_CLOCKS)
        happened = sum((world.counts for world in worlds), Counter())
        self.assertEqual([what for what in ("clock", "invite", "renewed") if not happened[what]], [])
