"""Finds out from the names in a place which moments can be restored, and from which objects."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from twistedkv.server.backup.archive import Archive, Backup, Piece
from twistedkv.server.backup.place import BackupError


class Moment(NamedTuple):
    """A state of a cluster."""

    last: int  # index of the last applied entry; 0 for a snapshot without a base
    revision: int
    time_ms: int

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

    def compare(self, moment: Moment) -> int:
        """Negative if ``moment`` is before the target, and positive if it is after it."""
        pairs = zip((moment.time_ms, moment.revision, moment.last), self, strict=True)
        return next((actual - wanted for actual, wanted in pairs if wanted is not None), -1)


class Span(NamedTuple):
    """Snapshots of a series, and the pieces that lead from the first one to the end without a gap."""

    series: str  # for backups without one, the cluster ID
    snapshots: list[tuple[Moment, Backup]]  # none if the pieces follow a gap, and cannot be restored
    pieces: list[Piece]

    @property
    def start(self) -> Moment:
        """The first moment."""
        return self.snapshots[0][0] if self.snapshots else _end_of(self.pieces[0])

    @property
    def end(self) -> Moment:
        """The last moment."""
        ends = [*(moment for moment, _ in self.snapshots[-1:]), *map(_end_of, self.pieces[-1:])]
        return max(ends)._replace(time_ms=max(each.time_ms for each in ends))


def spans_of(archive: Archive, series: str = "") -> list[Span]:
    """The spans of one series or of all. Those of a series are together, oldest first."""
    by_series: dict[str, list[Backup]] = {series: []} if series else {}
    for backup in archive.backups():
        if series in ("", name := backup.series or backup.cluster):
            by_series.setdefault(name, []).append(backup)
    return [span for name, backups in by_series.items() for span in _spans(archive, name, backups)]


def covering(pieces: Iterable[Piece], last: int) -> list[Piece]:
    """The pieces that continue the log after the index ``last``, up to the first gap."""
    chain = []
    for piece in sorted(pieces, key=lambda each: each.first):
        if piece.first <= last + 1 <= piece.last:
            chain.append(piece)
            last = piece.last
    return chain


def choose(archive: Archive, target: Target, series: str = "") -> tuple[Span, Moment, Backup]:
    """The span that has the target, and its last snapshot before the target.

    A time after the end of a series means that end, because a cluster without changes writes no pieces.

    Raises:
        BackupError: the target is in a gap or outside the backups, or several series have it.
    """
    spans = spans_of(archive, series)
    if not any(each.snapshots for each in spans):
        raise BackupError(f"{archive.place} has no snapshot" + (series and f" of the series {series}"))
    first = min((each.start for each in spans), key=lambda start: start.time_ms)
    if target.time_ms == first.time_ms // 1000 * 1000:  # as it is printed
        target = Target(first.time_ms)
    begun = [each for each in spans if target.compare(each.start) <= 0]
    if not begun:
        raise BackupError(f"the backups in {archive.place} begin later, at {first}")
    found = list({each.series: each for each in begun}.values())
    if target.revision is None and target.last is None:  # a series that had ended gives way to its successor
        born_ms = max(min(each.start.time_ms for each in spans if each.series == span.series) for span in found)
        found = [each for each in found if each.end.time_ms >= born_ms]
    else:
        found = [each for each in found if target.compare(each.end) >= 0] or found
    if len(found) > 1:
        names = " and ".join(each.series for each in found)
        raise BackupError(f"{archive.place} has the series {names}; see snapshot list, and choose one with --series")
    (span,) = found
    own = [each for each in spans if each.series == span.series]
    is_beyond = target.compare(span.end) < 0
    if not span.snapshots or (is_beyond and span is not own[-1]):
        raise BackupError(f"{archive.place} has a gap: {_gap(own, span)}")
    if is_beyond and (target.revision, target.last) != (None, None):
        raise BackupError(f"the backups in {archive.place} end earlier, at {span.end}")
    # A snapshot with the very revision may have leases and users that came after that revision.
    before = [each for each in span.snapshots if target.compare(each[0]) < (target.revision is None)]
    return span, *(before or span.snapshots[:1])[-1]


def _gap(spans: list[Span], span: Span) -> str:
    at = spans.index(span)
    earlier = [each.end for each in spans[: at + 1] if each.snapshots]
    later = [each.start for each in spans[at + 1 :] if each.snapshots]
    text = "no snapshot comes before these changes"
    if earlier:
        text = f"the changes after {earlier[-1]} are missing; {earlier[-1].option} restores that moment"
    return text + (f"; the backups continue at {later[0]}" if later else "")


def _spans(archive: Archive, series: str, backups: list[Backup]) -> list[Span]:
    bases, pieces = archive.changes(series) if not backups or backups[0].series else ([], [])
    known = {each.snapshot: each for each in bases}
    spans: list[Span] = []
    based = [(Moment(base.last, b.revision, base.time_ms), b) for b in backups if (base := known.get(b.name))]
    for moment, backup in sorted(based):
        if spans and moment.last <= spans[-1].end.last:
            spans[-1].snapshots.append((moment, backup))
        else:
            spans.append(Span(series, [(moment, backup)], covering(pieces, moment.last)))
    reached = spans[-1].end.last if spans else 0
    lost = [each for each in pieces if each.last > reached]
    for backup in backups:  # of an earlier release, or its writer was killed before it wrote the base
        moment = Moment(0, backup.revision, int(backup.taken_s * 1000))
        is_covered = any(each.start.time_ms <= moment.time_ms <= each.end.time_ms for each in spans)
        if backup.name not in known and not is_covered:
            spans.append(Span(series, [(moment, backup)], []))
    spans.sort(key=lambda each: (each.start.revision, each.start.time_ms))
    if lost and (reached or not spans or lost[-1].time_ms > spans[-1].end.time_ms):
        spans.append(Span(series, [], lost))
    return spans


def _end_of(piece: Piece) -> Moment:
    return Moment(piece.last, piece.revision, piece.time_ms)
