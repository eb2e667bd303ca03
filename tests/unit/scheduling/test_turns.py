"""The slicer shares each turn between all work that waits."""

from collections.abc import Generator

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import StoppedError
from twistedkv.scheduling.slices import at_once
from twistedkv.scheduling.turns import Slicer


class CompiledSteps(Generator):
    """Has only the methods of a generator, like those of a compiled module."""

    def __init__(self, steps):
        self._steps = steps

    def send(self, value):
        return self._steps.send(value)

    def throw(self, *error):
        return self._steps.throw(*error)


class SlicerTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.done, self.closed = Clock(), [], []
        self.slicer = Slicer(self.clock, budget_s=3, pause_s=1, timer=lambda: len(self.done))

    def work(self, name, slices, awaited=None):
        """Each slice takes one unit of the budget."""
        try:
            for _ in range(slices):
                self.done.append(name)
                yield
            return name if awaited is None else (yield awaited)
        finally:
            self.closed.append(name)

    def test_the_budget_is_for_all_work_of_a_turn(self):
        """Small work ends at once; after that, large work takes turns with other work."""
        self.assertEqual(self.successResultOf(self.slicer.run(self.work("a", 1))), "a")
        large, late = self.slicer.run(self.work("b", 6)), self.slicer.run(self.work("c", 2))
        self.assertEqual("".join(self.done), "abb")
        self.clock.advance(1)
        self.assertEqual("".join(self.done), "abbbcb")
        self.clock.pump([1, 1, 1])
        self.assertEqual([self.successResultOf(each) for each in (large, late)], ["b", "c"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_much_work_gives_a_client_no_more_turns(self):
        for _ in range(10):
            self.slicer.run(self.work("n", 5), "noisy")
        self.slicer.run(self.work("q", 3), "quiet")
        self.clock.pump([1, 1])
        self.assertEqual("".join(self.done), "nnn" + "qnqnqn")

    def test_turns_are_shorter_while_the_member_is_shared(self):
        self.slicer.shared_budget_s = 1
        self.slicer.contention.note("quiet")
        self.slicer.contention.note("noisy")
        self.slicer.run(self.work("n", 5), "noisy")
        self.assertEqual(self.done, ["n"])

    def test_compiled_steps_can_be_cancelled(self):
        """Steps that are no generator of Python's own are closed, too."""
        outcome = self.slicer.run(CompiledSteps(self.work("a", 9)))
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        self.assertEqual(self.closed, ["a"])

    def test_waiting(self):
        """The result or the error of a Deferred arrives in the work that yields it."""
        good, bad = Deferred(), Deferred()
        outcomes = [self.slicer.run(self.work("a", 0, each)) for each in (good, bad)]
        good.callback(7)
        bad.errback(KeyError())
        self.assertEqual(self.successResultOf(outcomes[0]), 7)
        self.failureResultOf(outcomes[1], KeyError)
        self.assertRaises(TypeError, at_once, self.work("a", 1, Deferred()))

    def test_cancelling(self):
        """Cancelled work is closed, and what it waits for is cancelled."""
        awaited = Deferred()
        for outcome in (self.slicer.run(self.work("a", 0, awaited)), self.slicer.run(self.work("b", 9))):
            outcome.cancel()
            self.failureResultOf(outcome, CancelledError)
        self.clock.advance(1)
        self.assertEqual((self.closed, self.done, awaited.called), (["a", "b"], ["b"] * 3, True))

    def test_stop(self):
        """Work that is queued, waits, or comes later fails, and no timer is left."""
        awaited = Deferred()
        outcomes = [self.slicer.run(self.work("a", 0, awaited)), self.slicer.run(self.work("b", 9))]
        self.slicer.stop()
        awaited.callback(None)
        for outcome in (*outcomes, self.slicer.run(self.work("c", 1))):
            self.failureResultOf(outcome, StoppedError)
        self.assertEqual((self.done, self.clock.getDelayedCalls()), (["b"] * 3, []))
