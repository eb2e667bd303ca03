"""Locates a member's WAL: on its own disk, or with ``--log-in-storage`` in the database of ``--storage``.

A WAL on disk is moved into the database at the first start with that option. It is copied in one transaction, and then
deleted. As soon as there is a WAL in the database, the WAL on disk is never used again.
"""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from twistedkv.app.data.urls import open_backend, without_password
from twistedkv.config.options import Config
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.wal.base import WALLocation, WALStorage
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.files import WAL

if TYPE_CHECKING:
    from twistedkv.storage.sql.log.dialect import LogDialect

_log = Logger()


def choose_location(config: Config, backend: Backend, directory: WALDirectory) -> WALLocation:
    """Return where the WAL belongs according to the options, with the keyring of ``directory``. Blocks.

    Raises:
        BackendError: this database cannot store or encrypt a WAL, or it has the WAL although the option is missing.
    """
    database = location_in(backend)
    if config.log_in_storage:
        if database is None:
            raise BackendError(
                f"{without_password(config.storage)} cannot store the write-ahead log; leave out --log-in-storage, or "
                "set --storage to PostgreSQL, MySQL, MariaDB or a plugin's database that can"
            )
        return database.with_keyring(directory.keyring)
    if database is not None and database.exists():
        raise BackendError(f"the write-ahead log of this member is in {database}; add --log-in-storage")
    return directory


def location_in(backend: Backend) -> WALStorage | None:
    """Where the backend's database stores a WAL; None if it cannot store one."""
    return Capabilities.of(backend).wal_location


def find_wal(location: WALLocation, directory: WALDirectory) -> WALLocation | None:
    """Where the WAL is now; None if there is none. Blocks.

    Args:
        location: where the WAL belongs; see :func:`choose_location`.
        directory: where the WAL may still be.
    """
    return next((candidate for candidate in (location, directory) if candidate.exists()), None)


def wal_database(config: Config) -> LogDialect | None:
    """The database that has the member's WAL according to its options; None if the WAL is elsewhere."""
    if not config.log_in_storage:
        return None
    return wal_database_of(open_backend(config.storage, config.storage_password_command))


def wal_database_of(backend: Backend) -> LogDialect | None:
    """The database server in which ``backend`` would keep a WAL; None if it would keep it in another way."""
    from twistedkv.storage.sql.log.table import WALDatabase  # This import is slow, so it is deferred.

    location = location_in(backend)
    return location.database if isinstance(location, WALDatabase) else None


def check_wal_was_moved(config: Config, database: LogDialect) -> None:
    """Check that this process has the WAL of the member whose data is in the database. Blocks.

    Otherwise, the member's CA is on that other disk as well, so this process must not create one for the database.
    ``--force-new-cluster`` says that the WAL is lost.

    Raises:
        BackendError: the WAL is on the disk of another process, or the database cannot be used.
    """
    from twistedkv.storage.sql.log.table import WALDatabase  # This import is slow, so it is deferred.

    location = WALDatabase(database, keyring=None)
    if not config.force_new_cluster and not WAL.exists(config.wal_directory) and location.is_missing():
        raise missing_wal(config, location)


def missing_wal(config: Config, location: WALStorage) -> BackendError:
    """The error for a database that holds data, but whose WAL is not where it belongs."""
    if config.log_in_storage:
        cure = (
            "to move it there, start the member once with the --data-dir and --wal-dir that it had before. If it was "
            "there already and the restore of a dump broke off, restore the whole dump again. If it is lost, replace "
            "this member or, if it is the only one, start it once with --force-new-cluster"
        )
    elif config.wal_dir and WAL.exists(usual := config.data_dir / "wal"):
        # `storage import` creates the WAL there, and the option is often added later.
        cure = f"there is one in {usual}: leave out --wal-dir, or move it to {config.wal_directory}"
    else:
        cure = "if it is elsewhere, set --wal-dir; if it is lost, replace this member or, if it is the only one, start "
        cure += "it once with --force-new-cluster"
    storage = without_password(config.storage)
    return BackendError(f"{storage} holds data, but its write-ahead log {location} is missing; {cure}")


def has_wal(config: Config, directory: WALDirectory) -> bool:
    """Whether the member has been started before. Blocks.

    Raises:
        BackendError: the database cannot be used.
    """
    backend = open_backend(config.storage, config.storage_password_command)
    return find_wal(choose_location(config, backend, directory), directory) is not None


def delete_moved_wal(directory: WALDirectory, location: WALLocation, identity: bytes) -> None:
    """Delete the WAL in the directory, if it was moved to ``location``. Blocks.

    Args:
        identity: the metadata of the WAL in ``location``.

    Raises:
        BackendError: the WAL in the directory is that of another member.
        OSError, WALError: it cannot be read or deleted.
    """
    if location is directory or not directory.exists():
        return
    wal, old = directory.open()
    wal.close()
    if old.metadata != identity:
        raise BackendError(
            f"the write-ahead log in {directory} is that of another member than {location}, or from before a restore; "
            "use another --data-dir, or move that log away"
        )
    directory.delete()
    _log.info("moved the write-ahead log from {directory} to {location}", directory=directory, location=location)
