"""Decides when a member writes an automatic backup. It reads no clock and no backup store.

Time is divided into intervals, such as the hours of a day, and each directory gets one backup in each interval. All
members may have the same options. They take turns, the leader last, and a member writes a backup only if the directory
has none for the current interval. So members that share a directory write one backup together, whichever of them is
down or cannot reach it, and members with directories of their own write one each.
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from twistedkv.server.backup.names import Backup, BaseSnapshot, positions_of

# A backup counts for the interval of its date only for this many intervals after it has appeared.
NEW_INTERVALS: Final = 2


class BackupSchedule:
    """One member's schedule, with intervals of ``every_s``. In all methods, ``now_s`` is the time of day."""

    def __init__(self, every_s: float) -> None:
        self._every_s = every_s
        self._appeared_s: dict[Backup, float] | None = None  # When each backup was first listed.

    def is_due(self, backups: Iterable[Backup], bases: Iterable[BaseSnapshot], now_s: float, seen_s: float) -> bool:
        """Whether the current interval still lacks a backup on which log segments can be replayed.

        A date in this interval is not enough: the backup may be from a time when a clock was ahead, or from before this
        clock was set back. It must also have appeared lately, or have been the newest one at the member's start. So
        call this for each listing, with its time on a monotonic clock as ``seen_s``.
        """
        # A member of an earlier release writes no base, and may be the first to write in every interval.
        positions = {backup: at for backup, at in positions_of(backups, bases).items() if at.last}
        if self._appeared_s is None:
            newest = max((position.last for position in positions.values()), default=0)
            self._appeared_s = {backup: -inf for backup, at in positions.items() if at.last < newest}
        self._appeared_s = {backup: self._appeared_s.get(backup, seen_s) for backup in positions}
        for backup, appeared_s in self._appeared_s.items():
            is_new = seen_s - appeared_s < NEW_INTERVALS * self._every_s
            if is_new and self.interval_of(backup.taken_s) == self.interval_of(now_s):
                return False
        return True

    def has_turn(self, me: int, members: Iterable[int], leader: int, now_s: float, running_s: float) -> bool:
        """Whether it is the turn of ``me``, because the members before it have had enough time to write a backup.

        All turns begin in the first half of an interval. The leader is last, and the others are in the order of their
        IDs. ``running_s`` is the time since the member's start, so that members that start together take turns, too.
        """
        line = sorted({me, *members}, key=lambda member: (member == leader, member))
        turn_s = self._every_s / 2 * line.index(me) / len(line)
        return min(now_s % self._every_s, running_s) >= turn_s

    def interval_of(self, time_s: float) -> float:
        """The number of the interval that has this time of day."""
        return time_s // self._every_s
