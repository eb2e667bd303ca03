"""The record of the applied index in the data directory."""

from pathlib import Path

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.station import HeldWorker
from twistedkv.app.data.lastindex import INTERVAL_S, STOP_S, LastIndex


class LastIndexTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.thread, self.directory = Clock(), HeldWorker(), Path(self.mktemp())
        self.directory.mkdir()
        self.task = LastIndex(self.directory, lambda: 7, self.thread, self.clock)
        self.task.startService()

    def assert_saved(self) -> None:
        """A log that ends before the applied index causes a warning, and one that has the index does not."""
        warnings = logged_warnings(self)
        self.task.warn_if_older(7)
        self.assertEqual(warnings, [])
        self.task.warn_if_older(6)
        self.assertEqual(len(warnings), 1)

    def test_a_failed_write_is_repeated(self) -> None:
        """A failed write is repeated even if the index has not changed since."""
        self.directory.rmdir()
        self.clock.advance(INTERVAL_S)
        self.directory.mkdir()
        self.clock.advance(INTERVAL_S)
        self.assert_saved()

    def test_a_stop_while_a_write_waits(self) -> None:
        """The stop cancels that write, and saves the index itself."""
        self.thread.held = True
        self.clock.advance(INTERVAL_S)
        self.thread.held = False
        self.successResultOf(self.task.stopService())
        self.assert_saved()

    def test_a_thread_that_hangs(self) -> None:
        """The stop waits only for a limited time."""
        self.thread.held = True
        stopped = self.task.stopService()
        self.assertNoResult(stopped)
        self.clock.advance(STOP_S)
        self.successResultOf(stopped)
