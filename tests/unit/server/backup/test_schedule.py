"""When a backup is due, and whose turn it is."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.backup.names import Backup, BaseSnapshot
from twistedkv.server.backup.schedule import NEW_INTERVALS, BackupSchedule

EVERY_S = 600


def listing(*times_s: float) -> tuple[list[Backup], list[BaseSnapshot]]:
    """Backups with these dates in the order of the log, and their bases."""
    backups = [Backup(time_s, last, f"{last}.db", "1", "1", "a") for last, time_s in enumerate(times_s, 1)]
    return backups, [BaseSnapshot(backup.revision, 0, backup.name) for backup in backups]


class BackupScheduleTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.schedule = BackupSchedule(EVERY_S)

    def test_each_interval_gets_one_backup(self) -> None:
        self.assertTrue(self.schedule.is_due(*listing(), now_s=610, seen_s=0))
        self.assertFalse(self.schedule.is_due(*listing(610), now_s=1199, seen_s=589))
        self.assertTrue(self.schedule.is_due(*listing(610), now_s=1200, seen_s=590))

    def test_a_backup_without_a_base_does_not_count(self) -> None:
        self.assertTrue(self.schedule.is_due(listing(610)[0], [], now_s=620, seen_s=0))

    def test_only_the_newest_backup_counts_at_the_start(self) -> None:
        """The clock was set back between the two backups."""
        self.assertFalse(self.schedule.is_due(*listing(1210, 610), now_s=620, seen_s=0))
        self.assertTrue(self.schedule.is_due(*listing(1210, 610), now_s=1220, seen_s=600))

    def test_a_backup_from_a_clock_that_was_ahead_stops_counting(self) -> None:
        self.assertTrue(self.schedule.is_due(*listing(6010), now_s=10, seen_s=0))
        self.assertFalse(self.schedule.is_due(*listing(6010), now_s=6020, seen_s=NEW_INTERVALS * EVERY_S - 1))
        self.assertTrue(self.schedule.is_due(*listing(6010), now_s=6021, seen_s=NEW_INTERVALS * EVERY_S))

    def test_members_take_turns_with_the_leader_last(self) -> None:
        """The turns count from the beginning of the interval, or from a later start of the member."""
        for waited_s, expected in ((0, [2]), (99, [2]), (100, [2, 3]), (200, [1, 2, 3])):
            for now_s, running_s in ((EVERY_S + waited_s, 9999), (EVERY_S - 1, waited_s)):
                allowed = [me for me in (1, 2, 3) if self.schedule.has_turn(me, (1, 2, 3), 1, now_s, running_s)]
                self.assertEqual(allowed, expected)

    def test_a_member_that_is_not_listed_yet_has_a_turn(self) -> None:
        self.assertTrue(self.schedule.has_turn(1, (), 0, now_s=0, running_s=0))
