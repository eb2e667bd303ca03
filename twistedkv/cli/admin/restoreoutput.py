"""Runs ``snapshot restore`` and ``snapshot verify`` and prints their results. ``snapshot.py`` has their options."""

import shlex
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from twistedkv.app.data.urls import shown_storage
from twistedkv.app.hints import tkv
from twistedkv.app.restore import BackupSource, RestoreRequest, RestoreResult, VerifyResult, restore, verify
from twistedkv.app.restore.report import outcome_lines, restore_lines, root_login_lines
from twistedkv.cli.admin.restorepoints import asking_if_ambiguous
from twistedkv.cli.failures import CommandError, sudo
from twistedkv.cli.memberoptions import config_file, member_settings, taken_settings
from twistedkv.cli.output import write_lines
from twistedkv.cli.terminal import progress
from twistedkv.config.options import Config
from twistedkv.files import layout
from twistedkv.server.backup.names import Backup
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.text.ages import age_text

_COPIED_OPTIONS: Final = (  # These options of the restore are copied into the command that starts the member.
    *("address", "wal-dir", "storage-password-command"),
    *("encryption-key-file", "encryption-key-command"),
)
_COPY_WARNING: Final = (
    "If this member is only a copy, as in a drill, start it with {} instead. Otherwise its "
    "data becomes the newest backup. To recover only some keys, use `tkv revert --from-backup`."
)


def restore_and_report(request: RestoreRequest) -> None:
    """Create the member, and print the command that starts it."""
    source = request.source

    def attempt(target: RestoreTarget, series: str) -> RestoreResult:
        return restore(replace(request, source=replace(source, target=target, series=series)), progress)

    result = asking_if_ambiguous(attempt, source.target, source.series)
    config, lines = result.config, list(restore_lines(request, result))
    taken = taken_settings()  # The member reads these settings itself.
    given = {flag: text for flag, text in request.options.items() if flag not in taken}
    # In the other cases, we do not know where the member listens, so no command is printed.
    if not config.has_others and "initial-advertise-peer-urls" not in given:
        command = _start_command(config, given, backup_dir=source.name if result.restored else "")
        lacks_password = "storage" in given and not shown_storage(config.storage).is_complete
        note = " (add the database's password)" if lacks_password else ""
        if variables := [setting.source for setting in taken.values() if not setting.file]:
            note += f" (with {', '.join(variables)} set)"
        if result.restored or "backup-dir" in member_settings():
            lines.append(
                _COPY_WARNING.format("another --backup-dir" if "setup" in command else "an empty --backup-dir=")
            )
        lines += [f"Start the member with{note}:", f"  {shlex.join(command)}"]
    click.echo("\n".join([*lines, *root_login_lines(result)]), err=True)


def verify_and_report(source: BackupSource, max_age_s: float | None) -> None:
    """Verify a backup, and print what it contains. Fails if the backups are too old."""

    def attempt(target: RestoreTarget, series: str) -> VerifyResult:
        return verify(replace(source, target=target, series=series), progress)

    result = asking_if_ambiguous(attempt, source.target, source.series)
    click.echo("\n".join(outcome_lines(source, result.restore, is_test=True)), err=True)
    if max_age_s is not None:
        age_s = datetime.now(UTC).timestamp() - (result.restore.newest_s or _saved_s(source.name))
        if age_s > max_age_s:
            text = f"the newest backup in {source.name} is {age_text(age_s)} old; --max-age is {age_text(max_age_s)}"
            raise CommandError(text, hint="it can be restored; `tkv doctor` checks the automatic backups")
    write_lines([f"The data in {source.name} can be restored. Keys: {result.key_count}."])


def _saved_s(name: str) -> float:
    """When a single snapshot was saved."""
    if backup := Backup.named(Path(name).name):
        return backup.taken_s
    if not Path(name).is_file():
        raise CommandError(f"the age of {name} is unknown; --max-age needs a file, a directory or s3://BUCKET/PREFIX/")
    return Path(name).stat().st_mtime


def _start_command(config: Config, options: Mapping[str, str], backup_dir: str) -> list[str]:
    is_for_setup = config.data_dir == layout.DATA_DIRECTORY and Path(config.encryption_key_file) == layout.KEY_FILE
    if is_for_setup and "address" in options and "storage" not in options:
        words = [*sudo(), *tkv(), "setup", f"--name={config.name}", f"--address={options['address']}"]
        return [*words, f"--backup-dir={backup_dir}"] if backup_dir else words
    words = ["twistedkv", f"--name={config.name}", f"--data-dir={config.data_dir}"]
    if config_file():
        words.append(f"--config-file={config_file()}")
    if "storage" in options:
        words.append(f"--storage={shown_storage(config.storage).url}")
    elif "storage" in member_settings() and "storage" not in taken_settings():  # The restore was run with --storage="".
        words += ["--storage=", "--log-in-storage=false"]
    if config.log_in_storage:
        words.append("--log-in-storage")
    words += [f"--{flag}={options[flag]}" for flag in _COPIED_OPTIONS if flag in options]
    if backup_dir:
        words.append(f"--backup-dir={backup_dir}")
    return words
