"""Users can only access keys for which they have permissions; many more cases than in
:mod:`tests.unit.api.test_isolation`."""

from twisted.trial.unittest import SynchronousTestCase

from tests.long import scaled
from tests.support.security.isolation import run_case

_SEEDS = range(1000, 1000 + scaled(500))


class ManyCasesTests(SynchronousTestCase):
    """Two tests, so that two processes can share the work."""

    def check(self, seeds: range) -> None:
        self.assertTrue(seeds)
        for seed in seeds:
            self.assertEqual(run_case(seed), "", f"seed {seed}")

    def test_even_seeds(self) -> None:
        """Without a permission, a user can neither read nor change a key."""
        self.check(_SEEDS[::2])

    def test_odd_seeds(self) -> None:
        """The same with the other half of the seeds."""
        self.check(_SEEDS[1::2])
