"""Reads the copies of the CA and the revocations that a restore has to consider. Everything here blocks."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from twistedkv.app.restore.trustplan import RestoredTrust, TrustSources, plan_trust
from twistedkv.config.options import Config
from twistedkv.server.backup.archive import BackupArchive, no_progress
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.manual import open_snapshot
from twistedkv.server.backup.replay import rebuilt
from twistedkv.server.backup.store import BackupError, StoreAccessError
from twistedkv.server.backup.trust import TrustCopy, latest_trust
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.state.auth.store import ENABLED


class SnapshotOrigin(NamedTuple):
    """The backup archive and series from which a snapshot was rebuilt."""

    archive: BackupArchive
    series: str
    is_newest: bool  # Whether the snapshot has the newest restore point of the series.
    may_have_own_series: bool = True  # See :class:`TrustSources`.


def trust_for(
    config: Config, snapshot: Path, authority: Mapping[str, str], *, origin: SnapshotOrigin | None, ca: Path | None
) -> RestoredTrust:
    """Plan the CAs and revocations for a member that is restored from ``snapshot``. Writes nothing.

    Args:
        authority: the files of the CA in the head of an encrypted snapshot.
        origin: None for a single file.
        ca: see :func:`plan_trust`, also for its errors.

    Raises:
        BackupError: the latest trust of the series cannot be read.
        SnapshotCorruptError: the snapshot is corrupt.
    """
    with open_etcd_file(snapshot) as file:
        sources = TrustSources(TrustCopy.in_snapshot(file, authority))
        has_users = dict(file.items("auth")).get(ENABLED) == b"\1"
    if origin is not None:
        sources.may_have_own_series = origin.may_have_own_series
        sources.later = latest_trust(origin.archive, origin.series)
        if not sources.later and ca is None:
            _warn_of_missing_files(sources, origin)
        if not sources.later and not origin.is_newest:
            _add_newest_restore_point(sources, origin, config)
        _add_other_series(sources, origin)
    return plan_trust(config, sources, ca, has_users=has_users, now=datetime.now(UTC))


def _warn_of_missing_files(sources: TrustSources, origin: SnapshotOrigin) -> None:
    """Warn that the series has no trust files.

    An earlier release or ``snapshot save`` has written none, or they were not copied with the snapshots.
    """
    if sources.snapshot.records or sources.snapshot.files:
        sources.warnings.append(
            f"{origin.archive.store} has no file changes/{origin.series}/trust-…, so later revocations and a later CA "
            "may be missing; restore from a place with the whole folder changes, or add --ca with the latest pki"
        )


def _add_newest_restore_point(sources: TrustSources, origin: SnapshotOrigin, config: Config) -> None:
    """Take the trust from the newest restore point, for the backups of a release that has written no trust files."""
    archive = origin.archive
    try:
        with rebuilt(archive, RestoreTarget(), origin.series, config, no_progress) as newest:
            sources.later.append(_in_snapshot(newest.path, newest.authority))
    except StoreAccessError:
        raise
    except BackupError as error:
        sources.warnings.append(f"the latest revocations and a new CA may be missing, because {error}")
        names = [backup.name for backup in archive.backups() if backup.series == origin.series]
        if names:
            location = BackupLocation(archive.store, names[-1])
            with suppress(BackupError), open_snapshot(location.name, location, None, archive.keyring) as fetched:
                sources.later.append(_in_snapshot(fetched.path, fetched.authority))


def _in_snapshot(path: Path, authority: Mapping[str, str]) -> TrustCopy:
    with open_etcd_file(path) as file:
        return TrustCopy.in_snapshot(file, authority)


def _add_other_series(sources: TrustSources, origin: SnapshotOrigin) -> None:
    for series in sorted({backup.series for backup in origin.archive.backups()} - {"", origin.series}):
        try:
            sources.other_series[series] = latest_trust(origin.archive, series)
        except StoreAccessError:
            raise
        except BackupError as error:  # For example, another cluster with another key shares the backup location.
            reason = error.__cause__ or error
            sources.warnings.append(
                f"if the series {series} has continued this one, its revocations and its CA are missing: {reason}"
            )
