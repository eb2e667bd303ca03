"""Carries out ``snapshot restore`` and ``snapshot verify``, and tells the operator what has come back.

:mod:`twistedkv.cli.admin.snapshot` has their options, and converts the errors.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from twistedkv.admin.ages import age_text
from twistedkv.app.data.offline import check_can_restore, count_keys, restore_member
from twistedkv.app.data.urls import shown_storage
from twistedkv.app.restore.trustplan import ROOT_DAYS, Outcome, RestoredTrust, names_of
from twistedkv.app.restore.trustsources import Origin, trust_for
from twistedkv.cli.admin.restorepoints import settled, show_moment
from twistedkv.cli.failures import CommandError
from twistedkv.cli.memberoptions import config_file, member_settings, taken_settings
from twistedkv.cli.output import write_lines
from twistedkv.cli.terminal import progress
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.server.backup.archive import Archive, Fetched
from twistedkv.server.backup.bucket import SCHEME
from twistedkv.server.backup.location import Location
from twistedkv.server.backup.names import Backup
from twistedkv.server.backup.replay import Rebuilt, Restored, rebuilt
from twistedkv.server.backup.spans import Span, Target, spans_of
from twistedkv.server.etcdfiles.saved import verify_checksum
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.files import WAL

_WITHOUT_CA: Final = (
    "Restore into an empty data directory with --ca and a copy of an old member's pki directory. Otherwise the member "
    "creates a new CA, and every client needs a new invitation. If you bring certificates yourself, nothing is renewed "
    "until you run `tkv certs adopt`."
)
_OUTCOMES: Final = {
    Outcome.RESTORED: "The CA {was} restored: {names}. Clients keep their certificates. Revoked keys: {revoked}.",
    Outcome.UNCHECKED: "The member gets the CA {names}. The backup does not name it, so check that your clients trust "
    "it. Revoked keys: {revoked}.",
    Outcome.WITHOUT_KEY: "Warning: {pki} lacks the CA's key. Nothing is renewed, and no one can be invited, until you "
    "run `tkv certs adopt`.",
    Outcome.OTHER: "Warning: the member keeps the CA in {pki}, but clients trust {names}. To let them connect, move "
    "that directory away, and restore again with --ca and a copy of an old member's pki directory.",
    Outcome.MISSING: "Warning: the backup lacks the key of the cluster's CA, {names}. " + _WITHOUT_CA,
    Outcome.UNKNOWN: "This backup has no CA, so the member creates a new one, unless you bring certificates or use "
    "plaintext. If clients are to keep their certificates, restore with --ca and a copy of an old member's pki "
    "directory.",
}
_ONLY_FILE: Final = (
    "Warning: a single snapshot lacks later revocations, and a later CA. To get them, restore from the directory or "
    "bucket of the automatic backups, or add --ca with the latest copy of a member's pki directory."
)
_COPIED_OPTIONS: Final = (  # from the restore to the command that starts the member
    *("address", "wal-dir", "storage-password-command"),
    *("encryption-key-file", "encryption-key-command"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What is to be restored."""

    name: str  # of the place or the snapshot, as it was given
    location: Location | None
    open_single: Callable[[], AbstractContextManager[Fetched]]  # if the name is not that of a whole place
    check_hash: bool  # of a single snapshot
    target: Target
    series: str
    keyring: Keyring | None
    ca: Path | None
    has_none_started: bool = False  # of the other members of the new cluster


@dataclass(frozen=True, slots=True)
class _Result:
    config: Config
    restored: Restored | None  # None for a single snapshot
    trust: RestoredTrust
    highest_revision: int  # of all series in the place
    newest_s: float  # the last time that the restored series can bring back; 0 for a single snapshot


def restore_and_report(request: Request, options: Mapping[str, str], bump_revision: int) -> None:
    """Create a member with these options, which are by flag."""
    result = _restore(request, options, bump_revision=bump_revision, is_rehearsal=False)
    config = result.config
    _show_restored(request.name, config, options.get("wal-dir"))
    _show_outcome(request, result, is_rehearsal=False)
    if bump_revision and result.restored is not None:
        _warn_of_reused_revisions(result.restored, bump_revision, result.highest_revision)
    given = {flag: text for flag, text in options.items() if flag not in taken_settings()}  # the member reads the rest
    if not config.has_others and "initial-advertise-peer-urls" not in given:  # or we do not know where it listens
        command = _start_command(config, given, backup_dir=request.name if result.restored else "")
        lacks_password = "storage" in given and not shown_storage(config.storage).is_complete
        note = " (add the database's password)" if lacks_password else ""
        if variables := [each.source for each in taken_settings().values() if not each.file]:
            note += f" (with {', '.join(variables)} set)"
        click.echo(f"Start the member with{note}:\n  {shlex.join(command)}", err=True)
    if result.trust.has_root:
        _show_root_login(config)


def rehearse_and_report(request: Request, options: Mapping[str, str], max_age_s: float | None = None) -> None:
    """Create a member in a temporary directory, and load its data. Fails if the backups are too old."""
    with TemporaryDirectory(prefix="twistedkv-verify-") as directory:
        result = _restore(request, {**options, "data-dir": directory}, bump_revision=0, is_rehearsal=True)
        count = count_keys(result.config, request.keyring)
    _show_outcome(request, result, is_rehearsal=True)
    if max_age_s is not None:
        age_s = datetime.now(UTC).timestamp() - (result.newest_s or _saved_s(request.name))
        if age_s > max_age_s:
            text = f"the newest backup in {request.name} is {age_text(age_s)} old; --max-age is {age_text(max_age_s)}"
            raise CommandError(text, hint="it can be restored; `tkv doctor` checks the automatic backups")
    write_lines([f"The data in {request.name} can be restored. Keys: {count}."])


def _saved_s(name: str) -> float:
    """When a single snapshot was saved."""
    if backup := Backup.named(Path(name).name):
        return backup.taken_s
    if not Path(name).is_file():
        raise CommandError(f"the age of {name} is unknown; --max-age needs a file, a directory or s3://BUCKET/PREFIX/")
    return Path(name).stat().st_mtime


def _restore(request: Request, options: Mapping[str, str], *, bump_revision: int, is_rehearsal: bool) -> _Result:
    options = dict(options)
    wal_dir = Path(options.pop("wal-dir")) if "wal-dir" in options else None
    config = load_config(options, {})
    token = config.initial_cluster_token
    restored = origin = None
    spans: list[Span] = []
    source: Fetched | Rebuilt
    with ExitStack() as opened:
        if request.location is not None and request.location.is_whole_place:
            check_can_restore(config, wal_dir)
            archive = Archive(request.location.place, request.keyring)
            target, series = settled(archive, request.target, request.series)
            with progress("Replaying") as report:
                source = opened.enter_context(rebuilt(archive, target, series, config, report))
            restored = source.restored
            origin = Origin(
                archive, restored.series, is_newest=target == Target(), may_have_own_series=not request.has_none_started
            )
            token = _token_for(token, restored)
            spans = spans_of(archive)
        else:
            source = opened.enter_context(request.open_single())
        report = opened.enter_context(progress("Restoring"))
        if request.check_hash and restored is None:  # rebuilt() has verified its snapshot
            verify_checksum(source.path, report)
        trust = trust_for(config, source.path, source.authority, origin=origin, ca=request.ca)
        # Members whose registers differ would apply its changes differently, so they have to refuse each other.
        config = load_config(options | {"initial-cluster-token": token + trust.digest}, {})
        written = replace(trust, files={}) if is_rehearsal else trust  # TMPDIR is no place for the CA's key
        restore_member(config, source.path, wal_dir, bump_revision=bump_revision, progress=report, trust=written)
    ends_ms = [each.end.time_ms for each in spans if each.snapshots and restored and each.series == restored.series]
    highest_revision = max((each.end.revision for each in spans), default=0)
    return _Result(config, restored, trust, highest_revision, max(ends_ms, default=0) / 1000)


def _token_for(token: str, restored: Restored) -> str:
    """Members that were restored to different moments get different cluster IDs, and so refuse each other."""
    return f"{token}-{restored.series}-{restored.moment.last or restored.moment.time_ms}"


# --- what the operator reads ---------------------------------------------------------------------------------


def _show_restored(name: str, config: Config, wal_dir: str | None) -> None:
    text = f"Restored {name if name.startswith(SCHEME) else Path(name)} to {config.data_dir}"
    if config.log_in_storage:
        text += "; start the member with --log-in-storage"
    elif not WAL.exists(config.wal_directory):
        text += f"; start the member with --wal-dir={wal_dir}"
    click.echo(text, err=True)


def _warn_of_reused_revisions(restored: Restored, bump_revision: int, highest: int) -> None:
    """``highest`` is the highest revision in the place. A series from an earlier restore has had a bump of its own."""
    if restored.moment.revision + bump_revision <= highest:
        click.echo(
            f"Warning: the backups reach revision {highest}. If your clients have got that far, they would see "
            f"revisions twice; then restore again with --bump-revision={highest + bump_revision}.",
            err=True,
        )


def _show_outcome(request: Request, result: _Result, *, is_rehearsal: bool) -> None:
    """Say which moment the data has, what has become of the CA, and what will not work."""
    trust = result.trust
    if result.restored is not None:
        show_moment(result.restored)
    text = _OUTCOMES[trust.outcome].format(
        was="can be" if is_rehearsal else "was",
        names=names_of(trust.authorities) or "of its data directory",
        revoked=trust.revoked_count,
        pki=result.config.own_certificates_directory,
    )
    click.echo(text, err=True)
    if result.restored is None and request.ca is None and trust.outcome is not Outcome.UNKNOWN:
        click.echo(_ONLY_FILE, err=True)
    for warning in trust.warnings:
        click.echo(f"Warning: {warning}.", err=True)


def _start_command(config: Config, options: Mapping[str, str], backup_dir: str) -> list[str]:
    words = ["twistedkv", f"--name={config.name}", f"--data-dir={config.data_dir}"]
    if config_file():
        words.append(f"--config-file={config_file()}")
    if "storage" in options:
        words.append(f"--storage={shown_storage(config.storage).url}")
    elif "storage" in member_settings() and "storage" not in taken_settings():  # the restore has had --storage=""
        words += ["--storage=", "--log-in-storage=false"]
    if config.log_in_storage:
        words.append("--log-in-storage")
    words += [f"--{flag}={options[flag]}" for flag in _COPIED_OPTIONS if flag in options]
    if backup_dir:
        words.append(f"--backup-dir={backup_dir}")
    return words


def _show_root_login(config: Config) -> None:
    pki = config.own_certificates_directory.absolute()
    files = [f"--cacert={pki}/ca.crt", f"--cert={pki}/root.crt", f"--key={pki}/root.key"]
    command = ["tkv", f"--endpoints={config.advertise_client_urls[0]}", *files, "user", "invite", "root"]
    text = f"Authentication is enabled. If you have lost your login as root, run this within {ROOT_DAYS} days:"
    click.echo(f"{text}\n  {shlex.join(command)}", err=True)
