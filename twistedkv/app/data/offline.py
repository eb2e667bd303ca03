"""Creates and changes the files of a stopped member.

A command that was killed can be repeated. It fills the database in one transaction, and creates the WAL atomically as
its last step, because no member starts with data but without a WAL. So the next attempt finds an empty database, or
its own data without a WAL, or its complete result.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from io import BufferedReader
from pathlib import Path
from typing import Final, cast

from twistedkv.app.data.directory import DATABASE_NAME, LOCK_NAME, DataDirectory, DataDirectoryError, is_ours
from twistedkv.app.data.kine import check_other_file, open_kine, storage_url
from twistedkv.app.data.urls import (
    former_storage,
    keeps_data,
    open_backend,
    record_storage,
    storage_place,
    without_password,
)
from twistedkv.app.data.wal import choose_location, find_wal, location_in
from twistedkv.config.options import Config
from twistedkv.privatefiles import make_directory, replace_file, sync_directory
from twistedkv.server.bootstrap.founding import Founding, check_advertised, check_named, new_cluster
from twistedkv.server.etcdfiles.database import ClusterPart, SnapshotDamagedError
from twistedkv.server.etcdfiles.datadir import read_member
from twistedkv.server.etcdfiles.saved import OnProgress, verify_checksum
from twistedkv.server.ids import META_MEMBER
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.server.snapshot.restore import META_ORIGIN, Source, begin_anew, write_member
from twistedkv.state.apply import META_APPLIED_INDEX
from twistedkv.storage.backend import Backend, BackendError, Bucket, DatabaseInUseError, TimedBackend
from twistedkv.storage.copying import OnRow, copy_database, hash_database, is_empty
from twistedkv.storage.encryption.database import EncryptedBackend, encrypted, needed_keys, with_keyring
from twistedkv.storage.encryption.scratch import open_content
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.encryption.streams import AUTHORITY_FILES
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL, Recovered

# In a data directory without data: certificates, what a file system creates, and the lock.
_ALLOWED: Final = {"pki", "fixtures", "lost+found", LOCK_NAME}


def restore_member(
    config: Config,
    snapshot: Path,
    wal_dir: Path | None,
    *,
    check_hash: bool,
    bump_revision: int,
    progress: OnProgress,
    authority: Mapping[str, str] | None = None,
) -> None:
    """Create the data of a new cluster's member from a snapshot. After an error nothing is left.

    Args:
        config: names the new cluster, the data directory and the database, which must both be empty.
        snapshot: a file saved from twistedkv or etcd, or without ``check_hash`` any database file of etcd's.
        wal_dir: the member's ``--wal-dir``. The data directory gets a link to the WAL, if its path is free, so that
            the member also finds the WAL without that option.
        bump_revision: see :meth:`~twistedkv.server.etcdfiles.database.EtcdFile.batches`.
        progress: called while the file is checked, and again while it is converted.
        authority: the files of the CA in an encrypted backup. The member gets them, unless it has a CA.

    Raises:
        BootstrapError: the cluster does not include this member.
        SnapshotDamagedError: the snapshot is damaged, or has no checksum.
        DataDirectoryError, BackendError: there is data already, or it cannot be written.
        OSError, WALError: the snapshot cannot be read, or the WAL not written.
    """
    founding, wal_path = _plan_cluster(config, wal_dir)
    if check_hash:
        verify_checksum(snapshot, progress)
    with open_etcd_file(snapshot) as file:
        founding, cluster = begin_anew(founding, file, bump_revision)
        _create_member(
            config,
            wal_path,
            _hash_of(snapshot),
            file,
            cluster,
            founding,
            bump_revision,
            progress,
            link=True,
            authority=authority,
        )


def import_member(config: Config, source: Path, wal_dir: Path | None, progress: OnProgress) -> None:
    """Create a member from a stopped etcd member's data. After an error nothing is left; ``source`` never changes.

    Args:
        config: has the data directory and the database, which must not have data. The directory may have other files,
            because a starting member, which can import data too, already has certificates and logs.
        source: the data directory of the etcd member.
        wal_dir: the directory of its write-ahead log, if that is elsewhere.

    Raises:
        SnapshotDamagedError: its files are damaged, or it is running.
        DataDirectoryError, BackendError: ``source`` has no such member, there is data already, or it cannot be written.
        OSError, WALError: a file cannot be read, or the WAL not written.
    """
    member = source / "member"
    try:
        opened = (member / "snap" / "db").open("rb")
    except FileNotFoundError:
        raise DataDirectoryError(f"{source} is not the data directory of etcd: it has no file member/snap/db") from None
    with opened as database:
        try:
            fcntl.flock(database, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SnapshotDamagedError(f"etcd is running in {source}; stop it first") from None
        path = Path(database.name)
        with open_etcd_file(path) as file:
            founding, cluster = read_member(member / "snap", wal_dir or member / "wal", file)
            _create_member(config, config.wal_directory, _hash_of(path), file, cluster, founding, 0, progress)


def import_kine(config: Config, endpoint: str, wal_dir: Path | None, progress: OnProgress) -> int:
    """Create the data of a new cluster's member from the table of a stopped kine, and return its revision.

    After an error nothing is left. The table never changes. The other arguments are those of :func:`restore_member`.

    Args:
        endpoint: the path of an SQLite database, or a URL as kine takes it.

    Raises:
        BackendError: the table cannot be read, or kine is running.
        DataDirectoryError, BackendError, OSError, WALError: there is data already, or it cannot be written.
    """
    url = storage_url(endpoint)
    check_other_file(url, config.storage)
    founding, wal_path = _plan_cluster(config, wal_dir)
    with open_kine(url) as table:
        founding, cluster = begin_anew(founding, table, 0)
        digest = hashlib.sha256(table.identity)
        _create_member(config, wal_path, digest, table, cluster, founding, 0, progress, link=True)
    return table.revision


def defragment(config: Config) -> None:
    """Release the unused space of a member's database to the file system.

    Raises:
        DataDirectoryError, BackendError: there is no member, it is running, or its database cannot be used.
    """
    was_used = (config.data_dir / LOCK_NAME).exists() or WAL.exists(config.wal_directory)  # --wal-dir is not known
    location = location_in(open_backend(config.storage, config.storage_password_command))
    if not was_used and (location is None or not location.exists()):
        raise DataDirectoryError(f"{config.data_dir} is not a data directory of twistedkv")
    with _database(config) as backend:
        elsewhere = former_storage(config.data_dir, config.storage)
        if elsewhere and META_APPLIED_INDEX not in backend.records(Bucket.META):
            raise BackendError(f"{without_password(config.storage)} is empty: this member's data is in {elsewhere}")
        while not backend.defragment():
            pass
        backend.sync()


def copy_storage(
    source: str,
    target: str,
    data_dir: Path | None,
    progress: OnRow,
    password_commands: tuple[str, str] = ("", ""),
    keyring: Keyring | None = None,
) -> tuple[str, bool]:
    """Copy a stopped member's database to an empty one, and compare them. After an error the target is still empty.

    A WAL in the source is copied, too. A target that is equal to the source already is accepted.

    Args:
        source, target: storage URLs.
        data_dir: where to create the WAL; by default in the target. Only if the source has a WAL.
        progress: called while the data is copied, and again while the copy is read.
        password_commands: for the source and for the target.
        keyring: for an encrypted WAL. The other data is copied as it is.

    Returns:
        The SHA-256 of the data, in hexadecimal digits, and whether the target also has the WAL.

    Raises:
        BackendError: a database cannot be used, or is in use; there is nothing to copy, or the target is not empty.
        DataDirectoryError: ``data_dir`` has another WAL, or cannot be used.
        OSError, WALError: the WAL cannot be read or written.
    """
    origin, place = without_password(source), without_password(target)
    if storage_place(source) == storage_place(target):
        raise BackendError(f"{place} is both the source and the target; choose an empty database as the target")
    if not keeps_data(target):
        raise BackendError(f"{place} loses the data at the end of this command; choose another target")
    old, new = map(open_backend, (source, target), password_commands)
    if isinstance(old, SQLBackend):
        with old.reading():  # fails if there is no database; open() would create a file
            pass
    with ExitStack() as opened:
        contents = wal = None
        old_wal, new_wal = (with_keyring(location_in(each), keyring) for each in (old, new))
        if old_wal is not None and old_wal.exists():
            if data_dir is None and new_wal is None:
                raise BackendError(f"{place} cannot store the Raft log that is in {origin}; add --data-dir=DIR for it")
            wal = opened.enter_context(_new_wal(data_dir, keyring)) if data_dir is not None else new_wal
            contents = opened.enter_context(_wal_contents(old_wal, origin))  # first, as at the start of a member
        elif data_dir is not None:
            raise BackendError(f"{origin} has no Raft log; leave out --data-dir, and keep the member's data directory")
        opened.enter_context(_opened(old, origin))
        if keyring is not None:
            needed_keys(old.records(Bucket.META), keyring)
        # A member that was killed within its first second has everything in the WAL.
        if contents is None and META_APPLIED_INDEX not in old.records(Bucket.META):
            raise BackendError(f"{origin}: no member has its data here")
        opened.enter_context(_opened(new, place))
        if new_wal is not None and new_wal is not wal and new_wal.exists():
            raise _has_data(place)
        has_wal = wal is not None and wal.exists()
        if has_wal or not is_empty(new):
            expected = hash_database(old, progress, with_times=isinstance(new, TimedBackend))
            is_equal = hash_database(new, progress) == expected
            if wal is not None and has_wal and not (is_equal and _read_wal(wal, place) == contents):
                raise DataDirectoryError(f"{wal} already has the write-ahead log of a member")
            if not is_equal:
                raise _has_data(place)
            new.sync()
        else:
            expected = copy_database(old, new, progress)
            opened.enter_context(_emptied_after_error(new))
            if hash_database(new, progress) != expected:
                raise BackendError(f"{place} did not store the data of {origin} correctly, and was emptied again")
        if data_dir is not None:
            record_storage(data_dir, target)
        if wal is not None and contents is not None and not has_wal:
            wal.create(contents)
    return expected.hex(), wal is not None and wal is new_wal


def _has_data(place: str) -> BackendError:
    return BackendError(f"{place} already has data; choose an empty database as the target")


@contextmanager
def _emptied_after_error(backend: Backend) -> Iterator[None]:
    try:
        yield
    except BaseException:
        backend.replace(())
        backend.sync()
        raise


def _read_wal(location: WALLocation, name: str) -> Recovered:
    with _wal_contents(location, name) as contents:
        return contents


@contextmanager
def _wal_contents(location: WALLocation, name: str) -> Iterator[Recovered]:
    """Read a WAL, and keep it locked."""
    with _unless_running(name):
        wal, contents = location.open()
    with closing(wal):
        yield contents


@contextmanager
def _new_wal(data_dir: Path, keyring: Keyring | None) -> Iterator[WALLocation]:
    """Lock a data directory, in which the block creates a WAL."""
    with _kept_if_complete(data_dir, is_ours), _locked(data_dir):
        yield WALDirectory(data_dir / "wal", Disk(), keyring)


@contextmanager
def _opened(backend: Backend, name: str) -> Iterator[Backend]:
    with closing(backend):
        with _unless_running(name):
            backend.open()
        yield backend


@contextmanager
def _unless_running(name: str) -> Iterator[None]:
    try:
        yield
    except DatabaseInUseError as error:
        raise BackendError(f"{name}: a member is running on this database; stop it first") from error


def _plan_cluster(config: Config, wal_dir: Path | None) -> tuple[Founding, Path]:
    """Check that a member of a new cluster can be created. Returns its identity, and the directory of its WAL."""
    check_named(config.initial_cluster, config.name)
    check_advertised(config.initial_cluster, config.name, config.initial_advertise_peer_urls)
    founding = new_cluster(config.initial_cluster, config.name, config.initial_cluster_token)
    wal_path = wal_dir / "wal" if wal_dir else config.data_dir / "wal"
    _check_empty(config, wal_path)
    return founding, wal_path


def _hash_of(path: Path) -> hashlib._Hash:
    with open_content(path) as content:
        content.seek(0)  # on some systems, a path in /dev/fd shares its position
        return hashlib.file_digest(cast(BufferedReader, content), "sha256")


def _create_member(
    config: Config,
    wal_path: Path,
    digest: hashlib._Hash,
    file: Source,
    cluster: ClusterPart,
    founding: Founding,
    bump_revision: int,
    progress: OnProgress,
    *,
    link: bool = False,
    authority: Mapping[str, str] | None = None,
) -> None:
    """Create the directories, the database and the WAL, or what an earlier attempt has left to do.

    Args:
        wal_path: the directory of the WAL, unless the WAL belongs in the database.
        digest: identifies the content of ``file``.
        link: whether a link in the data directory leads to a WAL that is elsewhere.
    """
    usual = config.data_dir / "wal"
    for each in (wal_path, usual):
        if WAL.exists(each) and not (each.resolve() == wal_path.resolve() and _may_be_unused(config)):
            raise DataDirectoryError(f"{each} already has the write-ahead log of a member")
    digest.update(b"%x %d" % (founding.cluster_id, bump_revision))
    origin = b"%d %b" % (cluster.meta.index, digest.hexdigest().encode())
    with (
        _kept_if_complete(config.data_dir, is_ours),
        _kept_if_complete(wal_path.parent, _names_of(wal_path).__contains__),
        _database(config) as backend,
    ):
        meta, storage = backend.records(Bucket.META), without_password(config.storage)
        if META_APPLIED_INDEX in meta and not (_is_unused(meta) and meta[META_MEMBER] == b"%x" % founding.member_id):
            raise BackendError(f"{storage} already has the data of a member")
        directory = WALDirectory(wal_path, Disk(), getattr(backend, "keyring", None))
        location = choose_location(config, backend, directory)
        existing = find_wal(location, directory)
        if existing is not None:
            if existing is not location or meta.get(META_ORIGIN) != origin or not _is_initial(location, founding):
                raise BackendError(f"{existing} already has the write-ahead log of a member")
            backend.sync()
        record_storage(config.data_dir, config.storage)
        if link and location is directory and usual.resolve() != wal_path.resolve() and not usual.exists():
            _link(usual, wal_path)
        home = config.own_certificates_directory
        if authority and not (home / "ca.crt").exists():
            make_directory(home)
            for name in AUTHORITY_FILES:
                replace_file(home / name, authority[name].encode("latin-1"))
        if existing is None:
            if isinstance(backend, EncryptedBackend) and not meta:  # or the first start would rewrite all files
                backend.note_unused()
            write_member(file, cluster, founding, backend, location, bump_revision, origin, progress)


def _is_unused(meta: Mapping[bytes, bytes]) -> bool:
    """Whether a database with these records is as a restore or an import has left it."""
    return META_ORIGIN in meta and meta[META_ORIGIN].partition(b" ")[0] == meta.get(META_APPLIED_INDEX)


def _may_be_unused(config: Config) -> bool:
    """Like :func:`_is_unused`, but without opening the database, because that could migrate a member's data."""
    backend = open_backend(config.storage, config.storage_password_command)
    if not isinstance(backend, SQLBackend):
        return True  # only opening it can tell
    try:
        with backend.reading() as reader:
            return _is_unused(reader.records(Bucket.META))
    except BackendError:
        return False


def _is_initial(location: WALLocation, founding: Founding) -> bool:
    """Whether no member has written to this WAL. A member that ran briefly may have written only to the WAL."""
    contents = _read_wal(location, str(location))
    return (contents.hard_state, contents.entries) == (founding.hard_state, list(founding.entries))


def _names_of(wal_path: Path) -> tuple[str, str]:
    """The names of a WAL's directory when it is complete, and while it is being created."""
    return wal_path.name, f"{wal_path.name}.new"


@contextmanager
def _database(config: Config) -> Iterator[Backend]:
    """Open the database, with a lock on the data directory."""
    backend = encrypted(open_backend(config.storage, config.storage_password_command), keyring_of(config))
    with _locked(config.data_dir), closing(backend):
        backend.open()
        yield backend


@contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Create a data directory if necessary, and lock it."""
    directory = DataDirectory(data_dir)
    directory.claim()
    try:
        yield
    finally:
        directory.release()


@contextmanager
def _kept_if_complete(path: Path, ours: Callable[[str], bool]) -> Iterator[None]:
    """Create a directory, or use an existing one. If the block fails, delete our files that it added."""
    missing = [each for each in (path, *path.parents) if not each.exists()]
    before = set() if missing else {each.name for each in path.iterdir()}
    make_directory(path)
    try:
        yield
    except BaseException:
        for each in path.iterdir():
            if each.name not in before and ours(each.name):
                shutil.rmtree(each) if each.is_dir() and not each.is_symlink() else each.unlink()
        for each in missing:
            with suppress(OSError):  # another program has created a file there
                each.rmdir()
        raise


def _check_empty(config: Config, wal_path: Path) -> None:
    """Refuse a data directory with files, as ``etcdutl snapshot restore`` does, except those of an earlier attempt."""
    path = config.data_dir
    if not path.exists():
        return
    complete, unfinished = (wal_path.parent.resolve() / name for name in _names_of(wal_path))

    def may_stay(each: Path) -> bool:
        if each.resolve() == complete and WAL.exists(each):
            return _may_be_unused(config)
        if each.resolve() == unfinished or (each.resolve() == complete and not each.exists()):  # or the link to it
            return True
        if each.parent == path and (each.name in _ALLOWED or each.name.startswith(DATABASE_NAME)):
            return True
        if each.is_symlink() and each.parent != path:  # it could lead in a circle
            return False
        return each.is_dir() and all(map(may_stay, each.iterdir()))  # may be a mount point

    if not (path.is_dir() and all(map(may_stay, path.iterdir()))):
        raise DataDirectoryError(f'data-dir "{path}" not empty or could not be read')


def _link(link: Path, target: Path) -> None:
    """Create a symbolic link, durably. It stays valid when the directory is moved together with the target."""
    target, directory = target.resolve(), link.parent.resolve()
    link.symlink_to(target.relative_to(directory) if target.is_relative_to(directory) else target)
    sync_directory(directory)
