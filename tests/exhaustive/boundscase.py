"""Tests that search bounds, for ``make test-slow`` and ``make test-long``."""

from twisted.trial.unittest import SynchronousTestCase

from tests.exhaustive.bounds import Bound
from tests.exhaustive.faults import FAULTS, LACKING, Fault
from tests.exhaustive.invariants import Elected
from tests.exhaustive.report import check


class BoundsCase(SynchronousTestCase):
    """A subclass gets a test for each of its bounds, and one for each fault that must be found in them."""

    def __init_subclass__(cls, bounds: dict[str, Bound]) -> None:
        def add(name: str, method, *arguments) -> None:
            setattr(cls, f"test_{name}".replace("-", "_"), lambda self: method(self, *arguments))

        for name, bound in bounds.items():
            add(name, cls.assert_safe, name, bound)
        for safeguard, fault in FAULTS.items():
            if fault.bound in bounds:
                add(f"without_{safeguard}", cls.assert_found, safeguard, fault, bounds[fault.bound])

    def assert_safe(self, name: str, bound: Bound) -> None:
        result = check(bound)
        if result.violation:
            self.fail(str(result))
        print(f"Raft, {name}: {result}")
        # A search in which little can happen would pass, too.
        search = result.search
        facts = search.steps.listed(search.steps.observations)
        self.assertEqual(max(fact.term for fact in facts if isinstance(fact, Elected)), bound.last_term)
        examples = ([next(iter(states)) for states in group.states] for group in search.groups.values())
        self.assertEqual(min(sum(state.actions_left for state in states) for states in examples), 0)

    def assert_found(self, safeguard: str, fault: Fault, bound: Bound) -> None:
        with LACKING[safeguard]():
            result = check(bound)
        self.assertIn(fault.symptom, result.violation, str(result))
        self.assertEqual(len(result.trace), fault.steps, str(result))
