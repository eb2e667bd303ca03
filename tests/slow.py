"""The tests in memory that ``make test-slow`` runs: those that are marked with ``@slow``."""

from twisted.trial.unittest import TestSuite

from tests.support.selection import IN_MEMORY, select


def test_suite() -> TestSuite:
    """trial calls this function to load the module's tests."""
    return select(*IN_MEMORY, is_slow=True)
