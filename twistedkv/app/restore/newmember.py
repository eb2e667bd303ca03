"""Writes the database, the WAL and the certificates of a restored member. Everything here blocks."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from sqlalchemy import delete
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.app.data.offline import create_member, hash_of, plan_cluster
from twistedkv.app.data.wal import wal_database
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.pki.files.shared import STATEMENT_TIMEOUT_S, shared_authority
from twistedkv.app.restore.trustplan import RestoredTrust
from twistedkv.config.options import Config
from twistedkv.files.private import make_directory, replace_file
from twistedkv.server.etcdfiles.saved import OnProgress
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.server.snapshot.memberdata import WithRecords, begin_anew
from twistedkv.storage.encryption.streams import AUTHORITY_CERTIFICATES
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.schema import authority as authority_table


def restore_member(
    config: Config,
    snapshot: Path,
    wal_dir: Path | None,
    keyring: Keyring | None,
    *,
    bump_revision: int,
    progress: OnProgress,
    trust: RestoredTrust,
) -> None:
    """Create the data of a new cluster's member from a snapshot. After an error nothing is left.

    Args:
        config: names the new cluster, the data directory and the database, which must both be empty.
        snapshot: any database file of etcd's or ours. The caller has verified its checksum, if it has one.
        wal_dir: the member's ``--wal-dir``. The data directory gets a link to the WAL, if its path is free, so that
            the member also finds the WAL without that option.
        bump_revision: see :meth:`~twistedkv.server.etcdfiles.database.EtcdFile.batches`.
    """
    plan, wal_path = plan_cluster(config, wal_dir)
    digest = hash_of(snapshot)
    digest.update(trust.digest.encode())
    with open_etcd_file(snapshot) as file:
        plan, cluster = begin_anew(plan, file, bump_revision)
        data, pki = WithRecords(file, trust.records), _installed(config, trust.files, keyring)
        create_member(
            config, wal_path, digest, data, cluster, plan, bump_revision, progress, keyring, link=True, pki=pki
        )


@contextmanager
def _installed(config: Config, files: Mapping[str, bytes | None], keyring: Keyring | None) -> Iterator[None]:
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
        suppress(SQLAlchemyError),  # An error here would hide the first error.
        database.watching_engine(STATEMENT_TIMEOUT_S).connect() as connection,
        database.transaction(connection),
    ):
        connection.execute(delete(authority_table))
