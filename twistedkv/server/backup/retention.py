"""Decides from the names in a place which objects ``--backup-keep`` no longer keeps."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from twistedkv.config.types import Retention
from twistedkv.server.backup.names import Backup, Base, Piece

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_WEEK_S: Final = 7 * _DAY_S
_MONDAY_S: Final = 4 * _DAY_S  # the first one in 1970


class Selection(NamedTuple):
    """What retention does with the snapshots in a place. All fields have names of snapshots."""

    surplus: list[str]  # to be deleted
    remaining: set[str]  # all others, also those of other clusters
    recent: set[str]  # those that remain together with the changes after them


def select_snapshots(snapshots: Sequence[Backup], newest: Backup, keep: Retention) -> Selection:
    """Apply ``keep`` to the series of ``newest``.

    Backups with a later time stay: the clock was wrong when they were written, or is wrong now.

    Args:
        snapshots: all that the place has, also the incomplete ones, oldest first.
    """
    of_cluster = [each for each in snapshots if each.cluster == newest.cluster]
    abandoned = [each for each in of_cluster if not each.is_complete and each.taken_s < newest.taken_s - _DAY_S]
    own = [each for each in of_cluster if each.is_complete and each.series == newest.series and each <= newest]

    recent = {*own[-keep.newest :], *_last_of_each(own, _HOUR_S, keep.hours)}
    kept = {*recent, *_last_of_each(own, _DAY_S, keep.days), *_last_of_each(own, _WEEK_S, keep.weeks)}
    outdated = [each for each in own if each not in kept]

    surplus = [each.name for each in (*abandoned, *outdated)]
    remaining = {each.name for each in snapshots}.difference(surplus)
    return Selection(surplus, remaining, recent={each.name for each in recent})


def surplus_changes(names: Sequence[str], newest: Backup, selection: Selection) -> list[str]:
    """The bases of deleted snapshots, and the pieces that lie before all recent snapshots.

    Args:
        names: all in the folder of the series, ascending.
    """
    bases = [base for base in map(Base.named, names) if base is not None]
    # The bases of later snapshots stay, because another member may have written these after they were listed.
    orphans = [each.name for each in bases if each.snapshot not in selection.remaining and each.snapshot < newest.name]

    needed_after = min((each.last for each in bases if each.snapshot in selection.recent), default=0)
    old_pieces = []
    for name in names:
        piece = Piece.named(name)
        if piece is not None and piece.last <= needed_after:
            old_pieces.append(name)
    # The last of them stays, so that members can tell that the log has arrived up to there.
    return orphans + old_pieces[:-1]


def _last_of_each(backups: Sequence[Backup], period_s: int, count: int) -> list[Backup]:
    """The newest backup in each of the last ``count`` periods that have one. ``backups`` has the oldest first."""
    by_period = {(each.taken_s - _MONDAY_S) // period_s: each for each in backups}
    newest_first = list(reversed(by_period.values()))
    return newest_first[:count]
