"""``snapshot``, ``hashkv`` and ``migrate``. All except ``snapshot save`` work on files or buckets.

Sources: etcd ``etcdctl/ctlv3/command/snapshot_command.go``, ``etcdutl/etcdutl/{snapshot,hashkv}_command.go``.
"""

import sys
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click
from click.core import ParameterSource

from twistedkv.cli.admin.restorepoints import list_windows, series_option, time_ms
from twistedkv.cli.admin.snapshotfiles import file_errors, input_stream, keyring_from, location_of, snapshot_input
from twistedkv.cli.arguments import (
    exact_arguments,
    ignored_timeout_option,
    key_options,
    log_in_storage_option,
    password_command_option,
    storage_option,
)
from twistedkv.cli.command import Command, Group, current_settings
from twistedkv.cli.failures import CommandError, ExitStatus, file_error
from twistedkv.cli.files import STREAM, is_device, open_output
from twistedkv.cli.memberoptions import (
    KEY_OPTIONS,
    STORAGE_OPTIONS,
    member_options,
    member_settings,
    show_taken_settings,
)
from twistedkv.cli.options import ANY_PATH, ByteCount, Duration, UserPath
from twistedkv.cli.output import UnquotedText, show, write_lines
from twistedkv.cli.session import run_connected
from twistedkv.cli.signals import unwinding_on_signals
from twistedkv.cli.terminal import progress
from twistedkv.config.types import BACKUP_KEEP, RetentionPolicy
from twistedkv.errors import KVError
from twistedkv.gocompat.sizes import size_text

if TYPE_CHECKING:
    from twistedkv.app.restore import BackupSource
    from twistedkv.client.transport.channel import Channel
    from twistedkv.client.transport.endpoints import Endpoint
    from twistedkv.pb.rpc_pb2 import ResponseHeader
    from twistedkv.server.backup.location import BackupLocation
    from twistedkv.storage.keyring import Keyring

# --initial-cluster and its token are not taken from the member's settings, because they describe the old cluster.
_MEMBER_OPTIONS = ("name", "data-dir", "wal-dir", "address", "initial-advertise-peer-urls")

_skip_hash_check_option = click.option(
    "--skip-hash-check", is_flag=True, help="Accept a file without a checksum, such as a stopped etcd's member/snap/db."
)

_ca_option = click.option(
    "--ca",
    metavar="DIR",
    type=UserPath(exists=True, file_okay=False, path_type=Path),
    help="Directory with the CA and its key, such as an old member's pki. Not needed for encrypted automatic backups.",
)


def _restore_point_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that pass ``at``, ``rev``, ``index`` and ``series`` to a command."""
    number = click.IntRange(1)
    for option in (
        series_option,
        click.option("--index", metavar="N", type=number, help="Restore to this Raft log index."),
        click.option("--rev", metavar="REVISION", type=number, help="Restore to this revision."),
        click.option(
            "--at", metavar="TIME", help='Restore to this time, such as "10 minutes ago" or 2026-12-17T14:00.'
        ),
    ):
        command = option(command)
    return command


@click.group(cls=Group)
def snapshot() -> None:
    """Save, list, inspect and restore snapshots.

    `tkv help backup` is the guide. The commands accept a file, a directory with backups, or s3://BUCKET/PREFIX. A URL
    that ends in .db or .gz names one snapshot, unless the bucket has no such object but has backups under that prefix.
    A slash at the end always means the prefix. Backups in a bucket are compressed with gzip. You can download a bucket
    to a directory, or upload a directory to a bucket.

    An input snapshot can be a gzip, bzip2, xz, zip or tar file, which is unpacked in TMPDIR. For other formats, use a
    pipe: `zstd -dc backup.db.zst | tkv snapshot status -`.
    """


@snapshot.command(example="snapshot save /backups --keep 24")
@exact_arguments("FILE", "snapshot save expects one argument <filename>")
@click.option(
    "--keep",
    metavar="N,…",
    callback=lambda context, parameter, text: text if text is None else _retention(text),
    help="Treat FILE as a directory: add a backup, and keep the newest N. 24,7d,4w also keeps days and weeks.",
)
@key_options
@member_options(*KEY_OPTIONS)
@unwinding_on_signals()
def save(file: str, keep: RetentionPolicy | None, **keys: str) -> None:
    """Save the data of a server to FILE, to s3://BUCKET/PREFIX, or to standard output if FILE is "-".

    FILE appears only when the snapshot is complete. With several --endpoints, saves the data of the most up-to-date
    server. With authentication, this requires the role root. The file contains all password hashes, so it is readable
    only by you. It never contains the CA; keep a copy of a member's pki directory, too.

    With a key, the snapshot is encrypted. If the server encrypts its data, the key is required, unless you ask for
    plaintext with an empty --encryption-key-file= on the command line.

    With --keep, the file is named like an automatic backup, and older backups of this cluster are deleted, including
    automatic ones. 24,48h,7d,4w keeps the newest 24, and the last one of each of 48 hours, 7 days and 4 weeks. Days and
    weeks are in UTC, a week ends on Sunday, and periods without a backup do not count. Backups of etcd have no series,
    so give each etcd cluster its own directory.
    """
    if file == STREAM and sys.stdout.isatty():
        raise CommandError("a snapshot is binary data; write it to a file or a pipe", ExitStatus.BAD_ARGUMENTS)
    with file_errors(ExitStatus.INTERRUPTED):
        location = location_of(file, wants_store=keep is not None)
    is_store = location is not None and location.is_whole_store
    if keep is not None and not is_store:
        raise CommandError(f"--keep requires a directory, and {file} is none", ExitStatus.BAD_ARGUMENTS)
    if keep is None and file != STREAM and Path(file).is_dir():
        advice = f"add --keep N to keep the newest N backups there, or name a file, such as {Path(file) / 'backup.db'}"
        # etcdctl exits with this status.
        raise CommandError(f"{file} is a directory", ExitStatus.INTERRUPTED, hint=advice)
    keyring = keyring_from(keys)
    source = click.get_current_context().get_parameter_source("encryption_key_file")
    lacks_key = keyring is None and source is not ParameterSource.COMMANDLINE
    try:
        if location is None:
            _save_to_file(file, keyring, lacks_key)
        else:
            _save_to_location(location, keep, keyring, lacks_key)
    except BrokenPipeError:  # The reader of standard output has exited.
        raise
    except OSError as error:
        text = f"could not write {file} ({file_error(error)})"
        if error.filename is not None and keep is None:  # etcdctl prints this text.
            text = f"could not open {file}.part (open {file}.part: {str(error.strerror).lower()})"
        raise CommandError(text, ExitStatus.INTERRUPTED) from error
    except KVError as error:
        raise CommandError(error.text, ExitStatus.INTERRUPTED) from error


def _retention(text: str) -> RetentionPolicy:
    try:
        return BACKUP_KEEP.parse(text)
    except ValueError:
        raise click.BadParameter(f"expected {BACKUP_KEEP.expected}") from None


def _save_to_file(name: str, keyring: Keyring | None, lacks_key: bool) -> None:
    with open_output(name) as output:
        if keyring is None:
            version = run_connected(lambda channel: _save_newest(channel, output, lacks_key))
        else:
            from twistedkv.server.backup.manual import save_encrypted, temporary_snapshot

            with temporary_snapshot(None, keyring) as file:
                version = run_connected(lambda channel: _save_newest(channel, file, lacks_key))
                save_encrypted(file, output, keyring)
    if name != STREAM and not is_device(Path(name)):  # /dev/stdout must contain only the data.
        _show_saved(name, version)


def _save_to_location(
    location: BackupLocation, keep: RetentionPolicy | None, keyring: Keyring | None, lacks_key: bool
) -> None:
    from twistedkv.admin.servers import get_status
    from twistedkv.server.backup.archive import BackupArchive
    from twistedkv.server.backup.manual import DownloadedSnapshot, save_to_store, temporary_snapshot
    from twistedkv.server.backup.store import BackupError

    async def download(channel: Channel) -> tuple[ResponseHeader, str]:
        async with channel.only(await _choose_server(channel)) as server_channel:
            status = await get_status(server_channel)
            return status.header, await _download(server_channel, file, lacks_key)

    archive = BackupArchive(location.store, keyring)
    # The series is known only once the snapshot is complete, so the snapshot goes to a temporary file first.
    with temporary_snapshot(location.store, keyring) as file:
        began_s = datetime.now(UTC).timestamp()
        header, version = run_connected(download)
        done_s = datetime.now(UTC).timestamp()
        file.flush()
        downloaded = DownloadedSnapshot(file, header.member_id, header.cluster_id, began_s, done_s)
        with file_errors(ExitStatus.INTERRUPTED):
            backup = save_to_store(archive, downloaded, location.name)
    _show_saved(f"{location.store}/{backup.name}", version)
    if keep is not None:
        try:
            archive.prune(backup, keep)
        except BackupError as error:
            raise CommandError(f"the snapshot was saved, but cleaning up failed ({error})") from error


def _show_saved(name: str, version: str) -> None:
    lines = [f"Snapshot saved at {name}"]
    if version:
        lines.append(f"Server version {version}")
    write_lines(lines)


async def _save_newest(channel: Channel, file: IO[bytes], lacks_key: bool) -> str:
    """Write a snapshot of the server with the newest data to ``file``, and return the server's version."""
    async with channel.only(await _choose_server(channel)) as server_channel:
        return await _download(server_channel, file, lacks_key)


async def _choose_server(channel: Channel) -> Endpoint:
    """The only endpoint, or the one with the newest data."""
    from twistedkv.cli.admin.servers import newest_server

    endpoint, *others = channel.known_endpoints
    if others:
        endpoint = await newest_server(channel)
        click.echo(f"Saving the data of {endpoint}", err=True)
    # Sync the member list explicitly, because a nightly backup makes no call on this channel.
    channel.auto_sync.start()
    return endpoint


async def _download(server_channel: Channel, file: IO[bytes], lacks_key: bool) -> str:
    """Write a snapshot of this server to ``file``, and return the server's version."""
    from twistedkv.client import methods
    from twistedkv.client.kv.snapshots import check_unencrypted, checked_chunks

    if lacks_key:  # The user has neither given a key nor asked for plaintext.
        await check_unencrypted(server_channel)
    version, done = "", 0
    stream = await server_channel.stream(methods.SNAPSHOT)
    if "command_timeout" in current_settings().given:
        server_channel.reactor.callLater(current_settings().command_timeout, stream.cancel)
    with progress("Saving") as report:
        async for response in checked_chunks(stream):
            file.write(response.blob)
            version = response.version
            done += len(response.blob)
            report(done, done + response.remaining_bytes)
    return version


snapshot.add_command(list_windows)


@snapshot.command("status", example="snapshot status backup.db -w table")
@exact_arguments("FILE", "snapshot status requires exactly one argument")
@_skip_hash_check_option
@ignored_timeout_option
@series_option
@key_options
@member_options(*KEY_OPTIONS)
@unwinding_on_signals()
def snapshot_status(file: str, series: str, skip_hash_check: bool, **keys: str) -> None:
    """Verify that a snapshot can be restored, and show its hash, revision, number of keys, size and version.

    If FILE is a directory or s3://BUCKET/PREFIX, this checks the newest snapshot there. `snapshot verify` also checks
    the changes and the CA.
    """
    from twistedkv.server.etcdfiles.saved import snapshot_status, verify_checksum
    from twistedkv.server.snapshot.load import open_etcd_file
    from twistedkv.server.snapshot.memberdata import try_restore

    with file_errors(), snapshot_input(file, keyring_from(keys), series) as fetched, progress("Reading") as report:
        if not skip_hash_check:
            verify_checksum(fetched.path, report)
        with open_etcd_file(fetched.path) as opened:
            found = snapshot_status(opened, report)
            try_restore(opened, report)
    _show_row(
        ("hash", "hash", "Hash", found.hash, f"{found.hash:x}"),
        ("revision", "revision", "Revision", found.revision, str(found.revision)),
        ("total keys", "totalKey", "Keys", found.keys, str(found.keys)),
        ("total size", "totalSize", "Size", found.size_bytes, size_text(found.size_bytes)),
        ("version", "version", "Version", UnquotedText(found.version), found.version),
    )


@snapshot.command()
@exact_arguments("FILE", "snapshot restore requires exactly one argument")
@_restore_point_options
@click.option(
    "--data-dir", metavar="DIR", type=ANY_PATH, default="", help="Data directory to create.  [default: NAME.twistedkv]"
)
@click.option(
    "--wal-dir", metavar="DIR", type=ANY_PATH, help="Directory for the write-ahead log. [default: the data directory]"
)
@storage_option
@password_command_option
@log_in_storage_option
@click.option("--name", default="default", show_default=True, help="Name of the member.")
@click.option("--address", metavar="HOST", default="", help="IP address or host name of the member's machine.")
@_ca_option
@click.option("--initial-cluster", metavar="NAME=URL,…", default="", help="All members of the new cluster.")
@click.option(
    "--none-started",
    is_flag=True,
    help="Confirm that no member starts until all are restored, so that revocations from later series apply.",
)
@click.option(
    "--initial-cluster-token", metavar="TEXT", default="etcd-cluster", show_default=True, help="Token of the cluster."
)
@click.option("--initial-advertise-peer-urls", metavar="URL,…", default="", help="Peer URLs of the member.")
@_skip_hash_check_option
@click.option("--bump-revision", metavar="N", type=click.IntRange(0), help="Add N to the revision; 0 to copy exactly.")
@click.option("--mark-compacted", is_flag=True, help="Implied, unless --bump-revision is 0.")
@click.option(
    "--initial-memory-map-size",
    type=ByteCount(clamp=True),
    help="Ignored; the database is not memory-mapped.",
)
@ignored_timeout_option
@key_options
@member_options(*KEY_OPTIONS, *STORAGE_OPTIONS, *_MEMBER_OPTIONS)
@unwinding_on_signals()
def restore(
    file: str,
    at: str | None,
    rev: int | None,
    index: int | None,
    series: str,
    ca: Path | None,
    none_started: bool,
    log_in_storage: bool,
    skip_hash_check: bool,
    bump_revision: int | None,
    mark_compacted: bool,
    initial_memory_map_size: int | None,
    **flags: str,
) -> None:
    """Create the first member of a new cluster from backups, and print the command that starts it.

    If FILE is a directory with backups or s3://BUCKET/PREFIX, this restores the latest point in time, or the one that
    you choose, with the latest CA and all certificate revocations. This needs space for two copies of the database in
    TMPDIR. Times refer to the members' clocks. FILE can also be a single snapshot, which does not include later
    revocations.

    Restores keys, leases, users and v2 keys. The TTL of each lease is reset, but a v2 key keeps its expiry time. So
    that clients reload, the revision and the v2 index are raised by 1000000000, and the history stays in the backup.
    If you restore a file again after clients have used the first restore, pass --bump-revision=2000000000.

    Options that you do not specify are read from the member's environment variables and --config-file, except
    --initial-cluster and its token. To restore a separate copy alongside that member, override them, as in
    --storage="".

    --ca must contain the cluster's current CA. The member gets the CA's key, and the keys listed in the file `revoked`
    there stay revoked. The command rejects a data directory whose pki directory contains a different CA.

    Restore into an empty data directory and database. A restore that fails or is interrupted leaves no files. After
    SIGKILL or a power failure, run it again before you start the member, and delete twistedkv-* in TMPDIR.

    Invite the other members, or run this command for each of them with the same release, FILE, --ca and
    --initial-cluster, and with the --series and --index that the first restore prints. Members with different
    revisions, CAs or revocations reject each other. A new --initial-cluster-token keeps the old members out. Without
    --ca, a restore from a file does not revoke their keys. If a cluster that was restored earlier has backups in the
    same location, its revocations apply and its revisions are exceeded; several members need --none-started for that.

    \b
    Examples:
      tkv snapshot restore backup.db --data-dir data
      tkv snapshot restore backups --at "10 minutes ago" --ca saved-pki
      tkv snapshot restore s3://backups/kv --encryption-key-file keys
    """
    if mark_compacted and bump_revision == 0:
        raise CommandError("--mark-compacted cannot be used with --bump-revision=0", ExitStatus.BAD_ARGUMENTS)
    source = _backup_source(file, at, rev, index, series)
    from twistedkv.app.restore import RestoreRequest
    from twistedkv.cli.admin.restoreoutput import restore_and_report

    show_taken_settings()
    if not flags["initial_cluster"] and (old := member_settings().get("initial-cluster")):
        click.echo(f"Ignoring {old.source}: without --initial-cluster, the new cluster has one member", err=True)
    options = {name.replace("_", "-"): value for name, value in flags.items() if value}
    options |= {"allow-plaintext": "true", "log-in-storage": str(log_in_storage)}
    source = replace(source, keyring=keyring_from(flags), ca=ca, check_hash=not skip_hash_check)
    with file_errors():
        restore_and_report(RestoreRequest(source, options, bump_revision, has_none_started=none_started))


@snapshot.command(example="snapshot verify s3://backups/kv --encryption-key-file keys")
@exact_arguments("LOCATION", "snapshot verify requires a directory, s3://BUCKET/PREFIX or a file")
@_restore_point_options
@_ca_option
@click.option("--max-age", "max_age_s", type=Duration(), help="Fail if the newest backup is older, such as 2h or 1d.")
@ignored_timeout_option
@key_options
@member_options(*KEY_OPTIONS)
@unwinding_on_signals()
def verify(
    location: str,
    at: str | None,
    rev: int | None,
    index: int | None,
    series: str,
    ca: Path | None,
    max_age_s: float | None = None,
    **keys: str,
) -> None:
    """Verify a backup with a test restore, and report what it contains.

    This restores a member in TMPDIR, loads its data as at startup, and then deletes it. It does not change LOCATION. It
    fails if a restore with the same options would fail, and reports what would happen to the CA.

    With --max-age, it also fails if backups have stopped. An idle cluster writes a backup only once per --backup-every,
    so allow more than that. The age of a single snapshot is the time in its name, or else the file's modification time.
    """
    if max_age_s is not None and (at is not None or rev or index):
        raise CommandError("--max-age cannot be used with --at, --rev or --index", ExitStatus.BAD_ARGUMENTS)
    source = _backup_source(location, at, rev, index, series)
    from twistedkv.cli.admin.restoreoutput import verify_and_report

    with file_errors():
        verify_and_report(replace(source, keyring=keyring_from(keys), ca=ca), max_age_s)


def _backup_source(name: str, at: str | None, rev: int | None, index: int | None, series: str) -> BackupSource:
    """The backup location, and the restore point that the options ask for."""
    if sum(option is not None for option in (at, rev, index)) > 1:
        raise CommandError("use only one of --at, --rev and --index", ExitStatus.BAD_ARGUMENTS)
    wants_point = at is not None or bool(rev or index or series)
    with file_errors():
        location = location_of(name, wants_store=wants_point)
    if wants_point and not (location is not None and location.is_whole_store):
        text = f"--at, --rev, --index and --series require a directory or s3://BUCKET/PREFIX, and {name} is none"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    from twistedkv.app.restore import BackupSource
    from twistedkv.server.backup.windows import RestoreTarget

    target = RestoreTarget(time_ms=None if at is None else time_ms(at), revision=rev, last=index)
    return BackupSource(name=name, location=location, stream=input_stream(name), target=target, series=series)


@click.command(cls=Command, example="hashkv backup.db")
@exact_arguments("FILE", "accepts 1 arg(s), received {}", ExitStatus.ERROR)
@click.option("--rev", metavar="REVISION", type=int, default=0, help="Last revision to hash.  [default: all]")
@ignored_timeout_option
@series_option
@key_options
@member_options(*KEY_OPTIONS)
def hashkv(file: str, rev: int, series: str, **keys: str) -> None:
    """Print the hash of the keys and their history in a snapshot, for comparison with other members.

    It is the hash that `endpoint hashkv` prints for the same revision. Unlike `etcdutl hashkv`, this does not change
    the file.
    """
    from twistedkv.server.etcdfiles.saved import hash_kv_of
    from twistedkv.server.snapshot.load import open_etcd_file

    with (
        file_errors(),
        snapshot_input(file, keyring_from(keys), series) as fetched,
        open_etcd_file(fetched.path) as opened,
    ):
        found = hash_kv_of(opened, rev)
    _show_row(
        ("hash", "hash", "Hash", found.hash, str(found.hash)),
        ("hash revision", "hashRevision", "Hash revision", found.revision, str(found.revision)),
        ("compact revision", "compactRevision", "Compact revision", found.compacted, str(found.compacted)),
    )


@click.command(cls=Command)
@click.option("--data-dir", metavar="DIR", type=ANY_PATH, help="Ignored.")
@click.option("--target-version", metavar="X.Y", help="Ignored.")
@click.option("--force", is_flag=True, help="Ignored.")
@ignored_timeout_option
def migrate(**ignored: object) -> None:
    """Does nothing; kept for scripts written for etcdutl.

    After an upgrade, a member migrates its data automatically when it first starts. To roll back, see `tkv help
    upgrading`.
    """
    write_lines(["Nothing to migrate: after an upgrade, a member updates its data itself at its first start."])


def _show_row(*columns: tuple[str, str, str, object, str]) -> None:
    """Print one row. A column has a title, its names in the formats "json" and "fields", a value, and its text."""
    titles, names, fields, values, texts = zip(*columns, strict=True)
    value = dict(zip(names, values, strict=True))
    show(None, [", ".join(texts)], value, zip(fields, values, strict=True), (titles, [texts]))
