"""Lowers the costs that each test has only because it shares a process with thousands of modules."""

import gc
from functools import wraps

from twisted.trial import _synctest
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import IN_MEMORY

_YOUNG_OBJECTS = 50_000  # Most tests create fewer objects, and so end without a collection.


def lower_overhead() -> None:
    """Make trial and the garbage collector skip what earlier tests have loaded."""
    # Before each test, trial resets the record of shown warnings in every module. That is redundant, because it then
    # changes the filters, which invalidates those records.
    _synctest._setWarningRegistryToNone = lambda modules: None

    run = SynchronousTestCase.run
    is_running = False

    @wraps(run)
    def run_on_frozen_heap(test: SynchronousTestCase, result: object) -> None:
        nonlocal is_running
        if is_running or not test.id().startswith(IN_MEMORY):  # a test may run another one
            return run(test, result)
        # This frees the previous test. If that has left a failed Deferred in a cycle, this test gets the error.
        while gc.collect():
            pass
        gc.freeze()
        thresholds = gc.get_threshold()
        gc.set_threshold(_YOUNG_OBJECTS)
        is_running = True
        attributes = set(vars(test))
        try:
            return run(test, result)
        finally:
            is_running = False
            gc.set_threshold(*thresholds)
            # The test itself is frozen, so a failed Deferred that it refers to would never be freed and reported.
            for name in vars(test).keys() - attributes:
                delattr(test, name)

    SynchronousTestCase.run = run_on_frozen_heap
