"""Computes recovery windows from the object names in a backup store."""

from collections.abc import Iterable
from datetime import UTC, datetime
from heapq import merge
from typing import NamedTuple

from twistedkv.server.backup.archive import BackupArchive, SeriesListing
from twistedkv.server.backup.names import Backup, LogSegment


class RestorePoint(NamedTuple):
    """A state of a cluster that can be restored. Restore points sort by their position in the log."""

    last: int  # The index of the last applied entry, or 0 for a snapshot without a base.
    revision: int
    time_ms: int

    @classmethod
    def after(cls, segment: LogSegment) -> RestorePoint:
        """The restore point at the end of a segment."""
        return cls(segment.last, segment.revision, segment.time_ms)

    def __str__(self) -> str:
        return f"{time_text(self.time_ms)} (revision {self.revision})"

    @property
    def option(self) -> str:
        """The option of ``snapshot restore`` that names exactly this restore point."""
        return f"--index {self.last}" if self.last else f"--rev {self.revision}"


class RestoreTarget(NamedTuple):
    """The requested restore point: at most one field is set, and none for the newest state."""

    time_ms: int | None = None
    revision: int | None = None
    last: int | None = None

    @property
    def is_position(self) -> bool:
        """Whether this is a revision or an index. Unlike a time, those start again in each series."""
        return self.revision is not None or self.last is not None

    @property
    def option(self) -> str:
        """The option of ``snapshot restore`` that names this target, which must be a revision or an index."""
        return f"--rev {self.revision}" if self.last is None else f"--index {self.last}"

    def is_before(self, point: RestorePoint) -> bool:
        """Whether the target comes before ``point``."""
        return self._distance_to(point) > 0

    def is_after(self, point: RestorePoint) -> bool:
        """Whether the target comes after ``point``."""
        return self._distance_to(point) < 0

    def can_start_from(self, snapshot: RestorePoint) -> bool:
        """Whether a snapshot has nothing that came after the target."""
        if self.revision is not None:
            return self.is_after(snapshot)  # A snapshot with the same revision may have later leases and users.
        return not self.is_before(snapshot)

    def _distance_to(self, point: RestorePoint) -> int:
        if self.time_ms is not None:
            return point.time_ms - self.time_ms
        if self.revision is not None:
            return point.revision - self.revision
        if self.last is not None:
            return point.last - self.last
        return -1  # A newer restore point is always wanted.


class WindowSnapshot(NamedTuple):
    """A snapshot in a recovery window, with its restore point."""

    point: RestorePoint
    backup: Backup


class RecoveryWindow(NamedTuple):
    """Snapshots of a series, and the segments that lead from the first one to the end without a gap."""

    series: str  # For backups without a series, this is the cluster ID.
    snapshots: list[WindowSnapshot]  # This is empty if the segments follow a gap, and cannot be restored.
    segments: list[LogSegment]

    @property
    def start(self) -> RestorePoint:
        """The first restore point."""
        return self.snapshots[0].point if self.snapshots else RestorePoint.after(self.segments[0])

    @property
    def end(self) -> RestorePoint:
        """The last restore point, with the last time at which the cluster is known to have had that state."""
        ends = []
        if self.snapshots:
            ends.append(self.snapshots[-1].point)
        if self.segments:
            ends.append(RestorePoint.after(self.segments[-1]))
        return max(ends)

    @property
    def can_be_continued(self) -> bool:
        """Whether later segments can be restored, because the window begins with a snapshot that has a base."""
        return bool(self.snapshots) and self.start.last > 0


def recovery_windows(archive: BackupArchive, series: str = "") -> list[RecoveryWindow]:
    """The recovery windows of one series or of all, grouped by series, each in the order of the log."""
    by_series: dict[str, list[Backup]] = {series: []} if series else {}
    for backup in archive.backups():
        name = backup.series or backup.cluster
        if not series or name == series:
            by_series.setdefault(name, []).append(backup)
    windows = []
    for name, backups in by_series.items():
        is_cluster_id = bool(backups) and not backups[0].series
        listing = SeriesListing([], []) if is_cluster_id else archive.changes(name)
        windows += _windows_of_series(name, backups, listing)
    return windows


def covering(segments: Iterable[LogSegment], last: int) -> list[LogSegment]:
    """The segments that continue the log after the index ``last``, up to the first gap."""
    chain = []
    for segment in sorted(segments, key=lambda segment: segment.first):
        if segment.continues(last):
            chain.append(segment)
            last = segment.last
    return chain


def time_text(time_ms: int) -> str:
    """A time in this machine's zone, to the second."""
    time = datetime.fromtimestamp(time_ms // 1000, UTC).astimezone()
    return f"{time:%Y-%m-%d %H:%M:%S}"


# --- the windows of one series -------------------------------------------------------------------------------


def _windows_of_series(series: str, backups: list[Backup], listing: SeriesListing) -> list[RecoveryWindow]:
    bases = {base.plain_name: base for base in listing.bases}
    with_base = []
    # These snapshots are from an earlier release, or their writer was killed before it wrote the base.
    without_base = []
    for backup in backups:
        base = bases.get(backup.plain_name)
        if base is None:
            without_base.append(WindowSnapshot(RestorePoint(0, backup.revision, int(backup.taken_s * 1000)), backup))
        else:
            with_base.append(WindowSnapshot(RestorePoint(base.last, backup.revision, base.time_ms), backup))

    windows = _joined(series, with_base, listing.segments)
    reached = windows[-1].end.last if windows else 0
    for snapshot in without_base:
        if not any(_rank(window.start) <= _rank(snapshot.point) <= _rank(window.end) for window in windows):
            windows.append(RecoveryWindow(series, [snapshot], []))
    windows = _in_order(windows)

    stranded = [segment for segment in listing.segments if segment.last > reached]
    if stranded:
        ends_without_base = bool(windows) and not windows[-1].end.last
        are_in_a_snapshot = ends_without_base and _rank(RestorePoint.after(stranded[-1])) <= _rank(windows[-1].end)
        if not are_in_a_snapshot:
            windows.append(RecoveryWindow(series, [], stranded))
    return windows


def _rank(point: RestorePoint) -> tuple[int, int]:
    """The sort key for comparing restore points if one has no index. The time only decides between equal revisions."""
    return point.revision, point.time_ms


def _in_order(windows: list[RecoveryWindow]) -> list[RecoveryWindow]:
    """Merge the windows of snapshots without a base into the other windows, which keep their order."""
    with_base = [window for window in windows if window.start.last]
    without_base = sorted((window for window in windows if not window.start.last), key=lambda lone: _rank(lone.start))
    return list(merge(with_base, without_base, key=lambda window: _rank(window.start)))


def _joined(series: str, snapshots: list[WindowSnapshot], segments: list[LogSegment]) -> list[RecoveryWindow]:
    """A window for each group of snapshots that the segments connect."""
    windows: list[RecoveryWindow] = []
    for snapshot in sorted(snapshots):
        if windows and snapshot.point.last <= windows[-1].end.last:
            windows[-1].snapshots.append(snapshot)
        else:
            windows.append(RecoveryWindow(series, [snapshot], covering(segments, snapshot.point.last)))
    return windows
