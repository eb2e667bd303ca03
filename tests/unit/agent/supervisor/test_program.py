"""Which signals a program is sent, and work that lasts until a signal or the end of a program."""

import signal
from contextlib import nullcontext
from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import SteppedReactor
from twistedkv.agent.supervisor import SignalForwarder, run_until
from twistedkv.agent.supervisor import signals as inbox


class FakeProgram:
    """Shares a process group with tkv.

    Attributes:
        witnessed: the signals that the group has received, and that tkv has not asked about yet.
        sent: those that tkv has sent to the program.
    """

    status = ended_by = None

    def __init__(self) -> None:
        self.witnessed: set[int] = set()
        self.sent: list[int] = []

    def group_signals(self) -> set[int]:
        witnessed, self.witnessed = self.witnessed, set()
        return witnessed

    def signal(self, number: int) -> None:
        self.sent.append(number)


class GroupSignalTests(SynchronousTestCase):
    """The group has received SIGUSR1, and our handler has run for a later SIGUSR2 first."""

    def setUp(self) -> None:
        self.clock, self.reactor, self.program = Clock(), SteppedReactor(), FakeProgram()
        self.patch(inbox, "time", SimpleNamespace(monotonic=self.clock.seconds))
        self.patch(inbox, "reaping_orphans", nullcontext)
        self.patch(inbox, "CAUGHT_SIGNALS", {signal.SIGUSR1, signal.SIGUSR2})
        signals = self.enterContext(SignalForwarder(self.reactor))
        passing = Deferred.fromCoroutine(signals.pass_on(self.program))
        self.addCleanup(self.failureResultOf, passing, CancelledError)
        self.addCleanup(passing.cancel)

        self.program.witnessed = {signal.SIGUSR1}
        self.assertEqual(self.sent_after(signal.SIGUSR2), [signal.SIGUSR2])

    def sent_after(self, number: int) -> list[int]:
        self.program.sent = []
        signal.raise_signal(number)
        while not self.reactor.idle:
            self.reactor.turn()
        return self.program.sent

    def test_late_handler(self) -> None:
        """The program does not get the group's signal again, but it gets the next one, which is for tkv alone."""
        self.clock.advance(0.5)
        self.assertEqual(self.sent_after(signal.SIGUSR1), [])
        self.assertEqual(self.sent_after(signal.SIGUSR1), [signal.SIGUSR1])

    def test_missed_signal(self) -> None:
        """A signal that has never reached tkv does not swallow a much later one."""
        self.clock.advance(10)
        self.assertEqual(self.sent_after(signal.SIGUSR1), [signal.SIGUSR1])


class RunUntilTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.step, self.cleaned, self.event = Deferred[None](), Deferred[None](), Deferred[None]()
        self.running = Deferred.fromCoroutine(run_until(Deferred.fromCoroutine(self.work()), self.event))

    async def work(self) -> None:
        try:
            await self.step
        finally:
            await self.cleaned

    def test_event(self) -> None:
        """An event cancels the work, which may take time to clean up."""
        self.event.callback(None)
        self.assertNoResult(self.running)
        self.cleaned.callback(None)
        self.successResultOf(self.running)

    def test_failure(self) -> None:
        """The error of the work is raised, and only once."""
        self.cleaned.callback(None)
        self.step.errback(OSError())
        self.failureResultOf(self.running, OSError)
