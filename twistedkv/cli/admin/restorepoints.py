"""Lists the points in time that can be restored (``snapshot list``), and asks the user to choose among them."""

import sys
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from twistedkv.cli.arguments import exact_arguments, ignored_timeout_option
from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.memberoptions import use_installed_member
from twistedkv.cli.output import show
from twistedkv.cli.terminal import prompting

if TYPE_CHECKING:
    from twistedkv.server.backup.location import BackupLocation
    from twistedkv.server.backup.restoreplan import AmbiguousError, RestoreCandidate
    from twistedkv.server.backup.store import BackupStore
    from twistedkv.server.backup.windows import RestoreTarget


series_option = click.option(
    "--series", metavar="ID", default="", help="Series to use, if the backup location has several."
)


@click.command("list", cls=Command, example="snapshot list s3://backups/kv -w table")
@exact_arguments("LOCATION", "snapshot list requires a directory or s3://BUCKET/PREFIX")
@ignored_timeout_option
def list_windows(location: str) -> None:
    """Show the time ranges that can be restored from a backup location.

    LOCATION is a directory or s3://BUCKET/PREFIX. You can restore any point in time within a range. The list shows
    gaps, but not corruption; use `snapshot verify` to detect that.

    A series is a random ID that all members of a cluster share. A restored cluster starts a new series, and so does a
    cluster whose history was rolled back, for example by --force-new-cluster on a member that was behind. A snapshot is
    named twistedkv-TIME-rREVISION-MEMBER-CLUSTER-SERIES.db, with the time in UTC, so the names sort by time.
    """
    from twistedkv.server.backup.archive import BackupArchive, open_store
    from twistedkv.server.backup.store import BackupError
    from twistedkv.server.backup.windows import recovery_windows

    use_installed_member()
    with as_command_error(BackupError):
        archive = BackupArchive(open_store(location), keyring=None)  # Listing the backups needs no key.
        windows = recovery_windows(archive)
    if not windows:
        raise CommandError(f"{location} has no backups", hint="check the name: it is the members' --backup-dir")
    rows, values = [], []
    for window in windows:
        rows.append(
            [window.series, str(window.start), str(window.end), str(len(window.snapshots) or "none: follows a gap")]
        )
        ends = {
            name: {"timeMs": point.time_ms, "revision": point.revision, "index": point.last}
            for name, point in (("from", window.start), ("to", window.end))
        }
        values.append({"series": window.series, **ends, "snapshots": [base.backup.name for base in window.snapshots]})
    lines = ["series {}: {} to {}, snapshots: {}".format(*row) for row in rows]
    show(None, lines, values, table=(("series", "from", "to", "snapshots"), rows))


# --- asking --------------------------------------------------------------------------------------------------


def time_ms(text: str) -> int:
    """The value of ``--at``, in ms since 1970."""
    from twistedkv.keyspace.timeparse import parse_time

    try:
        return int(parse_time(text, datetime.now(UTC)).timestamp() * 1000)
    except ValueError as error:
        raise CommandError(f"--at: {error}", ExitStatus.BAD_ARGUMENTS) from None


def newest_location(store: BackupStore, series: str) -> BackupLocation:
    """The newest snapshot in a backup store. Asks for the series as :func:`asking_if_ambiguous` does."""
    from twistedkv.server.backup.archive import BackupArchive
    from twistedkv.server.backup.location import BackupLocation
    from twistedkv.server.backup.restoreplan import newest_snapshot
    from twistedkv.server.backup.windows import RestoreTarget

    archive = BackupArchive(store, keyring=None)  # Listing the backups needs no key.
    newest = asking_if_ambiguous(lambda _, chosen: newest_snapshot(archive, chosen), RestoreTarget(), series)
    return BackupLocation(store, newest.name)


def asking_if_ambiguous[Result](
    attempt: Callable[[RestoreTarget, str], Result], target: RestoreTarget, series: str
) -> Result:
    """Call ``attempt``. If several targets or series could be meant, ask the user, and call it again.

    Without a terminal, it fails with a list of the choices.
    """
    from twistedkv.server.backup.restoreplan import AmbiguousError

    while True:  # A second question may follow, because the time can occur twice in the chosen series.
        try:
            return attempt(target, series)
        except AmbiguousError as error:
            if not _can_ask():
                raise
            candidate = _ask(error)
            target, series = candidate.target, candidate.series


def _can_ask() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def _ask(error: AmbiguousError) -> RestoreCandidate:
    click.echo(f"{error.reason}:", err=True)
    for number, candidate in enumerate(error.candidates, 1):
        click.echo(f"  {number}) {candidate.options}: {candidate.description}", err=True)
    with prompting():
        answer: int = click.prompt("Which one", type=click.IntRange(1, len(error.candidates)), err=True)
    return error.candidates[answer - 1]
