"""Keeps the CA that a member has created in its database, so that a standby uses the same one.

Otherwise a process with an empty data directory would create another CA, which no client trusts.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from sqlalchemy import Connection, delete, insert, select
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.app.pki.files.authority import ensure_issuers, keeps_key_elsewhere, trusted_authorities
from twistedkv.app.pki.files.directory import CertificateFileError, CertificateFiles, KeyPairFiles
from twistedkv.files.private import make_directory, replace_file
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import CA_NAME, is_our_authority
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.authority import open_authority, seal_authority
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.schema import authority, check_keys, has_own_table, has_schema

STATEMENT_TIMEOUT_S: Final = 10


@dataclass(frozen=True, slots=True, repr=False)
class _Content:
    """The content of ``ca.crt`` and ``ca.key``."""

    certificates: bytes
    keys: bytes


@dataclass(frozen=True, slots=True, order=True)
class _Generation:
    """Orders the CA files of a cluster that replaces its CA itself. Equal for all files with only a first CA."""

    newest_begins_s: float = 0.0  # When the newest CA became valid, among the CAs that have replaced another CA.
    has_dropped_old: bool = False  # Whether the rotation to that CA has ended.


@contextmanager
def shared_authority(
    database: LogDialect, directory: Path, keyring: Keyring | None, *, now: datetime
) -> Iterator[None]:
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
    ca = CertificateFiles.at(directory).ca
    try:
        with database.watching_engine(STATEMENT_TIMEOUT_S).connect() as connection, database.transaction(connection):
            database.lock_authority(connection)
            stored = _load(database, connection, keyring)
            if stored is not None:
                if _is_behind(ca, stored):
                    _write_files(ca, stored)
                elif not _is_same_or_later(ca, stored, now):
                    raise CertificateFileError(
                        f"{ca.certificate} differs from the CA in {database.display_url}, which clients trust; delete "
                        f"{directory} to use that one, or see tkv help reference/databases ca key"
                    )
            yield
            if ca.certificate.exists():
                used = _Content(ca.certificate.read_bytes(), ca.key.read_bytes())
                if used != stored:
                    _store(database, connection, keyring, used)
    except (ImportError, SQLAlchemyError) as error:  # An ImportError means that the driver is not installed.
        raise BackendError(database.explain(error)) from error


def _load(database: LogDialect, connection: Connection, keyring: Keyring | None) -> _Content | None:
    """The CA in the database, if there is one. Creates its table."""
    # This raises an error for the database of another program, so that nothing is created there.
    if has_schema(connection):
        check_keys(connection)
    if not has_own_table(connection, authority.name, authority.c.keys()):
        database.create_tables(connection, [authority])
    row = connection.execute(select(authority)).fetchone()
    return None if row is None else _Content(row.certificate, open_authority(keyring, row.key))


def _store(database: LogDialect, connection: Connection, keyring: Keyring | None, content: _Content) -> None:
    database.prepare_tables(connection)  # Otherwise a publication in PostgreSQL would prevent the deletion.
    connection.execute(delete(authority))
    connection.execute(insert(authority).values((content.certificates, seal_authority(keyring, content.keys))))


def _write_files(ca: KeyPairFiles, content: _Content) -> None:
    make_directory(ca.certificate.parent)
    # Delete the certificate first, so that a crash does not leave it beside another key.
    ca.certificate.unlink(missing_ok=True)
    replace_file(ca.key, content.keys)
    replace_file(ca.certificate, content.certificates)


def _is_behind(ca: KeyPairFiles, stored: _Content) -> bool:
    """Whether the directory has no CA, or one that the cluster has replaced."""
    return not ca.certificate.exists() or _generation(ca.certificate.read_bytes()) < _generation(stored.certificates)


def _is_same_or_later(ca: KeyPairFiles, stored: _Content, now: datetime) -> bool:
    """Whether the directory has the stored CA, or a later step of its replacement.

    An earlier step does not count, or a forgotten directory would bring a replaced CA back.

    Raises:
        CertificateFileError: the CA in the directory cannot be used.
    """
    before = x509.load_pem_x509_certificates(stored.certificates)
    listed = trusted_authorities(ca)
    is_later_generation = _generation(ca.certificate.read_bytes()) > _generation(stored.certificates)
    if is_later_generation and before[0] in listed:
        return True
    # The steps by hand are: append the new certificate, change to its key, and remove the old certificate.
    signing = ensure_issuers(ca, now)[-1].certificate
    continues_the_list = listed[0] in before and before[-1] in listed
    has_no_earlier_key = signing == listed[-1] or ca.key.read_bytes() == stored.keys
    return continues_the_list and has_no_earlier_key


def _generation(certificates: bytes) -> _Generation:
    try:
        ours = [ca for ca in x509.load_pem_x509_certificates(certificates) if is_our_authority(ca)]
    except ValueError:
        return _Generation()
    successors = [ca for ca in ours if common_name(ca) != CA_NAME]
    if not successors:
        return _Generation()
    newest_begins = max(ca.not_valid_before_utc for ca in successors)
    return _Generation(newest_begins.timestamp(), has_dropped_old=len(ours) == 1)
