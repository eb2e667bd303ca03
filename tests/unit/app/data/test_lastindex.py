"""The record of the applied index in the data directory."""

from pathlib import Path
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import HeldWorker
from twistedkv.app.data.checks import MismatchError
from twistedkv.app.data.lastindex import INTERVAL_S, STOP_S, LastIndex, check_index, save_index

HISTORY = b"history"


class LastIndexTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.thread, self.directory = Clock(), HeldWorker(), Path(self.mktemp())
        self.directory.mkdir()
        self.wal, self.applier = SimpleNamespace(last_index=9), SimpleNamespace(applied_index=7)
        storage = SimpleNamespace(history=HISTORY, wal=self.wal)
        self.task = LastIndex(self.directory, storage, self.applier, self.thread, self.clock)
        self.task.startService()

    def assert_saved(self) -> None:
        """A log that ends before the applied index is refused, and one that has the index is not."""
        check_index(self.directory, HISTORY, 7, is_forced=False)
        self.assertRaises(MismatchError, check_index, self.directory, HISTORY, 6, is_forced=False)

    def test_entries_that_only_other_members_have_written(self) -> None:
        """A crash loses them from this member's log, which is no fault of the database."""
        self.applier.applied_index, self.wal.last_index = 8, 7
        self.clock.advance(INTERVAL_S)
        self.assert_saved()

    def test_a_lower_index_is_not_saved(self) -> None:
        """A standby also reads the database after it has lost writes."""
        for index in (7, 3):
            save_index(self.directory, HISTORY, index)
        self.assert_saved()

    def test_another_log(self) -> None:
        """The record from before a restore of a backup does not count, and is replaced."""
        save_index(self.directory, b"former", 100)
        check_index(self.directory, HISTORY, 1, is_forced=False)
        self.clock.advance(INTERVAL_S)
        self.assert_saved()

    def test_a_record_of_1_5(self) -> None:
        """It may be from before a restore of a backup."""
        (self.directory / "twistedkv.db.index").write_text("100\n")
        check_index(self.directory, HISTORY, 1, is_forced=False)
        self.clock.advance(INTERVAL_S)
        self.assert_saved()

    def test_a_forced_start(self) -> None:
        """It accepts the loss, also for later starts."""
        self.clock.advance(INTERVAL_S)
        for is_forced in (True, False):
            check_index(self.directory, HISTORY, 1, is_forced=is_forced)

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
