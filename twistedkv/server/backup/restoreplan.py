"""Chooses the history and the objects for a restore, or lists the histories that could be meant.

Only the series and the index in the log say which state is newer. Times come from the members' clocks, which may have
been wrong. So a plan has three steps: choose the series, translate a time to an index with
:mod:`twistedkv.server.backup.timeline`, and choose the objects that lead to that index.

For example, series A was restored at 12:00, which has begun series B. A has two recovery windows, because the segment
with the indexes 31 to 40 is missing::

    A   09:00 snapshot at 10, segments 11-20 and 21-30   (gap)   11:00 snapshot at 50, segment 51-60
    B   12:00 snapshot at 60, segment 61-70

    request       result
    (none)        B's snapshot and its segment, because B has replaced A
    --index 25    A's first snapshot and both of its segments, of which the replay applies only a part
    --index 35    OutOfReachError
    --index 60    AmbiguousError, because both series have this index
    --at 11:00    A's second snapshot, because B did not exist yet
"""

from itertools import groupby
from typing import NamedTuple

from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup, LogSegment, SeriesLink
from twistedkv.server.backup.segments import read_links
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.timeline import SKEW_MS, Position, Timeline
from twistedkv.server.backup.windows import (
    RecoveryWindow,
    RestorePoint,
    RestoreTarget,
    WindowSnapshot,
    covering,
    recovery_windows,
    time_text,
)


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


def _plan_for_time(archive: BackupArchive, history: SeriesHistory, time_ms: int) -> RestorePlan:
    location = str(archive.store)
    timeline = Timeline(archive, history.windows, time_ms)
    matches = timeline.matches()
    if not matches:
        raise OutOfReachError(f"the backups in {location} begin later, at {history.windows[0].start}")
    restorable = [match for match in matches if not timeline.is_in_gap(match)]
    if not restorable:
        raise _gap(location, history, matches[-1].window)

    if len(matches) > 1 or timeline.may_begin_later:
        reason = (
            f"a member's clock was wrong, so the backups in {location} do not tell the state at {time_text(time_ms)}"
        )
        raise AmbiguousError(reason, [_candidate_at(timeline, match) for match in restorable])
    (position,) = matches
    if uncertain := timeline.uncertain_changes(position):
        reason = f"the backups in {location} do not tell whether some changes were made before {time_text(time_ms)}"
        raise AmbiguousError(reason, [_candidate_at(timeline, position), _candidate_at(timeline, uncertain[-1])])

    plan = _plan(position.window, position.target, timeline.last_seen_ms(position))
    following = timeline.following(position)
    return plan._replace(next_ms=following.time_ms if following else None, has_clock_step=timeline.has_clock_step)


def _candidate_at(timeline: Timeline, position: Position) -> RestoreCandidate:
    description = f"the state at {time_text(position.time_ms)}, "
    if following := timeline.following(position):
        description += f"before a change that is dated {time_text(following.time_ms)}"
    else:
        description += "after the last change"
    series, target = position.window.series, position.target
    return RestoreCandidate(series, target, f"--series {series} {target.option}", description)
