"""Records when the store's revisions were reached, to the second.

Each member records its own time, so members need not agree on it.
"""

from collections.abc import Callable

from twistedkv.storage.backend import RevisionTime


class TimeRecorder:
    """Creates a :class:`~twistedkv.storage.backend.RevisionTime` for each second in which the store changes.

    Seconds never decrease. While the clock is behind the last one, for example because it was set back, all changes
    count as made in that second, unless :mod:`twistedkv.server.tasks.revisiontimes` corrects it.

    After a crash, changes are replayed from the WAL, which does not say when they were made. They count as made when
    the WAL was last written: at most that late, and usually within the second before the crash.

    Args:
        wall_s: the time of day in seconds since 1970.
        wal_end: index of the last entry that was in the WAL when the member started.
        wal_written_s: when the WAL was last written; 0 if unknown.
        wal_commit: the commit index in the WAL when the member started.
    """

    def __init__(
        self, wall_s: Callable[[], float], wal_end: int = 0, wal_written_s: float = 0.0, wal_commit: int = 0
    ) -> None:
        self.wall_s = wall_s
        self.wal_commit = wal_commit
        self._wal_end = wal_end
        self._wal_written_s = wal_written_s
        self._revision = 1  # Times are recorded up to this revision. Revision 1 is that of the empty store.
        self.last_second = 0  # The last second in which the store changed.
        self.beginnings = 0  # The number of calls of begin().
        self._times: list[RevisionTime] = []

    def begin(self, revision: int, last_second: int) -> None:
        """Start with another state, as loaded from the database.

        Args:
            last_second: the last second in which the store changed; 0 if no times are known. Then the last revision
                counts as reached now, so that there is a time from which on the history can be read.
        """
        self._revision = revision if last_second else max(revision - 1, 1)
        self.last_second = last_second
        self.beginnings += 1
        self._times = []

    def record(self, revision: int, applied_index: int) -> None:
        """Record that the store has reached ``revision``. Called after each batch of applied entries."""
        if revision <= self._revision:
            return
        now_s, _ = self.time_of(applied_index)
        if int(now_s) > self.last_second:
            self.last_second = int(now_s)
            self._times.append(RevisionTime(self._revision + 1, self.last_second))
        self._revision = revision

    def time_of(self, applied_index: int) -> tuple[float, bool]:
        """When an entry that was just applied counts as made, and whether it was replayed from the WAL."""
        # The first entry of a new term, which follows the replayed ones, is applied together with them.
        if self._wal_written_s and applied_index <= self._wal_end + 1:
            return min(self.wall_s(), self._wal_written_s), True
        return self.wall_s(), False

    def take(self) -> list[RevisionTime]:
        """Return the times since the last call."""
        times, self._times = self._times, []
        return times
