"""Decides from object names which backups ``--backup-keep`` no longer keeps.

The position in the log says which backups are the newest. Their times only say to which hour, day and week they belong.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from twistedkv.config.types import RetentionPolicy
from twistedkv.server.backup.names import Backup, BaseSnapshot, LogSegment, positions_of

MAX_FACTOR: Final = 2  # After a wrong clock, at most this many times the requested number of backups are kept.

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_WEEK_S: Final = 7 * _DAY_S
_MONDAY_S: Final = 4 * _DAY_S  # The first Monday of 1970.
_TRUSTED_AFTER_S: Final = 2 * _DAY_S


class RetentionDecision(NamedTuple):
    """Which snapshots in a backup store are deleted, and which are kept."""

    surplus: list[str]  # The names of the snapshots to delete.
    remaining: set[str]  # The plain names of all other snapshots, including those of other clusters.
    recent: set[str]  # The plain names of the snapshots that are kept together with the changes after them.


def select_snapshots(
    snapshots: Sequence[Backup], bases: Sequence[BaseSnapshot], newest: Backup, policy: RetentionPolicy
) -> RetentionDecision:
    """Apply ``policy`` to the series of ``newest``. Backups that come after it in the log stay, and do not count.

    Args:
        snapshots: all snapshots in the backup store, including incomplete ones.
        bases: the bases of the series.
    """
    of_cluster = [backup for backup in snapshots if backup.cluster == newest.cluster]
    abandoned = [backup for backup in of_cluster if not backup.is_complete and backup.taken_s < newest.taken_s - _DAY_S]
    of_series = [backup for backup in of_cluster if backup.is_complete and backup.series == newest.series]
    positions = positions_of([*of_series, newest], bases, unknown=_index_of(newest, bases))
    own = sorted((backup for backup in of_series if positions[backup] <= positions[newest]), key=positions.__getitem__)

    recent = {*_newest(own, policy.newest), *_newest(_last_of_each(own, _HOUR_S), policy.hours)}
    kept = set(recent)
    for period_s, count in ((_DAY_S, policy.days), (_WEEK_S, policy.weeks)):
        kept.update(_of_long_periods(own, period_s, count))
    outdated = [backup for backup in own if backup not in kept]

    surplus = [*abandoned, *outdated]
    remaining = {backup.plain_name for backup in set(snapshots).difference(surplus)}
    return RetentionDecision([backup.name for backup in surplus], remaining, {backup.plain_name for backup in recent})


def surplus_changes(names: Sequence[str], newest: Backup, decision: RetentionDecision) -> list[str]:
    """The bases of deleted snapshots, and the segments that lie before all recent snapshots.

    Args:
        names: all names in the folder of the series, ascending.
    """
    bases = bases_in(names)
    # Keep all bases from `newest` on, even without a known snapshot. Another member may have saved a new snapshot since
    # this one listed the snapshots.
    end = (_index_of(newest, bases), newest.name)
    earlier = [base for base in bases if (base.last, base.snapshot) < end]
    orphans = [base.name for base in earlier if base.plain_name not in decision.remaining]

    needed_after = min((base.last for base in bases if base.plain_name in decision.recent), default=0)
    old_segments = []
    for name in names:
        segment = LogSegment.named(name)
        if segment is not None and segment.last <= needed_after:
            old_segments.append(name)
    # The last old segment stays, so that members can tell how far the log has been shipped.
    return orphans + old_segments[:-1]


def bases_in(names: Sequence[str]) -> list[BaseSnapshot]:
    """The bases among the names in the folder of a series."""
    return [base for base in map(BaseSnapshot.named, names) if base is not None]


def _index_of(backup: Backup, bases: Sequence[BaseSnapshot]) -> int:
    return next((base.last for base in bases if base.plain_name == backup.plain_name), 0)


def _newest(backups: Sequence[Backup], count: int) -> list[Backup]:
    """Return the last ``count`` of ``backups``, which are in log order, plus any between them that do not count.

    A backup does not count if it is dated after one that follows it, because one of the two clocks was wrong. Otherwise
    the additional backups of a member with a wrong clock would displace the others.
    """
    kept: list[Backup] = []
    counted = 0
    earliest_s = math.inf
    for backup in reversed(backups):
        if counted == count or len(kept) == MAX_FACTOR * count:
            break
        kept.append(backup)
        if backup.taken_s <= earliest_s:
            earliest_s = backup.taken_s
            counted += 1
    return kept


def _of_long_periods(backups: Sequence[Backup], period_s: int, count: int) -> list[Backup]:
    """The last backup in each of ``count`` days or weeks.

    After a jump in the dates, the clock may be wrong. So the periods since the jump count only after _TRUSTED_AFTER_S.
    """
    if not count:
        return []
    trusted = len(backups)
    for number in reversed(range(1, len(backups))):
        if abs(backups[-1].taken_s - backups[number].taken_s) > _TRUSTED_AFTER_S:
            break
        if abs(backups[number].taken_s - backups[number - 1].taken_s) > period_s + _DAY_S:
            trusted = number
            break
    doubtful = _last_of_each(backups[trusted:], period_s)
    return [*_newest(_last_of_each(backups[:trusted], period_s), count), *doubtful]


def _last_of_each(backups: Sequence[Backup], period_s: int) -> list[Backup]:
    """The last backup in each period that has one. Both lists are in the order of the log."""
    last_ones = set({_period_of(backup, period_s): backup for backup in backups}.values())
    return [backup for backup in backups if backup in last_ones]


def _period_of(backup: Backup, period_s: int) -> float:
    return (backup.taken_s - _MONDAY_S) // period_s
