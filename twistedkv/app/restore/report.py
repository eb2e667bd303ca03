"""The messages that tell the operator what a restore has brought back, and what will not work."""

import shlex
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from twistedkv.app.restore.pointintime import BackupSource, RestoreRequest, RestoreResult
from twistedkv.app.restore.trustplan import ROOT_DAYS, CAOutcome, names_of
from twistedkv.server.backup.replay import RestoredState
from twistedkv.server.backup.s3 import SCHEME
from twistedkv.server.backup.windows import time_text
from twistedkv.storage.wal.files import WAL
from twistedkv.text.ages import age_text

_MAX_SKEW_S: Final = 5  # A backup that is dated further ahead than this shows a wrong clock.
_WITHOUT_CA: Final = (
    "Restore into an empty data directory with --ca and a copy of an old member's pki directory. Otherwise the member "
    "creates a new CA, and every client needs a new invitation. If you bring certificates yourself, nothing is renewed "
    "until you run `tkv certs adopt`."
)
_OUTCOMES: Final = {
    CAOutcome.RESTORED: "The CA {was} restored: {names}. Clients keep their certificates. "
    "Revoked client certificates: {revoked}.",
    CAOutcome.UNCHECKED: "The member gets the CA {names}. The backup does not name it, so check that your clients "
    "trust it. Revoked client certificates: {revoked}.",
    CAOutcome.WITHOUT_KEY: "Warning: {pki} lacks the CA's key. Nothing is renewed, and no one can be invited, until "
    "you run `tkv certs adopt`.",
    CAOutcome.OTHER: "Warning: the member keeps the CA in {pki}, but clients trust {names}. To let them connect, move "
    "that directory away, and restore again with --ca and a copy of an old member's pki directory.",
    CAOutcome.MISSING: "Warning: the backup lacks the key of the cluster's CA, {names}. " + _WITHOUT_CA,
    CAOutcome.UNKNOWN: "This backup has no CA, so the member creates a new one, unless you bring certificates or use "
    "plaintext. If clients are to keep their certificates, restore with --ca and a copy of an old member's pki "
    "directory.",
}
_ONLY_FILE: Final = (
    "Warning: a single snapshot lacks later revocations, and a later CA. To get them, restore from the directory or "
    "bucket of the automatic backups, or add --ca with the latest copy of a member's pki directory."
)


def restore_lines(request: RestoreRequest, result: RestoreResult) -> Iterator[str]:
    """Where the data is, the :func:`outcome_lines`, and a warning if revisions could be used twice."""
    name, config, bump = request.source.name, result.config, result.bump_revision
    text = f"Restored {name if name.startswith(SCHEME) else Path(name)} to {config.data_dir}"
    if config.log_in_storage:
        text += "; start the member with --log-in-storage"
    elif not WAL.exists(config.wal_directory):
        text += f"; start the member with --wal-dir={request.options.get('wal-dir')}"
    yield text
    yield from outcome_lines(request.source, result, is_test=False)
    if bump:
        yield f"The revision was raised by {bump}, so clients reload. The history of the keys stays in the backup."
    highest = result.highest_revision  # A series from an earlier restore has had a bump of its own.
    if bump and result.restored is not None and result.restored.point.revision + bump <= highest:
        yield (
            f"Warning: the backups reach revision {highest}. If your clients have got that far, they would see "
            f"revisions twice; then restore again with --bump-revision={highest + bump}."
        )


def outcome_lines(source: BackupSource, result: RestoreResult, *, is_test: bool) -> Iterator[str]:
    """Which point in time the data has, what has become of the CA, and what will not work."""
    trust = result.trust
    if result.restored is not None:
        yield from _restore_point_lines(result.restored, result.bump_revision)
    yield _OUTCOMES[trust.outcome].format(
        was="can be" if is_test else "was",
        names=names_of(trust.authorities) or "of its data directory",
        revoked=trust.revoked_count,
        pki=result.config.own_certificates_directory,
    )
    if result.restored is None and source.ca is None and trust.outcome is not CAOutcome.UNKNOWN:
        yield _ONLY_FILE
    for warning in trust.warnings:
        yield f"Warning: {warning}."


def root_login_lines(result: RestoreResult) -> Iterator[str]:
    """How to log in as root again; nothing unless the restore has issued a certificate for that."""
    if result.trust.has_root:
        pki = result.config.own_certificates_directory.absolute()
        files = [f"--cacert={pki}/ca.crt", f"--cert={pki}/root.crt", f"--key={pki}/root.key"]
        command = ["tkv", f"--endpoints={result.config.advertise_client_urls[0]}", *files, "user", "invite", "root"]
        yield f"Authentication is enabled. If you have lost your login as root, run this within {ROOT_DAYS} days:"
        yield f"  {shlex.join(command)}"


def _restore_point_lines(restored: RestoredState, bump: int) -> Iterator[str]:
    """Which point in time was restored, how far that is from the requested one, and what else the store has."""
    same = f"--series {restored.series} {restored.point.option}" + (f" --bump-revision {bump}" if bump else "")
    yield f"The data is as of {restored.point}, {_distance(restored)}. For other members, use: {same}"
    if restored.requested_ms is not None:
        yield _what_follows(restored)
    if restored.has_clock_step:
        yield "A member's clock was set back during this series, so its times may be wrong. Check the data."
    for history in restored.others:
        yield f"The backup location also has another series: --series {history.series}: {history}"


def _what_follows(restored: RestoredState) -> str:
    """Whether anything may have happened between the restore point and the requested time."""
    if restored.next_ms is None:
        return "The backups end there: either nothing was changed later, or the changes have not arrived."
    text = f"The next change is dated {time_text(restored.next_ms)}"
    if restored.next_ms / 1000 > datetime.now(UTC).timestamp() + _MAX_SKEW_S:
        return f"{text}. That is in the future, so a clock is wrong, and the change may be earlier; see --rev."
    return f"{text}."


def _distance(restored: RestoredState) -> str:
    reached_s = restored.point.time_ms / 1000
    if restored.requested_ms is not None:
        return f"{age_text(restored.requested_ms / 1000 - reached_s)} before the requested time"
    age_s = datetime.now(UTC).timestamp() - reached_s
    if age_s < -_MAX_SKEW_S:
        return f"{age_text(-age_s)} ahead of this machine's clock, so one of the clocks is wrong"
    return f"{age_text(age_s)} ago"
