"""Adapts the storage contract to the backends that keep their rows in memory."""

from collections.abc import Callable
from functools import cached_property, wraps

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.support.measurement.work import LineCounter
from twistedkv.storage.contract.sql import SQLContract


class CountsLines:
    """A mixin that measures a backend's work in lines of Python. The contract's default is the elapsed time."""

    @cached_property
    def _counter(self) -> LineCounter:
        return self.enterContext(LineCounter())

    def work(self) -> float:
        return self._counter.lines


def without_sql(case: type) -> type:
    """Declare that a backend has no SQL dialect, so that trial lists only unexpected skips.

    Each test of the SQL contract then passes if the contract finds that it does not apply, and fails otherwise.
    """

    def expecting_a_skip(test: Callable[..., None]) -> Callable[..., None]:
        @wraps(test)
        def check(case: SynchronousTestCase) -> None:
            case.assertRaises(SkipTest, test, case)

        return check

    for name, test in vars(SQLContract).items():
        if name.startswith("test_"):
            setattr(case, name, expecting_a_skip(test))
    return case
