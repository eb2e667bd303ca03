"""Chooses the history and the objects for a restore, or lists the histories that could be meant.

Only the series and the index in the log say which state is newer. Times come from the members' clocks, which may have
been wrong. So a time is first translated to an index, and that fails if the clocks have shown the time more than once.
"""

from collections.abc import Iterator
from itertools import groupby, takewhile
from typing import Final, NamedTuple

from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup, LogSegment, SeriesLink
from twistedkv.server.backup.segments import read_links, read_segment
from twistedkv.server.backup.store import BackupError, DamagedBackupError, StoreAccessError
from twistedkv.server.backup.windows import (
    RecoveryWindow,
    RestorePoint,
    RestoreTarget,
    WindowSnapshot,
    covering,
    recovery_windows,
    time_text,
)
from twistedkv.state.entrytime import second_in

SKEW_MS: Final = 1000  # Times that go back by no more than this are a normal difference between the members' clocks.
# This is far more than the time between the first and the last entry of a usual segment.
_SEGMENT_MS: Final = 3_600_000


class RestoreCandidate(NamedTuple):
    """One of the states that an ambiguous restore request could mean."""

    series: str
    target: RestoreTarget
    options: str  # The command-line options that request exactly this state.
    description: str


class AmbiguousError(BackupError):
    """A restore request matches several states. The message lists the candidates.

    Attributes:
        reason: the message without that list.
    """

    def __init__(self, reason: str, candidates: list[RestoreCandidate]) -> None:
        lines = "".join(f"\n  {candidate.options}: {candidate.description}" for candidate in candidates)
        super().__init__(f"{reason}; choose with these options:{lines}")
        self.reason = reason
        self.candidates = candidates


class OutOfReachError(BackupError):
    """The target is before the first snapshot or in a gap, so no replay leads to it."""


class SeriesHistory(NamedTuple):
    """The recovery windows and parent links of one series."""

    series: str
    windows: list[RecoveryWindow]  # The windows are in the order of the log.
    links: list[SeriesLink]  # The links, oldest first.

    def __str__(self) -> str:
        text = f"{self.windows[0].start} to {self.end}"
        parents = sorted({link.parent for link in self.links})
        return f"{text}, made from {' and '.join(parents)}" if parents else text

    @property
    def end(self) -> RestorePoint:
        """The newest restore point."""
        return self.windows[-1].end

    @property
    def cluster(self) -> str:
        """The ID of the cluster, in hex."""
        return next(snapshot.backup.cluster for window in self.windows for snapshot in window.snapshots)

    @property
    def earliest_ms(self) -> int:
        """The earliest time at which the series is known to have existed, even if those backups were deleted."""
        times = [link.time_ms for link in self.links]
        for window in self.windows:
            times += [snapshot.point.time_ms for snapshot in window.snapshots]
            times += [segment.time_ms for segment in window.segments]
        return min(times)

    def replaces(self, other: SeriesHistory) -> bool:
        """Whether this series was made from ``other`` after ``other`` had ended, and has replaced it.

        A series that lacks the last changes of the other one, and has none of its own, may have been only a test.
        """
        links = [link for link in self.links if link.parent == other.series]
        if not links:
            return False
        has_all_changes = 0 < other.end.last <= max(link.last for link in links)
        if has_all_changes and self.cluster == other.cluster:  # The cluster has only changed its series.
            return True
        has_own_changes = self.end.revision > self.windows[0].start.revision
        had_ended = other.end.time_ms <= links[0].time_ms + SKEW_MS
        return had_ended and (has_all_changes or has_own_changes)


class RestorePlan(NamedTuple):
    """The objects from which a target is restored, and what is known about the result."""

    series: str
    snapshot: WindowSnapshot
    segments: list[LogSegment]  # The segments to apply after the snapshot. The last one may go beyond the target.
    target: RestoreTarget  # This is never a time, because times are translated to positions.
    time_ms: int | None  # The time of the restored state, or None if only the replay can tell.
    next_ms: int | None = None  # The time of the next change, if a time was requested and the backups have a next one.
    has_clock_step: bool = False  # Whether a time was requested, and the times of the series go back somewhere.
    others: tuple[SeriesHistory, ...] = ()  # The other series in the backup store.


def choose(archive: BackupArchive, target: RestoreTarget, series: str = "") -> RestorePlan:
    """Plan a restore: the last snapshot before the target, and the log segments from there to the target.

    A time after the end of a series means that end, because a cluster without changes writes no segments.

    Raises:
        AmbiguousError: several series could be meant, or several restore points have the time.
        OutOfReachError: the target is in a gap or before the backups.
        BackupError: the target is a position after the backups, or they cannot be read.
    """
    histories = _histories(archive, series)
    target = _with_printed_time(target, histories)
    history = _choose_history(str(archive.store), histories, target)
    if target.time_ms is None:
        plan = _plan_for_position(str(archive.store), history, target)
    else:
        plan = _plan_for_time(archive, history, target.time_ms)
    return plan._replace(others=tuple(other for other in histories if other is not history))


def choose_series(archive: BackupArchive, target: RestoreTarget, cluster_id: int) -> str:
    """Return the series of a running cluster that a target refers to.

    The target may be before the first snapshot of the series.

    Raises:
        AmbiguousError: several series could be meant, or only series of other clusters.
    """
    histories = _histories(archive, "")
    candidates = _candidates(histories, target) or histories
    own = [history for history in candidates if history.cluster == f"{cluster_id:x}"]
    if not own:
        reason = f"the backups in {archive.store} are of another cluster, or from before this cluster was restored"
        raise AmbiguousError(reason, _series_candidates(candidates, target))
    return _only_history(str(archive.store), own, target).series


def newest_snapshot(archive: BackupArchive, series: str = "") -> Backup:
    """Return the last snapshot, in log order, of the series that :func:`choose` selects.

    This raises the same errors as :func:`choose`.
    """
    history = _choose_history(str(archive.store), _histories(archive, series), RestoreTarget())
    restorable = [window for window in history.windows if window.snapshots]
    return restorable[-1].snapshots[-1].backup


# --- the series ----------------------------------------------------------------------------------------------


def _histories(archive: BackupArchive, series: str) -> list[SeriesHistory]:
    """The history of the named series, or of all series if ``series`` is empty, sorted by end time."""
    grouped = {
        name: list(windows)
        for name, windows in groupby(recovery_windows(archive, series), key=lambda window: window.series)
    }
    histories = []
    for name, windows in grouped.items():
        if any(window.snapshots for window in windows):
            links = [link for link in read_links(archive, name) if link.parent in grouped]
            histories.append(SeriesHistory(name, windows, links))
    if not histories:
        raise BackupError(f"{archive.store} has no snapshot" + (f" of the series {series}" if series else ""))
    return sorted(histories, key=lambda history: history.end.time_ms)


def _choose_history(location: str, histories: list[SeriesHistory], target: RestoreTarget) -> SeriesHistory:
    candidates = _candidates(histories, target)
    if not candidates:
        raise OutOfReachError(f"the backups in {location} begin later, at {_earliest(histories)}")
    return _only_history(location, candidates, target)


def _candidates(histories: list[SeriesHistory], target: RestoreTarget) -> list[SeriesHistory]:
    """The series that a target could mean; none if all begin later."""
    if target.time_ms is None:
        begun = [history for history in histories if not target.is_before(history.windows[0].start)]
    else:
        begun = [history for history in histories if history.earliest_ms <= target.time_ms]

    if target.is_position:
        candidates = [history for history in begun if not target.is_after(history.end)]
    else:
        candidates = [history for history in begun if not _was_replaced(history, begun, target)]
    return candidates or begun


def _only_history(location: str, candidates: list[SeriesHistory], target: RestoreTarget) -> SeriesHistory:
    if len(candidates) > 1:
        reason = f"{location} has {len(candidates)} possible histories"
        raise AmbiguousError(reason, _series_candidates(candidates, target))
    return candidates[0]


def _series_candidates(histories: list[SeriesHistory], target: RestoreTarget) -> list[RestoreCandidate]:
    return [RestoreCandidate(match.series, target, f"--series {match.series}", str(match)) for match in histories]


def _was_replaced(history: SeriesHistory, others: list[SeriesHistory], target: RestoreTarget) -> bool:
    """Whether a series had ended by the target, and another one had replaced it."""
    return not target.is_before(history.end) and any(other.replaces(history) for other in others)


def _earliest(histories: list[SeriesHistory]) -> RestorePoint:
    return min((history.windows[0].start for history in histories), key=lambda start: start.time_ms)


def _with_printed_time(target: RestoreTarget, histories: list[SeriesHistory]) -> RestoreTarget:
    """Map the printed time of the earliest restore point, which has whole seconds, to that exact point."""
    earliest_ms = _earliest(histories).time_ms
    printed_ms = earliest_ms - earliest_ms % 1000
    return RestoreTarget(time_ms=earliest_ms) if target.time_ms == printed_ms else target


# --- a revision, an index, or the newest restore point -------------------------------------------------------


def _plan_for_position(location: str, history: SeriesHistory, target: RestoreTarget) -> RestorePlan:
    begun = [window for window in history.windows if not target.is_before(window.start)]
    if target.last is not None:
        # The index of a snapshot without a base is unknown.
        begun = [window for window in begun if window.end.last] or begun
    window = begun[-1]
    is_beyond = target.is_after(window.end)
    if not window.snapshots or (is_beyond and window is not history.windows[-1]):
        raise _gap(location, history, window)
    if is_beyond and target.is_position:
        raise BackupError(f"the backups in {location} end earlier, at {window.end}")
    return _plan(window, target, time_ms=None if target.is_position else window.end.time_ms)


def _plan(window: RecoveryWindow, target: RestoreTarget, time_ms: int | None) -> RestorePlan:
    usable = [snapshot for snapshot in window.snapshots if target.can_start_from(snapshot.point)]
    snapshot = usable[-1] if usable else window.snapshots[0]
    segments = []
    reached = snapshot.point
    for segment in covering(window.segments, reached.last):
        if not target.is_after(reached):
            break
        segments.append(segment)
        reached = RestorePoint.after(segment)
    return RestorePlan(window.series, snapshot, segments, target, time_ms)


def _gap(location: str, history: SeriesHistory, window: RecoveryWindow) -> OutOfReachError:
    """The error for a target in the gap after a recovery window, or in a window that has no snapshot."""
    following = history.windows.index(window) + 1
    earlier = [window for window in history.windows[:following] if window.snapshots]
    later = [window for window in history.windows[following:] if window.snapshots]
    text = "no snapshot comes before these changes"
    if earlier:
        end = earlier[-1].end
        text = f"the changes after {end} are missing; {end.option} restores that moment"
    if later:
        text += f"; the backups continue at {later[0].start}"
    return OutOfReachError(f"{location} has a gap: {text}")


# --- a time --------------------------------------------------------------------------------------------------


class _Mark(NamedTuple):
    """A position in the log, and the time at which a member's clock saw the cluster there."""

    window: RecoveryWindow
    last: int  # The index, as in RestorePoint.
    time_ms: int  # The cluster had reached the position by this time.
    earliest_ms: int  # The cluster did not leave the position before this time. It is 0 if that is unknown.
    may_change: bool = True  # This is false for an empty entry.

    @property
    def target(self) -> RestoreTarget:
        """The position as a target."""
        return RestoreTarget(last=self.last) if self.last else RestoreTarget(revision=self.window.start.revision)


def _plan_for_time(archive: BackupArchive, history: SeriesHistory, time_ms: int) -> RestorePlan:
    location = str(archive.store)
    marks = [mark for window in history.windows for mark in _marks_of(archive, window, time_ms)]
    runs = _runs(marks)
    fitting = _fitting(runs, time_ms)
    if not fitting:
        raise OutOfReachError(f"the backups in {location} begin later, at {history.windows[0].start}")

    restorable = [mark for mark in fitting if not _is_in_gap(history, mark, time_ms)]
    if not restorable:
        raise _gap(location, history, fitting[-1].window)
    # If the time is before the first run, a later run can only contain it because a clock was set back.
    may_begin_later = _last_before(runs[0], time_ms) is None
    if len(fitting) > 1 or may_begin_later:
        reason = (
            f"a member's clock was wrong, so the backups in {location} do not tell the state at {time_text(time_ms)}"
        )
        raise AmbiguousError(reason, [_candidate_of(mark, _following(marks, mark)) for mark in restorable])

    (mark,) = fitting
    later = (each for each in marks if each.window is mark.window and each.last > mark.last)
    if unsure := [each for each in takewhile(lambda each: each.earliest_ms <= time_ms, later) if each.may_change]:
        reason = f"the backups in {location} do not tell whether some changes were made before {time_text(time_ms)}"
        raise AmbiguousError(reason, [_candidate_of(each, _following(marks, each)) for each in (mark, unsure[-1])])
    seen_ms = [taken_ms for taken_ms in _snapshot_times(mark) if taken_ms <= time_ms]
    plan = _plan(mark.window, mark.target, time_ms=max([mark.time_ms, *seen_ms]))
    following = _following(marks, mark)
    if following is not None:
        plan = plan._replace(next_ms=following.time_ms)
    return plan._replace(has_clock_step=len(runs) > 1)


def _marks_of(archive: BackupArchive, window: RecoveryWindow, time_ms: int) -> list[_Mark]:
    """The marks of a window in log order: one for each segment, or one for each entry where that precision matters.

    There may be ten thousand segments, so only those around ``time_ms`` and around the steps of a clock are read.
    """
    if not window.snapshots:
        return [_end_of(window, segment) for segment in window.segments]
    start = window.snapshots[0]
    marks = [_Mark(window, start.point.last, start.point.time_ms, int(start.backup.taken_s * 1000))]
    for number, segment in enumerate(window.segments):
        before = marks[-1]
        after = window.segments[min(number + 1, len(window.segments) - 1)]
        has_time = before.earliest_ms <= time_ms < segment.time_ms
        steps_into = _steps_back(before.earliest_ms, segment.time_ms) and segment.time_ms < time_ms + _SEGMENT_MS
        steps_out = _steps_back(segment.time_ms, after.time_ms) and after.time_ms < time_ms + _SEGMENT_MS
        if not (has_time or steps_into or steps_out):
            marks.append(_end_of(window, segment))
            continue
        try:
            marks += _marks_in(archive, window, segment, after=before.last)
        except BackupError as error:
            is_needed = max(before.time_ms, segment.time_ms) > time_ms
            if is_needed and isinstance(error, DamagedBackupError):
                raise BackupError(f"{error}; {before.target.option} restores the moment before it") from error
            if is_needed or isinstance(error, StoreAccessError):
                raise
            # The restore may start from a later snapshot, and not need this segment.
            marks.append(_end_of(window, segment))
    return marks


def _end_of(window: RecoveryWindow, segment: LogSegment) -> _Mark:
    return _Mark(window, segment.last, segment.time_ms, earliest_ms=segment.time_ms)


def _marks_in(archive: BackupArchive, window: RecoveryWindow, segment: LogSegment, after: int) -> Iterator[_Mark]:
    for change in read_segment(archive, window.series, segment).changes:
        entry, time_ms = change.entry, change.time_ms
        if entry.index > after:
            earliest_ms = time_ms if change.is_exact else min(second_in(entry.data) * 1000, time_ms)
            yield _Mark(window, entry.index, time_ms, earliest_ms, may_change=bool(entry.data))


def _steps_back(earlier_ms: int, later_ms: int) -> bool:
    return later_ms < earlier_ms - SKEW_MS


def _runs(marks: list[_Mark]) -> list[list[_Mark]]:
    """Split the marks wherever the time goes back."""
    runs: list[list[_Mark]] = []
    reached_ms = 0
    for mark in marks:
        if not runs or _steps_back(reached_ms, mark.time_ms):
            runs.append([])
            reached_ms = 0
        runs[-1].append(mark)
        reached_ms = max(reached_ms, mark.earliest_ms)
    return runs


def _fitting(runs: list[list[_Mark]], time_ms: int) -> list[_Mark]:
    """The positions at which the cluster may have been at this time: at most one from each run of marks."""
    fitting: list[_Mark] = []
    unfinished: list[_Mark] = []  # The ends of runs that have not reached the time.
    for run in runs:
        mark = _last_before(run, time_ms)
        if mark is None:
            continue
        # If a later clock passed the end of an unfinished run before the time, both clocks agree that this end is past.
        reached_ms = max([mark.time_ms, *(taken_ms for taken_ms in _snapshot_times(mark) if taken_ms <= time_ms)])
        passed = [mark for mark in unfinished if mark.time_ms <= reached_ms]
        fitting = [mark for mark in fitting if mark not in passed]
        fitting.append(mark)
        if mark is run[-1]:
            unfinished.append(mark)
    return fitting


def _last_before(run: list[_Mark], time_ms: int) -> _Mark | None:
    found = None
    for mark in run:
        if mark.earliest_ms > time_ms:
            break
        if mark.time_ms <= time_ms:
            found = mark
    return found


def _following(marks: list[_Mark], mark: _Mark) -> _Mark | None:
    return next((later for later in marks if later.window is mark.window and later.last > mark.last), None)


def _snapshot_times(mark: _Mark) -> list[int]:
    """The times of the snapshots that show that the cluster was still at this position."""
    return [snapshot.point.time_ms for snapshot in mark.window.snapshots if snapshot.point.last == mark.last]


def _is_in_gap(history: SeriesHistory, mark: _Mark, time_ms: int) -> bool:
    """Whether the changes that were made between a mark and the time may be missing."""
    window = mark.window
    if not window.snapshots:
        return True
    if window is history.windows[-1] or mark.last < window.end.last:
        return False
    continues_ms = history.windows[history.windows.index(window) + 1].start.time_ms
    return not any(time_ms <= at_ms <= continues_ms for at_ms in (mark.time_ms, *_snapshot_times(mark)))


def _candidate_of(mark: _Mark, following: _Mark | None) -> RestoreCandidate:
    description = f"the state at {time_text(mark.time_ms)}, "
    if following is None:
        description += "after the last change"
    else:
        description += f"before a change that is dated {time_text(following.time_ms)}"
    series = mark.window.series
    return RestoreCandidate(series, mark.target, f"--series {series} {mark.target.option}", description)
