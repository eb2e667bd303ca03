"""Finds the latest trust for a restore, and gives it to the new member. Everything here blocks.

:mod:`twistedkv.app.restore.trustplan` has the rules, and :mod:`twistedkv.app.data.offline` creates the member.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from sqlalchemy import delete
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.app.data.wal import wal_database
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.pki.files.shared import STATEMENT_TIMEOUT_S, shared_authority
from twistedkv.app.restore.trustplan import RestoredTrust, Sources, plan_trust
from twistedkv.config.options import Config
from twistedkv.files.private import make_directory, replace_file
from twistedkv.server.backup.archive import Archive, no_progress
from twistedkv.server.backup.location import Location
from twistedkv.server.backup.manual import snapshot_at
from twistedkv.server.backup.place import BackupError
from twistedkv.server.backup.replay import rebuilt
from twistedkv.server.backup.spans import Target
from twistedkv.server.backup.trust import TrustCopy, latest_trust
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.state.auth.store import ENABLED
from twistedkv.storage.encryption.streams import AUTHORITY_CERTIFICATES
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.schema import authority as authority_table


class Origin(NamedTuple):
    """The place from which a snapshot was rebuilt."""

    archive: Archive
    series: str
    is_newest: bool  # whether the snapshot has the newest moment of the series
    may_have_own_series: bool = True  # see :class:`Sources`


def trust_for(
    config: Config, snapshot: Path, authority: Mapping[str, str], *, origin: Origin | None, ca: Path | None
) -> RestoredTrust:
    """Whom a member that is restored from ``snapshot`` has to trust. Writes nothing.

    Args:
        authority: the files of the CA in the head of an encrypted snapshot.
        origin: None for a single file.
        ca: see :func:`plan_trust`, also for its errors.

    Raises:
        BackupError: the latest trust of the series cannot be read.
        SnapshotDamagedError: the snapshot is damaged.
    """
    with open_etcd_file(snapshot) as file:
        sources = Sources(TrustCopy.in_snapshot(file, authority))
        has_users = dict(file.items("auth")).get(ENABLED) == b"\1"
    if origin is not None:
        sources.may_have_own_series = origin.may_have_own_series
        sources.later = latest_trust(origin.archive, origin.series)
        if not sources.later and ca is None:
            _warn_of_missing_files(sources, origin)
        if not sources.later and not origin.is_newest:
            _add_newest_moment(sources, origin, config)
        _add_other_series(sources, origin)
    return plan_trust(config, sources, ca, has_users=has_users, now=datetime.now(UTC))


def _warn_of_missing_files(sources: Sources, origin: Origin) -> None:
    """An earlier release or ``snapshot save`` has written none, or they were not copied with the snapshots."""
    if sources.snapshot.records or sources.snapshot.files:
        sources.warnings.append(
            f"{origin.archive.place} has no file changes/{origin.series}/trust-…, so later revocations and a later CA "
            "may be missing; restore from a place with the whole folder changes, or add --ca with the latest pki"
        )


def _add_newest_moment(sources: Sources, origin: Origin, config: Config) -> None:
    """Take the trust from the newest moment, for the backups of a release that has written no trust files."""
    archive = origin.archive
    try:
        with rebuilt(archive, Target(), origin.series, config, no_progress) as newest:
            sources.later.append(_in_snapshot(newest.path, newest.authority))
    except BackupError as error:
        sources.warnings.append(f"the latest revocations and a new CA may be missing, because {error}")
        names = [each.name for each in archive.backups() if each.series == origin.series]
        if names:
            with suppress(BackupError), snapshot_at(Location(archive.place, names[-1]), archive.keyring) as fetched:
                sources.later.append(_in_snapshot(fetched.path, fetched.authority))


def _in_snapshot(path: Path, authority: Mapping[str, str]) -> TrustCopy:
    with open_etcd_file(path) as file:
        return TrustCopy.in_snapshot(file, authority)


def _add_other_series(sources: Sources, origin: Origin) -> None:
    for series in sorted({each.series for each in origin.archive.backups()} - {"", origin.series}):
        try:
            sources.other_series[series] = latest_trust(origin.archive, series)
        except BackupError as error:  # for example, another cluster with another key shares the place
            reason = error.__cause__ or error
            sources.warnings.append(
                f"if the series {series} has continued this one, its revocations and its CA are missing: {reason}"
            )


@contextmanager
def installed(config: Config, files: Mapping[str, bytes | None], keyring: Keyring | None) -> Iterator[None]:
    """Give a member the :attr:`RestoredTrust.files`. If the block fails, all is as it was before.

    With ``--log-in-storage``, the database gets the CA, too. Otherwise a standby that starts first would create one.

    Raises:
        CertificateFileError: the database has another CA.
        BackendError, OSError: the database or a file cannot be written.
    """
    directory = config.own_certificates_directory
    with ExitStack() as undo:
        for name, content in files.items():
            make_directory(directory)
            path = directory / name
            before = path.read_bytes() if path.exists() else None
            if content != before:
                undo.callback(_set_file, path, before)
                _set_file(path, content)
        database = wal_database(config) if files else None
        if database is not None:
            with shared_authority(database, directory, keyring, now=datetime.now(UTC)):
                if (directory / AUTHORITY_CERTIFICATES).read_bytes() != files[AUTHORITY_CERTIFICATES]:
                    raise CertificateFileError(f"{database.display_url} has another CA; restore into an empty database")
            undo.callback(_delete_authority, database)
        yield
        undo.pop_all()


def _set_file(path: Path, content: bytes | None) -> None:
    if content is None:
        path.unlink(missing_ok=True)
    else:
        replace_file(path, content)


def _delete_authority(database: LogDialect) -> None:
    with (
        suppress(SQLAlchemyError),  # it would hide the first error
        database.watching_engine(STATEMENT_TIMEOUT_S).connect() as connection,
        database.transaction(connection),
    ):
        connection.execute(delete(authority_table))
