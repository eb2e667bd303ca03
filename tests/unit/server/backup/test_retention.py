"""What ``--backup-keep`` keeps if a clock is wrong."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.server.backup.support import MemoryBackupStore
from twistedkv.config.types import BACKUP_KEEP
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import LogSegment, PendingSnapshot, folder_of
from twistedkv.server.backup.retention import MAX_FACTOR
from twistedkv.server.backup.windows import recovery_windows

SERIES = "a" * 16
START_S, HOUR_S, DAY_S = 1_800_000_000, 3600, 86_400
OFFSETS_S = (-400 * DAY_S, -DAY_S, DAY_S, 400 * DAY_S)


class WrongClockTests(SynchronousTestCase):
    def begin(self, keep: str) -> None:
        self.archive = BackupArchive(MemoryBackupStore(), None)
        self.keep = BACKUP_KEEP.parse(keep)
        self.last = 0

    def back_up(self, second: int) -> int:
        """Write a change and a snapshot, and return their index."""
        self.last += 1
        time_s, last = START_S + second, self.last
        self.archive.store.write(folder_of(SERIES) + LogSegment(last, last, last, time_s * 1000, 0, 1).name, [])
        self.archive.prune(self.archive.add(PendingSnapshot(time_s, time_s, last, last, 1, 1, SERIES), []), self.keep)
        return last

    def kept(self) -> set[int]:
        return {each.revision for each in self.archive.backups()}

    def assert_restorable(self, first: int) -> None:
        """All moments from this index on."""
        span = recovery_windows(self.archive)[-1]
        self.assertTrue(span.snapshots and span.start.last <= first and span.end.last == self.last, span)

    def test_one_start_with_a_wrong_clock_displaces_no_changes(self) -> None:
        """A backup taken with a wrong clock displaces no changes, and no more snapshots than any other backup."""
        for offset_s in OFFSETS_S:
            self.begin("4")
            for hour in range(4):
                self.back_up(hour * HOUR_S)
            self.back_up(4 * HOUR_S + offset_s)
            self.assert_restorable(2)

    def test_a_wrong_clock_for_a_day_keeps_the_history(self) -> None:
        """The additional backups of a member with a wrong clock do not shorten the history, and are deleted in turn."""
        for offset_s in (-400 * DAY_S, 400 * DAY_S):
            self.begin("4,6h")
            right = [self.back_up(hour * HOUR_S) for hour in range(6)]
            for hour in range(6, 30):
                self.back_up(hour * HOUR_S + offset_s)
                right.append(self.back_up(hour * HOUR_S))
                self.assert_restorable(right[-5])
                self.assertLessEqual(len(self.kept()), MAX_FACTOR * 6)
            right = [self.back_up(hour * HOUR_S) for hour in range(30, 37)]
            self.assertEqual(self.kept(), set(right[-6:]))

    def test_days_and_weeks(self) -> None:
        """A day in another year costs none of them."""
        for offset_s in (-400 * DAY_S, 400 * DAY_S):
            self.begin("1,3d,2w")
            for day in range(20):
                self.back_up(day * DAY_S)
            before = self.kept()
            for hour in range(1, 25):
                self.back_up(19 * DAY_S + hour * HOUR_S + offset_s)
            self.assertLessEqual(before, self.kept())

    def test_a_clock_that_only_goes_back(self) -> None:
        """The number of backups stays limited."""
        self.begin("3")
        for hour in range(20):
            self.back_up(-hour * HOUR_S)
        self.assertEqual(self.kept(), set(range(21 - MAX_FACTOR * 3, 21)))
        self.assertEqual(len(self.archive.bases(SERIES)), MAX_FACTOR * 3)
