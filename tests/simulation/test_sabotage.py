"""The faulty members of the long tests can still be built."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation import sabotage


class SabotageTests(SynchronousTestCase):
    def test_targets_exist(self) -> None:
        """A safeguard that is renamed has to be renamed there, too."""
        missing = []
        for name, lacking in sabotage.LACKING.items():
            try:
                with lacking():
                    pass
            except AttributeError as error:
                missing.append(f"{name}: {error}")
        self.assertEqual(missing, [])
