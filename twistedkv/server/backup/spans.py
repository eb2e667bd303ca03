"""Finds out from the names in a place which moments can be restored, and from which objects."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from twistedkv.server.backup.archive import Archive, Changes
from twistedkv.server.backup.names import Backup, Piece
from twistedkv.server.backup.place import BackupError


class Moment(NamedTuple):
    """A state of a cluster. Moments sort by their position in the log."""

    last: int  # index of the last applied entry; 0 for a snapshot without a base
    revision: int
    time_ms: int

    @classmethod
    def after(cls, piece: Piece) -> Moment:
        """The moment at the end of a piece."""
        return cls(piece.last, piece.revision, piece.time_ms)

    def __str__(self) -> str:
        time = datetime.fromtimestamp(self.time_ms // 1000, UTC).astimezone()
        return f"{time:%Y-%m-%d %H:%M:%S} (revision {self.revision})"

    @property
    def option(self) -> str:
        """The option of ``snapshot restore`` that names exactly this moment."""
        return f"--index {self.last}" if self.last else f"--rev {self.revision}"


class Target(NamedTuple):
    """The moment to restore: at most one field is set, and none for the newest moment."""

    time_ms: int | None = None
    revision: int | None = None
    last: int | None = None

    @property
    def is_position(self) -> bool:
        """Whether this is a revision or an index. Unlike a time, those start again in each series."""
        return self.revision is not None or self.last is not None

    def is_before(self, moment: Moment) -> bool:
        """Whether ``moment`` is too late."""
        return self._distance_to(moment) > 0

    def is_after(self, moment: Moment) -> bool:
        """Whether ``moment`` is too early."""
        return self._distance_to(moment) < 0

    def needs_changes_after(self, moment: Moment) -> bool:
        """Whether the changes that follow ``moment`` may be needed."""
        if self.time_ms is not None:
            return not self.is_before(moment)  # the next change may have the same time
        return self.is_after(moment)

    def can_start_from(self, snapshot: Moment) -> bool:
        """Whether a snapshot has nothing that came after the target."""
        if self.revision is not None:
            return self.is_after(snapshot)  # one with the same revision may have later leases and users
        return not self.is_before(snapshot)

    def _distance_to(self, moment: Moment) -> int:
        if self.time_ms is not None:
            return moment.time_ms - self.time_ms
        if self.revision is not None:
            return moment.revision - self.revision
        if self.last is not None:
            return moment.last - self.last
        return -1  # a newer moment is always wanted


class Snapshot(NamedTuple):
    """A backup, and the moment that it has."""

    moment: Moment
    backup: Backup


class Span(NamedTuple):
    """Snapshots of a series, and the pieces that lead from the first one to the end without a gap."""

    series: str  # for backups without one, the cluster ID
    snapshots: list[Snapshot]  # none if the pieces follow a gap, and cannot be restored
    pieces: list[Piece]

    @property
    def start(self) -> Moment:
        """The first moment."""
        return self.snapshots[0].moment if self.snapshots else Moment.after(self.pieces[0])

    @property
    def end(self) -> Moment:
        """The last moment, with the last time at which the cluster is known to have had that state."""
        ends = []
        if self.snapshots:
            ends.append(self.snapshots[-1].moment)
        if self.pieces:
            ends.append(Moment.after(self.pieces[-1]))
        return max(ends)._replace(time_ms=max(each.time_ms for each in ends))

    @property
    def can_be_continued(self) -> bool:
        """Whether later pieces can be restored, because the span begins with a snapshot that has a base."""
        return bool(self.snapshots) and self.start.last > 0


class Plan(NamedTuple):
    """The objects from which a target is restored."""

    series: str
    snapshot: Snapshot
    pieces: list[Piece]  # to be applied after the snapshot; the last one may go beyond the target


def spans_of(archive: Archive, series: str = "") -> list[Span]:
    """The spans of one series or of all. Those of a series are together, oldest first."""
    by_series: dict[str, list[Backup]] = {series: []} if series else {}
    for backup in archive.backups():
        name = backup.series or backup.cluster
        if not series or name == series:
            by_series.setdefault(name, []).append(backup)
    spans = []
    for name, backups in by_series.items():
        is_cluster_id = bool(backups) and not backups[0].series
        changes = Changes([], []) if is_cluster_id else archive.changes(name)
        spans += _spans_of_series(name, backups, changes)
    return spans


def covering(pieces: Iterable[Piece], last: int) -> list[Piece]:
    """The pieces that continue the log after the index ``last``, up to the first gap."""
    chain = []
    for piece in sorted(pieces, key=lambda each: each.first):
        if piece.continues(last):
            chain.append(piece)
            last = piece.last
    return chain


def choose(archive: Archive, target: Target, series: str = "") -> Plan:
    """The last snapshot before the target, and the pieces that lead from there to the target.

    A time after the end of a series means that end, because a cluster without changes writes no pieces.

    Raises:
        BackupError: the target is in a gap or outside the backups, or several series have it.
    """
    place = str(archive.place)
    spans = spans_of(archive, series)
    if not any(each.snapshots for each in spans):
        raise BackupError(f"{place} has no snapshot" + (f" of the series {series}" if series else ""))
    meant = _with_printed_time(target, _earliest(spans))
    span = _choose_span(place, spans, meant)
    _check_reaches(place, [each for each in spans if each.series == span.series], span, meant)
    usable = [each for each in span.snapshots if meant.can_start_from(each.moment)]
    snapshot = usable[-1] if usable else span.snapshots[0]
    return Plan(span.series, snapshot, _pieces_up_to(target, snapshot.moment, span.pieces))


# --- choosing ------------------------------------------------------------------------------------------------


def _choose_span(place: str, spans: list[Span], target: Target) -> Span:
    """The last span that has begun by the target, in the only series that can be meant."""
    last_begun = {each.series: each for each in spans if not target.is_before(each.start)}
    candidates = list(last_begun.values())
    if not candidates:
        raise BackupError(f"the backups in {place} begin later, at {_earliest(spans)}")
    if target.is_position:
        reaching = [each for each in candidates if not target.is_after(each.end)]
        candidates = reaching or candidates
    else:  # a series that had ended gives way to its successor
        youngest_began_ms = max(_began_ms(spans, each.series) for each in candidates)
        lasting = [each for each in candidates if each.end.time_ms >= youngest_began_ms]
        candidates = lasting or candidates  # after a clock was set back, a series can end before it began
    if len(candidates) > 1:
        names = " and ".join(each.series for each in candidates)
        raise BackupError(f"{place} has the series {names}; see snapshot list, and choose one with --series")
    return candidates[0]


def _earliest(spans: list[Span]) -> Moment:
    return min((each.start for each in spans), key=lambda start: start.time_ms)


def _with_printed_time(target: Target, earliest: Moment) -> Target:
    """Times are printed in whole seconds. So the time that is printed for the earliest moment means that moment."""
    printed_ms = earliest.time_ms - earliest.time_ms % 1000
    return Target(time_ms=earliest.time_ms) if target.time_ms == printed_ms else target


def _began_ms(spans: list[Span], series: str) -> int:
    return min(each.start.time_ms for each in spans if each.series == series)


def _check_reaches(place: str, of_series: list[Span], span: Span, target: Target) -> None:
    """Raise BackupError unless ``span``, which has begun by the target, can restore the target."""
    is_beyond = target.is_after(span.end)
    is_last = span is of_series[-1]
    if not span.snapshots or (is_beyond and not is_last):
        raise BackupError(f"{place} has a gap: {_describe_gap(of_series, span)}")
    if is_beyond and target.is_position:
        raise BackupError(f"the backups in {place} end earlier, at {span.end}")


def _describe_gap(of_series: list[Span], span: Span) -> str:
    following = of_series.index(span) + 1
    earlier = [each for each in of_series[:following] if each.snapshots]
    later = [each for each in of_series[following:] if each.snapshots]
    text = "no snapshot comes before these changes"
    if earlier:
        end = earlier[-1].end
        text = f"the changes after {end} are missing; {end.option} restores that moment"
    if later:
        text += f"; the backups continue at {later[0].start}"
    return text


def _pieces_up_to(target: Target, start: Moment, pieces: list[Piece]) -> list[Piece]:
    needed = []
    reached = start
    for piece in covering(pieces, start.last):
        if not target.needs_changes_after(reached):
            break
        needed.append(piece)
        reached = Moment.after(piece)
    return needed


# --- the spans of one series ---------------------------------------------------------------------------------


def _spans_of_series(series: str, backups: list[Backup], changes: Changes) -> list[Span]:
    bases = {each.snapshot: each for each in changes.bases}
    with_base = []
    without_base = []  # of an earlier release, or the writer was killed before it wrote the base
    for backup in backups:
        base = bases.get(backup.name)
        if base is None:
            without_base.append(Snapshot(Moment(0, backup.revision, int(backup.taken_s * 1000)), backup))
        else:
            with_base.append(Snapshot(Moment(base.last, backup.revision, base.time_ms), backup))

    spans = _joined(series, with_base, changes.pieces)
    reached = spans[-1].end.last if spans else 0
    for snapshot in without_base:
        time_ms = snapshot.moment.time_ms
        if not any(each.start.time_ms <= time_ms <= each.end.time_ms for each in spans):
            spans.append(Span(series, [snapshot], []))
    spans.sort(key=lambda each: (each.start.revision, each.start.time_ms))

    stranded = [each for each in changes.pieces if each.last > reached]
    if stranded:
        # If no snapshot has a base, only the times tell whether the newest snapshot has these changes.
        are_in_a_snapshot = not reached and bool(spans) and stranded[-1].time_ms <= spans[-1].end.time_ms
        if not are_in_a_snapshot:
            spans.append(Span(series, [], stranded))
    return spans


def _joined(series: str, snapshots: list[Snapshot], pieces: list[Piece]) -> list[Span]:
    """A span for each group of snapshots that the pieces connect."""
    spans: list[Span] = []
    for snapshot in sorted(snapshots):
        if spans and snapshot.moment.last <= spans[-1].end.last:
            spans[-1].snapshots.append(snapshot)
        else:
            spans.append(Span(series, [snapshot], covering(pieces, snapshot.moment.last)))
    return spans
