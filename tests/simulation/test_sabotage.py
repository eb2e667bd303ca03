"""The faulty members of the long tests can still be built."""

from __future__ import annotations

from inspect import Parameter, isfunction, signature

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

    def test_replacements_take_the_same_positional_arguments(self):
        wrong = []
        for name, lacking in sabotage.LACKING.items():
            for owner, attribute, replacement in lacking.args:
                if isfunction(original := getattr(owner, attribute)):
                    parameters = signature(original).parameters.values()
                    positional = [each for each in parameters if each.kind <= Parameter.POSITIONAL_OR_KEYWORD]
                    try:
                        signature(replacement).bind(*positional)
                    except TypeError as error:
                        wrong.append(f"{name}: {attribute}: {error}")
        self.assertEqual(wrong, [])
