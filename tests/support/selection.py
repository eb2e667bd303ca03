"""Divides the tests in memory between ``make test`` and ``make test-slow``.

The mark counts only for :mod:`tests.quick` and :mod:`tests.slow`. A folder, module or class that is given to trial by
its name runs with all its tests.
"""

from collections.abc import Iterator
from typing import Any

from twisted.trial.runner import TestLoader
from twisted.trial.unittest import TestSuite

IN_MEMORY = ("tests.exhaustive", "tests.simulation", "tests.unit")
_MARK = "is_marked_as_slow"


def slow[T](test: T) -> T:
    """Move a test, or all tests of a class and its subclasses, from ``make test`` to ``make test-slow``.

    This is for tests that need more than about a third of a second of CPU time, and cannot be made cheaper.
    """
    setattr(test, _MARK, True)
    return test


def select(*names: str, is_slow: bool) -> TestSuite:
    """The marked tests in these packages or modules, or all others. A module that cannot be imported is not marked."""
    tests = (test for name in names for test in _flattened(TestLoader().loadByName(name, recurse=True)))
    return TestSuite([test for test in tests if _is_marked(test) == is_slow])


def _flattened(test: Any) -> Iterator[Any]:
    if isinstance(test, TestSuite):
        for each in test:
            yield from _flattened(each)
    else:
        yield test


def _is_marked(test: Any) -> bool:
    method = getattr(test, test.id().rpartition(".")[2], None)
    return hasattr(test, _MARK) or hasattr(method, _MARK)
