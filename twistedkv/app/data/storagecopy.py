"""Copies the database of a stopped member to another database, for ``tkv storage copy``. Blocks.

A command that was killed can be repeated. The data is copied in one transaction, and a WAL is created atomically as the
last step. So the next attempt finds an empty target, or equal data without the WAL, or the complete result.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from twistedkv.app.data.directory import DataDirectoryError, is_ours
from twistedkv.app.data.stopped import kept_if_complete, locked, locked_wal, read_wal, unless_running
from twistedkv.app.data.urls import canonical_storage, keeps_data, open_backend, record_storage, without_password
from twistedkv.app.data.wal import location_in
from twistedkv.server.integrity.check import log_mismatch
from twistedkv.state.apply import META_APPLIED_INDEX
from twistedkv.storage.backend import Backend, BackendError, Bucket
from twistedkv.storage.copying import OnRow, copy_database, hash_database, is_empty
from twistedkv.storage.encryption.database import needed_keys
from twistedkv.storage.keyring import META_ENCRYPTION, Keyring
from twistedkv.storage.mvcc.consistency import MixedStateError, check_store
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.format import RecoveredLog


class StorageLocation(NamedTuple):
    """A database as the operator names it."""

    url: str
    password_command: str = ""


class CopyResult(NamedTuple):
    """The result of copying a database."""

    sha256: str  # The hash of the data, in hexadecimal digits.
    is_wal_in_target: bool


class _Database(NamedTuple):
    """The source or the target database of a copy."""

    name: str  # The name that messages show.
    backend: Backend
    wal: WALLocation | None  # Where the database can store a WAL. The WAL need not exist.


class _WALCopy(NamedTuple):
    """The WAL of the source, and where it goes."""

    contents: RecoveredLog
    destination: WALLocation


def copy_storage(
    source: StorageLocation, target: StorageLocation, *, data_dir: Path | None, keyring: Keyring | None, progress: OnRow
) -> CopyResult:
    """Copy a stopped member's database to an empty one, and compare them. After an error the target is still empty.

    A WAL in the source is copied, too. A target that is equal to the source already is accepted.

    Args:
        data_dir: where to create the WAL; if None, in the target. Only allowed if the source has a WAL.
        keyring: for an encrypted WAL. The other data is copied as it is.
        progress: called while the data is copied, and again while the copy is read.

    Raises:
        BackendError: a database cannot be used, or is in use; there is nothing to copy, or the target is not empty.
        DataDirectoryError: ``data_dir`` has another WAL, or cannot be used.
        OSError, WALError: the WAL cannot be read or written.
    """
    _check_urls(source.url, target.url)
    old = _database(source, keyring)
    new = _database(target, keyring)
    _check_exists(old.backend)
    with ExitStack() as opened:
        # Lock the WAL first, as a starting member does.
        wal = opened.enter_context(_wal_to_copy(old, new, data_dir, keyring))
        opened.enter_context(_opened(old))
        _check_source(old, wal, keyring)
        opened.enter_context(_opened(new))
        is_wal_in_target = wal is not None and wal.destination is new.wal
        if not is_wal_in_target and new.wal is not None and new.wal.exists():
            raise _has_data(new)

        if wal is not None and wal.destination.exists():
            digest = _accept_complete_copy(old, new, wal, progress)
            wal = None  # The WAL has been copied already.
        elif not is_empty(new.backend):
            digest = _accept_equal_data(old, new, progress)
        else:
            digest = opened.enter_context(_copied_data(old, new, progress))

        if data_dir is not None:
            record_storage(data_dir, target.url)
        if wal is not None:
            wal.destination.create(wal.contents)
    return CopyResult(digest.hex(), is_wal_in_target)


def _check_urls(source: str, target: str) -> None:
    name = without_password(target)
    if canonical_storage(source) == canonical_storage(target):
        raise BackendError(f"{name} is both the source and the target; choose an empty database as the target")
    if not keeps_data(target):
        raise BackendError(f"{name} loses the data at the end of this command; choose another target")


def _database(storage: StorageLocation, keyring: Keyring | None) -> _Database:
    backend = open_backend(storage.url, storage.password_command)
    offered = location_in(backend)
    wal = None if offered is None else offered.with_keyring(keyring)
    return _Database(without_password(storage.url), backend, wal)


def _check_exists(backend: Backend) -> None:
    """Fail if there is no SQL database, because opening it would create one."""
    if isinstance(backend, SQLBackend):
        with backend.reading():
            pass


@contextmanager
def _wal_to_copy(
    old: _Database, new: _Database, data_dir: Path | None, keyring: Keyring | None
) -> Iterator[_WALCopy | None]:
    """Read the WAL in the source, if there is one. It stays locked during the block, and so does ``data_dir``."""
    if old.wal is None or not old.wal.exists():
        if data_dir is not None:
            raise BackendError(
                f"{old.name} has no Raft log; leave out --data-dir, and keep the member's data directory"
            )
        yield None
    elif data_dir is not None:
        with kept_if_complete(data_dir, is_ours), locked(data_dir), locked_wal(old.wal, old.name) as contents:
            yield _WALCopy(contents, WALDirectory(data_dir / "wal", Disk(), keyring))
    elif new.wal is not None:
        with locked_wal(old.wal, old.name) as contents:
            yield _WALCopy(contents, new.wal)
    else:
        raise BackendError(f"{new.name} cannot store the Raft log that is in {old.name}; add --data-dir=DIR for it")


@contextmanager
def _opened(database: _Database) -> Iterator[None]:
    with closing(database.backend):
        with unless_running(database.name):
            database.backend.open()
        yield


def _check_source(old: _Database, wal: _WALCopy | None, keyring: Keyring | None) -> None:
    meta = old.backend.records(Bucket.META)
    if keyring is not None:
        needed_keys(meta, keyring)
    # A member that was killed within its first second has everything in the WAL.
    if wal is None and META_APPLIED_INDEX not in meta:
        raise BackendError(f"{old.name}: no member has its data here")
    mismatch = None if wal is None else log_mismatch(meta, wal.contents)
    if mismatch is not None:
        raise MixedStateError(f"the log in {old.name} does not continue its data: {mismatch}")


def _check_state(copy: _Database) -> None:
    """Check that the data is consistent.

    This reads the copy instead of the source, because only the copy's index by key is known to be correct.
    """
    is_encrypted = META_ENCRYPTION in copy.backend.records(Bucket.META)
    check_store(copy.backend, load(copy.backend, limit_bytes=0), returns_ciphertext=is_encrypted)


@contextmanager
def _copied_data(old: _Database, new: _Database, progress: OnRow) -> Iterator[bytes]:
    """Copy and compare the data, and provide its hash. If the block fails, the target is emptied again."""
    digest = copy_database(old.backend, new.backend, progress)
    try:
        if hash_database(new.backend, progress) != digest:
            raise BackendError(f"{new.name} did not store the data of {old.name} correctly, and was emptied again")
        _check_state(new)
        yield digest
    except BaseException:
        new.backend.replace(())
        new.backend.sync()
        raise


def _accept_equal_data(old: _Database, new: _Database, progress: OnRow) -> bytes:
    """Check that the data in the target is from an earlier attempt, and return its hash."""
    digest = _common_hash(old, new, progress)
    if digest is None:
        raise _has_data(new)
    _check_state(new)
    new.backend.sync()
    return digest


def _accept_complete_copy(old: _Database, new: _Database, wal: _WALCopy, progress: OnRow) -> bytes:
    """Like :func:`_accept_equal_data`, if there is a WAL at the destination, too."""
    digest = _common_hash(old, new, progress)
    if digest is None or read_wal(wal.destination, new.name) != wal.contents:
        raise DataDirectoryError(f"{wal.destination} already has the write-ahead log of a member")
    new.backend.sync()
    return digest


def _common_hash(old: _Database, new: _Database, progress: OnRow) -> bytes | None:
    """The hash of the data in both databases; None if they differ."""
    digest = hash_database(old.backend, progress, new.backend)
    return digest if hash_database(new.backend, progress) == digest else None


def _has_data(database: _Database) -> BackendError:
    return BackendError(f"{database.name} already has data; choose an empty database as the target")
