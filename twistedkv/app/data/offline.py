"""Creates and changes the files of a stopped member.

A command that was killed can be repeated. It fills the database in one transaction, and creates the WAL atomically as
its last step, because no member starts with data but without a WAL. So the next attempt finds an empty database, or
its own data without a WAL, or its complete result.
"""

import fcntl
import hashlib
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from io import BufferedReader
from pathlib import Path
from typing import Final, cast

from twistedkv.app.data.directory import DATABASE_NAME, LOCK_NAME, DataDirectoryError, is_ours
from twistedkv.app.data.kine import check_other_file, open_kine, storage_url
from twistedkv.app.data.stopped import kept_if_complete, locked, read_wal
from twistedkv.app.data.urls import (
    former_storage,
    open_backend,
    record_storage,
    without_password,
)
from twistedkv.app.data.wal import choose_location, find_wal, location_in
from twistedkv.config.options import Config
from twistedkv.files.private import sync_directory
from twistedkv.server.bootstrap.plan import BootstrapPlan, check_advertised, check_named, new_cluster
from twistedkv.server.etcdfiles.database import ClusterPart, SnapshotCorruptError
from twistedkv.server.etcdfiles.datadir import read_member
from twistedkv.server.etcdfiles.saved import OnProgress
from twistedkv.server.ids import META_MEMBER
from twistedkv.server.persistence.sweeper import finish_compaction
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.server.snapshot.memberdata import META_ORIGIN, MemberDataSource, begin_anew, write_member
from twistedkv.state.apply import META_APPLIED_INDEX
from twistedkv.storage.backend import Backend, BackendError, Bucket
from twistedkv.storage.encryption.database import EncryptedBackend, encrypted
from twistedkv.storage.encryption.scratch import open_content
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL

# A data directory without data may contain certificates, what a file system creates, and the lock.
_ALLOWED: Final = {"pki", "fixtures", "lost+found", LOCK_NAME}


def import_member(config: Config, source: Path, wal_dir: Path | None, progress: OnProgress) -> None:
    """Create a member from a stopped etcd member's data. After an error nothing is left; ``source`` never changes.

    Args:
        config: has the data directory and the database, which must not have data. The directory may have other files,
            because a starting member, which can import data too, already has certificates and logs.
        source: the data directory of the etcd member.
        wal_dir: the directory of its write-ahead log, if that is elsewhere.

    Raises:
        SnapshotCorruptError: its files are corrupt, or it is running.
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
            raise SnapshotCorruptError(f"etcd is running in {source}; stop it first") from None
        path = Path(database.name)
        with open_etcd_file(path) as file:
            plan, cluster = read_member(member / "snap", wal_dir or member / "wal", file)
            keyring = keyring_of(config)
            create_member(config, config.wal_directory, hash_of(path), file, cluster, plan, 0, progress, keyring)


def import_kine(config: Config, endpoint: str, wal_dir: Path | None, progress: OnProgress) -> int:
    """Create the data of a new cluster's member from the table of a stopped kine, and return its revision.

    After an error nothing is left. The table never changes.

    Args:
        config: names the new cluster, the data directory and the database, which must both be empty.
        endpoint: the path of an SQLite database, or a URL as kine takes it.

    Raises:
        BackendError: the table cannot be read, or kine is running.
        DataDirectoryError, BackendError, OSError, WALError: there is data already, or it cannot be written.
    """
    url = storage_url(endpoint)
    check_other_file(url, config.storage)
    plan, wal_path = plan_cluster(config, wal_dir)
    with open_kine(url) as table:
        plan, cluster = begin_anew(plan, table, 0)
        digest, keyring = hashlib.sha256(table.identity), keyring_of(config)
        create_member(config, wal_path, digest, table, cluster, plan, 0, progress, keyring, link=True)
    return table.revision


def defragment(config: Config) -> None:
    """Release the unused space of a member's database to the file system.

    Raises:
        DataDirectoryError, BackendError: there is no member, it is running, or its database cannot be used.
    """
    # This command does not know --wal-dir.
    was_used = (config.data_dir / LOCK_NAME).exists() or WAL.exists(config.wal_directory)
    location = location_in(open_backend(config.storage, config.storage_password_command))
    if not was_used and (location is None or not location.exists()):
        raise DataDirectoryError(f"{config.data_dir} is not a data directory of twistedkv")
    with locked_database(config, keyring_of(config)) as backend:
        elsewhere = former_storage(config.data_dir, config.storage)
        if elsewhere and META_APPLIED_INDEX not in backend.records(Bucket.META):
            raise BackendError(f"{without_password(config.storage)} is empty: this member's data is in {elsewhere}")
        finish_compaction(backend)
        while not backend.defragment():
            pass
        backend.sync()


def plan_cluster(config: Config, wal_dir: Path | None) -> tuple[BootstrapPlan, Path]:
    """Check that a member of a new cluster can be created. Returns its identity, and the directory of its WAL."""
    check_named(config.initial_cluster, config.name)
    check_advertised(config.initial_cluster, config.name, config.initial_advertise_peer_urls)
    plan = new_cluster(config.initial_cluster, config.name, config.initial_cluster_token)
    wal_path = wal_dir / "wal" if wal_dir else config.data_dir / "wal"
    _check_empty(config, wal_path)
    return plan, wal_path


def hash_of(path: Path) -> hashlib._Hash:
    """The SHA-256 of a snapshot's content."""
    with open_content(path) as content:
        content.seek(0)  # On some systems, a path in /dev/fd shares its position.
        return hashlib.file_digest(cast(BufferedReader, content), "sha256")


def create_member(
    config: Config,
    wal_path: Path,
    digest: hashlib._Hash,
    file: MemberDataSource,
    cluster: ClusterPart,
    plan: BootstrapPlan,
    bump_revision: int,
    progress: OnProgress,
    keyring: Keyring | None,
    *,
    link: bool = False,
    pki: AbstractContextManager[None] | None = None,
) -> None:
    """Create the directories, the database and the WAL, or what an earlier attempt has left to do.

    Args:
        wal_path: the directory of the WAL, unless the WAL belongs in the database.
        digest: identifies the content of ``file``.
        link: whether a link in the data directory leads to a WAL that is elsewhere.
        pki: installs the member's certificates, and removes them if writing the data fails.
    """
    _check_no_other_wal(config, wal_path)
    digest.update(b"%x %d" % (plan.cluster_id, bump_revision))
    origin = b"%d %b" % (cluster.meta.index, digest.hexdigest().encode())  # META_ORIGIN describes the format.
    with (
        kept_if_complete(config.data_dir, is_ours),
        kept_if_complete(wal_path.parent, lambda name: name in _names_of(wal_path)),
        locked_database(config, keyring) as backend,
    ):
        meta = backend.records(Bucket.META)
        _check_no_other_member(config, meta, plan)
        directory = WALDirectory(wal_path, Disk(), keyring)
        location = choose_location(config, backend, directory)
        existing = find_wal(location, directory)
        if existing is not None:
            is_earlier_attempt = existing is location and meta.get(META_ORIGIN) == origin
            if not (is_earlier_attempt and _is_initial(location, plan)):
                raise BackendError(f"{existing} already has the write-ahead log of a member")
            backend.sync()
        record_storage(config.data_dir, config.storage)
        if link and location is directory:
            _link_wal(config.data_dir / "wal", wal_path)
        with pki or nullcontext():
            if existing is None:
                if isinstance(backend, EncryptedBackend) and not meta:
                    backend.note_unused()
                write_member(file, cluster, plan, backend, location, bump_revision, origin, progress)


def _check_no_other_wal(config: Config, wal_path: Path) -> None:
    """Refuse a WAL on disk, unless an earlier attempt may have created it."""
    for path in (wal_path, config.data_dir / "wal"):
        if not WAL.exists(path):
            continue
        if path.resolve() != wal_path.resolve() or not _may_be_unused(config):
            raise DataDirectoryError(f"{path} already has the write-ahead log of a member")


def _check_no_other_member(config: Config, meta: Mapping[bytes, bytes], plan: BootstrapPlan) -> None:
    """Refuse a database with data, unless an earlier attempt has written it for the same member."""
    if META_APPLIED_INDEX not in meta:
        return
    if not _is_unused(meta) or meta[META_MEMBER] != b"%x" % plan.member_id:
        raise BackendError(f"{without_password(config.storage)} already has the data of a member")


def _is_unused(meta: Mapping[bytes, bytes]) -> bool:
    """Whether a database with these records is unchanged since it was restored or imported."""
    if META_ORIGIN not in meta:
        return False
    restored_index, _, _ = meta[META_ORIGIN].partition(b" ")
    return restored_index == meta.get(META_APPLIED_INDEX)


def _may_be_unused(config: Config) -> bool:
    """Like :func:`_is_unused`, but without opening the database, because that could migrate a member's data."""
    backend = open_backend(config.storage, config.storage_password_command)
    if not isinstance(backend, SQLBackend):
        return True  # The only way to find out is to open the database.
    try:
        with backend.reading() as reader:
            return _is_unused(reader.records(Bucket.META))
    except BackendError:
        return False


def _is_initial(location: WALLocation, plan: BootstrapPlan) -> bool:
    """Whether no member has written to this WAL. A member that ran briefly may have written only to the WAL."""
    contents = read_wal(location, str(location))
    return (contents.hard_state, contents.entries) == (plan.hard_state, list(plan.entries))


def _names_of(wal_path: Path) -> tuple[str, str]:
    """The names of a WAL's directory when it is complete, and while it is being created."""
    return wal_path.name, f"{wal_path.name}.new"


@contextmanager
def locked_database(config: Config, keyring: Keyring | None) -> Iterator[Backend]:
    """Open the database, with a lock on the data directory."""
    backend = encrypted(open_backend(config.storage, config.storage_password_command), keyring)
    with locked(config.data_dir), closing(backend):
        backend.open()
        yield backend


def _check_empty(config: Config, wal_path: Path) -> None:
    """Refuse a data directory with files, as ``etcdutl snapshot restore`` does, except those of an earlier attempt."""
    path = config.data_dir
    if not path.exists():
        return
    complete, unfinished = (wal_path.parent.resolve() / name for name in _names_of(wal_path))

    def may_stay(each: Path) -> bool:
        if each.resolve() == complete and WAL.exists(each):
            return _may_be_unused(config)
        # The second case is a link to a WAL that does not exist yet.
        if each.resolve() == unfinished or (each.resolve() == complete and not each.exists()):
            return True
        if each.parent == path and (each.name in _ALLOWED or each.name.startswith(DATABASE_NAME)):
            return True
        if each.is_symlink() and each.parent != path:  # The link could form a cycle.
            return False
        return each.is_dir() and all(map(may_stay, each.iterdir()))  # An empty directory may be a mount point.

    if not (path.is_dir() and all(map(may_stay, path.iterdir()))):
        raise DataDirectoryError(f'data-dir "{path}" not empty or could not be read')


def _link_wal(link: Path, target: Path) -> None:
    """Create a symbolic link durably, if its path is free. It stays valid when both are moved together."""
    target = target.resolve()
    if link.exists() or link.resolve() == target:
        return
    directory = link.parent.resolve()
    link.symlink_to(target.relative_to(directory) if target.is_relative_to(directory) else target)
    sync_directory(directory)
