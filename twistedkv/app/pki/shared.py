"""Keeps the CA that a member has created in its database, so that a standby uses the same one.

Otherwise a process with an empty data directory would create another CA, which no client trusts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from sqlalchemy import delete, insert, select
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.app.pki.authority import (
    CertificateFileError,
    Certificates,
    is_next_authority,
    keeps_key_elsewhere,
    trusted_authorities,
)
from twistedkv.privatefiles import make_directory, replace_file
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import CA_NAME, is_our_authority
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.authority import open_authority, seal_authority
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.schema import authority, has_own_table, has_schema

STATEMENT_TIMEOUT_S: Final = 10


class _Stored(NamedTuple):
    certificate: bytes
    key: bytes


@contextmanager
def shared_authority(database: LogDialect, directory: Path, keyring: Keyring | None) -> Iterator[None]:
    """Run the block with the CA from the database in ``directory``. If there is none, store the one that it creates.

    If several processes do this at the same time, the first one creates the CA. A CA whose key is not in the directory
    is neither stored nor replaced. If the directory has a later step of the CA's replacement, that is stored; if
    the cluster has replaced the directory's CA, the directory gets the new one. Blocks.

    Raises:
        CertificateFileError: the directory has another CA.
        BackendError: the database cannot be read or written.
        OSError: the directory cannot be written.
    """
    if keeps_key_elsewhere(directory):
        yield
        return
    certificate, key = directory / "ca.crt", directory / "ca.key"
    try:
        with database.watching_engine(STATEMENT_TIMEOUT_S).connect() as connection, database.transaction(connection):
            database.lock_authority(connection)
            has_schema(connection)  # so that nothing is created in the database of another program
            if not has_own_table(connection, authority.name, authority.c.keys()):
                database.create_tables(connection, [authority])
            row = connection.execute(select(authority)).fetchone()
            stored = None if row is None else _Stored(row.certificate, open_authority(keyring, row.key))
            own = _age(certificate.read_bytes() if certificate.exists() else b"")
            theirs = _age(b"" if stored is None else stored.certificate)
            if stored is not None and (not certificate.exists() or theirs > own):
                make_directory(directory)
                certificate.unlink(missing_ok=True)  # so that a crash does not leave it beside another key
                replace_file(key, stored.key)
                replace_file(certificate, stored.certificate)
            elif stored is not None and not _is_later(directory, stored.certificate, stored.key, own > theirs):
                raise CertificateFileError(
                    f"{certificate} differs from the CA in {database.display_url}, which clients trust; delete "
                    f"{directory} to use that one, or see docs/database-servers.md"
                )
            yield
            if certificate.exists() and (used := (certificate.read_bytes(), key.read_bytes())) != stored:
                database.prepare_tables(connection)  # or, in PostgreSQL, a publication would prevent the deletion
                connection.execute(delete(authority))
                connection.execute(insert(authority).values((used[0], seal_authority(keyring, used[1]))))
    except (ImportError, SQLAlchemyError) as error:  # ImportError: the driver is not installed
        raise BackendError(database.explain(error)) from error


def _is_later(directory: Path, certificates: bytes, key: bytes, has_later_authority: bool) -> bool:
    """Whether the directory has the stored CA, or a later step of its replacement."""
    first = x509.load_pem_x509_certificates(certificates)[0]
    is_related = first in trusted_authorities(Certificates.at(directory).ca)
    return (has_later_authority and is_related) or is_next_authority(directory, certificates, key)


def _age(certificates: bytes) -> tuple[float, int]:
    """Orders the CA files of a cluster that replaces its CA itself. Equal for all files with only a first CA."""
    try:
        ours = [each for each in x509.load_pem_x509_certificates(certificates) if is_our_authority(each)]
    except ValueError:
        ours = []
    later = [each.not_valid_before_utc.timestamp() for each in ours if common_name(each) != CA_NAME]
    return (max(later), -len(ours)) if later else (0.0, 0)
