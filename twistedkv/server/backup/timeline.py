"""Translates a time to a position in the log, although the members' clocks may have been wrong.

The order of the log is certain, but the time of each entry is only what a clock showed. So the log is split into
*runs* wherever the time goes back, and each run is searched separately. In this example, a clock was five minutes ahead
when entry 4 was applied, and the times are in seconds::

    index    1    2    3    4  |   5    6    7    8
    time     0    5   10  320  |  30   40  400  410
             first run         |  second run

    time   first run   second run   result
       7       2           -        index 2
      35       3           5        ambiguous, because the clocks have shown this time twice
     330       4           6        ambiguous
     405      (4)          7        index 7

At 405, entry 4 is found only because its run has ended. The second run has passed 320 by then, so both clocks agree
that entry 4 is in the past.
"""

from collections.abc import Iterator
from itertools import takewhile
from typing import Final, NamedTuple

from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import LogSegment
from twistedkv.server.backup.segments import read_segment
from twistedkv.server.backup.store import BackupError, DamagedBackupError, StoreAccessError
from twistedkv.server.backup.windows import RecoveryWindow, RestoreTarget
from twistedkv.state.entrytime import second_in

SKEW_MS: Final = 1000  # Times that go back by no more than this are a normal difference between the members' clocks.
# This is far more than the time between the first and the last entry of a usual segment.
_SEGMENT_MS: Final = 3_600_000


class Position(NamedTuple):
    """An index in the log, and when the cluster reached it: between ``earliest_ms`` and ``time_ms``.

    The two times are usually equal. They differ for an entry that a member has applied late, such as after a restart.
    """

    window: RecoveryWindow
    last: int  # The index, as in RestorePoint.
    time_ms: int
    earliest_ms: int  # This is 0 if it is unknown.
    may_change: bool = True  # This is false for an empty entry.

    @property
    def target(self) -> RestoreTarget:
        """The position as a target."""
        return RestoreTarget(last=self.last) if self.last else RestoreTarget(revision=self.window.start.revision)

    @property
    def snapshot_times_ms(self) -> list[int]:
        """The times of the snapshots that show that the cluster was still at this position."""
        return [snapshot.point.time_ms for snapshot in self.window.snapshots if snapshot.point.last == self.last]


class Timeline:
    """Tells where in the log of a series the cluster was at ``time_ms``. The constructor reads log segments.

    Raises:
        BackupError: a segment that is needed cannot be read.
    """

    def __init__(self, archive: BackupArchive, windows: list[RecoveryWindow], time_ms: int) -> None:
        self._windows = windows
        self._time_ms = time_ms
        self._positions = [position for window in windows for position in _read_positions(archive, window, time_ms)]
        self._runs = _split_into_runs(self._positions)

    @property
    def has_clock_step(self) -> bool:
        """Whether the times go back anywhere in the series."""
        return len(self._runs) > 1

    @property
    def may_begin_later(self) -> bool:
        """Whether the time is before the first run. A later run can then only contain it because of a wrong clock."""
        return self._search(self._runs[0]) is None

    def matches(self) -> list[Position]:
        """The positions at which the cluster may have been: at most one from each run."""
        matches: list[Position] = []
        run_ends: list[Position] = []  # The matches that are the last position of their run.
        for run in self._runs:
            found = self._search(run)
            if found is None:
                continue
            passed = [end for end in run_ends if end.time_ms <= self.last_seen_ms(found)]  # See 405 in the example.
            matches = [match for match in matches if match not in passed]
            matches.append(found)
            if found is run[-1]:
                run_ends.append(found)
        return matches

    def last_seen_ms(self, position: Position) -> int:
        """The last time, up to the requested one, at which the cluster is known to have been at a position."""
        return max([position.time_ms, *(at_ms for at_ms in position.snapshot_times_ms if at_ms <= self._time_ms)])

    def following(self, position: Position) -> Position | None:
        """The next position in the same recovery window."""
        return next(self._after(position), None)

    def uncertain_changes(self, position: Position) -> list[Position]:
        """The changes after a position that have no exact time, and may have been made before the requested time."""
        possible = takewhile(lambda later: later.earliest_ms <= self._time_ms, self._after(position))
        return [later for later in possible if later.may_change]

    def is_in_gap(self, position: Position) -> bool:
        """Whether the changes that were made between a position and the requested time may be missing."""
        window = position.window
        if not window.snapshots:
            return True
        if window is self._windows[-1] or position.last < window.end.last:
            return False
        # A gap follows. The time is before it if the cluster was still seen at this position afterwards.
        continues_ms = self._windows[self._windows.index(window) + 1].start.time_ms
        seen_ms = (position.time_ms, *position.snapshot_times_ms)
        return not any(self._time_ms <= at_ms <= continues_ms for at_ms in seen_ms)

    def _search(self, run: list[Position]) -> Position | None:
        """The last position of a run that the cluster had certainly reached."""
        found = None
        for position in run:
            if position.earliest_ms > self._time_ms:
                break
            if position.time_ms <= self._time_ms:
                found = position
        return found

    def _after(self, position: Position) -> Iterator[Position]:
        return (later for later in self._positions if later.window is position.window and later.last > position.last)


def _split_into_runs(positions: list[Position]) -> list[list[Position]]:
    runs: list[list[Position]] = []
    reached_ms = 0
    for position in positions:
        if not runs or _steps_back(reached_ms, position.time_ms):
            runs.append([])
            reached_ms = 0
        runs[-1].append(position)
        reached_ms = max(reached_ms, position.earliest_ms)
    return runs


def _steps_back(earlier_ms: int, later_ms: int) -> bool:
    return later_ms < earlier_ms - SKEW_MS


def _read_positions(archive: BackupArchive, window: RecoveryWindow, time_ms: int) -> list[Position]:
    """The positions of a window in log order: the end of each segment, or each entry where that precision matters.

    There may be ten thousand segments, so only those around ``time_ms`` and around the steps of a clock are read.
    """
    if not window.snapshots:
        return [_end_of(window, segment) for segment in window.segments]
    start = window.snapshots[0]
    positions = [Position(window, start.point.last, start.point.time_ms, int(start.backup.taken_s * 1000))]
    for number, segment in enumerate(window.segments):
        before = positions[-1]
        after = window.segments[min(number + 1, len(window.segments) - 1)]
        has_time = before.earliest_ms <= time_ms < segment.time_ms
        steps_into = _steps_back(before.earliest_ms, segment.time_ms) and segment.time_ms < time_ms + _SEGMENT_MS
        steps_out = _steps_back(segment.time_ms, after.time_ms) and after.time_ms < time_ms + _SEGMENT_MS
        if not (has_time or steps_into or steps_out):
            positions.append(_end_of(window, segment))
            continue
        try:
            positions += _entries_of(archive, window, segment, after=before.last)
        except BackupError as error:
            is_needed = max(before.time_ms, segment.time_ms) > time_ms
            if is_needed and isinstance(error, DamagedBackupError):
                raise BackupError(f"{error}; {before.target.option} restores the moment before it") from error
            if is_needed or isinstance(error, StoreAccessError):
                raise
            # The restore may start from a later snapshot, and not need this segment.
            positions.append(_end_of(window, segment))
    return positions


def _end_of(window: RecoveryWindow, segment: LogSegment) -> Position:
    return Position(window, segment.last, segment.time_ms, earliest_ms=segment.time_ms)


def _entries_of(archive: BackupArchive, window: RecoveryWindow, segment: LogSegment, after: int) -> Iterator[Position]:
    for change in read_segment(archive, window.series, segment).changes:
        entry, time_ms = change.entry, change.time_ms
        if entry.index > after:
            earliest_ms = time_ms if change.is_exact else min(second_in(entry.data) * 1000, time_ms)
            yield Position(window, entry.index, time_ms, earliest_ms, may_change=bool(entry.data))
