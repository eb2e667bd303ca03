"""A short run of each target with damaged inputs; ``make fuzz`` has long ones, and limits their CPU time."""

from hypothesis import given, settings
from twisted.trial.unittest import SynchronousTestCase

from tests.support.fuzzing import TARGETS, damaged


class ShortTests(SynchronousTestCase):
    def check(self, name: str) -> None:
        target = TARGETS[name]
        seeds = target.seeds()
        for seed in seeds:
            target.run(seed)

        @settings(max_examples=30)
        @given(damaged(seeds))
        def check(data: bytes) -> None:
            target.run(data)

        check()


for _name in TARGETS:

    def _test(self: ShortTests, name: str = _name) -> None:
        self.check(name)

    setattr(ShortTests, f"test_{_name}", _test)
