"""More simulations of a single member than ``make test`` has time for."""

from tests.simulation.seedscase import SeedsCase


class SingleMemberTests(SeedsCase):
    def test_more_seeds(self) -> None:
        """A single member keeps all guarantees under faults, also when other members join it."""
        self.simulate(range(10, 20), size=1)
