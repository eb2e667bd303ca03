"""``storage``: commands for the database of a member."""

import shlex
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import click

from twistedkv.cli.admin.snapshotfiles import file_errors, keyring_from, snapshot_input
from twistedkv.cli.arguments import (
    exact_arguments,
    key_options,
    log_in_storage_option,
    password_command_option,
    storage_option,
)
from twistedkv.cli.command import Group
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.memberoptions import (
    KEY_OPTIONS,
    STORAGE_OPTIONS,
    member_options,
    member_settings,
    show_taken_settings,
    with_member_login,
)
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.output import write_lines
from twistedkv.cli.signals import unwinding_on_signals
from twistedkv.cli.terminal import progress
from twistedkv.gocompat.sizes import size_text
from twistedkv.text.plurals import counted

# _repeated_if_aborted() pauses for these times before its retries.
PAUSES_S: Final = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)


@click.group(cls=Group)
def storage() -> None:
    """Copy and check databases, and import the data of etcd or kine."""


@storage.command("import", example="storage import /var/lib/etcd /var/lib/twistedkv")
@click.argument("arguments", nargs=-1, type=ANY_PATH, metavar="[ETCD-DATA-DIR|SNAPSHOT] TO")
@click.option(
    "--kine",
    metavar="URL",
    type=ANY_PATH,
    help="Import from k3s or kine: its --datastore-endpoint, or the path of state.db.",
)
@storage_option
@password_command_option
@log_in_storage_option
@key_options
@click.option(
    "--wal-dir",
    metavar="DIR",
    type=ANY_PATH,
    help="etcd's --wal-dir; for a snapshot, where to create the write-ahead log.",
)
@member_options(*KEY_OPTIONS, *STORAGE_OPTIONS)
def import_data(
    arguments: tuple[str, ...],
    kine: str | None,
    storage: str,
    storage_password_command: str,
    log_in_storage: bool,
    wal_dir: str | None,
    **keys: str,
) -> None:
    """Convert the data directory of a stopped etcd member (3.4 to 3.7) into the new data directory TO.

    Start twistedkv in TO with etcd's options, except --wal-dir. It replaces the etcd member in the cluster, with all
    keys, their history, leases and users. With etcd 3.4, import all members before you start any of them. The etcd data
    directory is not changed. A snapshot becomes a new cluster with one member; `snapshot restore` has more options.

    With --kine, the table of a stopped k3s becomes a new cluster with one member, with the same revisions. The command
    first watches the table for 11 seconds to make sure that k3s is stopped, and does not change it.
    """
    if kine is not None and len(arguments) != 1:
        raise CommandError("storage import --kine=URL needs one argument, TO", ExitStatus.BAD_ARGUMENTS)
    if kine is None and len(arguments) != 2:
        raise CommandError(
            "storage import needs an etcd data directory or a snapshot, and TO", ExitStatus.BAD_ARGUMENTS
        )
    source, target = arguments[0], Path(arguments[-1])
    origin: Path | str = Path(source)
    from twistedkv.app.data.offline import import_kine, import_member
    from twistedkv.app.restore.newmember import restore_member
    from twistedkv.app.restore.trustsources import trust_for
    from twistedkv.config.load import load_config
    from twistedkv.server.etcdfiles.saved import verify_checksum

    show_taken_settings()
    log = Path(wal_dir) if wal_dir else None
    with unwinding_on_signals(), file_errors(), progress("Importing") as report:
        config = load_config(
            {
                "data-dir": str(target),
                "storage": storage,
                "storage-password-command": storage_password_command,
                "log-in-storage": str(log_in_storage),
                **{name.replace("_", "-"): value for name, value in keys.items() if value},
            },
            {},
        )
        if kine is not None:
            origin = f"kine's data at revision {import_kine(config, kine, log, report):,}"
        elif Path(source).is_dir():
            import_member(config, Path(source), log, report)
        else:
            keyring = keyring_from(keys)
            with snapshot_input(source, keyring) as (path, authority):
                verify_checksum(path, report)
                trust = trust_for(config, path, authority, origin=None, ca=None)
                restore_member(config, path, log, keyring, bump_revision=0, progress=report, trust=trust)
    click.echo(f"Imported {origin} to {target}", err=True)


@storage.command(example="storage copy sqlite:////var/lib/twistedkv/twistedkv.db postgresql://kv@db.example/kv")
@exact_arguments("FROM TO", "storage copy needs the URLs of two databases, FROM and TO")
@click.option(
    "--data-dir",
    metavar="DIR",
    type=ANY_PATH,
    help="If FROM contains the write-ahead log, copy the log to this data directory.",
)
@click.option("--from-password-command", metavar="COMMAND", default="", help="Command that prints FROM's password.")
@click.option("--storage-password-command", metavar="COMMAND", default="", help="Command that prints TO's password.")
@key_options
@member_options(*KEY_OPTIONS)
def copy(
    source: str,
    target: str,
    data_dir: str | None,
    from_password_command: str,
    storage_password_command: str,
    **keys: str,
) -> None:
    """Copy a stopped member's data to another database.

    FROM and TO are URLs as for twistedkv's option --storage. TO must be empty, and may be another kind of database. The
    command verifies the copy, and does not change FROM. If the command fails or is killed, you can repeat it.

    Start the member with --storage=TO and its old data directory, which contains the write-ahead log. To
    move the log to a server, too, add --log-in-storage. If the log is in FROM, it is copied to TO as well, or to
    --data-dir, which moves a member back to its own disk. The log is copied last, and no member starts without it.

    A CA in FROM is not copied. Start the member with its old data directory, or copy pki from there. Otherwise the
    member creates a new CA, which your clients do not trust.

    A password for PostgreSQL can be in the URL, in PGPASSWORD or in ~/.pgpass. If the member's environment variables or
    --config-file specify the same database, the password is read from there.
    """
    from twistedkv.app.data.storagecopy import StorageLocation, copy_storage
    from twistedkv.app.data.urls import canonical_storage, shown_storage

    with file_errors(), progress("Copying", "revisions") as report:
        attempt = partial(
            copy_storage,
            StorageLocation(*with_member_login(source, from_password_command)),
            StorageLocation(*with_member_login(target, storage_password_command)),
            data_dir=Path(data_dir) if data_dir else None,
            keyring=keyring_from(keys),
            progress=report,
        )
        copied = _repeated_if_aborted(attempt)
    if copied.is_wal_in_target:
        log = "--log-in-storage"
    elif data_dir:
        log = shlex.quote(f"--data-dir={data_dir}")
    else:
        log = "its data directory"
    shown = shown_storage(target)
    option = shlex.quote(f"--storage={shown.url}")
    password = "" if shown.is_complete else " (add the password)"
    click.echo(f"The data is now in both databases. SHA-256: {copied.sha256}", err=True)
    own = member_settings().get("storage")
    if own is not None and canonical_storage(own.text) == canonical_storage(target):
        option, password = own.source, ""
    click.echo(f"Start the member with {log} and {option}{password}", err=True)


@storage.command(example="storage check sqlite:////var/lib/twistedkv/twistedkv.db")
@exact_arguments("URL", "storage check needs the URL of a database")
@password_command_option
@key_options
@member_options(*KEY_OPTIONS)
def check(url: str, storage_password_command: str, **keys: str) -> None:
    """Check a member's database, and suggest repairs.

    URL is the value of the member's option --storage. A write-ahead log in the database is checked, too. The database
    is not changed. With SQLite, PostgreSQL and MySQL, the member may be running.
    """
    from twistedkv.app.data.urls import open_backend, without_password
    from twistedkv.server.integrity.check import DatabaseSummary, check_database
    from twistedkv.server.integrity.faults import FaultCollector

    name = without_password(url)
    with file_errors(), progress("Checking", "revisions") as report:
        backend, keyring = open_backend(*with_member_login(url, storage_password_command)), keyring_from(keys)

        def attempt() -> tuple[DatabaseSummary | None, FaultCollector]:
            collector = FaultCollector()
            return check_database(name, backend, collector, report, keyring), collector

        summary, faults = _repeated_if_aborted(attempt)
    if faults.count:
        write_lines(faults.lines())
        raise CommandError(f"{name} has {counted(faults.count, 'fault')}")
    if summary is not None:
        write_lines(
            [
                f"{name} has no faults: {counted(summary.keys, 'key')} at revision {summary.revision:,}, "
                f"{summary.rows:,} changes, {size_text(summary.size_bytes)}"
            ]
        )


def _repeated_if_aborted[T](attempt: Callable[[], T]) -> T:
    """Call ``attempt``, and retry if the database server aborts its transaction, as Galera does during defragmentation.

    Raises:
        CommandError: every attempt was aborted.
    """
    from twistedkv.storage.backend import BackendError
    from twistedkv.storage.mysql.advice import is_aborted

    for pause_s in (0.0, *PAUSES_S):
        if pause_s:
            click.echo(f"The database server has ended the transaction; beginning again in {pause_s:g} s", err=True)
            time.sleep(pause_s)  # noqa: TID251  the command has no reactor
        try:
            return attempt()
        except BackendError as error:
            if not is_aborted(error):
                raise
    raise CommandError(
        "the database server has ended each attempt, because tables are being rebuilt or altered; repeat the command "
        "after the defragmentation or the change of the encryption key"
    )
