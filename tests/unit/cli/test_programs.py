"""Work that lasts until a signal or the end of a program."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.programs import run_until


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
