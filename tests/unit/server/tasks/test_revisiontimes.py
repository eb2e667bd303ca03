"""The times of revisions after a clock was wrong."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import WiredCase
from tests.support.storage.databases import sqlite_at
from twistedkv.server.tasks.revisiontimes import CHECK_S, TimeCorrection, correct_times
from twistedkv.storage.backend import MAX_MAIN, Batch, RevisionTime
from twistedkv.storage.memory import MemoryBackend

YEAR_S = 365 * 86_400
NOW = 1_800_000_000


class CorrectTimesTests(SynchronousTestCase):
    def corrected(self, *seconds: int) -> list[int]:
        """The stored times afterwards. All are relative to the current time."""
        results = []
        for backend in (MemoryBackend(), sqlite_at(self.mktemp())):
            backend.open()
            self.addCleanup(backend.close)
            backend.write(Batch(times=[RevisionTime(number, NOW + each) for number, each in enumerate(seconds, 2)]))
            self.assertEqual(correct_times(backend, NOW), backend.last_time())
            results.append([each.second - NOW for each in backend.scan_times(0, MAX_MAIN, 100)])
        self.assertEqual(*results)
        return results[0]

    def test_times_of_a_clock_that_was_ahead_are_corrected(self) -> None:
        """Revisions made while the clock was ahead get the current time, and the earlier ones keep theirs."""
        self.assertEqual(self.corrected(-900, -100, YEAR_S, YEAR_S + 50), [-900, -100, 0])
        self.assertEqual(self.corrected(-5, 0, 300), [-5, 0])

    def test_a_clock_that_is_behind_changes_nothing(self) -> None:
        """A clock that is behind changes nothing, whether it is before all times, among them, or in a pause."""
        for seconds in ((YEAR_S, YEAR_S + 9), (-20, -10, 10, 20, 300), (-5000, 300), (-100, 5000, 9000)):
            self.assertEqual(self.corrected(*seconds), list(seconds))


class TimeCorrectionTests(WiredCase):
    def test_new_revisions_get_the_right_time(self) -> None:
        """New revisions get the right time as soon as a clock that was ahead is right again."""
        self.clock.advance(NOW)
        self.cluster(1)
        alone = self.leader()
        database, offset_s = alone.member.state.database, 0
        database.times.wall_s = lambda: self.clock.seconds() + offset_s
        task = TimeCorrection(database, self.clock)
        task.startService()
        made = []
        for offset_s in (0, YEAR_S, 0, 0):  # noqa: B007
            self.run_for(2 * CHECK_S)
            self.done(alone.put(b"k"))
            made.append(int(self.clock.seconds()))
        task.stopService()
        seconds = self.successResultOf(database.run_after_flush(lambda backend: backend.times([2, 3, 4, 5])))
        self.assertEqual([seconds[0], *seconds[2:]], [made[0], *made[2:]])
        self.assertTrue(made[1] <= seconds[1] < made[2], seconds)
