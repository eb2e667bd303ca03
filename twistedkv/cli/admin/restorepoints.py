"""``snapshot list``, and how the other commands for snapshots ask for a moment and describe it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import click

from twistedkv.cli.arguments import exact_arguments, ignored_timeout_option
from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, Status, as_command_error
from twistedkv.cli.output import show
from twistedkv.cli.terminal import prompting

if TYPE_CHECKING:
    from twistedkv.server.backup.archive import Archive
    from twistedkv.server.backup.location import Location
    from twistedkv.server.backup.place import Place
    from twistedkv.server.backup.replay import Restored
    from twistedkv.server.backup.restoreplan import AmbiguousError, Choice
    from twistedkv.server.backup.spans import Target

_MAX_SKEW_S: Final = 5  # a backup that is dated further ahead than this shows a wrong clock

series_option = click.option(
    "--series", metavar="ID", default="", help="Series to use, if the backup location has several."
)


@click.command("list", cls=Command, example="snapshot list s3://backups/kv -w table")
@exact_arguments("LOCATION", "snapshot list requires a directory or s3://BUCKET/PREFIX")
@ignored_timeout_option
def list_spans(place: str) -> None:
    """Show the time ranges that can be restored from a backup location.

    LOCATION is a directory or s3://BUCKET/PREFIX. You can restore any point in time within a range. The list shows
    gaps, but not corruption; use `snapshot verify` to detect that.

    A series is a random ID that all members of a cluster share. A restored cluster starts a new series, and so does a
    cluster whose history was rolled back, for example by --force-new-cluster on a member that was behind. A snapshot is
    named twistedkv-TIME-rREVISION-MEMBER-CLUSTER-SERIES.db, with the time in UTC, so the names sort by time.
    """
    from twistedkv.server.backup.archive import Archive, place_at
    from twistedkv.server.backup.place import BackupError
    from twistedkv.server.backup.spans import spans_of

    with as_command_error(BackupError):
        spans = spans_of(Archive(place_at(place), keyring=None))  # listing the backups needs no key
    if not spans:
        raise CommandError(f"{place} has no backups", hint="check the name: it is the members' --backup-dir")
    rows, values = [], []
    for span in spans:
        rows.append([span.series, str(span.start), str(span.end), str(len(span.snapshots) or "none: follows a gap")])
        ends = {
            name: {"timeMs": moment.time_ms, "revision": moment.revision, "index": moment.last}
            for name, moment in (("from", span.start), ("to", span.end))
        }
        values.append({"series": span.series, **ends, "snapshots": [each.backup.name for each in span.snapshots]})
    lines = ["series {}: {} to {}, snapshots: {}".format(*row) for row in rows]
    show(None, lines, values, table=(("series", "from", "to", "snapshots"), rows))


# --- asking --------------------------------------------------------------------------------------------------


def time_ms(text: str) -> int:
    """The value of ``--at``, in ms since 1970."""
    from twistedkv.keyspace.timeparse import parse_time

    try:
        return int(parse_time(text, datetime.now(UTC)).timestamp() * 1000)
    except ValueError as error:
        raise CommandError(f"--at: {error}", Status.BAD_ARGUMENTS) from None


def settled(archive: Archive, target: Target, series: str) -> tuple[Target, str]:
    """The target and the series to restore. On a terminal, this asks the user if several could be meant.

    Without a terminal, it returns its arguments, and the restore fails with a list of the choices.
    """
    from twistedkv.server.backup.restoreplan import choose

    return _asking(lambda *request: choose(archive, *request), target, series)


def newest_location(place: Place, series: str) -> Location:
    """The newest snapshot in a place. Asks for the series as :func:`settled` does."""
    from twistedkv.server.backup.archive import Archive
    from twistedkv.server.backup.location import Location
    from twistedkv.server.backup.restoreplan import newest_snapshot
    from twistedkv.server.backup.spans import Target

    archive = Archive(place, keyring=None)  # listing the backups needs no key
    _, series = _asking(lambda _, chosen: newest_snapshot(archive, chosen), Target(), series)
    return Location(place, newest_snapshot(archive, series).name)


def _asking(attempt: Callable[[Target, str], object], target: Target, series: str) -> tuple[Target, str]:
    from twistedkv.server.backup.restoreplan import AmbiguousError

    while _can_ask():  # the chosen series may have the time twice
        try:
            attempt(target, series)
            break
        except AmbiguousError as error:
            choice = _ask(error)
            target, series = choice.target, choice.series
    return target, series


def _can_ask() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def _ask(error: AmbiguousError) -> Choice:
    click.echo(f"{error.reason}:", err=True)
    for number, choice in enumerate(error.choices, 1):
        click.echo(f"  {number}) {choice.options}: {choice.description}", err=True)
    with prompting():
        answer: int = click.prompt("Which one", type=click.IntRange(1, len(error.choices)), err=True)
    return error.choices[answer - 1]


# --- describing ----------------------------------------------------------------------------------------------


def show_moment(restored: Restored) -> None:
    """Say which moment was restored, how far that is from the requested one, and what else the place has."""
    same = f"--series {restored.series} {restored.moment.option}"
    lines = [f"The data is as of {restored.moment}, {_distance(restored)}. For other members, use: {same}"]
    if restored.requested_ms is not None:
        lines.append(_what_follows(restored))
    if restored.has_clock_step:
        lines.append("A member's clock was set back during this series, so its times may be wrong. Check the data.")
    lines += [
        f"The backup location also has another series: --series {each.series}: {each}" for each in restored.others
    ]
    click.echo("\n".join(lines), err=True)


def _what_follows(restored: Restored) -> str:
    """Whether anything may have happened between the restored moment and the requested time."""
    from twistedkv.server.backup.spans import time_text

    if restored.next_ms is None:
        return "The backups end there: either nothing was changed later, or the changes have not arrived."
    if restored.is_vague:
        return "The next changes were shipped after a restart, without their exact times; --rev can restore them."
    text = f"The next change is dated {time_text(restored.next_ms)}"
    if restored.next_ms / 1000 > datetime.now(UTC).timestamp() + _MAX_SKEW_S:
        return f"{text}. That is in the future, so a clock is wrong, and the change may be earlier; see --rev."
    return f"{text}."


def _distance(restored: Restored) -> str:
    from twistedkv.admin.ages import age_text

    reached_s = restored.moment.time_ms / 1000
    if restored.requested_ms is not None:
        return f"{age_text(restored.requested_ms / 1000 - reached_s)} before the requested time"
    age_s = datetime.now(UTC).timestamp() - reached_s
    if age_s < -_MAX_SKEW_S:
        return f"{age_text(-age_s)} ahead of this machine's clock, so one of the clocks is wrong"
    return f"{age_text(age_s)} ago"
