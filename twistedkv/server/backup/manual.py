"""Saves and reads single snapshots for commands such as ``snapshot save`` and ``snapshot status``. All of this blocks.

The commands talk to the server and to the user, and :mod:`twistedkv.server.backup.location` interprets their arguments.
"""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import IO, NamedTuple

from twistedkv.server.backup.archive import BackupArchive, FetchedSnapshot, no_progress, path_of
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.names import Backup, PendingSnapshot
from twistedkv.server.backup.store import BackupStore, DirectoryStore, parts_of
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.etcdfiles.packed import unpacked
from twistedkv.server.etcdfiles.saved import revision_of, snapshot_status
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.encryption.streams import sealed_stream
from twistedkv.storage.keyring import Keyring


class DownloadedSnapshot(NamedTuple):
    """A snapshot that a server has sent."""

    file: IO[bytes]  # A file from temporary_snapshot().
    member_id: int
    cluster_id: int
    began_s: float  # In seconds since 1970.
    done_s: float


def temporary_snapshot(store: BackupStore | None, keyring: Keyring | None) -> IO[bytes]:
    """Create a temporary file for a download that cannot go straight to its destination.

    The file is in ``store`` if that is a directory.
    """
    directory = store.path if isinstance(store, DirectoryStore) else None
    return temporary_file(is_encrypted=keyring is not None, directory=directory)


def save_encrypted(file: IO[bytes], output: IO[bytes], keyring: Keyring) -> None:
    """Write the snapshot in ``file`` to ``output``, encrypted."""
    file.seek(0)
    output.writelines(sealed_stream(keyring, parts_of(file), authority={}))


def save_to_store(archive: BackupArchive, downloaded: DownloadedSnapshot, name: str) -> Backup:
    """Store a snapshot under ``name``. If that is empty, the snapshot is stored like an automatic backup.

    Raises:
        BackupError: it cannot be stored.
        SnapshotCorruptError: the server has not sent a valid snapshot.
    """
    with open_etcd_file(path_of(downloaded.file)) as saved:
        snapshot = PendingSnapshot(
            began_s=downloaded.began_s,
            done_s=downloaded.done_s,
            revision=revision_of(saved),
            last=saved.index,
            member_id=downloaded.member_id,
            cluster_id=downloaded.cluster_id,
            series=saved.series,
        )
    downloaded.file.seek(0)
    parts = parts_of(downloaded.file)
    if not name:
        return archive.add(snapshot, parts)
    archive.write(name, parts)
    return snapshot.as_backup(is_compressed=False)._replace(name=name)


@contextmanager
def open_snapshot(
    name: str, location: BackupLocation | None, stream: IO[bytes] | None, keyring: Keyring | None
) -> Iterator[FetchedSnapshot]:
    """The plain content of the snapshot at ``location``, or else in ``stream``, or else in the file ``name``."""
    if location is not None:
        archive = BackupArchive(location.store, keyring)
        with archive.fetched(location.name, no_progress) as fetched, _database_errors(fetched.path):
            yield fetched
        return
    authority: dict[str, str] = {}
    with (
        nullcontext(stream) if stream else open(name, "rb") as file,
        unpacked(file, "the input" if stream else name, keyring, authority) as path,
        _database_errors(path),
    ):
        yield FetchedSnapshot(path, authority)


@contextmanager
def _database_errors(path: Path) -> Iterator[None]:
    """Extend a checksum error with what is wrong with the database, for example that it is truncated."""
    try:
        yield
    except SnapshotCorruptError as error:
        try:
            with open_etcd_file(path) as file:
                snapshot_status(file, no_progress)
        except SnapshotCorruptError as fault:
            if str(fault) not in str(error):
                raise SnapshotCorruptError(f"{error}; {fault}") from None
        raise
