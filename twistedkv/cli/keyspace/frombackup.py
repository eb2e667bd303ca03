"""Reads the keys for ``revert --from-backup``, and explains why that has failed. This module is slow to import."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import click

from twistedkv.app.restore import BackupSource
from twistedkv.app.restore.savedkeys import NotSavedError, SavedKeys, read_saved_keys
from twistedkv.cli.admin.restorepoints import asking_if_ambiguous
from twistedkv.cli.admin.snapshotfiles import file_errors, keyring_from
from twistedkv.cli.failures import CommandError, ExitStatus, is_root
from twistedkv.cli.keyspace.revisions import Point
from twistedkv.cli.signals import unwinding_on_signals
from twistedkv.cli.terminal import progress
from twistedkv.server.backup.location import locate
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget


def read_backup(
    name: str, point: Point, key: bytes, *, is_prefix: bool, cluster_id: int, series: str, keys: Mapping[str, str]
) -> SavedKeys:
    """Read a key or a prefix from the backups or the snapshot ``name``, and print the warnings. Blocks.

    Args:
        keys: the options of :func:`~twistedkv.cli.arguments.key_options`.
    """

    def attempt(target: RestoreTarget, series: str) -> SavedKeys:
        source = BackupSource(name=name, location=location, target=target, series=series, keyring=keyring)
        with progress("Reading") as report:
            return read_saved_keys(source, key, is_prefix=is_prefix, cluster_id=cluster_id, progress=report)

    with unwinding_on_signals(), file_errors(), _with_hints(name):
        keyring = keyring_from(keys)
        location = locate(name, wants_store=bool(series))
        if series and not (location and location.is_whole_store):
            text = f"--series requires a directory or s3://BUCKET/PREFIX, not {name}"
            raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
        saved = asking_if_ambiguous(attempt, _target(point), series)
    for warning in saved.state.warnings:
        click.echo(f"Warning: {warning}.", err=True)
    return saved


def _target(point: Point) -> RestoreTarget:
    """Convert a revision or a time to a restore target.

    As in the server's history, revision 0 means the latest revision, and a time includes all changes of its second.
    """
    if isinstance(point, int):
        return RestoreTarget(revision=point or None)
    return RestoreTarget(time_ms=int(point.timestamp()) * 1000 + 999)


@contextmanager
def _with_hints(name: str) -> Iterator[None]:
    """Replace the advice that is meant for a member or for ``snapshot restore``."""
    try:
        yield
    except NotSavedError as error:
        nearest = " or ".join(str(state) for state in error.nearest if state.revision > 1)  # Revision 1 has no keys.
        hint = f"the nearest state that --to can name is {nearest}" if nearest else "`tkv snapshot list` has the times"
        raise CommandError(str(error), hint=hint) from None
    except BackupError as error:
        if isinstance(error.__cause__, PermissionError):
            hint = "only the member's user can read its backups; run this command as that user"
            hint += ", because a file server may not trust root (root_squash)" if is_root() else ", or with sudo"
            raise CommandError(f"cannot read {name}: permission denied", hint=hint) from None
        if "--index" in str(error):
            hint = "--index is an option of `tkv snapshot restore`; here, pass a revision to --to"
            raise CommandError(str(error), hint=hint) from None
        raise
